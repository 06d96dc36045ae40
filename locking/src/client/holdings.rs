//! The buckets that the current session holds.
//!
//! There are two sources: replies to this node's grant requests, and the applied bucket map, which also shows
//! buckets that other nodes assigned to this one.
//!
//! Invariants:
//! - Every held epoch was granted to the current session (L-LE3).
//! - A lagging map never overwrites a newer epoch of a bucket.
//! - A bucket that is being released stops being held before the request is sent. It is held again only once
//!   it is known to have stayed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use model::Epoch;
use parking_lot::Mutex;

use crate::command::{BUCKETS, Bucket, GrantedRange, NodeId, SessionId};
use crate::raft::machine::AffectedBuckets;
use crate::state::{Holder, State};

pub(super) struct Holdings {
    /// Epoch of each bucket, or 0 if it is not held. Written only while `session` is locked.
    epochs: Box<[AtomicU64]>,
    /// The number of held buckets.
    count: AtomicUsize,
    session: Mutex<HoldingSession>,
    /// Number of groups that store buckets. A bucket belongs to the one at index `bucket % shards`.
    shards: usize,
}

struct HoldingSession {
    session: SessionId,
    /// Buckets that are being released, each with the epoch that is ending.
    releasing: BTreeMap<Bucket, Epoch>,
    /// Buckets that the applied map shows as draining from this session, each with its target node.
    draining: BTreeMap<Bucket, NodeId>,
}

impl HoldingSession {
    fn new(session: SessionId) -> Self {
        Self { session, releasing: BTreeMap::new(), draining: BTreeMap::new() }
    }
}

impl Holdings {
    pub(super) fn new(session: SessionId, shards: usize) -> Self {
        let epochs = (0..BUCKETS).map(|_| AtomicU64::new(0)).collect();
        Self { epochs, count: AtomicUsize::new(0), session: Mutex::new(HoldingSession::new(session)), shards }
    }

    fn load(&self, bucket: Bucket) -> u64 {
        self.epochs[usize::from(bucket)].load(Ordering::Acquire)
    }

    fn store(&self, bucket: Bucket, epoch: u64) {
        let count = self.count() + usize::from(epoch != 0) - usize::from(self.load(bucket) != 0);
        self.count.store(count, Ordering::Relaxed);
        self.epochs[usize::from(bucket)].store(epoch, Ordering::Release);
    }

    pub(super) fn held(&self, bucket: Bucket) -> Option<Epoch> {
        Some(self.load(bucket)).filter(|epoch| *epoch != 0).map(Epoch::from_u64)
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn draining(&self) -> Vec<(Bucket, NodeId)> {
        self.session.lock().draining.iter().map(|(bucket, to)| (*bucket, *to)).collect()
    }

    /// Records a grant to `session`. Ignored if that session has since been replaced.
    pub(super) fn record_grant(&self, session: SessionId, runs: &[GrantedRange]) {
        let mut holder = self.session.lock();
        if holder.session != session {
            return;
        }
        for run in runs {
            for bucket in run.first..=run.last {
                holder.releasing.remove(&bucket);
                self.store(bucket, self.load(bucket).max(run.epoch.get()));
            }
        }
    }

    /// Applies ownership changes from one group's map. Buckets of other groups are ignored.
    pub(super) fn apply_map(&self, shard: usize, state: &State, moved: AffectedBuckets<'_>) {
        let mut holder = self.session.lock();
        let is_kept = |bucket: &Bucket| usize::from(*bucket) % self.shards == shard;
        match moved {
            AffectedBuckets::These(buckets) => {
                for bucket in buckets.iter().copied().filter(is_kept) {
                    self.sync_bucket(&mut holder, bucket, state);
                }
            }
            AffectedBuckets::Any => {
                for bucket in (0..=Bucket::MAX).filter(is_kept) {
                    self.sync_bucket(&mut holder, bucket, state);
                }
            }
        }
    }

    fn sync_bucket(&self, holder: &mut HoldingSession, bucket: Bucket, state: &State) {
        let found = state.bucket(bucket);
        let known = self.load(bucket);
        match found.holder {
            Holder::Draining(owner, to) if owner == holder.session => holder.draining.insert(bucket, to),
            Holder::Draining(..) | Holder::Owned(_) | Holder::Free => holder.draining.remove(&bucket),
        };

        let ours = found.session() == Some(holder.session) && state.is_live(holder.session);
        if ours && holder.releasing.get(&bucket) == Some(&found.epoch) {
            return;
        }

        // A grant reply can be newer than the local map.
        if found.epoch.get() >= known {
            holder.releasing.remove(&bucket);
            self.store(bucket, if ours { found.epoch.get() } else { 0 });
        }
    }

    /// Starts to release a bucket. Returns its epoch, or `None` if it is not held.
    pub(super) fn begin_release(&self, bucket: Bucket) -> Option<Epoch> {
        let mut holder = self.session.lock();
        let epoch = self.held(bucket)?;
        holder.releasing.insert(bucket, epoch);
        self.store(bucket, 0);
        Some(epoch)
    }

    /// Cancels a release and restores the bucket's entry from the map.
    pub(super) fn cancel_release(&self, bucket: Bucket, state: &State) {
        let mut holder = self.session.lock();
        holder.releasing.remove(&bucket);
        self.sync_bucket(&mut holder, bucket, state);
    }

    /// Switches to a new session and clears all holdings. The caller must then rescan the maps to find
    /// buckets that are already assigned to the new session.
    pub(super) fn reset(&self, session: SessionId) {
        let mut holder = self.session.lock();
        *holder = HoldingSession::new(session);
        for bucket in 0..=Bucket::MAX {
            self.store(bucket, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Answer, Command, GrantScope, NodeId, Request, RequestId};
    use crate::state::DirtyState;

    /// One node's applied state and holdings.
    struct Node {
        state: State,
        index: u64,
        holdings: Holdings,
    }

    impl Node {
        fn new() -> Self {
            let mut node =
                Self { state: State::default(), index: 0, holdings: Holdings::new(SessionId(0), 1) };
            node.apply(Command::Found { site: 1, incarnation: 1 });
            node
        }

        fn apply(&mut self, command: Command) -> Answer {
            self.index += 1;
            let id = RequestId { client: 1, seq: self.index };
            let answer = self.state.apply(self.index, &Request { id, command }, &mut DirtyState::default());
            self.holdings.apply_map(0, &self.state, AffectedBuckets::Any);
            answer
        }

        fn switch_session(&self, session: SessionId) {
            self.holdings.reset(session);
            self.holdings.apply_map(0, &self.state, AffectedBuckets::Any);
        }

        fn open(&mut self, node: u8) -> SessionId {
            let open = Command::SessionOpen { node: NodeId(node), replaces_older: true };
            let Answer::Opened(session) = self.apply(open) else { panic!("not opened") };
            session
        }

        fn assign(&mut self, bucket: Bucket, node: u8) -> Epoch {
            self.apply(Command::Assign { buckets: vec![bucket], to: NodeId(node) });
            self.state.bucket(bucket).epoch
        }
    }

    #[test]
    fn an_assigned_bucket_is_held_until_the_session_expires() {
        let mut node = Node::new();
        let session = node.open(1);
        node.open(2);
        node.switch_session(session);
        let epoch = node.assign(9, 1);
        assert_eq!(node.holdings.held(9), Some(epoch));
        node.assign(10, 2);
        assert_eq!(node.holdings.held(10), None);
        node.apply(Command::SessionExpire { session });
        assert_eq!(node.holdings.held(9), None, "not once the map says that the session is over");
    }

    #[test]
    fn a_map_update_does_not_restore_a_bucket_that_is_being_released() {
        let mut node = Node::new();
        let session = node.open(1);
        node.switch_session(session);
        let epoch = node.assign(9, 1);
        assert_eq!(node.holdings.begin_release(9), Some(epoch));
        node.open(2);
        assert_eq!(node.holdings.held(9), None, "the map changed elsewhere");
        let again = node.apply(Command::Grant { session, wanted: GrantScope::These(vec![9]) });
        let Answer::Granted(runs) = again else { panic!("{again:?}") };
        node.holdings.record_grant(session, &runs);
        assert_eq!(node.holdings.held(9), Some(epoch), "asked for again, it has stayed");
        node.holdings.begin_release(9);
        node.holdings.cancel_release(9, &node.state);
        assert_eq!(node.holdings.held(9), Some(epoch), "and so it has when the service would not take it");
        node.holdings.begin_release(9);
        node.apply(Command::Release { bucket: 9, epoch });
        let higher = node.assign(9, 1);
        assert_eq!(node.holdings.held(9), Some(higher), "given anew");
    }

    #[test]
    fn an_epoch_of_a_lost_session_is_never_held_under_the_next() {
        // (L-LE3)
        let mut node = Node::new();
        let old = node.open(1);
        node.switch_session(old);
        let epoch = node.assign(9, 1);
        let runs = [GrantedRange { first: 9, last: 9, epoch }];
        // The service assigns a bucket to the new session before this node has switched to it.
        let new = node.open(1);
        let given = node.assign(10, 1);
        node.switch_session(new);
        assert_eq!((node.holdings.held(9), node.holdings.held(10)), (None, Some(given)));
        node.holdings.record_grant(old, &runs);
        assert_eq!(node.holdings.held(9), None, "a late answer to the old session");
    }

    #[test]
    fn a_lagging_map_does_not_undo_a_newer_grant() {
        let mut node = Node::new();
        let session = node.open(1);
        node.switch_session(session);
        let first = node.assign(9, 1);
        node.apply(Command::Release { bucket: 9, epoch: first });
        let newer = first.next().expect("low");
        node.holdings.record_grant(session, &[GrantedRange { first: 9, last: 9, epoch: newer }]);
        node.open(2);
        assert_eq!(node.holdings.held(9), Some(newer), "the map here ends before that grant");
    }
}
