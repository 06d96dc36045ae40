//! Checks that grants and witnesses are linearizable per bucket (J1, L-SM1, L-SM2).
//!
//! Simple rules run first, because their violations are easier to read:
//! - An epoch belongs to one session.
//! - Epochs increase with grants.
//! - Nothing is accepted under an epoch after a grant of a higher epoch was acknowledged.
//! - A witnessed counter never decreases.
//!
//! If these hold, [`search`] looks for an order in which a single register of epoch and witnesses would have
//! given the same responses.

mod search;

use std::collections::{BTreeMap, BTreeSet};

use super::{HistoryEntryId, Violation, entry_id};
use crate::history::lock::LockOp;
use crate::history::{Entry, Outcome};

/// Returns all violations in a history. Buckets are checked independently.
pub fn check(history: &[Entry<LockOp>]) -> Vec<Violation> {
    let buckets: BTreeSet<usize> = history.iter().map(|entry| entry.account).collect();
    let each = buckets.into_iter().flat_map(|bucket| {
        let entries: Vec<&Entry<LockOp>> = history.iter().filter(|entry| entry.account == bucket).collect();
        let mut wrong = check_simple_rules(&entries);
        if wrong.is_empty() {
            wrong.extend(search::unexplained(&entries));
        }
        wrong.into_iter().map(move |(what, marks)| Violation { rule: "lock", account: bucket, what, marks })
    });
    each.collect()
}

/// An acknowledged grant or witness, with its epoch and time interval.
#[derive(Clone, Copy)]
struct EpochOp {
    started_us: u64,
    completed_us: u64,
    epoch: u64,
    mark: HistoryEntryId,
}

type LockViolations = Vec<(String, Vec<HistoryEntryId>)>;

fn check_simple_rules(entries: &[&Entry<LockOp>]) -> LockViolations {
    let mut wrong = LockViolations::new();
    let mut sessions: BTreeMap<u64, (u64, HistoryEntryId)> = BTreeMap::new();
    let (mut grants, mut accepted) = (Vec::new(), Vec::new());
    let mut subkeys: BTreeMap<u8, Subkey> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.outcome == Outcome::Ok) {
        let mark = entry_id(entry);
        let told =
            |epoch| EpochOp { started_us: entry.started_us, completed_us: entry.completed_us, epoch, mark };
        match &entry.op {
            LockOp::Grant { session, epoch } => {
                let first = *sessions.entry(*epoch).or_insert((*session, mark));
                if first.0 != *session {
                    let what = format!("epoch {epoch} was granted to sessions {} and {session}", first.0);
                    wrong.push((what, vec![first.1, mark]));
                }
                grants.push(told(*epoch));
            }
            LockOp::Witness { subkey, epoch, counter, .. } => {
                accepted.push(told(*epoch));
                subkeys.entry(*subkey).or_default().bounds.push((entry.completed_us, *counter, mark));
            }
            LockOp::Read { subkey, found } => {
                let counter = found.map_or(0, |found| found.counter);
                let subkey = subkeys.entry(*subkey).or_default();
                subkey.bounds.push((entry.completed_us, counter, mark));
                subkey.reads.push((entry.started_us, counter, mark));
            }
            LockOp::Release { .. } | LockOp::Nemesis(_) => {}
        }
    }
    wrong.extend(after_a_higher_grant(&mut grants.clone(), &grants, "granted"));
    wrong.extend(after_a_higher_grant(&mut grants, &accepted, "a witness was accepted"));
    wrong.extend(subkeys.into_iter().flat_map(|(name, subkey)| subkey.regressions(name)));
    wrong
}

/// Reports each operation in `later` that began after a grant of a higher epoch was acknowledged.
fn after_a_higher_grant(grants: &mut [EpochOp], later: &[EpochOp], what: &str) -> LockViolations {
    grants.sort_by_key(|grant| grant.completed_us);
    let mut later: Vec<EpochOp> = later.to_vec();
    later.sort_by_key(|told| told.started_us);
    let mut grants = grants.iter().peekable();
    let mut highest: Option<&EpochOp> = None;
    let mut wrong = LockViolations::new();
    for told in &later {
        while let Some(grant) = grants.next_if(|grant| grant.completed_us < told.started_us) {
            if highest.is_none_or(|before| before.epoch < grant.epoch) {
                highest = Some(grant);
            }
        }
        if let Some(higher) = highest.filter(|higher| higher.epoch > told.epoch) {
            let what = format!("under epoch {} {what}, after epoch {} was granted", told.epoch, higher.epoch);
            wrong.push((what, vec![higher.mark, told.mark]));
        }
    }
    wrong
}

/// The counters of one subkey: lower bounds by completion time, and reads by start time.
#[derive(Default)]
struct Subkey {
    bounds: Vec<(u64, u64, HistoryEntryId)>,
    reads: Vec<(u64, u64, HistoryEntryId)>,
}

impl Subkey {
    fn regressions(mut self, name: u8) -> LockViolations {
        self.bounds.sort_unstable();
        self.reads.sort_unstable();
        let mut bounds = self.bounds.into_iter().peekable();
        let mut highest: Option<(u64, HistoryEntryId)> = None;
        let mut wrong = LockViolations::new();
        for (started_us, counter, mark) in self.reads {
            while let Some((_, bound, at)) = bounds.next_if(|(completed_us, ..)| *completed_us < started_us) {
                if highest.is_none_or(|(before, _)| before < bound) {
                    highest = Some((bound, at));
                }
            }
            if let Some((before, at)) = highest.filter(|(before, _)| *before > counter) {
                let what = format!("subkey {name}: counter {before} was known, and then {counter} read");
                wrong.push((what, vec![at, mark]));
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests;
