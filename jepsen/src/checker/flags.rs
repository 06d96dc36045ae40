//! Checks that every acknowledged flag change persists unless a later change undoes it.
//!
//! Changes to one flag of one message may overlap. A value is valid if a change that writes it could have
//! been the last: no acknowledged change to the opposite value began after it completed. The initial, unset
//! state is treated as such a change.

use std::collections::BTreeMap;

use super::{Unanswered, Violation, entry_id};
use crate::history::{Entry, Op, Outcome};

#[derive(Clone, Copy, Debug)]
struct Change {
    set: bool,
    started_us: u64,
    /// Completion time. A change with an unknown outcome completes when the server is next killed.
    over_us: u64,
    certain: bool,
}

pub fn check(account: usize, entries: &[&Entry], unanswered: Unanswered) -> Vec<Violation> {
    let kills: Vec<u64> =
        entries.iter().filter(|entry| matches!(entry.op, Op::Kill)).map(|entry| entry.completed_us).collect();
    let mut changes: BTreeMap<(&str, &str), Vec<Change>> = BTreeMap::new();
    let mut violations = Vec::new();
    for entry in entries {
        match &entry.op {
            Op::Flag { token, flag, set } if entry.outcome != Outcome::Fail => {
                let certain = entry.outcome == Outcome::Ok;
                let killed =
                    kills.iter().find(|kill| **kill >= entry.started_us).copied().unwrap_or(u64::MAX);
                let over_us = if certain { entry.completed_us } else { killed };
                let change = Change { set: *set, started_us: entry.started_us, over_us, certain };
                changes.entry((token, flag)).or_default().push(change);
            }
            Op::Read { mailboxes } if entry.outcome == Outcome::Ok => {
                let seen = mailboxes.iter().flat_map(|view| &view.messages);
                let seen: BTreeMap<&str, _> = seen.map(|seen| (seen.token.as_str(), seen)).collect();
                // An absent message has no flags to check. The `set` checker verifies that it does not
                // reappear.
                changes.retain(|(token, _), _| seen.contains_key(token));
                for ((token, flag), made) in &mut changes {
                    let set = seen.get(token).is_some_and(|seen| seen.flags.contains(*flag));
                    if !is_possible(set, made) {
                        let what = format!(
                            "{token}: {flag} is {}, which contradicts {made:?}",
                            if set { "set" } else { "unset" }
                        );
                        let marks = vec![entry_id(entry)];
                        violations.push(Violation { rule: "flags", account, what, marks });
                    }
                    // No other client was active during this read, so its value is the new baseline.
                    let (started_us, over_us) = (entry.started_us, entry.completed_us);
                    made.retain(|change| unanswered == Unanswered::MayComeLate && !change.certain);
                    made.push(Change { set, started_us, over_us, certain: true });
                }
            }
            // Only some servers set `\Seen` on messages retrieved over POP3.
            Op::Popped { messages } => {
                let (started_us, over_us) = (entry.started_us, entry.completed_us);
                for (_, token) in messages {
                    let change = Change { set: true, started_us, over_us, certain: false };
                    changes.entry((token, "\\Seen")).or_default().push(change);
                }
            }
            Op::Add { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Flag { .. } => {}
            Op::Met { .. } | Op::Read { .. } | Op::Glance { .. } | Op::Kill | Op::Nemesis(_) => {}
            Op::Raise { .. } | Op::Counters { .. } => {}
            Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } => {}
            Op::Marked { .. } | Op::Quit { .. } | Op::Idle { .. } => {}
        }
    }
    violations
}

fn is_possible(set: bool, changes: &[Change]) -> bool {
    let undone = |change: &Change| {
        changes
            .iter()
            .any(|other| other.certain && other.set != change.set && other.started_us > change.over_us)
    };
    let never_set = !set && !changes.iter().any(|change| change.certain && change.set);
    never_set || changes.iter().any(|change| change.set == set && !undone(change))
}

#[cfg(test)]
mod tests {
    use super::super::histories::{flag, mailbox, read, refs, sequence};
    use super::*;

    fn violations(history: &[Entry]) -> usize {
        check(0, &refs(history), Unanswered::SettledByRead).len()
    }

    fn sees(token: &str) -> (Outcome, Op) {
        read(&[mailbox("INBOX", 9, &[(1, token)])])
    }

    #[test]
    fn good_histories_pass() {
        assert_eq!(violations(&sequence(vec![sees("a"), (Outcome::Ok, flag("a", true)), sees("a!")])), 0);
        assert_eq!(violations(&sequence(vec![(Outcome::Info, flag("a", true)), sees("a")])), 0);
        assert_eq!(violations(&sequence(vec![(Outcome::Info, flag("a", true)), sees("a!")])), 0);
        let undone = vec![(Outcome::Ok, flag("a", true)), (Outcome::Ok, flag("a", false)), sees("a")];
        assert_eq!(violations(&sequence(undone)), 0);
    }

    #[test]
    fn a_lost_change_is_caught() {
        assert_eq!(violations(&sequence(vec![(Outcome::Ok, flag("a", true)), sees("a")])), 1);
        let undone = vec![(Outcome::Ok, flag("a", true)), (Outcome::Ok, flag("a", false)), sees("a!")];
        assert_eq!(violations(&sequence(undone)), 1);
    }

    #[test]
    fn an_unknown_change_that_appears_after_a_full_read_is_caught() {
        assert_eq!(violations(&sequence(vec![(Outcome::Info, flag("a", true)), sees("a"), sees("a!")])), 1);
    }

    #[test]
    fn allowing_late_changes_does_not_excuse_lost_ones() {
        let late = |steps| check(0, &refs(&sequence(steps)), Unanswered::MayComeLate).len();
        assert_eq!(late(vec![(Outcome::Info, flag("a", true)), sees("a"), sees("a!")]), 0);
        assert_eq!(late(vec![(Outcome::Ok, flag("a", true)), sees("a")]), 1);
        assert_eq!(late(vec![sees("a"), (Outcome::Ok, flag("a", true)), sees("a!"), sees("a")]), 1);
    }

    #[test]
    fn a_refused_change_that_happened_is_caught_when_another_was_acknowledged() {
        let refused = vec![(Outcome::Ok, flag("a", false)), (Outcome::Fail, flag("a", true)), sees("a!")];
        assert_eq!(violations(&sequence(refused)), 1);
    }

    #[test]
    fn overlapping_changes_may_end_either_way() {
        for token in ["a", "a!"] {
            let mut history =
                sequence(vec![(Outcome::Ok, flag("a", true)), (Outcome::Ok, flag("a", false)), sees(token)]);
            history[1].started_us = history[0].started_us;
            assert_eq!(violations(&history), 0);
        }
    }

    #[test]
    fn an_unknown_change_does_not_happen_after_the_kill() {
        let steps = vec![
            (Outcome::Info, flag("a", true)),
            (Outcome::Ok, Op::Kill),
            (Outcome::Ok, flag("a", false)),
            sees("a!"),
        ];
        assert_eq!(violations(&sequence(steps)), 1);
    }
}
