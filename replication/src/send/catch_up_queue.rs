//! The users that wait for the catch-up scan, in the order of their checks.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};

use model::AccountId;
use rpc::replication::SURVEY_ACCOUNTS_MAX;

use super::candidates::Candidate;
use super::coverage::{BucketEpochs, is_still_owned};

#[derive(Default)]
pub(super) struct CatchUpQueue {
    /// The buckets that this node owned at the last ownership check.
    pub(super) held: BucketEpochs,
    /// Ordered by the ownership check that queued the user, then by change time, both newest first.
    waiting: BTreeSet<(Reverse<u64>, Reverse<u64>, Candidate)>,
    /// The accounts of the last survey that are still waiting.
    surveyed: HashSet<AccountId>,
    scan: u64,
    /// True from the beginning of a round until its first check, or its end.
    pub(super) is_round_new: bool,
}

impl CatchUpQueue {
    /// Starts a full round by treating every bucket as newly acquired.
    pub(super) fn begin_round(&mut self) {
        self.held.clear();
        self.is_round_new = true;
    }

    /// Replaces the set of owned buckets and returns the newly acquired ones.
    pub(super) fn set_owned(&mut self, held: BucketEpochs) -> Vec<u16> {
        self.scan += 1;
        let taken = held.iter().filter(|(bucket, epoch)| !is_still_owned(&self.held, **bucket, **epoch));
        let taken = taken.map(|(bucket, _)| *bucket).collect();
        self.held = held;
        taken
    }

    /// Whether these are the buckets of the last ownership check, and none has been away since.
    pub(super) fn has_only(&self, held: &BucketEpochs) -> bool {
        held.len() == self.held.len()
            && held.iter().all(|(bucket, epoch)| is_still_owned(&self.held, *bucket, *epoch))
    }

    pub(super) fn add(&mut self, user: Candidate, changed: u64) {
        self.waiting.insert((Reverse(self.scan), Reverse(changed), user));
    }

    pub(super) fn next(&mut self) -> Option<Candidate> {
        let (.., user) = self.waiting.pop_first()?;
        if let Candidate::Stored(account) = &user {
            self.surveyed.remove(account);
        }
        Some(user)
    }

    /// The stored accounts at the front of the queue, unless the first was in the last survey.
    pub(super) fn begin_survey(&mut self) -> Option<Vec<AccountId>> {
        let (.., Candidate::Stored(first)) = self.waiting.first()? else { return None };
        if self.surveyed.contains(first) {
            return None;
        }

        let front = self.waiting.iter().take(SURVEY_ACCOUNTS_MAX).filter_map(|(.., user)| match user {
            Candidate::Stored(account) => Some(*account),
            Candidate::Listed(_) => None,
        });
        self.surveyed = front.collect();
        Some(self.surveyed.iter().copied().collect())
    }

    pub(super) fn remove_surveyed(&mut self, equal: &HashSet<AccountId>) {
        let front: Vec<_> =
            std::iter::from_fn(|| self.waiting.pop_first()).take(SURVEY_ACCOUNTS_MAX).collect();
        let is_equal =
            |user: &Candidate| matches!(user, Candidate::Stored(account) if equal.contains(account));
        self.waiting.extend(front.into_iter().filter(|(.., user)| !is_equal(user)));
        self.surveyed.retain(|account| !equal.contains(account));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use model::Epoch;

    use super::*;

    fn epoch(counter: u32) -> Option<Epoch> {
        Some(Epoch::new(1, counter))
    }

    fn acquire(queue: &mut CatchUpQueue, held: &[u16], users: &[(u16, &str, u64)]) {
        let taken = queue.set_owned(held.iter().map(|bucket| (*bucket, epoch(1))).collect());
        for (_, user, changed) in users.iter().filter(|(bucket, ..)| taken.contains(bucket)) {
            queue.add(Candidate::Listed(auth::UserName::parse(user, None).unwrap()), *changed);
        }
    }

    fn next(queue: &mut CatchUpQueue) -> Option<String> {
        let Candidate::Listed(user) = queue.next()? else { return None };
        Some(user.to_string())
    }

    #[test]
    fn new_buckets_go_first_and_recently_changed_accounts_first_among_them() {
        let users =
            [(1, "old", 5), (1, "new", 9), (2, "dead-old", 1), (2, "dead-new", 3), (2, "dead-none", 0)];
        let mut queue = CatchUpQueue::default();
        acquire(&mut queue, &[1], &users);
        assert_eq!(next(&mut queue).as_deref(), Some("new"));
        // The owner of bucket 2 dies during the round.
        acquire(&mut queue, &[1, 2], &users);
        acquire(&mut queue, &[1, 2], &users);
        let order: Vec<_> = std::iter::from_fn(|| next(&mut queue)).collect();
        assert_eq!(order, ["dead-new", "dead-old", "dead-none", "old"]);
        acquire(&mut queue, &[1, 2], &users);
        assert!(queue.is_empty(), "nothing has changed");
    }

    #[test]
    fn a_reacquired_bucket_is_detected_by_its_epoch() {
        let mut queue = CatchUpQueue::default();
        assert_eq!(queue.set_owned(BucketEpochs::from([(1, epoch(1)), (2, epoch(1))])), [1, 2]);
        assert_eq!(queue.set_owned(BucketEpochs::from([(1, epoch(1)), (2, epoch(3))])), [2]);
        assert_eq!(queue.set_owned(BucketEpochs::from([(3, None)])), [3]);
        assert_eq!(
            queue.set_owned(BucketEpochs::from([(3, epoch(1))])),
            [0; 0],
            "a node alone has used it for the first time"
        );
    }

    #[test]
    fn a_first_epoch_is_no_change_of_the_buckets() {
        let mut queue = CatchUpQueue::default();
        queue.set_owned(BucketEpochs::from([(1, epoch(1)), (2, None)]));

        assert!(queue.has_only(&BucketEpochs::from([(1, epoch(1)), (2, epoch(1))])));
        assert!(!queue.has_only(&BucketEpochs::from([(1, epoch(2)), (2, None)])));
        assert!(!queue.has_only(&BucketEpochs::from([(1, epoch(1)), (3, None)])));
        assert!(!queue.has_only(&BucketEpochs::from([(1, epoch(1))])));
    }

    #[test]
    fn a_reacquired_bucket_is_rescanned_and_a_new_round_rescans_all() {
        let users = [(1, "one", 0), (2, "two", 0)];
        let mut queue = CatchUpQueue::default();
        for (held, wanted) in [(&[1, 2][..], &["one", "two"][..]), (&[1], &[]), (&[1, 2], &["two"])] {
            acquire(&mut queue, held, &users);
            let order: Vec<_> = std::iter::from_fn(|| next(&mut queue)).collect();
            assert_eq!(order, wanted);
        }
        queue.begin_round();
        acquire(&mut queue, &[1, 2], &users);
        assert_eq!(std::iter::from_fn(|| next(&mut queue)).count(), 2);
    }
}
