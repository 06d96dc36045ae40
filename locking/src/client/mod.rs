//! A node's client of the coordination service: its session, bucket grants and witnesses.
//!
//! Invariants:
//! - Every epoch returned to a caller was granted to the current session, and is dropped with that session
//!   (L-LE3, [`holdings`]).
//! - A session whose lease has expired is never used again. A new session replaces it (L-LE2).
//! - Witnesses are sent in submission order.

mod admission;
mod batch;
mod buckets;
mod counters;
mod holdings;
mod leader_balance;
mod lease_monitor;
pub(crate) mod local_witness;
mod map;
mod own_witnesses;
mod quorum;
mod reachability;
mod renewal;
mod voter_choice;
mod weight;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use model::Epoch;
use nfs_compat::Fs;
use parking_lot::Mutex;
use thread_safe::ThreadSafe;
use tokio::sync::watch;

use crate::clock::boottime;
use crate::command::{
    Answer, Bucket, Command, DEFAULT_WEIGHT, NodeId, Record, Refusal, Request, RequestId, SessionId, Subkey,
    Value, Witness,
};
use crate::leaders;
use crate::lease::{Lease, LeaseLength};
use crate::lease_state::{self, LeaseState};
use crate::marks::MarkRecord;
use crate::peer::message::MemberChange;
use crate::raft::log::LogOptions;
use crate::server::{ChangeError, GroupStatus, NoAnswer, SitePeers, StartError, Voter, VoterOptions};
use crate::state::State;
use buckets::GroupClient;
use counters::Counters;
use holdings::Holdings;
use local_witness::LocalWitnesses;
use quorum::PendingSince;

pub use admission::Admitted;
pub use batch::{WitnessError, WitnessTicket};
pub use counters::{LATENCY_BOUNDS_US, WitnessCounters};
pub use map::{
    BucketLoad, BucketOwner, BucketPlacement, BucketStatus, NodeStatus, Role, Surplus, fair_share,
};
pub use quorum::QuorumStatus;

/// Delay between attempts to open the first session at startup.
const SESSION_RETRY_EVERY: Duration = Duration::from_millis(250);

/// Startup options for a node's coordination service.
#[derive(Clone)]
pub struct Options {
    /// The node's state directory. The caller must hold its lock, which proves that no other process of this
    /// node is alive (L-LE4).
    pub state_dir: PathBuf,
    pub fs: Arc<dyn Fs>,
    pub node_id: u8,
    /// This node's share of the buckets, relative to the weights of the other nodes.
    pub weight: u16,
    pub site: u8,
    /// Highest incarnation in the volumes' superblocks, or 0 for new volumes.
    pub incarnation_floor: u32,
    /// What the voters have left on the volume. State that is older does not start (L-RS2).
    pub mark_records: Vec<MarkRecord>,
    pub lease: LeaseLength,
    pub log: LogOptions,
    /// Whether to cache the applied state in sled. The cache is in `state_dir` on the real disk and bypasses
    /// `fs`.
    pub local_copy: bool,
    /// Number of Raft groups that store buckets. If it exceeds 1, they run in addition to group 0, which
    /// stores sessions and members. Fixed when the site is founded.
    pub groups: u16,
    /// The most members that vote. `None` lets all vote.
    pub voters_max: Option<u8>,
    /// How long leaders and nodes must be stable before group leadership is rebalanced.
    pub leaders_rest: Duration,
    /// The other nodes of the site; `None` for a site of one node.
    pub peers: Option<SitePeers>,
    /// Whether to reserve disk space in a file that is deleted when the disk is full (L-RS5).
    pub ballast: bool,
    /// Allows a single node that has lost its state to found a new service, which starts without witnesses.
    pub may_reinitialize: bool,
    /// How long existing client sessions may keep reading the last committed state after the lease expires,
    /// while the site has no majority. Zero disables these reads.
    pub frozen_read_max: Duration,
    /// Gets the voters that do not answer, while the start waits for a majority.
    pub missing_voters: watch::Sender<Vec<u8>>,
}

impl Options {
    pub fn new(state_dir: PathBuf, fs: Arc<dyn Fs>, node_id: u8, site: u8, incarnation_floor: u32) -> Self {
        let lease = LeaseLength::DEFAULT;
        let log = LogOptions::default();
        Self {
            state_dir,
            fs,
            node_id,
            weight: DEFAULT_WEIGHT,
            site,
            incarnation_floor,
            mark_records: Vec::new(),
            lease,
            log,
            local_copy: true,
            groups: 1,
            voters_max: None,
            leaders_rest: leaders::COOLDOWN,
            peers: None,
            ballast: false,
            may_reinitialize: true,
            frozen_read_max: Duration::ZERO,
            missing_voters: watch::Sender::default(),
        }
    }

    pub(crate) fn into_voter_options(self) -> VoterOptions {
        VoterOptions {
            copy: self.local_copy.then(|| self.state_dir.join("applied")),
            state_dir: self.state_dir,
            fs: self.fs,
            log: self.log,
            node_id: self.node_id,
            site: self.site,
            incarnation_floor: self.incarnation_floor,
            mark_records: self.mark_records,
            lease: self.lease,
            groups: self.groups,
            voters_max: self.voters_max,
            peers: self.peers,
            ballast: self.ballast,
            may_reinitialize: self.may_reinitialize,
            missing_voters: self.missing_voters,
        }
    }
}

/// Why a bucket was not granted.
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// The caller should contact the bucket's owner.
    #[error("bucket {0} is held by another node")]
    HeldElsewhere(Bucket),
    /// The bucket is free, but this node is draining. [`Locking::assign`] can give it to another node.
    #[error("bucket {0} must go to another node, because this node is draining")]
    Draining(Bucket),
    #[error("refused: {0}")]
    Refused(Refusal),
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
}

/// The status of the service as seen by this node.
#[derive(Clone, Debug)]
pub struct Status {
    pub node_id: u8,
    pub site: u8,
    pub incarnation: u32,
    /// Group 0, which stores sessions and members. It also stores the buckets if it is the only group.
    pub group: GroupStatus,
    /// The bucket groups. Empty if group 0 is the only group.
    pub shards: Vec<GroupStatus>,
    pub session: SessionId,
    pub session_live: bool,
    pub lease_remaining: Duration,
    /// Number of buckets that this node knows it owns.
    pub buckets: usize,
    pub counters: WitnessCounters,
}

#[derive(Clone, Copy)]
struct SessionLease {
    session: SessionId,
    lease: Lease,
}

#[derive(ThreadSafe)]
struct Inner {
    voter: Arc<Voter>,
    /// The groups that store buckets. In a single-group site, this contains only group 0.
    shards: Vec<GroupClient>,
    node: NodeId,
    site: u8,
    members: Mutex<KnownMembers>,
    incarnation: u32,
    length: LeaseLength,
    session_lease: Arc<Mutex<SessionLease>>,
    sessions: watch::Sender<SessionId>,
    /// Decides what may be served after the lease expires. `None` for a single node.
    lease_tracker: Option<Mutex<lease_state::LeaseTracker>>,
    lease_states: watch::Sender<LeaseState>,
    holdings: Arc<Holdings>,
    local_witnesses: LocalWitnesses,
    own_witnesses: own_witnesses::OwnWitnesses,
    /// Sends session commands one at a time, so that the service's answer cache always covers the request in
    /// flight.
    requests: tokio::sync::Mutex<RequestSequence>,
    /// Signals a change of the bucket map in any group.
    map: watch::Receiver<u64>,
    counters: Arc<Counters>,
    /// Send time of the oldest unanswered renewal.
    renewal_pending_since: PendingSince,
    renewals: renewal::RenewalSignals,
    is_unreachable: AtomicBool,
    /// This node's share of the buckets, relative to the weights of the other nodes.
    weight: watch::Sender<u16>,
    tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
}

/// The members that the caller has named. The Raft membership can have more, or fewer.
#[derive(Clone, Default)]
struct KnownMembers {
    addresses: BTreeMap<u8, String>,
    arbiter: Option<u8>,
}

struct RequestSequence {
    client: u64,
    seq: u64,
}

impl RequestSequence {
    fn new() -> Self {
        Self { client: rand::random(), seq: 0 }
    }

    async fn propose(&mut self, voter: &Voter, command: Command) -> Result<Answer, NoAnswer> {
        self.seq += 1;
        let id = RequestId { client: self.client, seq: self.seq };
        voter.propose(&Arc::new(Request { id, command })).await
    }
}

/// The coordination service of this node. Cheap to clone.
#[derive(Clone)]
pub struct Locking(Arc<Inner>);

impl Locking {
    /// Starts this node's voter and opens a session.
    ///
    /// The first start founds the service with an incarnation one above the floor. The caller must write that
    /// incarnation to the superblock before it requests any grant.
    ///
    /// In a multi-node site, this returns once a majority is up. The `PeerHandler` in the options must be served in
    /// the meantime.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let weight = options.weight;
            let frozen_read_max = options.frozen_read_max;
            let leaders_rest = options.leaders_rest;
            let voters = options.into_voter_options();

            let voter = Arc::new(Voter::start(voters.clone()).await?);
            match Self::start_on(&voter, &voters, weight, frozen_read_max).await {
                Ok(locking) => {
                    locking.0.start_leader_balancing(leaders_rest);
                    locking.0.start_voter_choice();
                    Ok(locking)
                }
                Err(error) => {
                    voter.shutdown().await;
                    Err(error)
                }
            }
        })
    }

    async fn start_on(
        voter: &Arc<Voter>,
        options: &VoterOptions,
        weight: u16,
        frozen_read_max: Duration,
    ) -> Result<Self, StartError> {
        let local_witnesses = LocalWitnesses::open(&options.fs, &options.state_dir)?;
        let mut keepers: Vec<Arc<Voter>> =
            voter.start_shards(options).await?.into_iter().map(Arc::new).collect();

        let node = NodeId(options.node_id);
        let mut requests = RequestSequence::new();
        weight::publish_at_start(voter, &mut requests, node, weight).await;
        let session_lease = match first_session(voter, &mut requests, node, options).await {
            Ok(session_lease) => session_lease,
            Err(error) => {
                for shard in keepers {
                    shard.shutdown().await;
                }
                return Err(StartError::Raft(error.to_string()));
            }
        };

        if keepers.is_empty() {
            keepers.push(Arc::clone(voter));
        }
        let holdings = Arc::new(Holdings::new(session_lease.session, keepers.len()));
        let sessions = watch::Sender::new(session_lease.session);
        let session_lease = Arc::new(Mutex::new(session_lease));
        let counters = Arc::new(Counters::default());
        let start = |(place, keeper)| GroupClient::start(place, keeper, &holdings, &session_lease, &counters);
        let shards: Vec<GroupClient> = keepers.into_iter().enumerate().map(start).collect();

        let members = options
            .peers
            .as_ref()
            .map(|site| KnownMembers { addresses: site.members.clone(), arbiter: site.arbiter });
        let (map, following) = map::watch_versions(voter, &shards);
        let config = voter.reader().read(|state| state.config);
        let inner = Arc::new(Inner {
            voter: Arc::clone(voter),
            shards,
            node,
            members: Mutex::new(members.unwrap_or_default()),
            site: options.site,
            incarnation: config.map_or(0, |config| config.incarnation),
            length: options.lease,
            sessions,
            lease_tracker: options
                .peers
                .as_ref()
                .map(|_| Mutex::new(lease_state::LeaseTracker::new(frozen_read_max))),
            lease_states: watch::Sender::new(LeaseState::Held),
            session_lease,
            holdings,
            local_witnesses,
            own_witnesses: Default::default(),
            requests: tokio::sync::Mutex::new(requests),
            map,
            counters,
            renewal_pending_since: PendingSince::default(),
            renewals: Default::default(),
            is_unreachable: AtomicBool::new(false),
            weight: watch::Sender::new(weight),
            tasks: Mutex::new(following),
        });

        inner.tasks.lock().push(tokio::spawn(renewal::run(Arc::downgrade(&inner))));
        inner.tasks.lock().push(tokio::spawn(weight::keep_published(Arc::downgrade(&inner))));
        inner.tasks.lock().push(tokio::spawn(local_witness::flush_when_full(Arc::downgrade(&inner))));
        if inner.lease_tracker.is_some() {
            inner.tasks.lock().push(tokio::spawn(lease_monitor::run(Arc::downgrade(&inner))));
            inner.tasks.lock().push(tokio::spawn(reachability::run(Arc::downgrade(&inner))));
        }
        Ok(Self(inner))
    }

    /// Upper half of every epoch that is granted.
    pub fn incarnation(&self) -> u32 {
        self.0.incarnation
    }

    /// The ids of the members' Raft stores. Unrelated services have none in common.
    pub fn member_stores(&self) -> Vec<u64> {
        self.0.voter.reader().read(|state| state.members.values().map(|member| member.store).collect())
    }

    pub fn session(&self) -> SessionId {
        self.0.session_lease.lock().session
    }

    /// Signals that the session was lost and replaced. The receiver must drop all state from the old session
    /// (L-LE2).
    pub fn sessions(&self) -> watch::Receiver<SessionId> {
        self.0.sessions.subscribe()
    }

    /// Whether enough of the lease remains to start a change (L-LE1).
    pub fn may_change(&self) -> bool {
        self.0.session_lease.lock().lease.may_change(boottime())
    }

    /// Estimates whether a change in this bucket would commit if it started now.
    pub fn quorum_status(&self, bucket: Bucket) -> QuorumStatus {
        let lease = self.0.session_lease.lock().lease;
        let asked = [self.0.renewal_pending_since.at(), self.0.shard(bucket).batcher.pending_since()];
        QuorumStatus::of(&lease, asked.into_iter().flatten().min(), boottime())
    }

    /// Whether the lease is valid. Must be checked before answering a read (L-LE1).
    pub fn may_read(&self) -> bool {
        self.0.session_lease.lock().lease.may_read(boottime())
    }

    /// Replaces what [`SitePeers`] said about the members. It does not change who votes.
    pub fn set_members(&self, addresses: BTreeMap<u8, String>, arbiter: Option<u8>) {
        for (node, address) in &addresses {
            self.0.voter.set_address(*node, address);
        }
        *self.0.members.lock() = KnownMembers { addresses, arbiter };
    }

    /// Applies a membership [`MemberChange`]. May be called on any node.
    pub fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let first = &self.0.voter;
            match &change {
                MemberChange::Dead { .. } | MemberChange::Drain { .. } | MemberChange::Undrain { .. } => {
                    if let MemberChange::Dead { node } = change {
                        // If the dead node was a leader, start an election now. Otherwise the change would have
                        // to wait for the election timeout.
                        let voters = self.voters();
                        futures::future::join_all(voters.iter().map(|voter| voter.replace_dead_leader(node)))
                            .await;
                    }

                    first.change(change).await?;
                    Ok(self.mirror_to_groups().await?)
                }
                MemberChange::Add { .. } => {
                    first.change(change.clone()).await?;
                    self.change_shards(&change).await
                }
                // Leader balancing adjusts the bucket groups afterwards.
                MemberChange::TransferLeader { .. } => first.change(change).await,
                MemberChange::Remove { .. } | MemberChange::RemoveInstance { .. } => {
                    // Group 0 goes last: once it has removed the node, every group rejects the node's messages.
                    self.change_shards(&change).await?;
                    first.change(change).await
                }
            }
        })
    }

    /// Mirrors group 0 to all bucket groups now, without waiting for the background task.
    async fn mirror_to_groups(&self) -> Result<(), NoAnswer> {
        if self.0.bucket_groups().next().is_none() {
            return Ok(());
        }
        self.0.voter.read_barrier().await?;
        let told = self.0.bucket_groups().map(|shard| shard.voter.mirror_now());
        futures::future::try_join_all(told).await.map(drop)
    }

    async fn change_shards(&self, change: &MemberChange) -> Result<(), ChangeError> {
        for shard in self.0.bucket_groups() {
            shard.voter.change(change.clone()).await?;
        }
        Ok(())
    }

    /// Reads a witness linearizably (L-SM3). Returns `None` for a new account.
    pub async fn read_witness(&self, bucket: Bucket, subkey: &Subkey) -> Result<Option<Witness>, NoAnswer> {
        let voter = &self.0.shard(bucket).voter;
        // The only member of a site on a private volume applies every entry before anyone learns its result.
        let is_alone = self.has_local_witnesses() && voter.reader().membership().nodes().count() == 1;
        if !(is_alone || self.has_applied_witness(bucket, subkey)) || voter.is_stopped() {
            voter.read_barrier().await?;
        }
        Ok(self.known_witness(bucket, subkey))
    }

    /// Reads a witness from local state. The result may be stale.
    pub fn known_witness(&self, bucket: Bucket, subkey: &Subkey) -> Option<Witness> {
        self.0.local_witnesses.latest((bucket, *subkey), || self.applied_witness(bucket, subkey))
    }

    /// The subkeys of all witnesses in this node's copy of the state, in ascending order.
    pub fn known_subkeys(&self) -> Vec<Subkey> {
        let mut subkeys: Vec<Subkey> =
            self.0.local_witnesses.all().iter().map(|noted| noted.subkey).collect();
        for group in &self.0.shards {
            for shard in group.voter.reader().read(|state| state.shards.clone()) {
                subkeys.extend(shard.witnesses.keys().map(|(_, subkey)| subkey));
            }
        }

        subkeys.sort_unstable();
        subkeys.dedup();
        subkeys
    }

    fn applied_witness(&self, bucket: Bucket, subkey: &Subkey) -> Option<Witness> {
        self.0.shard(bucket).voter.reader().read(|state| state.witness(bucket, subkey))
    }

    /// Removes the witness of a permanently deleted account.
    pub async fn forget(&self, bucket: Bucket, epoch: Epoch, subkey: Subkey) -> Result<(), WitnessError> {
        self.0.own_witnesses.note_forgotten(bucket, epoch, subkey);
        self.erase_local_witnesses(
            self.0.local_witnesses.all().into_iter().filter(|noted| noted.subkey == subkey).collect(),
        )
        .await;
        let shard = self.0.shard(bucket);
        let mut requests = shard.requests.lock().await;
        match requests.propose(&shard.voter, Command::Forget { bucket, epoch, subkey }).await {
            Ok(Answer::Done) => Ok(()),
            Ok(Answer::Refused(Refusal::StaleEpoch)) => Err(WitnessError::StaleEpoch),
            Ok(other) => {
                tracing::error!(?other, "unexpected reply to a request to remove a witness");
                Err(WitnessError::Unknown)
            }
            Err(_) => Err(WitnessError::Unknown),
        }
    }

    /// Queues a witness without waiting. May be called from any thread, but the witnesses of one account must
    /// be submitted in order.
    pub fn submit(&self, record: Record) -> WitnessTicket {
        self.0.own_witnesses.note_submitted(&record);
        self.0.shard(record.bucket).batcher.submit(record)
    }

    /// Stores the witness of a change. The change is committed when this returns `Ok` (L-CM1).
    pub async fn witness(
        &self,
        bucket: Bucket,
        epoch: Epoch,
        subkey: Subkey,
        value: Value,
        counter: u64,
    ) -> Result<(), WitnessError> {
        self.submit(Record { bucket, epoch, subkey, value, counter }).answer().await
    }

    /// Blocking version of `witness`. Panics on a thread that drives async tasks.
    pub fn witness_blocking(
        &self,
        bucket: Bucket,
        epoch: Epoch,
        subkey: Subkey,
        value: Value,
        counter: u64,
    ) -> Result<(), WitnessError> {
        self.submit(Record { bucket, epoch, subkey, value, counter }).wait()
    }

    pub fn status(&self) -> Status {
        let SessionLease { session, lease } = *self.0.session_lease.lock();
        Status {
            node_id: self.0.node.0,
            site: self.0.site,
            incarnation: self.0.incarnation,
            group: self.0.voter.status(),
            shards: self.0.bucket_groups().map(|shard| shard.voter.status()).collect(),
            session,
            session_live: self.0.voter.reader().read(|state| state.is_live(session)),
            lease_remaining: lease.remaining(boottime()),
            buckets: self.0.holdings.count(),
            counters: self.0.counters.read(),
        }
    }

    /// The number of accounts that have a witness. This looks up each local witness.
    pub fn witness_count(&self) -> usize {
        let count = |shard: &GroupClient| shard.voter.reader().read(State::witness_count);
        let is_new = |noted: &&Record| self.applied_witness(noted.bucket, &noted.subkey).is_none();
        self.0.shards.iter().map(count).sum::<usize>()
            + self.0.local_witnesses.all().iter().filter(is_new).count()
    }

    /// The voter of group 0, for tests and operator commands.
    pub fn voter(&self) -> &Voter {
        &self.0.voter
    }

    /// The voters of all groups, starting with group 0.
    pub fn voters(&self) -> Vec<&Voter> {
        let beside = self.0.bucket_groups().map(|shard| &*shard.voter);
        std::iter::once(&*self.0.voter).chain(beside).collect()
    }

    /// Waits until the service stops permanently and returns the reason. The process must then exit (L-RS1).
    pub async fn stopped(&self) -> String {
        let stopped = self.voters().into_iter().map(|voter| Box::pin(voter.stopped()));
        futures::future::select_all(stopped).await.0
    }

    /// Flushes queued and local witnesses, closes the session and stops the voters.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.decline_leadership();
            for task in std::mem::take(&mut *self.0.tasks.lock()) {
                task.abort();
            }

            if let Err(error) = self.flush_local_witnesses().await {
                tracing::warn!(%error, "cannot submit the local witnesses; they are kept for the next start");
            }
            futures::future::join_all(self.0.shards.iter().map(|shard| shard.batcher.finish())).await;

            let session = self.session();
            let mut requests = self.0.requests.lock().await;
            if let Err(error) = requests.propose(&self.0.voter, Command::SessionClose { session }).await {
                tracing::warn!(%error, %session, "cannot close the session; the next session will replace it");
            }

            self.step_down().await;
            futures::future::join_all(self.voters().into_iter().map(Voter::shutdown)).await;
        })
    }
}

impl Inner {
    /// The bucket groups other than group 0.
    fn bucket_groups(&self) -> impl Iterator<Item = &GroupClient> {
        self.shards.iter().filter(|shard| !Arc::ptr_eq(&shard.voter, &self.voter))
    }

    fn shard(&self, bucket: Bucket) -> &GroupClient {
        &self.shards[usize::from(bucket) % self.shards.len()]
    }
}

fn unexpected(answer: &Answer) -> NoAnswer {
    NoAnswer(format!("unexpected answer {answer:?}"))
}

/// Opens the first session. In a multi-node site, keeps retrying if the majority was lost after the voter
/// started.
async fn first_session(
    voter: &Voter,
    requests: &mut RequestSequence,
    node: NodeId,
    options: &VoterOptions,
) -> Result<SessionLease, NoAnswer> {
    loop {
        match open_session(voter, requests, node, options.lease).await {
            Err(error) if options.peers.is_some() && !voter.is_stopped() => {
                tracing::warn!(%error, "no session yet: waiting for a majority of the site's voters");
                tokio::time::sleep(SESSION_RETRY_EVERY).await;
            }
            opened => return opened,
        }
    }
}

/// Opens a session that replaces all older sessions of this node (L-LE4). This is safe because the caller
/// holds the lock on the state directory: each older session belongs either to a dead process or to this
/// process, which abandons it.
async fn open_session(
    voter: &Voter,
    requests: &mut RequestSequence,
    node: NodeId,
    length: LeaseLength,
) -> Result<SessionLease, NoAnswer> {
    let sent = boottime();
    match requests.propose(voter, Command::SessionOpen { node, replaces_older: true }).await? {
        Answer::Opened(session) => Ok(SessionLease { session, lease: Lease::new(length, sent) }),
        other @ (Answer::Done
        | Answer::Nothing
        | Answer::Granted(_)
        | Answer::Witnessed { .. }
        | Answer::Refused(_)) => Err(unexpected(&other)),
    }
}
