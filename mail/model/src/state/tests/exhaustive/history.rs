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
use super::alphabets::{Action, ActionContext, InitialIds, ModelScenario};
use super::clients::ExposedUids;
use super::under_test::ModelUnderTest;
use crate::op::QualifiedUid;
use crate::state::AccountState;
use crate::view::{self, ShownMailbox};
use crate::{Clock, Dot, EntryId, MailboxId, MailboxName, Op, Record, SiteId, Stamp, UidValidity};

/// A set of operations, as a bit set of their indexes in the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::state::tests) struct OpSet(usize);

impl OpSet {
    pub(in crate::state::tests) const EMPTY: Self = Self(0);

    pub(in crate::state::tests) fn contains(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    fn with(self, at: usize) -> Self {
        Self(self.0 | 1 << at)
    }

    pub(super) fn without(self, at: usize) -> Self {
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
impl fmt::Display for OpSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = (0..usize::BITS as usize).filter(|at| self.contains(*at)).collect();
        write!(f, "{all:?}")
    }
}

/// An operation, and the operations that its site had seen when it issued it.
pub(in crate::state::tests) struct IssuedOp {
    pub(in crate::state::tests) site: usize,
    pub(in crate::state::tests) seen: OpSet,
    pub(in crate::state::tests) record: Record,
    pub(super) digest: u64,
    action: &'static Action,
}

impl IssuedOp {
    /// The entry that the operation puts into a mailbox, if any.
    pub(in crate::state::tests) fn placed(&self) -> Option<EntryId> {
        if let Op::Move { entry, .. } = &self.record.op {
            return Some(*entry);
        }
        self.record.op.added().map(|append| append.entry)
    }

    /// The UIDs that the operation assigns, with their entries and tags.
    pub(in crate::state::tests) fn assigned_uids(&self) -> Vec<(EntryId, Dot, QualifiedUid)> {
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
pub(in crate::state::tests) struct ObservedMailbox {
    pub(in crate::state::tests) id: MailboxId,
    pub(in crate::state::tests) name: MailboxName,
    pub(in crate::state::tests) uid_validity: UidValidity,
}

pub(in crate::state::tests) struct History {
    pub(super) model: ModelUnderTest,
    pub(super) scene: &'static ModelScenario,
    pub(in crate::state::tests) base: InitialIds,
    pub(in crate::state::tests) issued: Vec<IssuedOp>,
    /// The state for each operation set, indexed by its bits and computed on demand.
    states: Vec<Option<AccountState>>,
    /// The visible mailboxes for each operation set, cached like `states`.
    names: Vec<Option<Vec<ObservedMailbox>>>,
    /// All causally closed operation sets.
    closed: Vec<OpSet>,
}

impl History {
    pub(super) fn new(model: ModelUnderTest, scene: &'static ModelScenario) -> Self {
        let (before, base) = (scene.base)();
        let states = vec![Some(before.state)];
        Self { model, scene, base, issued: Vec::new(), states, names: vec![None], closed: vec![OpSet::EMPTY] }
    }

    pub(in crate::state::tests) fn everything(&self) -> OpSet {
        OpSet((1 << self.issued.len()) - 1)
    }

    pub(in crate::state::tests) fn closed(&self) -> &[OpSet] {
        &self.closed
    }

    /// The operation sets that a site can have seen at its next action. Each includes all that it had after
    /// its previous action.
    pub(super) fn possible_views(&self, site: usize) -> Vec<OpSet> {
        let own = self.issued.iter().rposition(|issued| issued.site == site);
        let least = own.map_or(OpSet::EMPTY, |own| self.issued[own].seen.with(own));
        self.closed.iter().copied().filter(|seen| seen.covers(least)).collect()
    }

    /// The operations on which no other depends. Any of them can be the last to arrive.
    pub(super) fn frontier(&self) -> impl Iterator<Item = usize> {
        let known = self.issued.iter().fold(OpSet::EMPTY, |known, issued| known.joined(issued.seen));
        (0..self.issued.len()).filter(move |at| !known.contains(*at))
    }

    /// The largest causally closed set that excludes operation `at`.
    pub(in crate::state::tests) fn without(&self, at: usize) -> OpSet {
        let free = |other: &usize| *other != at && !self.issued[*other].seen.contains(at);
        (0..self.issued.len()).filter(free).fold(OpSet::EMPTY, OpSet::with)
    }

    /// The state of a site that has seen these operations.
    pub(in crate::state::tests) fn state(&mut self, seen: OpSet) -> &AccountState {
        let slot = seen.0;
        if self.states[slot].is_none() {
            let last = seen.last().expect("that nothing was heard of is known from the start");
            let mut state = self.state(seen.without(last)).clone();
            self.deliver(&mut state, last);
            self.states[slot] = Some(state);
        }
        self.states[slot].as_ref().unwrap()
    }

    /// The mailboxes visible at a site that has seen these operations.
    pub(in crate::state::tests) fn names(&mut self, seen: OpSet) -> &[ObservedMailbox] {
        if self.names[seen.0].is_none() {
            let shown = view::mailboxes(self.state(seen)).into_iter();
            let named = shown.filter_map(|ShownMailbox { id, name, uid_validity, .. }| {
                Some(ObservedMailbox { id, name, uid_validity: uid_validity? })
            });
            self.names[seen.0] = Some(named.collect());
        }
        self.names[seen.0].as_deref().unwrap()
    }

    pub(in crate::state::tests) fn deliver(
        &self,
        state: &mut AccountState,
        at: usize,
    ) -> crate::state::Applied {
        let issued = &self.issued[at];
        (self.model.apply)(state, &issued.record, issued.digest)
    }

    /// Whether this action would repeat an earlier history with the names of two mailboxes swapped.
    pub(super) fn is_name_symmetric(&self, action: &Action) -> bool {
        let is_done = |first| self.issued.iter().any(|issued| issued.action.name == first);
        action.like.is_some_and(|first| !is_done(first))
    }

    /// Runs an action at a site that has seen `seen`. Returns false, and changes nothing, if the action
    /// issues no operation.
    pub(super) fn issue(&mut self, site: usize, seen: OpSet, action: &'static Action) -> bool {
        self.state(seen);
        let state = self.states[seen.0].take().unwrap();
        let slot = self.scene.slots[site];
        let now_ms = self.now_ms(SiteId::new(slot).unwrap(), state.newest_stamp());
        let mut acting = Site::dry_run(slot, state, now_ms, self.model.new_validity);
        let told = if self.scene.has_numbers {
            self.exposed_at(site, &acting.state)
        } else {
            ExposedUids::default()
        };
        if told.late.is_empty() || action.reports_late {
            (action.act)(
                &mut acting,
                &ActionContext { base: &self.base, model: &self.model, exposed: &told },
            );
        }
        let record = acting.journal.pop();
        assert!(acting.journal.is_empty(), "{} is more than one operation", action.name);
        self.states[seen.0] = Some(acting.state);
        let Some(record) = record else { return false };
        let at = self.issued.len();
        let digest = content_digest(&record);
        self.issued.push(IssuedOp { site, seen, record, digest, action });
        self.states.resize_with(2 << at, || None);
        self.names.resize_with(2 << at, || None);
        let with = |known: &OpSet| known.covers(seen).then(|| known.with(at));
        self.closed.extend(self.closed.clone().iter().filter_map(with));
        true
    }

    /// The UIDs that a site in state `now` has exposed, assuming that its clients read the mailbox after each
    /// of its operations.
    fn exposed_at(&mut self, site: usize, now: &AccountState) -> ExposedUids {
        let mut told = ExposedUids::default();
        for at in 0..self.issued.len() {
            if self.issued[at].site == site {
                let seen = self.issued[at].seen;
                let mailbox = self.base.p;
                told.observe(self.state(seen.with(at)), mailbox);
            }
        }
        told.observe(now, self.base.p);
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
        self.closed.retain(|seen| !seen.contains(at));
    }

    /// Whether this history repeats an earlier one with the last two operations swapped.
    ///
    /// That holds if the two are concurrent, so that only the order of their stamps differs, and those stamps
    /// are never compared.
    pub(super) fn is_order_symmetric(&self) -> bool {
        let [.., before, last] = &self.issued[..] else { return false };
        let compared = before.action.ordered.is_some() && before.action.ordered == last.action.ordered;
        before.site > last.site && !last.seen.contains(self.issued.len() - 2) && !compared
    }

    /// Formats the operations for a failure message.
    pub(super) fn describe(&self) -> String {
        let line = |(at, issued): (usize, &IssuedOp)| {
            let IssuedOp { site, seen, action, .. } = issued;
            format!("\n  {at}: site {site} does `{}`, having heard of {seen}", action.name)
        };
        self.issued.iter().enumerate().map(line).collect()
    }
}
