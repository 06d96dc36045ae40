//! Checks the notifications that sessions receive in IDLE.
//!
//! - While the cluster is healthy, a session is notified of each delivery to its mailbox within
//!   [`notify_limit`].
//! - No message is announced twice.
//! - Every sequence number is valid.
//! - A planned operation never disconnects a session.
//!
//! The cluster is healthy if no host, network or file server fault is active or ended within the last
//! [`SETTLE_TIME`]. Moves, drains and leader transfers are planned operations and must not affect clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{HistoryEntryId, Violation, entry_id};
use crate::history::{Entry, Fault, IdleSessionEvent, NEVER, Op, Outcome, Phase};

/// Target time from the acknowledgement of a delivery to its notification.
const NOTIFY_TARGET: Duration = Duration::from_secs(5);
/// A session that is not notified within this time has missed the delivery, however loaded the machine is.
const NOTIFY_DEADLINE: Duration = Duration::from_secs(20);
/// Time allowed after a fault for connections to retransmit and for nodes to reconnect.
pub const SETTLE_TIME: Duration = Duration::from_secs(15);
/// Prefixes of the fault kinds that are planned operations.
const PLANNED: [&str; 4] = ["move", "drain", "leader", "healed"];

/// Whether a message may be announced again under a new UID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renumbering {
    Never,
    /// Two partitioned sites may both assign UIDs. One site's UIDs are reassigned when the partition heals.
    AfterACut,
}

/// The time within which a session must be notified of a delivery. Only a run that enforces time limits uses
/// the tight bound.
pub fn notify_limit() -> Duration {
    if std::env::var_os(testkit::TIME_LIMITS_VARIABLE).is_some() { NOTIFY_TARGET } else { NOTIFY_DEADLINE }
}

pub(super) fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(NEVER)
}

/// A session's knowledge of the message at one sequence number.
#[derive(Clone, Copy, Default)]
struct SequenceSlot<'a> {
    /// When the message was announced, or `None` if it existed before the session began.
    announced_us: Option<u64>,
    named: Option<(u32, &'a str)>,
}

struct Session<'a> {
    account: usize,
    renumbering: Renumbering,
    /// When the session's SELECT completed.
    started_us: u64,
    start: HistoryEntryId,
    uidnext: u32,
    known: Vec<SequenceSlot<'a>>,
    /// When each message was first announced, including messages expunged since.
    announced: BTreeMap<&'a str, u64>,
    uids: BTreeSet<u32>,
    /// True if an announced message was expunged before the session could identify it.
    lost_names: bool,
    last_us: u64,
    ended: Option<(&'a str, HistoryEntryId)>,
}

pub fn check(history: &[Entry], renumbering: Renumbering, within: Duration) -> Vec<Violation> {
    let mut problems = fault_intervals(history);
    if renumbering == Renumbering::AfterACut {
        // Two sites may each create an account, and then renumber its mailboxes on first contact.
        problems.extend(history.first().map(|first| (0, first.started_us)));
    }
    let mut sessions: BTreeMap<u64, Session<'_>> = BTreeMap::new();
    let mut wrong = Vec::new();
    for entry in history {
        let Op::Idle { session: id, event } = &entry.op else { continue };
        if let IdleSessionEvent::Begins { exists, uidnext } = event {
            sessions.insert(*id, Session::new(entry, renumbering, *exists, *uidnext));
        } else if let Some(session) = sessions.get_mut(id) {
            let what = session.apply(entry, event);
            wrong.extend(
                what.map(|what| violation(session, *id, &what, vec![session.start, entry_id(entry)])),
            );
        }
    }
    for (id, session) in &sessions {
        wrong.extend(
            session
                .missed_deliveries(history, &problems, within)
                .into_iter()
                .map(|(what, at)| violation(session, *id, &what, vec![at])),
        );
        if let Some((output, at)) = session.ended
            && !problems.iter().any(|(from, to)| {
                *from <= session.last_us && session.last_us <= to.saturating_add(us(SETTLE_TIME))
            })
        {
            wrong.push(violation(
                session,
                *id,
                &format!("was disconnected without a fault: {output}"),
                vec![at],
            ));
        }
    }
    wrong
}

fn violation(session: &Session<'_>, id: u64, what: &str, marks: Vec<HistoryEntryId>) -> Violation {
    Violation { rule: "idle", account: session.account, what: format!("session {id} {what}"), marks }
}

/// Returns the start and end time of each unplanned fault.
pub(super) fn fault_intervals(history: &[Entry]) -> Vec<(u64, u64)> {
    let mut in_flight: BTreeMap<(&str, &[String]), u64> = BTreeMap::new();
    let mut problems = Vec::new();
    for entry in history {
        let Op::Nemesis(Fault { kind, nodes, phase }) = &entry.op else { continue };
        if PLANNED.iter().any(|planned| kind.starts_with(planned)) {
            continue;
        }
        match phase {
            Phase::Begins => drop(in_flight.insert((kind.as_str(), nodes.as_slice()), entry.completed_us)),
            Phase::Ends => problems.extend(
                in_flight.remove(&(kind.as_str(), nodes.as_slice())).map(|from| (from, entry.completed_us)),
            ),
            Phase::Once => problems.push((entry.completed_us, entry.completed_us)),
        }
    }
    problems.extend(in_flight.into_values().map(|from| (from, NEVER)));
    problems
}

/// Returns the notification deadline for a delivery, or `None` if the cluster never became healthy again.
fn deadline(acknowledged_us: u64, problems: &[(u64, u64)], within: Duration) -> Option<u64> {
    let mut deadline = acknowledged_us.checked_add(us(within))?;
    let disturbed = |until: u64| {
        let after = |to: u64| to.saturating_add(us(SETTLE_TIME) + us(within));
        problems
            .iter()
            .filter(|(from, _)| *from <= until)
            .map(|(_, to)| after(*to))
            .find(|calm| *calm > until)
    };
    while let Some(calm) = disturbed(deadline) {
        deadline = calm;
    }
    (deadline != NEVER).then_some(deadline)
}

impl<'a> Session<'a> {
    fn new(entry: &'a Entry, renumbering: Renumbering, exists: u32, uidnext: u32) -> Self {
        Self {
            account: entry.account,
            renumbering,
            started_us: entry.completed_us,
            start: entry_id(entry),
            uidnext,
            known: vec![SequenceSlot::default(); exists as usize],
            announced: BTreeMap::new(),
            uids: BTreeSet::new(),
            lost_names: false,
            last_us: entry.completed_us,
            ended: None,
        }
    }

    /// Applies an event to the session. Returns a description of the violation, if there is one.
    fn apply(&mut self, entry: &'a Entry, event: &'a IdleSessionEvent) -> Option<String> {
        self.last_us = entry.completed_us;
        let count = self.known.len();
        match event {
            IdleSessionEvent::Begins { .. } | IdleSessionEvent::Left => None,
            IdleSessionEvent::Exists(exists) if (*exists as usize) < count => {
                Some(format!("received {exists} EXISTS with {count} messages and no EXPUNGE"))
            }
            IdleSessionEvent::Exists(exists) => {
                let announced_us = Some(entry.completed_us);
                self.known.resize(*exists as usize, SequenceSlot { announced_us, named: None });
                None
            }
            IdleSessionEvent::Expunge(number) => match self.index_of(*number) {
                Some(place) => {
                    let gone = self.known.remove(place);
                    self.lost_names |= gone.announced_us.is_some() && gone.named.is_none();
                    None
                }
                None => Some(format!("received EXPUNGE for message {number} of {count}")),
            },
            IdleSessionEvent::Flags(number) => {
                let is_none = self.index_of(*number).is_none();
                is_none.then(|| format!("received flags for message {number} of {count}"))
            }
            IdleSessionEvent::Named { number, uid, token } => self.identify(*number, *uid, token),
            IdleSessionEvent::Ended(output) => {
                self.ended = Some((output, entry_id(entry)));
                None
            }
        }
    }

    fn index_of(&self, number: u32) -> Option<usize> {
        (number as usize).checked_sub(1).filter(|place| *place < self.known.len())
    }

    fn identify(&mut self, number: u32, uid: u32, token: &'a str) -> Option<String> {
        let Some(place) = self.index_of(number) else {
            return Some(format!("was shown {token} as message {number} of {}", self.known.len()));
        };
        let uids = |known: &[SequenceSlot<'_>]| {
            known.iter().filter_map(|known| known.named).map(|(uid, _)| uid).collect::<Vec<_>>()
        };
        let (before, after) = (uids(self.known.get(..place)?), uids(self.known.get(place + 1..)?));
        let known = self.known.get_mut(place)?;
        let Some(heard_us) = known.announced_us else {
            return Some(format!("was shown {token} as new message {number}, which was there before"));
        };
        known.named = Some((uid, token));
        let is_known = self.announced.contains_key(token);
        self.announced.entry(token).or_insert(heard_us);
        let came_twice = is_known && self.renumbering == Renumbering::Never;
        if !self.uids.insert(uid) || came_twice {
            return Some(format!("was notified of {token}, UID {uid}, twice"));
        }
        let in_order = before.iter().all(|before| *before < uid) && after.iter().all(|after| uid < *after);
        if !in_order || uid < self.uidnext {
            let uidnext = self.uidnext;
            return Some(format!(
                "was shown {token} as message {number} with UID {uid}, out of order (UIDNEXT was {uidnext})"
            ));
        }
        None
    }

    /// Returns the deliveries that were not announced to this session in time.
    fn missed_deliveries(
        &self,
        history: &[Entry],
        problems: &[(u64, u64)],
        within: Duration,
    ) -> Vec<(String, HistoryEntryId)> {
        let ours = || history.iter().filter(|entry| entry.account == self.account);
        let mut first: BTreeMap<&str, u64> = BTreeMap::new();
        let mut gone = BTreeSet::new();
        for entry in ours() {
            match &entry.op {
                Op::Add { token, .. } => {
                    let started = first.entry(token).or_insert(entry.started_us);
                    *started = entry.started_us.min(*started);
                }
                Op::Expunge { token, .. } | Op::Marked { token, .. } | Op::Move { token, .. } => {
                    gone.insert(token.as_str());
                }
                Op::Flag { .. } | Op::Met { .. } | Op::Read { .. } | Op::Popped { .. } | Op::Raise { .. } => {
                }
                Op::Counters { .. } | Op::Glance { .. } | Op::MaildropOpened { .. } => {}
                Op::MaildropAnswered { .. } | Op::Quit { .. } | Op::Idle { .. } => {}
                Op::Kill | Op::Nemesis(_) => {}
            }
        }
        let unsure = self.lost_names
            || self.known.iter().any(|known| known.announced_us.is_some() && known.named.is_none());
        let late = |entry: &Entry| {
            let Op::Add { token, mailbox, .. } = &entry.op else { return None };
            // An earlier attempt may have stored the message before the session began.
            let is_new = first.get(token.as_str()).is_some_and(|first| *first > self.started_us);
            if entry.outcome != Outcome::Ok || mailbox != "INBOX" || !is_new || gone.contains(token.as_str())
            {
                return None;
            }
            let deadline = deadline(entry.completed_us, problems, within)
                .filter(|deadline| *deadline <= self.last_us)?;
            let what = match self.announced.get(token.as_str()) {
                Some(heard) if *heard <= deadline => return None,
                None if unsure => return None,
                Some(heard) => format!("{:.1} s later", (heard - entry.completed_us) as f64 / 1e6),
                None => "never".to_owned(),
            };
            Some((format!("missed acknowledged delivery {token} (notified: {what})"), entry_id(entry)))
        };
        ours().filter_map(late).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::histories::add;
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Checks a history of instantaneous entries, with times in seconds.
    fn check_at(steps: Vec<(u64, Op)>) -> Vec<String> {
        let entry = |(at, op): (u64, Op)| {
            let at = at * SECOND;
            Entry { client: 1, account: 0, started_us: at, completed_us: at, outcome: Outcome::Ok, op }
        };
        let history: Vec<Entry> = steps.into_iter().map(entry).collect();
        check(&history, Renumbering::Never, NOTIFY_TARGET)
            .into_iter()
            .map(|violation| violation.what)
            .collect()
    }

    fn idle(event: IdleSessionEvent) -> Op {
        Op::Idle { session: 1, event }
    }

    fn begins(exists: u32) -> (u64, Op) {
        (0, idle(IdleSessionEvent::Begins { exists, uidnext: exists + 1 }))
    }

    fn named(number: u32, uid: u32, token: &str) -> Op {
        idle(IdleSessionEvent::Named { number, uid, token: token.to_owned() })
    }

    fn ended() -> Op {
        idle(IdleSessionEvent::Ended("BYE".to_owned()))
    }

    fn fault(kind: &str, phase: Phase) -> Op {
        Op::Nemesis(Fault { kind: kind.to_owned(), nodes: vec!["a1".to_owned()], phase })
    }

    #[test]
    fn good_histories_pass() {
        let heard = vec![
            begins(2),
            (1, add("a")),
            (2, idle(IdleSessionEvent::Exists(3))),
            (2, idle(IdleSessionEvent::Expunge(1))),
            (2, idle(IdleSessionEvent::Flags(2))),
            (3, named(2, 3, "a")),
            (4, add("b")),
            (5, idle(IdleSessionEvent::Exists(3))),
            (6, named(3, 7, "b")),
            (60, idle(IdleSessionEvent::Left)),
        ];
        assert_eq!(check_at(heard), Vec::<String>::new());
        let gone = vec![
            begins(0),
            (1, add("a")),
            (1, Op::Expunge { token: "a".to_owned(), mailbox: "INBOX".to_owned() }),
        ];
        assert_eq!(check_at([gone, vec![(60, idle(IdleSessionEvent::Left))]].concat()), Vec::<String>::new());
    }

    #[test]
    fn a_fault_excuses_late_notifications_and_disconnects() {
        let late = vec![
            begins(0),
            (1, fault("cut", Phase::Begins)),
            (2, add("a")),
            (20, fault("cut", Phase::Ends)),
            (30, idle(IdleSessionEvent::Exists(1))),
            (31, named(1, 1, "a")),
            (32, ended()),
        ];
        assert_eq!(check_at(late), Vec::<String>::new());
        let unfinished = vec![begins(0), (1, fault("stop", Phase::Begins)), (2, add("a")), (300, ended())];
        assert_eq!(check_at(unfinished), Vec::<String>::new());
    }

    #[test]
    fn a_missed_notification_is_caught() {
        let never = vec![begins(0), (1, add("a")), (7, idle(IdleSessionEvent::Left))];
        assert_eq!(check_at(never), ["session 1 missed acknowledged delivery a (notified: never)"]);
        let late =
            vec![begins(0), (1, add("a")), (9, idle(IdleSessionEvent::Exists(1))), (10, named(1, 1, "a"))];
        assert_eq!(check_at(late), ["session 1 missed acknowledged delivery a (notified: 8.0 s later)"]);
        let after_a_cut = vec![
            begins(0),
            (1, fault("cut", Phase::Begins)),
            (2, add("a")),
            (3, fault("cut", Phase::Ends)),
            (24, idle(IdleSessionEvent::Left)),
        ];
        assert_eq!(check_at(after_a_cut).len(), 1, "it has been calm for long enough");
    }

    #[test]
    fn a_duplicate_notification_is_caught() {
        let twice = vec![
            begins(0),
            (1, idle(IdleSessionEvent::Exists(2))),
            (1, named(1, 1, "a")),
            (1, named(2, 2, "a")),
        ];
        assert_eq!(check_at(twice), ["session 1 was notified of a, UID 2, twice"]);
        let old = vec![begins(1), (1, idle(IdleSessionEvent::Exists(2))), (1, named(2, 1, "old"))];
        assert_eq!(check_at(old).len(), 1, "it was there when the session began");
    }

    #[test]
    fn invalid_sequence_numbers_are_caught() {
        for event in [
            IdleSessionEvent::Exists(1),
            IdleSessionEvent::Expunge(3),
            IdleSessionEvent::Expunge(0),
            IdleSessionEvent::Flags(3),
        ] {
            assert_eq!(check_at(vec![begins(2), (1, idle(event.clone()))]).len(), 1, "{event:?}");
        }
        assert_eq!(check_at(vec![begins(2), (1, named(3, 3, "a"))]).len(), 1);
        let crossed = vec![
            begins(0),
            (1, idle(IdleSessionEvent::Exists(2))),
            (1, named(1, 2, "a")),
            (1, named(2, 1, "b")),
        ];
        assert_eq!(check_at(crossed).len(), 1, "UIDs rise with sequence numbers");
    }

    #[test]
    fn a_disconnect_during_a_planned_move_is_caught() {
        let moved = vec![begins(0), (1, fault("move of account 0: done", Phase::Once)), (2, ended())];
        assert_eq!(check_at(moved), ["session 1 was disconnected without a fault: BYE"]);
        let killed = vec![begins(0), (1, fault("kill", Phase::Once)), (2, ended())];
        assert_eq!(check_at(killed), Vec::<String>::new());
    }
}
