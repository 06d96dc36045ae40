//! Deliveries and short sessions on accounts that are not open, and downloads over TLS.

use anyhow::Result;
use jepsen::server::user;

use super::{InitialMail, Load, Scale, Step};
use crate::mail::message_of_size;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult, run_command};
use crate::tls::TlsClient;

const ACCOUNTS_MAX: usize = 300;
/// The messages in each account before the first step.
const MESSAGES: usize = 5;

pub(super) const MAILDIR: Load =
    Load { name: "cold-maildir", about, stage: |_| stage(Format::Maildir), side_by_side: 1, steps: &STEPS };
pub(super) const MDBOX: Load = Load { name: "cold-mdbox", stage: |_| stage(Format::Mdbox), ..MAILDIR };

const STEPS: [Step; 4] = [
    Step {
        name: "delivery",
        rounds_max: 5,
        is_observed: true,
        act: |subject| after_restart(subject, |subject, _| deliver_to_all(subject)),
    },
    Step {
        name: "TLS session",
        rounds_max: 5,
        is_observed: true,
        act: |subject| {
            after_restart(subject, |subject, tls| {
                (0..accounts(subject.scale)).try_for_each(|number| tls.poll(subject.ports().imaps, number))
            })
        },
    },
    Step {
        name: "POP3 session",
        rounds_max: 5,
        is_observed: true,
        act: |subject| after_restart(subject, |subject, _| list_all(subject)),
    },
    Step { name: "download of 1 MB", rounds_max: 5, is_observed: false, act: download },
];

fn accounts(scale: Scale) -> usize {
    scale.idle.min(ACCOUNTS_MAX)
}

fn about(scale: Scale) -> String {
    format!(
        "after a restart, for each of {} accounts: a 6 KB delivery; TLS with RSA 2048, LOGIN, LIST, SELECT, FETCH of \
         flags, LOGOUT; or USER, PASS, UIDL, QUIT. The download is over TLS from an open account",
        accounts(scale)
    )
}

fn stage(format: Format) -> InitialMail {
    InitialMail { format, users: ACCOUNTS_MAX + 1, mailboxes: Vec::new() }
}

fn after_restart(
    subject: &mut BenchServer,
    work: fn(&mut BenchServer, &TlsClient) -> Result<()>,
) -> Result<RoundResult> {
    let tls = TlsClient::of(&mut subject.server)?;
    if subject.login(0)?.select("INBOX")?.exists == 0 {
        (0..MESSAGES).try_for_each(|_| deliver_to_all(subject))?;
    }
    subject.restart()?;
    // This waits for the server's own processes, whose start is not measured.
    tls.poll(subject.ports().imaps, ACCOUNTS_MAX)?;
    subject.measure(accounts(subject.scale) as u64, |subject| work(subject, &tls))
}

fn deliver_to_all(subject: &mut BenchServer) -> Result<()> {
    let mut lmtp = subject.ports().lmtp()?;
    for number in 0..accounts(subject.scale) {
        lmtp.deliver(
            "list@example.net",
            &[&user(number)],
            &message_of_size(subject.reserve_numbers(1), 6000),
        )?
        .pop()
        .transpose()?;
    }
    Ok(lmtp.quit()?)
}

fn list_all(subject: &BenchServer) -> Result<()> {
    for number in 0..accounts(subject.scale) {
        let mut pop3 = subject.ports().pop3(number)?;
        pop3.uidl()?;
        pop3.quit()?;
    }
    Ok(())
}

fn download(subject: &mut BenchServer) -> Result<RoundResult> {
    subject.ports().deliver(ACCOUNTS_MAX, &message_of_size(subject.reserve_numbers(1), 1_000_000))?;
    let mut imap = TlsClient::of(&mut subject.server)?.login(subject.ports().imaps, ACCOUNTS_MAX)?;
    imap.select("INBOX")?;
    subject.repeat(|_| run_command(&mut imap, "FETCH 1 BODY.PEEK[]"))
}
