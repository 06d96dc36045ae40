//! Lets the owner of a bucket read a witness from its own copy of the state, without a call to the leader.
//!
//! The witnesses of earlier epochs are final at the grant (L-SM3), and only this node writes under the present one.
//!
//! Invariant: the local copy is read only under a valid lease, once it has the grant and the last change that this
//! node has submitted for the account. Witnesses are submitted in order, so no earlier one can follow (L-CM3).

use std::collections::HashMap;

use model::Epoch;
use parking_lot::Mutex;

use super::Locking;
use crate::command::{Bucket, Record, Subkey, Value, Witness};

/// The last change that this process has submitted for each account, except those that are sure to be refused.
#[derive(Default)]
pub(super) struct OwnWitnesses(Mutex<HashMap<(Bucket, Subkey), Submitted>>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Submitted {
    epoch: Epoch,
    change: Change,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Witness { counter: u64, value_hash: u64 },
    Removal,
}

impl Change {
    fn witness(value: &Value, counter: u64) -> Self {
        use std::hash::{DefaultHasher, Hash as _, Hasher as _};

        let mut hasher = DefaultHasher::new();
        value.as_bytes().hash(&mut hasher);
        Self::Witness { counter, value_hash: hasher.finish() }
    }
}

impl Submitted {
    /// Whether the service refuses this change once it has applied `earlier`.
    fn is_refused_after(&self, earlier: &Self) -> bool {
        let goes_backwards = match (self.change, earlier.change) {
            (Change::Witness { counter, .. }, Change::Witness { counter: before, .. }) => counter < before,
            (Change::Removal, _) | (_, Change::Removal) => false,
        };
        self.epoch < earlier.epoch || (self.epoch == earlier.epoch && goes_backwards)
    }
}

impl OwnWitnesses {
    pub(super) fn note_submitted(&self, record: &Record) {
        let change = Change::witness(&record.value, record.counter);
        self.note((record.bucket, record.subkey), Submitted { epoch: record.epoch, change });
    }

    pub(super) fn note_forgotten(&self, bucket: Bucket, epoch: Epoch, subkey: Subkey) {
        self.note((bucket, subkey), Submitted { epoch, change: Change::Removal });
    }

    /// A stale owner in this process can still submit. Its change must not replace the one that readers wait for.
    fn note(&self, key: (Bucket, Subkey), submitted: Submitted) {
        let mut all = self.0.lock();
        let last = all.entry(key).or_insert(submitted);
        if !submitted.is_refused_after(last) {
            *last = submitted;
        }
    }

    /// An absent witness does not show that its removal was applied, because the copy may lack the witness too.
    fn is_applied(&self, key: (Bucket, Subkey), held: Epoch, applied: Option<Witness>) -> bool {
        let Some(last) = self.0.lock().get(&key).copied().filter(|last| last.epoch >= held) else {
            return true;
        };
        applied.is_some_and(|Witness { epoch, value, counter }| {
            last == Submitted { epoch, change: Change::witness(&value, counter) }
        })
    }
}

impl Locking {
    /// Whether this node's copy of the account's witness is known to be current.
    pub(super) fn has_applied_witness(&self, bucket: Bucket, subkey: &Subkey) -> bool {
        let Some(held) = self.held(bucket).filter(|_| self.may_read()) else { return false };
        let state = self.0.shard(bucket).voter.reader();
        let has_grant = state.read(|state| state.bucket(bucket).epoch == held);
        has_grant
            && self.0.own_witnesses.is_applied((bucket, *subkey), held, self.applied_witness(bucket, subkey))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_is_current_only_with_the_last_change_of_the_held_epoch() {
        let [held, next] = [1, 2].map(|counter| Epoch::new(1, counter));
        let subkey = Subkey::default();
        let witness = |text: &[u8]| Witness { epoch: held, value: Value::new(text).unwrap(), counter: 5 };
        let own = OwnWitnesses::default();
        let is_current = |epoch, applied| own.is_applied((7, subkey), epoch, applied);
        assert!(is_current(held, None));

        // A checkpoint changes the value, but not the counter.
        let Witness { epoch, value, counter } = witness(b"after");
        own.note_submitted(&Record { bucket: 7, epoch, subkey, value, counter });
        assert!(!is_current(held, None) && !is_current(held, Some(witness(b"before"))));
        assert!(is_current(held, Some(witness(b"after"))));
        assert!(is_current(next, None), "a later grant has settled it");

        own.note_forgotten(7, held, subkey);
        assert!(!is_current(held, None) && !is_current(held, Some(witness(b"after"))));
    }

    #[test]
    fn a_change_that_the_service_will_refuse_does_not_hide_the_last_one() {
        let [earlier, held] = [1, 2].map(|counter| Epoch::new(1, counter));
        let subkey = Subkey::default();
        let value = Value::new(b"value").unwrap();
        let record = |epoch, counter| Record { bucket: 7, epoch, subkey, value: value.clone(), counter };
        let own = OwnWitnesses::default();
        let is_current = |counter| {
            own.is_applied((7, subkey), held, Some(Witness { epoch: held, value: value.clone(), counter }))
        };
        own.note_submitted(&record(held, 6));

        own.note_submitted(&record(earlier, 7));
        assert!(!is_current(5) && is_current(6), "after a witness of an earlier epoch");

        own.note_forgotten(7, earlier, subkey);
        assert!(!is_current(5) && is_current(6), "after a removal of an earlier epoch");

        own.note_submitted(&record(held, 5));
        assert!(!is_current(5) && is_current(6), "after a lower counter");
    }
}
