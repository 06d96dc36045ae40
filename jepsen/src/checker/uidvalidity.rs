//! A UIDVALIDITY that a client has seen in a new account does not change, at either site, while the link between the sites is up.
//!
//! Two sites may each create INBOX only if each was used while it could not rely on the other. Once one of them has been used with
//! the link up, the value stays through any later cut or kill.

use std::collections::BTreeSet;
use std::time::Duration;

use super::idle::{SETTLE_TIME, fault_intervals, us};
use super::{Violation, by_account, entry_id, sites};
use crate::history::{Entry, Op, Outcome};

/// The event that a run records when every node reaches the other site.
pub const LINKED: &str = "healed: the sites are linked";
/// A node waits this long for the other site before it serves a new account without it.
const AGREEMENT_WAIT: Duration = Duration::from_secs(3);

/// Checks the accounts from `first_new` on. The history must record every attempt to use them, as an
/// `Op::Glance` that begins before the login.
pub fn check(history: &[Entry], first_new: usize) -> Vec<Violation> {
    let times = |kind: &'static str| {
        let events =
            history.iter().filter(move |entry| matches!(&entry.op, Op::Nemesis(fault) if fault.kind == kind));
        events.map(|entry| entry.completed_us)
    };
    let (problems, linked): (_, Vec<u64>) = (fault_intervals(history), times(LINKED).collect());
    let is_agreed = |entry: &Entry| {
        let Some(linked) = linked.iter().rfind(|linked| **linked <= entry.started_us) else { return false };
        let is_over = |to: u64| to < *linked || to.saturating_add(us(SETTLE_TIME)) < entry.started_us;
        entry.outcome == Outcome::Ok
            && entry.completed_us - entry.started_us < us(AGREEMENT_WAIT)
            && problems.iter().all(|(from, to)| *from > entry.completed_us || is_over(*to))
    };
    // A site that is restored from a backup can forget a whole account.
    let restored = times("put-back").min().unwrap_or(u64::MAX);
    let glances = history.iter().filter(|entry| matches!(entry.op, Op::Glance { .. }));
    let new = glances.filter(|entry| entry.account >= first_new && entry.completed_us < restored);
    let mut new: Vec<Entry> = new.cloned().collect();
    new.sort_by_key(|entry| entry.started_us);
    by_account(&new, |account, entries| {
        let alone = entries.iter().take_while(|entry| !is_agreed(entry)).map(|entry| sites::site(entry));
        if alone.collect::<BTreeSet<_>>().len() > 1 {
            return Vec::new();
        }
        first_change(account, entries).into_iter().collect()
    })
}

/// Reports the first UIDVALIDITY that differs from the one first seen.
fn first_change(account: usize, entries: &[&Entry]) -> Option<Violation> {
    let mut seen = entries.iter().filter(|entry| entry.outcome == Outcome::Ok).filter_map(|entry| {
        let Op::Glance { uidvalidity, .. } = entry.op else { return None };
        Some((uidvalidity, entry_id(entry)))
    });
    let (before, first) = seen.next()?;
    let (after, second) = seen.find(|(uidvalidity, _)| *uidvalidity != before)?;
    let what = format!("INBOX was seen with UIDVALIDITY {before} and then with {after}");
    Some(Violation { rule: "uidvalidity", account, what, marks: vec![first, second] })
}

#[cfg(test)]
mod tests {
    use super::super::histories::sequence;
    use super::*;
    use crate::history::{Fault, Phase, SECOND_SITE};

    /// Counts the violations in a history written in shorthand. `linked`, `cut`, `joined` and `put-back` are
    /// events. `a7` is a SELECT at site a that shows UIDVALIDITY 7, and `b?` is a failed SELECT at site b.
    fn violations(words: &str) -> usize {
        let event = |kind: &str, phase| {
            (Outcome::Info, Op::Nemesis(Fault { kind: kind.to_owned(), nodes: Vec::new(), phase }))
        };
        let step = |word: &str| match word {
            "linked" => event(LINKED, Phase::Once),
            "cut" => event("apart", Phase::Begins),
            "joined" => event("apart", Phase::Ends),
            "put-back" => event(word, Phase::Begins),
            _ => {
                let (outcome, uidvalidity) =
                    word[1..].parse().map_or((Outcome::Info, 0), |seen| (Outcome::Ok, seen));
                let mailbox = "INBOX".to_owned();
                (outcome, Op::Glance { frozen: false, mailbox, uidvalidity, uidnext: 1, modseq: None })
            }
        };
        let mut history = sequence(words.split(' ').map(step).collect());
        for (entry, word) in history.iter_mut().zip(words.split(' ')) {
            entry.client = u32::from(word.starts_with('b')) * SECOND_SITE;
        }
        check(&history, 0).len()
    }

    #[test]
    fn good_histories_pass() {
        for words in [
            "linked b7 a7 cut a? b7 joined a7",
            "linked cut a7 b8 joined linked a8 b8",
            "linked cut a? b7 joined linked a8",
            "linked cut b7 joined a8 linked b8",
            "linked b7 put-back cut b8",
        ] {
            assert_eq!(violations(words), 0, "{words}");
        }
    }

    #[test]
    fn a_uidvalidity_that_changes_is_caught() {
        for words in [
            "linked b7 b8",
            "linked b7 a8",
            "linked b7 cut a8 b7",
            "linked cut b7 joined linked a8 b8",
            "linked cut joined linked a7 b8",
        ] {
            assert_eq!(violations(words), 1, "{words}");
        }
    }
}
