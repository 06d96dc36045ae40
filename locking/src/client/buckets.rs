//! Acquiring, releasing and transferring buckets. Each request goes to the Raft group that stores the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use model::Epoch;
use parking_lot::Mutex;

use super::batch::Batcher;
use super::counters::Counters;
use super::holdings::Holdings;
use super::map::BucketStatus;
use super::{GrantError, Locking, RequestSequence, SessionLease, unexpected};
use crate::clock::boottime;
use crate::command::{Answer, Bucket, Command, GrantScope, GrantedRange, NodeId, SessionId};
use crate::raft::machine::AffectedBuckets;
use crate::server::{NoAnswer, PROPOSE_MAX, Voter};

/// After this many requests, a node without peers takes all buckets. It has no balancer to assign them, and each grant
/// costs a sync.
const SINGLE_GRANTS_MAX: u64 = 16;

/// This node's client for one Raft group that stores buckets.
pub(super) struct GroupClient {
    pub(super) voter: Arc<Voter>,
    place: usize,
    pub(super) batcher: Batcher,
    /// Allows one request at a time, so that the group's answer cache always covers the request in flight.
    pub(super) requests: tokio::sync::Mutex<RequestSequence>,
    wanted: Mutex<BTreeSet<Bucket>>,
}

impl GroupClient {
    pub(super) fn start(
        place: usize,
        voter: Arc<Voter>,
        holdings: &Arc<Holdings>,
        session_lease: &Arc<Mutex<SessionLease>>,
        counters: &Arc<Counters>,
    ) -> Self {
        let follows = Arc::clone(holdings);
        voter.reader().set_observer(Box::new(move |state, moved| follows.apply_map(place, state, moved)));
        let hoped = Arc::clone(session_lease);
        let hope = Box::new(move || hoped.lock().lease.may_read(boottime()));
        let batcher = Batcher::start(Arc::clone(&voter), Arc::clone(counters), hope);
        let requests = tokio::sync::Mutex::new(RequestSequence::new());
        Self { voter, place, batcher, requests, wanted: Mutex::default() }
    }

    /// Updates `holdings` from the locally applied state of all buckets in this group.
    pub(super) fn refresh_holdings(&self, holdings: &Holdings) {
        self.voter.reader().read(|state| holdings.apply_map(self.place, state, AffectedBuckets::Any));
    }

    /// Waits until the session has been mirrored to this group, which happens soon after it is opened.
    async fn wait_for_session(&self, session: SessionId) -> Result<(), NoAnswer> {
        let reader = self.voter.reader();
        let mut map = reader.map();
        let told = async {
            while !reader.read(|state| state.sessions.contains_key(&session)) {
                if map.changed().await.is_err() {
                    return;
                }
            }
        };

        let late = || NoAnswer(format!("session {session} has not been mirrored to this group yet"));
        tokio::select! {
            biased;
            told = tokio::time::timeout(PROPOSE_MAX, told) => told.map_err(|_| late()),
            // A stopped voter never learns of the session. Fail now, or each queued caller would wait for the
            // full timeout in turn.
            why = self.voter.stopped() => Err(NoAnswer(format!("this voter has stopped: {why}"))),
        }
    }
}

async fn assign_in(shard: &GroupClient, buckets: Vec<Bucket>, to: NodeId) -> Result<usize, GrantError> {
    let mut requests = shard.requests.lock().await;
    match requests.propose(&shard.voter, Command::Assign { buckets, to }).await? {
        Answer::Granted(runs) => Ok(bucket_count(&runs)),
        Answer::Refused(refusal) => Err(GrantError::Refused(refusal)),
        other @ (Answer::Done | Answer::Nothing | Answer::Opened(_) | Answer::Witnessed { .. }) => {
            Err(unexpected(&other).into())
        }
    }
}

fn bucket_count(runs: &[GrantedRange]) -> usize {
    runs.iter().map(|run| usize::from(run.last.saturating_sub(run.first)) + 1).sum()
}

impl Locking {
    /// The epoch under which the current session holds the bucket. Reads local state only.
    pub fn held(&self, bucket: Bucket) -> Option<Epoch> {
        self.0.holdings.held(bucket)
    }

    /// Makes this node the owner of a bucket. If it already holds the bucket, returns the existing epoch.
    pub async fn grant(&self, bucket: Bucket) -> Result<Epoch, GrantError> {
        if let Some(epoch) = self.held(bucket) {
            return Ok(epoch);
        }

        let shard = self.0.shard(bucket);
        shard.wanted.lock().insert(bucket);
        let mut requests = shard.requests.lock().await;
        // The previous holder of the lock may have included this bucket in its request.
        if let Some(epoch) = self.held(bucket) {
            return Ok(epoch);
        }

        let mut wanted: Vec<Bucket> = std::mem::take(&mut *shard.wanted.lock()).into_iter().collect();
        if wanted.binary_search(&bucket).is_err() {
            wanted.push(bucket);
        }
        let is_busy_alone = self.0.lease_tracker.is_none() && requests.seq >= SINGLE_GRANTS_MAX;
        let scope = if is_busy_alone { GrantScope::AllFree } else { GrantScope::These(wanted) };

        self.request_grant(shard, &mut requests, scope).await?;
        self.held(bucket).ok_or_else(|| self.grant_error(bucket))
    }

    fn grant_error(&self, bucket: Bucket) -> GrantError {
        let held_by_other = self.0.shard(bucket).voter.reader().read(|state| {
            let owner = state.bucket(bucket).session();
            owner.is_some_and(|owner| state.is_live(owner)) || state.accepts_buckets(self.0.node)
        });
        if held_by_other { GrantError::HeldElsewhere(bucket) } else { GrantError::Draining(bucket) }
    }

    /// Makes this node the owner of every free bucket. Returns how many buckets it holds afterwards.
    pub async fn grant_all(&self) -> Result<usize, GrantError> {
        let all = self.0.shards.iter().map(|shard| async {
            let mut requests = shard.requests.lock().await;
            self.request_grant(shard, &mut requests, GrantScope::AllFree).await
        });
        Ok(try_join_all(all).await?.into_iter().sum())
    }

    async fn request_grant(
        &self,
        shard: &GroupClient,
        requests: &mut RequestSequence,
        wanted: GrantScope,
    ) -> Result<usize, GrantError> {
        let session = self.session();
        shard.wait_for_session(session).await?;
        match requests.propose(&shard.voter, Command::Grant { session, wanted }).await? {
            Answer::Granted(runs) => {
                self.0.holdings.record_grant(session, &runs);
                Ok(bucket_count(&runs))
            }
            Answer::Refused(refusal) => Err(GrantError::Refused(refusal)),
            other @ (Answer::Done | Answer::Nothing | Answer::Opened(_) | Answer::Witnessed { .. }) => {
                Err(unexpected(&other).into())
            }
        }
    }

    /// Releases a bucket. The caller must have finished all work under the bucket's epoch.
    pub async fn release(&self, bucket: Bucket) -> Result<(), GrantError> {
        self.relinquish(bucket, |epoch| Command::Release { bucket, epoch }).await
    }

    /// Transfers a draining bucket to its target node in one step. The caller must have finished all work
    /// under the bucket's epoch.
    ///
    /// If the target has died, the bucket becomes free. If the drain was cancelled, the bucket stays here and
    /// the call fails with `Refusal::NotDraining`.
    pub async fn hand_over(&self, bucket: Bucket) -> Result<(), GrantError> {
        self.relinquish(bucket, |epoch| Command::HandOver { bucket, epoch }).await
    }

    /// Marks the bucket as not held, then sends the command that ends its epoch. The order matters: once the
    /// command is sent, the epoch can end at any moment, so no new work may start under it.
    async fn relinquish(&self, bucket: Bucket, how: impl FnOnce(Epoch) -> Command) -> Result<(), GrantError> {
        let shard = self.0.shard(bucket);
        let mut requests = shard.requests.lock().await;
        let Some(epoch) = self.0.holdings.begin_release(bucket) else { return Ok(()) };
        match requests.propose(&shard.voter, how(epoch)).await? {
            Answer::Done => Ok(()),
            Answer::Refused(refusal) => {
                shard.voter.reader().read(|state| self.0.holdings.cancel_release(bucket, state));
                Err(GrantError::Refused(refusal))
            }
            other @ (Answer::Nothing | Answer::Opened(_) | Answer::Granted(_) | Answer::Witnessed { .. }) => {
                Err(unexpected(&other).into())
            }
        }
    }

    /// Transfers the listed buckets to another node in bulk, skipping any that this session does not hold.
    /// The caller must have no work in progress in them.
    ///
    /// Returns the buckets that were transferred. The others stayed, or are not known to have moved.
    pub async fn give_away(&self, buckets: Vec<Bucket>, to: NodeId) -> Result<BTreeSet<Bucket>, GrantError> {
        let of_shards = self.by_shard(buckets);
        let each = of_shards.map(|(shard, buckets)| self.give_away_in(shard, buckets, to));
        Ok(try_join_all(each).await?.into_iter().flatten().collect())
    }

    async fn give_away_in(
        &self,
        shard: &GroupClient,
        buckets: Vec<Bucket>,
        to: NodeId,
    ) -> Result<BTreeSet<Bucket>, GrantError> {
        let holdings = &self.0.holdings;
        let reader = shard.voter.reader();
        let mut requests = shard.requests.lock().await;

        let given: Vec<(Bucket, Epoch)> = buckets
            .into_iter()
            .filter_map(|bucket| Some((bucket, holdings.begin_release(bucket)?)))
            .collect();
        let asked = Command::GiveAway { buckets: given.clone(), to };
        let stay = |left: &BTreeSet<Bucket>| {
            let stayed = given.iter().map(|(bucket, _)| *bucket).filter(|bucket| !left.contains(bucket));
            reader.read(|state| {
                for bucket in stayed {
                    holdings.cancel_release(bucket, state);
                }
            });
        };

        match requests.propose(&shard.voter, asked).await? {
            Answer::Granted(runs) => {
                let left: BTreeSet<Bucket> = runs.iter().flat_map(|run| run.first..=run.last).collect();
                if left.len() < given.len() {
                    // Wait until the local map includes this request, then restore the remaining buckets from
                    // it.
                    shard.voter.read_barrier().await?;
                    stay(&left);
                }
                Ok(left)
            }
            Answer::Refused(refusal) => {
                stay(&BTreeSet::new());
                Err(GrantError::Refused(refusal))
            }
            other @ (Answer::Done | Answer::Nothing | Answer::Opened(_) | Answer::Witnessed { .. }) => {
                Err(unexpected(&other).into())
            }
        }
    }

    /// Partitions the buckets by Raft group, omitting groups that have none of them.
    fn by_shard(&self, buckets: Vec<Bucket>) -> impl Iterator<Item = (&GroupClient, Vec<Bucket>)> {
        let mut of_shards = vec![Vec::new(); self.0.shards.len()];
        for bucket in buckets {
            of_shards[usize::from(bucket) % self.0.shards.len()].push(bucket);
        }
        self.0.shards.iter().zip(of_shards).filter(|(_, buckets)| !buckets.is_empty())
    }

    /// Assigns the listed buckets to a node, skipping any that a live session holds. Used after a crash and
    /// for balancing. Returns how many of them the node holds afterwards.
    pub async fn assign(&self, buckets: Vec<Bucket>, to: NodeId) -> Result<usize, GrantError> {
        // The session of a node that has just started may not have reached the bucket groups yet.
        let session = self.0.voter.reader().read(|state| state.live_session_of(to));
        let each = self.by_shard(buckets).map(async |(shard, buckets)| {
            if let Some(session) = session {
                shard.wait_for_session(session).await?;
            }
            assign_in(shard, buckets, to).await
        });
        Ok(try_join_all(each).await?.into_iter().sum())
    }

    /// Asks the owner of a bucket to hand it over to node `to`. `None` cancels the drain.
    ///
    /// The owner sees the request in [`Self::pending_handovers`], finishes its work and calls [`Self::hand_over`].
    pub async fn drain(&self, bucket: Bucket, to: Option<NodeId>) -> Result<(), GrantError> {
        let shard = self.0.shard(bucket);
        if !shard.voter.is_leader() {
            // A lagging local map would supply a stale epoch.
            shard.voter.read_barrier().await?;
        }

        let mut requests = shard.requests.lock().await;
        let BucketStatus { epoch, owner, .. } = self.bucket(bucket);
        // The target already owns the bucket. A handover to itself would block all accounts in the bucket
        // while the owner waited for it to move.
        if to.is_some() && to == owner {
            return Ok(());
        }

        let epoch = epoch.unwrap_or(Epoch::from_u64(0));
        match requests.propose(&shard.voter, Command::Drain { bucket, epoch, to }).await? {
            Answer::Done => Ok(()),
            Answer::Refused(refusal) => Err(GrantError::Refused(refusal)),
            other @ (Answer::Nothing | Answer::Opened(_) | Answer::Granted(_) | Answer::Witnessed { .. }) => {
                Err(unexpected(&other).into())
            }
        }
    }
}
