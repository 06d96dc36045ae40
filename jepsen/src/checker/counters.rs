//! Checks that per-message counters, stored as keywords, never go backwards.
//!
//! - A read sees at least the highest value that was acknowledged or read before it began.
//! - A session never sees a counter decrease.
//! - A read never sees a value that was not written.
//!
//! The checker assumes one writer for each counter, and that an unanswered write cannot lower the counter by
//! arriving late. A read that the server marks as possibly stale (`frozen`) is exempt from the first rule.

use std::collections::BTreeMap;

use super::{HistoryEntryId, Violation, entry_id};
use crate::history::{Entry, Op, Outcome};

/// A lower bound on the counter for reads that begin after `completed_us`.
struct Bound {
    completed_us: u64,
    counter: u64,
    mark: HistoryEntryId,
}

struct Read {
    started_us: u64,
    completed_us: u64,
    session: u64,
    frozen: bool,
    counter: u64,
    mark: HistoryEntryId,
}

#[derive(Default)]
struct Message {
    /// Each value that may have been written, with the start time of its first write.
    written: BTreeMap<u64, u64>,
    bounds: Vec<Bound>,
    reads: Vec<Read>,
}

pub fn check(account: usize, entries: &[&Entry]) -> Vec<Violation> {
    let mut messages: BTreeMap<&str, Message> = BTreeMap::new();
    for entry in entries {
        match &entry.op {
            Op::Raise { token, counter } => messages.entry(token).or_default().record_write(entry, *counter),
            Op::Counters { session, frozen, counters } if entry.outcome == Outcome::Ok => {
                for (token, counter) in counters {
                    messages.entry(token).or_default().record_read(entry, *session, *frozen, *counter);
                }
            }
            Op::Add { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Flag { .. } | Op::Met { .. } => {}
            Op::Counters { .. } | Op::Read { .. } | Op::Popped { .. } | Op::Glance { .. } => {}
            Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } => {}
            Op::Marked { .. } | Op::Quit { .. } | Op::Idle { .. } | Op::Kill | Op::Nemesis(_) => {}
        }
    }
    let each = messages.into_iter().flat_map(|(token, message)| {
        message.violations().into_iter().map(move |(what, marks)| {
            let what = format!("{token}: {what}");
            Violation { rule: "flags", account, what, marks }
        })
    });
    each.collect()
}

impl Message {
    fn record_write(&mut self, entry: &Entry, counter: u64) {
        if entry.outcome != Outcome::Fail {
            let started = self.written.entry(counter).or_insert(entry.started_us);
            *started = entry.started_us.min(*started);
        }
        if entry.outcome == Outcome::Ok {
            self.bounds.push(Bound { completed_us: entry.completed_us, counter, mark: entry_id(entry) });
        }
    }

    fn record_read(&mut self, entry: &Entry, session: u64, frozen: bool, counter: u64) {
        let (started_us, completed_us, mark) = (entry.started_us, entry.completed_us, entry_id(entry));
        self.bounds.push(Bound { completed_us, counter, mark });
        self.reads.push(Read { started_us, completed_us, session, frozen, counter, mark });
    }

    fn violations(mut self) -> Vec<(String, Vec<HistoryEntryId>)> {
        self.bounds.sort_by_key(|bound| bound.completed_us);
        self.reads.sort_by_key(|read| read.started_us);
        let mut bounds = self.bounds.iter().peekable();
        let mut highest: Option<&Bound> = None;
        let mut sessions: BTreeMap<u64, &Read> = BTreeMap::new();
        let mut wrong = Vec::new();
        for read in &self.reads {
            while let Some(bound) = bounds.next_if(|bound| bound.completed_us < read.started_us) {
                if highest.is_none_or(|before| before.counter < bound.counter) {
                    highest = Some(bound);
                }
            }
            let (session, counter) = (read.session, read.counter);
            let started = self.written.get(&counter);
            if counter != 0 && started.is_none_or(|started| *started > read.completed_us) {
                wrong.push((format!("{counter} was read but never written"), vec![read.mark]));
            }
            let own = sessions.insert(session, read).filter(|own| own.counter > counter);
            let highest = highest.filter(|before| before.counter > counter && !read.frozen);
            if let Some(own) = own {
                let what = format!("session {session} read {} and then {counter}", own.counter);
                wrong.push((what, vec![own.mark, read.mark]));
            } else if let Some(before) = highest {
                let what = format!("{} was acknowledged or read, and then {counter} read", before.counter);
                wrong.push((what, vec![before.mark, read.mark]));
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::super::histories::{refs, sequence};
    use super::*;

    fn raise(outcome: Outcome, counter: u64) -> (Outcome, Op) {
        (outcome, Op::Raise { token: "a".to_owned(), counter })
    }

    fn sees(session: u64, counter: u64) -> (Outcome, Op) {
        let counters = BTreeMap::from([("a".to_owned(), counter)]);
        (Outcome::Ok, Op::Counters { session, frozen: false, counters })
    }

    fn frozen(session: u64, counter: u64) -> (Outcome, Op) {
        let counters = BTreeMap::from([("a".to_owned(), counter)]);
        (Outcome::Ok, Op::Counters { session, frozen: true, counters })
    }

    fn violations(steps: Vec<(Outcome, Op)>) -> Vec<String> {
        check(0, &refs(&sequence(steps))).into_iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn good_histories_pass() {
        let (ok, info, fail) = (Outcome::Ok, Outcome::Info, Outcome::Fail);
        let none = Vec::<String>::new();
        assert_eq!(violations(vec![sees(1, 0), raise(ok, 1), sees(1, 1), raise(ok, 2), sees(2, 2)]), none);
        assert_eq!(violations(vec![raise(info, 1), sees(1, 0), sees(2, 1), sees(1, 1)]), none, "late");
        assert_eq!(violations(vec![raise(ok, 1), raise(fail, 2), sees(1, 1)]), none);
        assert_eq!(violations(vec![raise(ok, 1), frozen(1, 0), sees(2, 1)]), none);
    }

    #[test]
    fn a_read_concurrent_with_a_write_may_see_either_value() {
        for counter in [1, 2] {
            let mut history = sequence(vec![raise(Outcome::Ok, 1), raise(Outcome::Ok, 2), sees(1, counter)]);
            history[2].started_us = history[1].started_us;
            assert_eq!(check(0, &refs(&history)), []);
        }
    }

    #[test]
    fn a_lost_acknowledged_value_is_caught() {
        let wrong = violations(vec![raise(Outcome::Ok, 1), raise(Outcome::Ok, 2), sees(1, 1)]);
        assert_eq!(wrong, ["a: 2 was acknowledged or read, and then 1 read"]);
    }

    #[test]
    fn a_value_lost_after_a_read_is_caught() {
        let (ok, info) = (Outcome::Ok, Outcome::Info);
        assert_eq!(violations(vec![raise(ok, 1), raise(info, 2), sees(1, 2), sees(2, 1)]).len(), 1);
    }

    #[test]
    fn a_session_that_sees_a_counter_fall_is_caught_even_when_frozen() {
        let (ok, info) = (Outcome::Ok, Outcome::Info);
        let wrong = violations(vec![raise(ok, 1), raise(info, 2), sees(1, 2), frozen(1, 1)]);
        assert_eq!(wrong, ["a: session 1 read 2 and then 1"]);
    }

    #[test]
    fn a_value_that_nobody_wrote_is_caught() {
        assert_eq!(violations(vec![raise(Outcome::Fail, 1), sees(1, 1)]).len(), 1);
        assert_eq!(violations(vec![sees(1, 3), raise(Outcome::Ok, 3)]).len(), 1, "before it was written");
    }
}
