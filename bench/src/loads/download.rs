//! Downloads over TLS.

use anyhow::Result;

use super::{InitialMail, Load, Step};
use crate::mail::message_of_size;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult, run_command};
use crate::tls::TlsClient;

pub(super) const MAILDIR: Load = Load {
    name: "download-maildir",
    about: |_| "FETCH over TLS from an open account".to_owned(),
    stage: |_| stage(Format::Maildir),
    side_by_side: 1,
    steps: &[Step { name: "download of 1 MB", rounds_max: 5, is_observed: false, act: download }],
};
pub(super) const MDBOX: Load = Load { name: "download-mdbox", stage: |_| stage(Format::Mdbox), ..MAILDIR };

fn stage(format: Format) -> InitialMail {
    InitialMail { format, users: 1, mailboxes: Vec::new() }
}

fn download(subject: &mut BenchServer) -> Result<RoundResult> {
    let tls = TlsClient::of(&mut subject.server)?;
    // Dovecot binds its ports one by one, so only a login shows that it has them all.
    subject.login(0)?.logout()?;
    subject.ports().deliver(0, &message_of_size(subject.reserve_numbers(1), 1_000_000))?;

    let mut imap = tls.login(subject.ports().imaps, 0)?;
    imap.select("INBOX")?;
    subject.repeat(|_| run_command(&mut imap, "FETCH 1 BODY.PEEK[]"))
}
