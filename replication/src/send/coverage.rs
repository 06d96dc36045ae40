//! Counts the users whose accounts the catch-up scan has checked since this node acquired them.
//!
//! Each verdict asks for the count. With many buckets, it is therefore kept until the ownership or the progress changes.

use std::collections::BTreeMap;

use model::ownership::OwnerNode;
use model::{AccountId, Epoch};
use tokio::sync::watch;

/// Up to this many buckets, each count looks up their owners.
const RECOUNTED_BUCKETS_MAX: usize = 1000;

/// This node's buckets with their epochs. A standalone node owns all buckets but has epochs only for those it
/// has used.
pub(super) type BucketEpochs = BTreeMap<u16, Option<Epoch>>;

/// Whether this node has owned the bucket continuously since `epoch`.
pub(super) fn is_still_owned(held: &BucketEpochs, bucket: u16, epoch: Option<Epoch>) -> bool {
    held.get(&bucket).is_some_and(|other| other.zip(epoch).is_none_or(|(other, epoch)| other == epoch))
}

pub(super) struct BucketUsers {
    /// Any account of the bucket.
    pub(super) account: AccountId,
    pub(super) users: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UserCount {
    pub(super) owned: usize,
    pub(super) checked: usize,
    /// No node scans an unowned bucket.
    pub(super) is_any_unowned: bool,
}

#[derive(Default)]
pub(super) struct Coverage {
    /// The buckets that have users. `None` until the users have been listed.
    buckets: Option<Vec<BucketUsers>>,
    /// Buckets whose accounts have all been checked since this node acquired them.
    checked: BucketEpochs,
    kept: Option<KeptCount>,
}

struct KeptCount {
    count: UserCount,
    ownership: watch::Receiver<u64>,
}

impl Coverage {
    pub(super) fn set_buckets(&mut self, buckets: Vec<BucketUsers>) {
        self.buckets = Some(buckets);
        self.kept = None;
    }

    pub(super) fn set_checked(&mut self, checked: BucketEpochs) {
        self.checked = checked;
        self.kept = None;
    }

    /// Forgets the checks of buckets that have left this node, however briefly.
    pub(super) fn follow(&mut self, held: &BucketEpochs) {
        self.checked.retain(|bucket, epoch| {
            let is_kept = is_still_owned(held, *bucket, *epoch);
            *epoch = epoch.or_else(|| *held.get(bucket)?);
            is_kept
        });
        self.kept = None;
    }

    /// `None` until the users have been listed. `ownership` changes whenever a result of `owner` may have.
    pub(super) fn count(
        &mut self,
        mut ownership: watch::Receiver<u64>,
        owner: impl Fn(AccountId) -> OwnerNode,
    ) -> Option<UserCount> {
        let buckets = self.buckets.as_ref()?;
        if let Some(kept) = &self.kept
            && matches!(kept.ownership.has_changed(), Ok(false))
        {
            return Some(kept.count);
        }

        ownership.mark_unchanged();
        let mut count = UserCount::default();
        for BucketUsers { account, users } in buckets {
            match owner(*account) {
                OwnerNode::Local => {
                    count.owned += users;
                    count.checked += if self.checked.contains_key(&account.bucket()) { *users } else { 0 };
                }
                OwnerNode::Node(_) => {}
                OwnerNode::Unowned => count.is_any_unowned = true,
            }
        }

        self.kept = (buckets.len() > RECOUNTED_BUCKETS_MAX).then_some(KeptCount { count, ownership });
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn of_buckets(count: u16) -> (Coverage, BucketEpochs) {
        let accounts = (0..count).map(|number| {
            let mut id = [0; 16];
            id[..2].copy_from_slice(&number.to_be_bytes());
            AccountId::from_bytes(id)
        });
        let mut coverage = Coverage::default();
        coverage.set_buckets(accounts.clone().map(|account| BucketUsers { account, users: 2 }).collect());
        (coverage, accounts.map(|account| (account.bucket(), None)).collect())
    }

    #[test]
    fn many_buckets_are_counted_again_only_after_a_change() {
        let (mut coverage, held) = of_buckets(2000);
        let ownership = watch::Sender::new(0);
        let owner = Cell::new(OwnerNode::Local);
        let count = |coverage: &mut Coverage| {
            let lookups = Cell::new(0);
            let count = coverage.count(ownership.subscribe(), |_| {
                lookups.set(lookups.get() + 1);
                owner.get()
            });
            let UserCount { owned, checked, is_any_unowned } = count.unwrap();
            (owned, checked, is_any_unowned, lookups.get())
        };

        assert_eq!(count(&mut coverage), (4000, 0, false, 2000));
        assert_eq!(count(&mut coverage), (4000, 0, false, 0));

        coverage.set_checked(held);
        assert_eq!(count(&mut coverage), (4000, 4000, false, 2000));

        // The loss of the lease notifies without a new version.
        owner.set(OwnerNode::Unowned);
        ownership.send_modify(|_| ());
        assert_eq!(count(&mut coverage), (0, 0, true, 2000));
    }

    #[test]
    fn a_first_epoch_keeps_the_checks_of_a_bucket_and_a_second_ends_them() {
        let (mut coverage, held) = of_buckets(1);
        coverage.set_checked(held);

        let mut checked_at = |counter| {
            coverage.follow(&BucketEpochs::from([(0, Some(Epoch::new(1, counter)))]));
            coverage.count(watch::channel(0).1, |_| OwnerNode::Local).unwrap().checked
        };
        assert_eq!([checked_at(1), checked_at(1), checked_at(2)], [2, 2, 0]);
    }
}
