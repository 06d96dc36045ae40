//! Projects a two-site history onto one site, so that the single-site checkers can run on it.
//!
//! A site may lag behind its peer, so reads at the peer do not constrain it. Changes made at the peer may
//! become visible at any time.

use crate::history::{Entry, Op, Outcome, SECOND_SITE, UidLocation};

/// Returns the zero-based number of the site that served an entry.
pub(super) fn site(entry: &Entry) -> u32 {
    entry.client / SECOND_SITE
}

/// Returns the number of sites in the history.
pub(super) fn count(history: &[Entry]) -> u32 {
    history.iter().map(site).max().unwrap_or(0) + 1
}

/// Returns the entries of site `own`, plus the parts of the peer's entries that also hold there.
pub(super) fn project(own: u32, history: &[Entry]) -> Vec<Entry> {
    history
        .iter()
        .filter_map(|entry| if site(entry) == own { Some(entry.clone()) } else { project_remote(entry) })
        .collect()
}

/// Reduces an entry of the peer site to the part that holds at both sites.
fn project_remote(entry: &Entry) -> Option<Entry> {
    let entry = entry.clone();
    match &entry.op {
        // The change may not have replicated yet.
        Op::Raise { .. } if entry.outcome == Outcome::Ok => Some(Entry { outcome: Outcome::Info, ..entry }),
        // A UID assigned by the peer site does not constrain the next UID at this site.
        Op::Add { token, mailbox, placed: Some(_) } => {
            let (token, mailbox) = (token.clone(), mailbox.clone());
            Some(Entry { op: Op::Add { token, mailbox, placed: None }, ..entry })
        }
        Op::Add { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Raise { .. } => Some(entry),
        Op::Flag { .. } | Op::Kill | Op::Nemesis(_) => Some(entry),
        Op::Met { .. } | Op::Read { .. } | Op::Popped { .. } | Op::Counters { .. } | Op::Glance { .. } => {
            None
        }
        Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } | Op::Marked { .. } => None,
        Op::Quit { .. } | Op::Idle { .. } => None,
    }
}

/// Returns every observed mapping of a UID to a message, at all sites.
pub(super) fn uid_mappings(history: &[Entry]) -> Vec<Entry> {
    history.iter().flat_map(entry_uid_mappings).collect()
}

fn entry_uid_mappings(entry: &Entry) -> Vec<Entry> {
    match &entry.op {
        Op::Read { mailboxes } => {
            let seen = mailboxes.iter().flat_map(|view| {
                view.messages.iter().map(|seen| {
                    let (mailbox, uidvalidity) = (view.mailbox.clone(), view.uidvalidity);
                    let location = UidLocation { mailbox, uidvalidity, uid: seen.uid };
                    Entry { op: Op::Met { token: seen.token.clone(), place: location }, ..entry.clone() }
                })
            });
            seen.collect()
        }
        Op::Add { .. } | Op::Move { .. } | Op::Met { .. } | Op::Popped { .. } => vec![entry.clone()],
        Op::Expunge { .. } | Op::Flag { .. } | Op::Raise { .. } | Op::Counters { .. } => Vec::new(),
        Op::Glance { .. } | Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } => Vec::new(),
        Op::Marked { .. } | Op::Quit { .. } | Op::Idle { .. } | Op::Kill | Op::Nemesis(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::check_site;
    use super::super::histories::{add, mailbox, place, read, sequence};
    use super::*;

    /// Checks a sequential history in which each step names its site.
    fn violations(steps: Vec<(u32, (Outcome, Op))>) -> Vec<String> {
        let (at, steps): (Vec<u32>, Vec<_>) = steps.into_iter().unzip();
        let mut history = sequence(steps);
        for (entry, site) in history.iter_mut().zip(at) {
            entry.client = site * SECOND_SITE;
        }
        check_site(&history).into_iter().map(|violation| violation.what).collect()
    }

    fn sees(uid: u32, token: &str) -> (Outcome, Op) {
        read(&[mailbox("INBOX", uid + 1, &[(uid, token)])])
    }

    fn status(uidnext: u32) -> (Outcome, Op) {
        let mailbox = "INBOX".to_owned();
        (Outcome::Ok, Op::Glance { frozen: false, mailbox, uidvalidity: 1, uidnext, modseq: None })
    }

    #[test]
    fn a_site_may_lag_behind_the_other_and_not_behind_itself() {
        let ok = |op| (Outcome::Ok, op);
        let raised = ok(Op::Raise { token: "a".to_owned(), counter: 1 });
        let counters = BTreeMap::from([("a".to_owned(), 0)]);
        let lags = ok(Op::Counters { session: 1, frozen: false, counters });
        let told = |site| {
            vec![
                (0, ok(add("a"))),
                (0, raised.clone()),
                (0, status(7)),
                (site, lags.clone()),
                (site, status(5)),
            ]
        };
        assert_eq!(violations(told(1)), Vec::<String>::new());
        assert_eq!(violations(told(0)).len(), 2, "{:?}", violations(told(0)));
    }

    #[test]
    fn a_message_that_one_site_lacks_at_the_end_is_caught() {
        let nothing = || read(&[mailbox("INBOX", 9, &[])]);
        let good = vec![(0, (Outcome::Ok, add("a"))), (0, sees(1, "a")), (1, sees(1, "a"))];
        assert_eq!(violations(good), Vec::<String>::new());
        let bad = vec![(0, (Outcome::Ok, add("a"))), (0, sees(1, "a")), (1, nothing())];
        assert_eq!(violations(bad).len(), 1);
    }

    #[test]
    fn a_uid_that_names_different_messages_at_two_sites_is_caught() {
        let met = |token: &str| (Outcome::Ok, Op::Met { token: token.to_owned(), place: place("INBOX", 1) });
        assert_eq!(violations(vec![(0, met("a")), (1, met("a"))]), Vec::<String>::new());
        assert_eq!(violations(vec![(0, met("a")), (1, met("b"))]).len(), 1);
    }
}
