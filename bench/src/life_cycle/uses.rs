//! The accounts of the life-cycle loads, and what clients do with them.

use anyhow::Result;
use jepsen::server::{Ports, user};
use testkit::client::imap::Imap;

use crate::mail::message_of_size;
use crate::subject::run_command;
use crate::tls::{POLL, TlsClient};

pub(crate) const FOLDERS: usize = 10;
pub(crate) const MANY_FOLDERS: usize = 50;
pub(crate) const MESSAGES: u64 = 200;
pub(crate) const FOREIGN_POLL: &str = "first poll of a foreign Maildir";
const DELIVERY_BYTES: usize = 6000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    ImapPoll,
    Pop3Poll,
    ListStatus,
    Delivery,
}

impl Use {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ImapPoll => "IMAP poll",
            Self::Pop3Poll => "POP3 poll",
            Self::ListStatus => "LIST-STATUS",
            Self::Delivery => "delivery",
        }
    }

    /// Only the IMAP poll uses `tls`. `message` is the number of a delivered message.
    pub(crate) fn run(
        self,
        ports: Ports,
        tls: Option<&TlsClient>,
        account: usize,
        message: u64,
    ) -> Result<()> {
        match (self, tls) {
            (Self::ImapPoll, Some(tls)) => tls.poll(ports.imaps, account),
            (Self::ImapPoll, None) => {
                let mut imap = ports.imap(account)?;
                POLL.iter().try_for_each(|command| run_command(&mut imap, command))
            }
            (Self::Pop3Poll, _) => {
                let mut pop3 = ports.pop3(account)?;
                pop3.uidl()?;
                pop3.quit()?;
                Ok(())
            }
            (Self::ListStatus, _) => {
                let mut imap = ports.imap(account)?;
                run_command(&mut imap, "LIST \"\" * RETURN (STATUS (MESSAGES UNSEEN))")?;
                Ok(imap.logout()?)
            }
            (Self::Delivery, _) => {
                let text = message_of_size(message, DELIVERY_BYTES);
                let mut lmtp = ports.lmtp()?;
                lmtp.deliver("list@example.net", &[&user(account)], &text)?.pop().transpose()?;
                Ok(lmtp.quit()?)
            }
        }
    }
}

/// Creates the folders, and fills INBOX with one MULTIAPPEND.
pub(crate) fn fill(mut imap: Imap, account: u64, folders: usize) -> testkit::client::Result<()> {
    for folder in 1..folders {
        imap.command(&format!("CREATE Folder{folder}"))?;
    }

    let mut command = b"APPEND INBOX".to_vec();
    for number in account * MESSAGES..(account + 1) * MESSAGES {
        let text = message_of_size(number, 1000);
        command.extend(format!(" (\\Seen) {{{}+}}\r\n", text.len()).bytes());
        command.extend(text);
    }
    let tag = imap.send(&command)?;
    imap.answer(&tag)?;
    imap.logout()
}

/// A shell script that makes another server's Maildir: 20 messages in INBOX, and 100 in each of ten folders. The
/// home gets the owner of its parent.
pub(crate) fn foreign_maildir(home: &str, maildir: &str) -> String {
    format!(
        "set -e
        fill() {{
            mkdir -p \"$1/cur\" \"$1/new\" \"$1/tmp\"
            for n in $(seq $2); do printf 'Subject: %s\\n\\nOld mail.\\n' $n > \"$1/cur/1700000000.M${{n}}P1.mx:2,S\"; done
        }}
        fill '{home}/{maildir}' 20
        for year in $(seq 2011 2020); do fill '{home}/{maildir}/.'$year 100; done
        chown -R $(stat -c %u:%g '{home}/..') '{home}'"
    )
}
