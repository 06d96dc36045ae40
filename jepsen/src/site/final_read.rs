//! The final read of a run: fetches all mail from every node over IMAP while no other client is active.
//!
//! Nodes of one site must agree exactly. Two sites must agree on the contents, but each has its own
//! HIGHESTMODSEQ and UIDNEXT.

use std::collections::BTreeMap;
use std::time::Duration;

use testkit::client::{Failure, Result};
use testkit::wait;

use super::clients::SiteClients;
use crate::history::{MailboxView, ObservedMessage, Op, Outcome};
use crate::workload::kill::reader::all_mailboxes;

const READER: u32 = 0;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for nodes to agree, because requests that clients abandoned may still take effect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads every account through every node until all agree, and records the last reads. Returns any remaining
/// differences.
pub(super) fn read_all(arena: &SiteClients) -> Result<Vec<String>> {
    let mut last = None;
    let agreed = wait::until(SETTLE_TIMEOUT, || {
        let outcome = read_and_compare(arena);
        let agreed = outcome.as_ref().is_ok_and(|(_, differ)| differ.is_empty());
        last = Some(outcome);
        agreed.then_some(())
    });
    let (views, differ) = last.unwrap_or_else(|| Err(Failure::Lost("nothing was read".to_owned())))?;
    for View { node, account, started, mailboxes } in views {
        let reader = arena.endpoints.get(node).map_or(READER, |endpoints| endpoints.as_client(READER));
        arena.recorder.record(reader, account, started, Outcome::Ok, Op::Read { mailboxes });
    }
    Ok(if agreed.is_some() { Vec::new() } else { differ })
}

/// An account as a node shows it.
struct View {
    node: usize,
    account: usize,
    started: u64,
    mailboxes: Vec<MailboxView>,
}

fn read_and_compare(arena: &SiteClients) -> Result<(Vec<View>, Vec<String>)> {
    let mut views = Vec::new();
    let mut differ = Vec::new();
    for account in 0..arena.accounts {
        let mut seen: BTreeMap<usize, Vec<MailboxView>> = BTreeMap::new();
        for node in 0..arena.endpoints.len() {
            let started = arena.recorder.now_us();
            let mailboxes = read(arena, node, account)?;
            seen.insert(node, mailboxes.clone());
            views.push(View { node, account, started, mailboxes });
        }
        let site = |node: usize| arena.endpoints.get(node).map(|endpoints| endpoints.site);
        let first = seen.first_key_value().map(|(_, first)| first.clone()).unwrap_or_default();
        let beside = |node: usize| seen.iter().find(|(other, _)| site(**other) == site(node));
        let differs = |node: usize, view: &Vec<MailboxView>| {
            beside(node).is_some_and(|(_, beside)| beside != view)
                || replicated_state(view) != replicated_state(&first)
        };
        for (node, view) in seen.iter().filter(|(node, view)| differs(**node, view)) {
            let count = |view: &[MailboxView]| view.iter().map(|one| one.messages.len()).sum::<usize>();
            differ.push(format!(
                "account {account}: node {} differs from node 1 ({} messages against {}): {:?}",
                node + 1,
                count(view),
                count(&first),
                difference(&first, view),
            ));
        }
    }
    Ok((views, differ))
}

/// Returns the parts of a view that must match across sites, which excludes UIDNEXT and HIGHESTMODSEQ.
fn replicated_state(view: &[MailboxView]) -> Vec<(&str, u32, &[ObservedMessage])> {
    view.iter().map(|one| (one.mailbox.as_str(), one.uidvalidity, one.messages.as_slice())).collect()
}

fn difference(first: &[MailboxView], other: &[MailboxView]) -> Option<String> {
    let (one, two) = first.iter().zip(other).find(|(one, two)| one != two)?;
    let messages = one.messages.iter().zip(&two.messages).find(|(one, two)| one != two);
    Some(format!(
        "{}: UIDNEXT {} and {}, HIGHESTMODSEQ {:?} and {:?}, first {messages:?}",
        one.mailbox, one.uidnext, two.uidnext, one.modseq, two.modseq
    ))
}

fn read(arena: &SiteClients, node: usize, account: usize) -> Result<Vec<MailboxView>> {
    let endpoints = arena.endpoints.get(node).ok_or_else(|| Failure::Lost("no such node".to_owned()))?;
    let mut mailboxes = all_mailboxes(endpoints.imap(account, TIMEOUT)?)?;
    // Only the first session sees `\Recent`.
    for seen in mailboxes.iter_mut().flat_map(|mailbox| &mut mailbox.messages) {
        seen.flags.remove("\\Recent");
    }
    Ok(mailboxes)
}
