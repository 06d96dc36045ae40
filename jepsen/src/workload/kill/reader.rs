//! Reads a whole account over IMAP and POP3 while no other client is active.

use testkit::client::imap::Imap;
use testkit::client::{Failure, Result};

use super::clients::KillClients;
use super::message::{compose, token_of};
use crate::external::equals_ignoring_trace;
use crate::history::{MailboxView, ObservedMessage, Op, Outcome};

const READER: u32 = 0;

pub(super) fn read_account(arena: &KillClients, account: usize) -> Result<()> {
    let started = arena.recorder.now_us();
    let mailboxes = all_mailboxes(arena.ports.imap(account)?)?;
    arena.reset_locations(account, &mailboxes);
    arena.recorder.record(READER, account, started, Outcome::Ok, Op::Read { mailboxes });
    pop_account(arena, account)
}

/// Fetches every message in every mailbox and compares it with the message that was sent.
pub(crate) fn all_mailboxes(mut imap: Imap) -> Result<Vec<MailboxView>> {
    let mut mailboxes = Vec::new();
    for mailbox in imap.list()? {
        let selected = imap.select(&mailbox)?;
        let mut messages = Vec::new();
        if selected.exists > 0 {
            for fetched in imap.uid_fetch("1:*", "(UID FLAGS BODY.PEEK[])")? {
                let broken = || Failure::Broken(format!("FETCH without UID, FLAGS or BODY[]: {fetched:?}"));
                let (intact, token) = verify_message(fetched.body().ok_or_else(broken)?)?;
                let (uid, flags) = (fetched.uid().ok_or_else(broken)?, fetched.flags().ok_or_else(broken)?);
                messages.push(ObservedMessage { uid, token, flags, intact });
            }
        }
        if messages.len() != usize::try_from(selected.exists).unwrap_or(usize::MAX) {
            let (exists, found) = (selected.exists, messages.len());
            return Err(Failure::Broken(format!("{mailbox} has {exists} EXISTS, and FETCH shows {found}")));
        }
        let (uidvalidity, uidnext, modseq) = (selected.uidvalidity, selected.uidnext, selected.modseq);
        mailboxes.push(MailboxView { mailbox, uidvalidity, uidnext, modseq, messages });
    }
    imap.logout()?;
    Ok(mailboxes)
}

/// Returns whether the message is intact, and its token.
fn verify_message(message: &[u8]) -> Result<(bool, String)> {
    let token = token_of(message).ok_or_else(|| Failure::Broken("a message without token".to_owned()))?;
    Ok((equals_ignoring_trace(message, &compose(&token)), token))
}

fn pop_account(arena: &KillClients, account: usize) -> Result<()> {
    let started = arena.recorder.now_us();
    let mut pop3 = arena.ports.pop3(account)?;
    let mut messages = Vec::new();
    for (number, id) in pop3.uidl()? {
        let (intact, token) = verify_message(&pop3.retr(number)?)?;
        if !intact {
            return Err(Failure::Broken(format!("POP3 returned corrupt contents for {token}")));
        }
        messages.push((id, token));
    }
    pop3.quit()?;
    arena.recorder.record(READER, account, started, Outcome::Ok, Op::Popped { messages });
    Ok(())
}
