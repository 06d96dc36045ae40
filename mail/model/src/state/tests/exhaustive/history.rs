//! A history of operations at several sites, with every state that a site could have been in along the way.
//!
//! Invariants:
//! - Operations are listed in the order of issue, and their stamps increase in that order. Two concurrent
//!   operations appear in both orders in different histories, which covers any clock skew.
//! - Two stamps have equal times whenever the site slots alone put them in the right order.
//! - The set of operations that a site has seen is causally closed: with each operation, it contains all that
//!   the issuer had seen.

use std::fmt;

use super::super::sites::{Site, content_digest};
use super::alphabets::{Action, Base, Scene, Stage};
use super::clients::Told;
use super::judged::Judged;
use crate::op::NumberedUid;
use crate::state::AccountState;
use crate::view::{self, ShownMailbox};
use crate::{Clock, Dot, EntryId, MailboxId, MailboxName, Op, Record, SiteId, Stamp, UidValidity};

/// A set of operations, as a bit set of their indexes in the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::state::tests) struct Heard(usize);

impl Heard {
    pub(in crate::state::tests) const NOTHING: Self = Self(0);

    pub(in crate::state::tests) fn of(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    fn and(self, at: usize) -> Self {
        Self(self.0 | 1 << at)
    }

    pub(super) fn but(self, at: usize) -> Self {
        Self(self.0 & !(1 << at))
    }

    pub(super) fn joined(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn covers(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    /// The index of the latest operation. No other operation in the set depends on it.
    fn last(self) -> Option<usize> {
        self.0.checked_ilog2().map(|at| at as usize)
    }
}

/// Prints the indexes of the operations.
impl fmt::Display for Heard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = (0..usize::BITS as usize).filter(|at| self.of(*at)).collect();
        write!(f, "{all:?}")
    }
}

/// An operation, and the operations that its site had seen when it issued it.
pub(in crate::state::tests) struct Issued {
    pub(in crate::state::tests) site: usize,
    pub(in crate::state::tests) heard: Heard,
    pub(in crate::state::tests) record: Record,
    pub(super) digest: u64,
    action: &'static Action,
}

impl Issued {
    /// The entry that the operation puts into a mailbox, if any.
    pub(in crate::state::tests) fn placed(&self) -> Option<EntryId> {
        if let Op::Move { entry, .. } = &self.record.op {
            return Some(*entry);
        }
        self.record.op.added().map(|append| append.entry)
    }

    /// The UIDs that the operation assigns, with their entries and tags.
    pub(in crate::state::tests) fn numbered(&self) -> Vec<(EntryId, Dot, NumberedUid)> {
        if let Op::AssignUid { uids } = &self.record.op {
            return uids.clone();
        }
        let added = self.record.op.added();
        let uid = added.and_then(|append| Some((append.entry, self.record.dot, append.uid?)));
        uid.into_iter().collect()
    }
}

/// A mailbox as a client saw it.
#[derive(Clone)]
pub(in crate::state::tests) struct Named {
    pub(in crate::state::tests) id: MailboxId,
    pub(in crate::state::tests) name: MailboxName,
    pub(in crate::state::tests) uid_validity: UidValidity,
}

pub(in crate::state::tests) struct History {
    pub(super) judged: Judged,
    pub(super) scene: &'static Scene,
    pub(in crate::state::tests) base: Base,
    pub(in crate::state::tests) issued: Vec<Issued>,
    /// The state for each operation set, indexed by its bits and computed on demand.
    states: Vec<Option<AccountState>>,
    /// The visible mailboxes for each operation set, cached like `states`.
    names: Vec<Option<Vec<Named>>>,
    /// All causally closed operation sets.
    closed: Vec<Heard>,
}

impl History {
    pub(super) fn new(judged: Judged, scene: &'static Scene) -> Self {
        let (before, base) = (scene.base)();
        let states = vec![Some(before.state)];
        Self {
            judged,
            scene,
            base,
            issued: Vec::new(),
            states,
            names: vec![None],
            closed: vec![Heard::NOTHING],
        }
    }

    pub(in crate::state::tests) fn everything(&self) -> Heard {
        Heard((1 << self.issued.len()) - 1)
    }

    pub(in crate::state::tests) fn closed(&self) -> &[Heard] {
        &self.closed
    }

    /// The operation sets that a site can have seen at its next action. Each includes all that it had after
    /// its previous action.
    pub(super) fn audible_at(&self, site: usize) -> Vec<Heard> {
        let own = self.issued.iter().rposition(|issued| issued.site == site);
        let least = own.map_or(Heard::NOTHING, |own| self.issued[own].heard.and(own));
        self.closed.iter().copied().filter(|heard| heard.covers(least)).collect()
    }

    /// The operations on which no other depends. Any of them can be the last to arrive.
    pub(super) fn unheard(&self) -> impl Iterator<Item = usize> {
        let known = self.issued.iter().fold(Heard::NOTHING, |known, issued| known.joined(issued.heard));
        (0..self.issued.len()).filter(move |at| !known.of(*at))
    }

    /// The largest causally closed set that excludes operation `at`.
    pub(in crate::state::tests) fn without(&self, at: usize) -> Heard {
        let free = |other: &usize| *other != at && !self.issued[*other].heard.of(at);
        (0..self.issued.len()).filter(free).fold(Heard::NOTHING, Heard::and)
    }

    /// The state of a site that has seen these operations.
    pub(in crate::state::tests) fn state(&mut self, heard: Heard) -> &AccountState {
        let slot = heard.0;
        if self.states[slot].is_none() {
            let last = heard.last().expect("that nothing was heard of is known from the start");
            let mut state = self.state(heard.but(last)).clone();
            self.deliver(&mut state, last);
            self.states[slot] = Some(state);
        }
        self.states[slot].as_ref().unwrap()
    }

    /// The mailboxes visible at a site that has seen these operations.
    pub(in crate::state::tests) fn names(&mut self, heard: Heard) -> &[Named] {
        if self.names[heard.0].is_none() {
            let shown = view::mailboxes(self.state(heard)).into_iter();
            let named = shown.filter_map(|ShownMailbox { id, name, uid_validity, .. }| {
                Some(Named { id, name, uid_validity: uid_validity? })
            });
            self.names[heard.0] = Some(named.collect());
        }
        self.names[heard.0].as_deref().unwrap()
    }

    pub(in crate::state::tests) fn deliver(
        &self,
        state: &mut AccountState,
        at: usize,
    ) -> crate::state::Applied {
        let issued = &self.issued[at];
        (self.judged.apply)(state, &issued.record, issued.digest)
    }

    /// Whether this action would repeat an earlier history with the names of two mailboxes swapped.
    pub(super) fn is_named_elsewhere(&self, action: &Action) -> bool {
        let is_done = |first| self.issued.iter().any(|issued| issued.action.name == first);
        action.like.is_some_and(|first| !is_done(first))
    }

    /// Runs an action at a site that has seen `heard`. Returns false, and changes nothing, if the action
    /// issues no operation.
    pub(super) fn issue(&mut self, site: usize, heard: Heard, action: &'static Action) -> bool {
        self.state(heard);
        let state = self.states[heard.0].take().unwrap();
        let slot = self.scene.slots[site];
        let now_ms = self.now_ms(SiteId::new(slot).unwrap(), state.newest_stamp());
        let mut acting = Site::that_says(slot, state, now_ms, self.judged.new_validity);
        let told = if self.scene.has_numbers { self.told_at(site, &acting.state) } else { Told::default() };
        if told.late.is_empty() || action.tells_of_late {
            (action.act)(&mut acting, &Stage { base: &self.base, judged: &self.judged, told: &told });
        }
        let record = acting.journal.pop();
        assert!(acting.journal.is_empty(), "{} is more than one operation", action.name);
        self.states[heard.0] = Some(acting.state);
        let Some(record) = record else { return false };
        let at = self.issued.len();
        let digest = content_digest(&record);
        self.issued.push(Issued { site, heard, record, digest, action });
        self.states.resize_with(2 << at, || None);
        self.names.resize_with(2 << at, || None);
        let with = |known: &Heard| known.covers(heard).then(|| known.and(at));
        self.closed.extend(self.closed.clone().iter().filter_map(with));
        true
    }

    /// The UIDs that a site in state `now` has exposed, assuming that its clients read the mailbox after each
    /// of its operations.
    fn told_at(&mut self, site: usize, now: &AccountState) -> Told {
        let mut told = Told::default();
        for at in 0..self.issued.len() {
            if self.issued[at].site == site {
                let heard = self.issued[at].heard;
                let mailbox = self.base.p;
                told.look(self.state(heard.and(at)), mailbox);
            }
        }
        told.look(now, self.base.p);
        told
    }

    /// The least time at which this site's stamp comes after all others.
    fn now_ms(&self, site: SiteId, heard: Stamp) -> u64 {
        let last = self.issued.last().map_or(heard, |issued| issued.record.stamp);
        let mut clock = Clock::new(site);
        clock.observe(heard);
        let now_ms = last.unix_ms();
        if clock.issue(now_ms) > last { now_ms } else { now_ms + 1 }
    }

    pub(super) fn undo(&mut self) {
        self.issued.pop();
        let at = self.issued.len();
        self.states.truncate(1 << at);
        self.names.truncate(1 << at);
        self.closed.retain(|heard| !heard.of(at));
    }

    /// Whether this history repeats an earlier one with the last two operations swapped.
    ///
    /// That holds if the two are concurrent, so that only the order of their stamps differs, and those stamps
    /// are never compared.
    pub(super) fn is_told_elsewhere(&self) -> bool {
        let [.., before, last] = &self.issued[..] else { return false };
        let compared = before.action.ordered.is_some() && before.action.ordered == last.action.ordered;
        before.site > last.site && !last.heard.of(self.issued.len() - 2) && !compared
    }

    /// Formats the operations for a failure message.
    pub(super) fn told(&self) -> String {
        let line = |(at, issued): (usize, &Issued)| {
            let Issued { site, heard, action, .. } = issued;
            format!("\n  {at}: site {site} does `{}`, having heard of {heard}", action.name)
        };
        self.issued.iter().enumerate().map(line).collect()
    }
}
