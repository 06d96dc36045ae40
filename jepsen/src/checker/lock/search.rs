//! Linearizability search over one register per bucket.
//!
//! This is Lowe's variant of the Wing and Gong algorithm. It walks the history in time order and tracks every
//! state that the register may be in. When an operation completes, it must have taken effect in at least one
//! state. Other operations in flight may have taken effect before it. Equal states are merged.
//!
//! An unanswered operation stays in flight indefinitely and may take effect at any time. It never needs to be
//! applied twice, because a counter identifies one value, and it cannot take effect once its epoch has ended.
//! This keeps the number of states small.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::super::{HistoryEntryId, entry_id};
use crate::history::lock::{LockOp, Witness};
use crate::history::{Entry, NEVER, Outcome};

/// With more states than this, the search stops and reports the history as undecided.
const STATES_MAX: usize = 50_000;
/// Maximum number of states listed in a violation.
const STATES_SHOWN_MAX: usize = 3;

/// Placeholder for the session of an unanswered grant.
const UNKNOWN_SESSION: u64 = 0;

/// A possible state of one bucket's register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    epoch: u64,
    /// The owning session, or `None` if the bucket is released.
    session: Option<u64>,
    witnesses: BTreeMap<u8, Witness>,
}

impl State {
    /// Returns the state after `op`, or `None` if this state could not have given the recorded response.
    fn after(&self, op: &LockOp) -> Option<Self> {
        let mut after = self.clone();
        match op {
            LockOp::Grant { session, epoch } => {
                let theirs = [Some(*session), Some(UNKNOWN_SESSION)].contains(&self.session);
                let has_it = self.epoch == *epoch && theirs;
                if !has_it && self.epoch >= *epoch {
                    return None;
                }
                (after.epoch, after.session) = (*epoch, Some(*session));
            }
            LockOp::Release { epoch } => {
                // A release under an old epoch succeeds but has no effect.
                if self.epoch < *epoch {
                    return None;
                }
                after.session = self.session.filter(|_| self.epoch > *epoch);
            }
            LockOp::Witness { subkey, epoch, counter, value } => {
                let owned = self.epoch == *epoch && self.session.is_some();
                let higher = self.witnesses.get(subkey).is_some_and(|before| before.counter > *counter);
                if !owned || higher {
                    return None;
                }
                let witness = Witness { epoch: *epoch, counter: *counter, value: *value };
                after.witnesses.insert(*subkey, witness);
            }
            LockOp::Read { subkey, found } => {
                if self.witnesses.get(subkey) != found.as_ref() {
                    return None;
                }
            }
            LockOp::Nemesis(_) => {}
        }
        Some(after)
    }
}

/// A state, with the in-flight operations that have already taken effect in it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Linearization {
    state: State,
    happened: BTreeSet<usize>,
}

/// The operations in flight, as indexes into the history.
#[derive(Default)]
struct InFlightOps {
    /// Operations that get a response later in the history.
    answered: BTreeSet<usize>,
    /// Operations that never get a response.
    unknown: Vec<usize>,
}

/// Returns the first response that no order of operations explains.
pub(super) fn unexplained(entries: &[&Entry<LockOp>]) -> Option<(String, Vec<HistoryEntryId>)> {
    let unanswered = match unanswered_grants(entries) {
        Ok(unanswered) => unanswered,
        Err(wrong) => return Some(wrong),
    };
    let entries: Vec<&Entry<LockOp>> = entries.iter().copied().chain(&unanswered).collect();
    search(&entries)
}

/// Infers the unanswered grants that took effect.
///
/// If a client used an epoch that no grant returned, an unanswered grant must have created it before that
/// first use.
fn unanswered_grants(
    entries: &[&Entry<LockOp>],
) -> Result<Vec<Entry<LockOp>>, (String, Vec<HistoryEntryId>)> {
    let mut granted: BTreeMap<u64, u64> = BTreeMap::new();
    let mut used: BTreeMap<u64, &Entry<LockOp>> = BTreeMap::new();
    let mut unanswered: Vec<u64> = Vec::new();
    for entry in entries {
        match (&entry.op, entry.outcome) {
            (LockOp::Grant { epoch, .. }, Outcome::Ok) => {
                let started = granted.entry(*epoch).or_insert(entry.started_us);
                *started = entry.started_us.min(*started);
            }
            (LockOp::Grant { .. }, Outcome::Info) => unanswered.push(entry.started_us),
            (LockOp::Witness { epoch, .. } | LockOp::Release { epoch }, _) => {
                let first = used.entry(*epoch).or_insert(entry);
                if entry.started_us < first.started_us {
                    *first = entry;
                }
            }
            (LockOp::Grant { .. }, Outcome::Fail) | (LockOp::Read { .. } | LockOp::Nemesis(_), _) => {}
        }
    }
    let mut found = Vec::new();
    for (epoch, first) in used {
        if granted.get(&epoch).is_some_and(|started| *started < first.started_us) {
            continue;
        }
        let started = unanswered.iter().copied().filter(|started| *started < first.started_us).min();
        let Some(started_us) = started else {
            if granted.contains_key(&epoch) {
                continue;
            }
            return Err((format!("epoch {epoch} was used but never granted"), vec![entry_id(first)]));
        };
        let op = LockOp::Grant { session: UNKNOWN_SESSION, epoch };
        let (client, account) = (first.client, first.account);
        let (completed_us, outcome) = (first.started_us, Outcome::Ok);
        found.push(Entry { client, account, started_us, completed_us, outcome, op });
    }
    Ok(found)
}

fn search(entries: &[&Entry<LockOp>]) -> Option<(String, Vec<HistoryEntryId>)> {
    let mut events = Vec::new();
    for (place, entry) in entries.iter().enumerate().filter(|(_, entry)| is_relevant(entry)) {
        events.push((entry.started_us, false, place));
        if entry.outcome == Outcome::Ok && entry.completed_us != NEVER {
            events.push((entry.completed_us, true, place));
        }
    }
    // Within one microsecond, invocations sort first, because the operations may have overlapped.
    events.sort_unstable();
    let mut states = HashSet::from([Linearization { state: State::default(), happened: BTreeSet::new() }]);
    let mut in_flight = InFlightOps::default();
    for (_, answered, place) in events {
        let entry = *entries.get(place)?;
        if !answered {
            match entry.outcome {
                Outcome::Ok => {
                    in_flight.answered.insert(place);
                }
                Outcome::Info | Outcome::Fail => in_flight.unknown.push(place),
            }
            continue;
        }
        let before = states;
        states = match explain(before.clone(), place, entries, &in_flight) {
            Some(states) => states,
            None => {
                let what = format!("undecided: more than {STATES_MAX} orders are possible at {:?}", entry.op);
                return Some((what, vec![entry_id(entry)]));
            }
        };
        in_flight.answered.remove(&place);
        if states.is_empty() {
            return Some(describe_violation(entry, &before, entries, &in_flight));
        }
        prune_expired(&mut in_flight, &states, entries);
    }
    None
}

/// Whether the search must consider this entry.
///
/// A refusal constrains nothing, because a session may expire at any time. An unanswered operation matters
/// only if it can change what other clients see. Unanswered grants that did so are added by
/// [`unanswered_grants`].
fn is_relevant(entry: &Entry<LockOp>) -> bool {
    match (&entry.op, entry.outcome) {
        (LockOp::Nemesis(_), _) | (_, Outcome::Fail) => false,
        (_, Outcome::Ok) => true,
        (LockOp::Witness { .. } | LockOp::Release { .. }, Outcome::Info) => true,
        (LockOp::Grant { .. } | LockOp::Read { .. }, Outcome::Info) => false,
    }
}

/// Returns all states in which the operation at `place` has taken effect, or `None` if there are too many.
fn explain(
    states: HashSet<Linearization>,
    place: usize,
    entries: &[&Entry<LockOp>],
    in_flight: &InFlightOps,
) -> Option<HashSet<Linearization>> {
    let mut explained = HashSet::new();
    let mut seen = HashSet::new();
    let mut next: Vec<Linearization> = states.into_iter().collect();
    while let Some(mut possible) = next.pop() {
        apply_matching_reads(&mut possible, entries, in_flight);
        if !seen.insert(possible.clone()) {
            continue;
        }
        if seen.len() > STATES_MAX {
            return None;
        }
        if possible.happened.contains(&place) {
            // The other operations in flight can be applied later, when they complete.
            possible.happened.remove(&place);
            explained.insert(possible);
            continue;
        }
        let op_at = |place: &usize| entries.get(*place).map(|entry| &entry.op);
        for other in in_flight.answered.iter().filter(|other| !possible.happened.contains(other)) {
            if let Some(state) = op_at(other).and_then(|op| possible.state.after(op)) {
                let mut happened = possible.happened.clone();
                happened.insert(*other);
                next.push(Linearization { state, happened });
            }
        }
        for other in &in_flight.unknown {
            let after = op_at(other).and_then(|op| possible.state.after(op));
            if let Some(state) = after.filter(|state| *state != possible.state) {
                next.push(Linearization { state, happened: possible.happened.clone() });
            }
        }
    }
    Some(explained)
}

/// Applies each in-flight read that matches the state. Reads change nothing, so applying them early is safe.
fn apply_matching_reads(possible: &mut Linearization, entries: &[&Entry<LockOp>], in_flight: &InFlightOps) {
    for place in &in_flight.answered {
        let Some(entry) = entries.get(*place) else { continue };
        if matches!(entry.op, LockOp::Read { .. }) && possible.state.after(&entry.op).is_some() {
            possible.happened.insert(*place);
        }
    }
}

/// Drops unanswered operations whose epoch has ended in every state, since they can no longer take effect.
fn prune_expired(in_flight: &mut InFlightOps, states: &HashSet<Linearization>, entries: &[&Entry<LockOp>]) {
    let lowest = states.iter().map(|possible| possible.state.epoch).min().unwrap_or(0);
    in_flight.unknown.retain(|place| match entries.get(*place).map(|entry| &entry.op) {
        Some(LockOp::Witness { epoch, .. } | LockOp::Release { epoch }) => *epoch >= lowest,
        Some(LockOp::Grant { .. } | LockOp::Read { .. } | LockOp::Nemesis(_)) | None => false,
    });
}

fn describe_violation(
    entry: &Entry<LockOp>,
    states: &HashSet<Linearization>,
    entries: &[&Entry<LockOp>],
    in_flight: &InFlightOps,
) -> (String, Vec<HistoryEntryId>) {
    let mut shown: Vec<String> = states
        .iter()
        .map(|possible| format!("{:?}", possible.state))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    shown.truncate(STATES_SHOWN_MAX);
    let what = format!(
        "no order explains {:?}; before it the register may have been {}",
        entry.op,
        shown.join(" or ")
    );
    let meanwhile =
        in_flight.answered.iter().filter_map(|place| entries.get(*place).map(|entry| entry_id(entry)));
    (what, std::iter::once(entry_id(entry)).chain(meanwhile).collect())
}
