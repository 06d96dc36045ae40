//! Checks that a mailbox's UIDNEXT and HIGHESTMODSEQ never decrease, whichever node is asked.
//!
//! Each response is a lower bound for all requests that begin after it. A new message gets a UID at or above
//! every UIDNEXT reported earlier, and UIDNEXT is above every UID reported earlier.
//!
//! A response that the server marks as possibly stale is not checked, but it still bounds later responses.

use std::collections::BTreeMap;

use super::{HistoryEntryId, Violation, entry_id};
use crate::history::{Entry, Op, Outcome, UidLocation};

/// Lower bounds for requests that begin after `completed_us`.
struct Bound {
    completed_us: u64,
    uidnext: u32,
    modseq: u64,
    mark: HistoryEntryId,
}

/// A response to check against the earlier bounds.
struct CheckedResponse {
    started_us: u64,
    uidnext: u32,
    /// `None` if the response has no mod-sequence, as when `uidnext` holds a newly assigned UID.
    modseq: Option<u64>,
    mark: HistoryEntryId,
}

#[derive(Default)]
struct Mailbox {
    bounds: Vec<Bound>,
    answers: Vec<CheckedResponse>,
}

type Mailboxes<'a> = BTreeMap<(&'a str, u32), Mailbox>;

pub fn check(account: usize, entries: &[&Entry]) -> Vec<Violation> {
    let mut mailboxes = Mailboxes::new();
    for entry in entries.iter().filter(|entry| entry.outcome == Outcome::Ok) {
        match &entry.op {
            Op::Glance { frozen, mailbox, uidvalidity, uidnext, modseq } => {
                record_status(&mut mailboxes, entry, (mailbox, *uidvalidity), (*uidnext, *modseq), *frozen);
            }
            Op::Read { mailboxes: views } => {
                for view in views {
                    let name = (view.mailbox.as_str(), view.uidvalidity);
                    record_status(&mut mailboxes, entry, name, (view.uidnext, view.modseq), false);
                }
            }
            Op::Add { placed: Some(location), .. } | Op::Move { placed: Some(location), .. } => {
                record_assigned_uid(&mut mailboxes, entry, location);
            }
            Op::Met { place: location, .. } => record_observed_uid(&mut mailboxes, entry, location),
            Op::Add { .. } | Op::Move { .. } | Op::Expunge { .. } | Op::Flag { .. } | Op::Popped { .. } => {}
            Op::Raise { .. } | Op::Counters { .. } | Op::Kill | Op::Nemesis(_) => {}
            Op::MaildropOpened { .. } | Op::MaildropAnswered { .. } => {}
            Op::Marked { .. } | Op::Quit { .. } | Op::Idle { .. } => {}
        }
    }
    let each = mailboxes.into_iter().flat_map(|((name, validity), mailbox)| {
        mailbox.regressions().into_iter().map(move |(what, marks)| {
            let what = format!("{name}, UIDVALIDITY {validity}: {what}");
            Violation { rule: "uid", account, what, marks }
        })
    });
    each.collect()
}

fn record_status<'a>(
    mailboxes: &mut Mailboxes<'a>,
    entry: &Entry,
    name: (&'a str, u32),
    (uidnext, modseq): (u32, Option<u64>),
    frozen: bool,
) {
    let (mailbox, mark) = (mailboxes.entry(name).or_default(), entry_id(entry));
    mailbox.bounds.push(Bound {
        completed_us: entry.completed_us,
        uidnext,
        modseq: modseq.unwrap_or(0),
        mark,
    });
    if !frozen {
        mailbox.answers.push(CheckedResponse { started_us: entry.started_us, uidnext, modseq, mark });
    }
}

fn record_assigned_uid<'a>(mailboxes: &mut Mailboxes<'a>, entry: &Entry, location: &'a UidLocation) {
    record_observed_uid(mailboxes, entry, location);
    let mailbox = mailboxes.entry((&location.mailbox, location.uidvalidity)).or_default();
    let (started_us, mark) = (entry.started_us, entry_id(entry));
    mailbox.answers.push(CheckedResponse { started_us, uidnext: location.uid, modseq: None, mark });
}

fn record_observed_uid<'a>(mailboxes: &mut Mailboxes<'a>, entry: &Entry, location: &'a UidLocation) {
    let mailbox = mailboxes.entry((&location.mailbox, location.uidvalidity)).or_default();
    let (completed_us, uidnext) = (entry.completed_us, location.uid.saturating_add(1));
    mailbox.bounds.push(Bound { completed_us, uidnext, modseq: 0, mark: entry_id(entry) });
}

impl Mailbox {
    fn regressions(mut self) -> Vec<(String, Vec<HistoryEntryId>)> {
        self.bounds.sort_by_key(|bound| bound.completed_us);
        self.answers.sort_by_key(|answer| answer.started_us);
        let mut bounds = self.bounds.iter().peekable();
        let (mut uidnext, mut modseq): (Option<&Bound>, Option<&Bound>) = (None, None);
        let mut wrong = Vec::new();
        for answer in &self.answers {
            while let Some(bound) = bounds.next_if(|bound| bound.completed_us < answer.started_us) {
                if uidnext.is_none_or(|before| before.uidnext < bound.uidnext) {
                    uidnext = Some(bound);
                }
                if modseq.is_none_or(|before| before.modseq < bound.modseq) {
                    modseq = Some(bound);
                }
            }
            if let Some(before) = uidnext.filter(|before| answer.uidnext < before.uidnext) {
                let marks = vec![before.mark, answer.mark];
                let (now, before) = (answer.uidnext, before.uidnext);
                let what = match answer.modseq {
                    Some(_) => format!("UIDNEXT fell from {before} to {now}"),
                    None => format!("UID {now} was assigned after UIDNEXT {before} had been reported"),
                };
                wrong.push((what, marks));
            }
            let fell = answer.modseq.zip(modseq).filter(|(now, before)| *now < before.modseq);
            if let Some((now, before)) = fell {
                let what = format!("HIGHESTMODSEQ fell from {} to {now}", before.modseq);
                wrong.push((what, vec![before.mark, answer.mark]));
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::histories::{place, refs, sequence};

    fn status(uidnext: u32, modseq: u64, frozen: bool) -> (Outcome, Op) {
        let mailbox = "INBOX".to_owned();
        (Outcome::Ok, Op::Glance { frozen, mailbox, uidvalidity: 1, uidnext, modseq: Some(modseq) })
    }

    fn added(uid: u32) -> (Outcome, Op) {
        let (token, mailbox) = (format!("t{uid}"), "INBOX".to_owned());
        (Outcome::Ok, Op::Add { token, mailbox, placed: Some(place("INBOX", uid)) })
    }

    fn violations(steps: Vec<(Outcome, Op)>) -> Vec<String> {
        check(0, &refs(&sequence(steps))).into_iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn good_histories_pass() {
        let rising = vec![status(3, 7, false), added(3), status(4, 9, false), status(4, 9, false), added(10)];
        assert_eq!(violations(rising), Vec::<String>::new());
        let frozen = vec![status(5, 9, false), status(4, 8, true), status(5, 9, false)];
        assert_eq!(violations(frozen), Vec::<String>::new());
    }

    #[test]
    fn concurrent_requests_may_be_answered_in_either_order() {
        let mut history = sequence(vec![status(5, 9, false), status(4, 8, false)]);
        history[1].started_us = history[0].started_us;
        assert_eq!(check(0, &refs(&history)), []);
    }

    #[test]
    fn a_uidnext_that_falls_is_caught() {
        let wrong = violations(vec![status(5, 9, false), status(4, 9, false)]);
        assert_eq!(wrong, ["INBOX, UIDVALIDITY 1: UIDNEXT fell from 5 to 4"]);
        assert_eq!(violations(vec![added(7), status(7, 9, false)]).len(), 1, "below a UID that was given");
        assert_eq!(violations(vec![status(6, 9, true), status(5, 9, false)]).len(), 1, "frozen, but said");
    }

    #[test]
    fn a_modseq_that_falls_is_caught() {
        let wrong = violations(vec![status(5, 9, false), status(6, 8, false)]);
        assert_eq!(wrong, ["INBOX, UIDVALIDITY 1: HIGHESTMODSEQ fell from 9 to 8"]);
    }

    #[test]
    fn a_reused_uid_is_caught() {
        assert_eq!(violations(vec![added(7), added(7)]).len(), 1);
        assert_eq!(violations(vec![status(9, 1, false), added(8)]).len(), 1);
    }
}
