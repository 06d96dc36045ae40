//! A voter: one OpenRaft instance with its log, snapshots and state machine.
//!
//! Invariants:
//! - Once started, a voter has applied at least as much as it had before it stopped.
//! - A new service takes an incarnation above all that its volume has seen. A service with an older
//!   incarnation does not start.
//! - The log stays short: at a size or entry limit, a snapshot is taken and the entries that it covers are
//!   purged.
//! - A voter participates only under its own identity ([`bootstrap`]).

mod bootstrap;
mod call_back;
mod core;
mod crashes;
mod disk;
pub mod fuzz;
mod groups;
mod housekeeping;
mod identity;
mod leader;
mod leader_client;
mod leader_probe;
mod members;
mod mirror;
mod rebuild;
mod start_error;
mod succession;
mod votes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::BoxFuture;
use nfs_compat::Fs;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::{BasicNode, Config, Instant as _, RaftMetrics, SnapshotPolicy};

use self::bootstrap::{Identity, JoiningNode, StartRole};
use self::housekeeping::{housekeep, tick_while_needed};
use self::identity::MarkFile;
use self::start_error::failed;
use crate::command::{Answer, Command, Refusal, Request, RequestId, SessionId};
use crate::lease::LeaseLength;
use crate::marks::MarkRecord;
use crate::peer::error::VoterError;
use crate::peer::message::{
    JoinPhase, JoinVerdict, MemberChange, RaftId, VoterReply, VoterRequest, node_of, raft_id,
};
use crate::peer::{GroupEndpoint, NoPeers, PeerHandler, Peers};
use crate::raft::log::LogOptions;
use crate::raft::machine::{Machine, StateReader};
use crate::raft::network::Network;
use crate::raft::pace::APPEND_ENTRIES;
use crate::raft::sled_cache::SledCache;
use crate::raft::snapshot::Snapshots;
use crate::raft::store::LogStore;
use crate::raft::{LogId, Raft, TypeConfig};

pub(crate) use self::core::VoterCore;
pub(crate) use self::members::ALIVE_FOR;
pub use self::rebuild::RebuiltState;
pub use self::start_error::StartError;

/// Entries kept after a snapshot for slightly lagging peers.
const KEEP_ENTRIES: u64 = 64;
/// Startup timeout for a single-node site.
const START_MAX: Duration = Duration::from_secs(60);
/// How long a request is retried before its result is reported as unknown.
pub const PROPOSE_MAX: Duration = Duration::from_secs(5);
const RETRY_EVERY: Duration = Duration::from_millis(20);
pub(crate) const STOPPED: &str = "this voter has stopped";
/// Interval between warnings while a starting node waits, without a timeout, for its peers.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// The members and transport of a multi-node site.
#[derive(Clone)]
pub struct SitePeers {
    /// The configured members and their addresses, including this node.
    pub members: BTreeMap<u8, String>,
    /// The member that only votes.
    pub arbiter: Option<u8>,
    pub peers: Arc<dyn Peers>,
    /// Receives the peers' messages. Must be served before the voter starts.
    pub handler: Arc<PeerHandler>,
}

/// Startup options for a voter.
#[derive(Clone)]
pub struct VoterOptions {
    /// Holds `raft/log` and `raft/snapshot`.
    pub state_dir: PathBuf,
    pub fs: Arc<dyn Fs>,
    pub log: LogOptions,
    /// Directory of the sled cache, always on the real disk. `None` disables the cache.
    pub copy: Option<PathBuf>,
    pub node_id: u8,
    pub site: u8,
    /// Highest incarnation that the volume's superblock has seen.
    pub incarnation_floor: u32,
    /// What the voters have left on the volume (L-RS2).
    pub mark_records: Vec<MarkRecord>,
    pub lease: LeaseLength,
    /// Number of Raft groups that store buckets. If it exceeds 1, they run in addition to group 0.
    pub groups: u16,
    /// The most members that vote. `None` lets all vote.
    pub voters_max: Option<u8>,
    /// `None` for a site of one node.
    pub peers: Option<SitePeers>,
    /// Whether to reserve disk space in a ballast file (L-RS5).
    pub ballast: bool,
    /// Allows a single node that has lost its state to found a new service, which starts without witnesses.
    pub may_reinitialize: bool,
    /// Gets the voters that do not answer, while the start waits for a majority.
    pub missing_voters: tokio::sync::watch::Sender<Vec<u8>>,
}

impl VoterOptions {
    fn voters(&self) -> Vec<u8> {
        let configured = self.peers.iter().flat_map(|site| site.members.keys().copied());
        let mut voters: Vec<u8> = configured.collect();
        if voters.is_empty() {
            voters.push(self.node_id);
        }
        voters
    }

    fn is_arbiter(&self) -> bool {
        self.peers.as_ref().is_some_and(|site| site.arbiter == Some(self.node_id))
    }

    fn disk(&self) -> disk::Disk {
        disk::Disk::new(Arc::clone(&self.fs), &self.state_dir, self.ballast)
    }

    /// The founding membership. It omits addresses, so that it is identical on every node.
    fn founders(&self) -> BTreeMap<RaftId, BasicNode> {
        self.voters().into_iter().map(|node| (raft_id(node, 0), BasicNode::new(""))).collect()
    }
}

/// A request got no answer. It is unknown whether it was applied (L-CM2).
#[derive(Debug, thiserror::Error)]
#[error("no answer from the coordination service: {0}")]
pub struct NoAnswer(pub String);

/// The future answer to a request in flight. It resolves by a deadline.
pub(crate) type PendingProposal = BoxFuture<'static, Result<Answer, ProposalFailure>>;

/// The current status of one Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The leader's node id.
    pub leader: Option<u64>,
    pub voters: Vec<u8>,
    pub learners: Vec<u8>,
    pub term: u64,
    pub last_log: Option<u64>,
    pub last_applied: Option<u64>,
    pub snapshot: Option<u64>,
    pub purged: Option<u64>,
    pub log_bytes: usize,
    /// The reason, if the voter has stopped permanently.
    pub failure: Option<String>,
    /// Replication progress of the other members. Empty unless this node is the leader.
    pub followers: Vec<Follower>,
}

/// Another member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub node: u8,
    /// The last index at which the follower's log matches the leader's.
    pub matched: Option<u64>,
    /// Time since the follower's last reply. `None` if it has not replied to this leader.
    pub since_reply: Option<Duration>,
}

/// Background threads. Each exits when its channel's sender is dropped.
struct Threads {
    log: JoinHandle<()>,
    copy: Option<(Sender<()>, JoinHandle<()>)>,
}

/// A running voter.
pub struct Voter {
    core: Arc<VoterCore>,
    handler: Option<Arc<PeerHandler>>,
    threads: parking_lot::Mutex<Option<Threads>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

/// A voter's group, identity and transport.
struct VoterContext {
    group: u16,
    id: RaftId,
    /// The id of group 0's store, which identifies this node to its peers.
    store: u64,
    /// The state of group 0, which records the identity of each member.
    nodes: StateReader,
    peers: Arc<dyn Peers>,
}

/// A group's open storage, before OpenRaft starts on it.
struct GroupStorage {
    store: LogStore,
    machine: Machine,
    threads: Threads,
    blank: bool,
    identity: Option<Identity>,
    mark_file: Arc<MarkFile>,
    /// The last log index that the newest snapshot covers.
    snapshot: Option<u64>,
    rebuilt_at: Option<u64>,
}

impl Voter {
    /// Opens the storage, then founds or joins group 0. Returns once requests can be served, which in a
    /// multi-node site requires a majority.
    pub fn start(options: VoterOptions) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let blocking = options.clone();
            let opened = tokio::task::spawn_blocking(move || open(&blocking));
            let opened = opened.await.map_err(|error| StartError::Raft(error.to_string()))??;
            identity::verify_own_record(&options, &opened)?;

            let peers: Arc<dyn Peers> =
                options.peers.as_ref().map_or(Arc::new(NoPeers), |site| Arc::clone(&site.peers));
            let part = resolve_role(&options, &opened, &peers).await?;
            if options.peers.is_some() {
                let mark_file = Arc::clone(&opened.mark_file);
                let drawn = tokio::task::spawn_blocking(move || mark_file.generate());
                drawn.await.map_err(failed)?.map_err(failed)?;
                if !opened.blank {
                    identity::verify_with_peers(&options, &opened, &peers).await?;
                }
            }

            let id = match part {
                StartRole::Founder => raft_id(options.node_id, 0),
                StartRole::Member(id) => id,
            };
            let context = VoterContext {
                group: 0,
                id,
                store: opened.store.store(),
                nodes: opened.machine.reader(),
                peers,
            };
            let mut voter = Self::run(&options, opened, context).await?;

            match voter.join_or_found(&options, part).await {
                Ok(()) => {
                    if options.peers.is_some() {
                        voter.tasks.push(tokio::spawn(identity::maintain_marks(Arc::downgrade(&voter.core))));
                    }
                    Ok(voter)
                }
                Err(error) => {
                    voter.shutdown().await;
                    Err(error)
                }
            }
        })
    }

    fn run(
        options: &VoterOptions,
        opened: GroupStorage,
        context: VoterContext,
    ) -> BoxFuture<'_, Result<Self, StartError>> {
        Box::pin(async move {
            let GroupStorage { store, machine, threads, mark_file, rebuilt_at, .. } = opened;
            let reader = machine.reader();
            let log = store.reader();
            let snapshots = machine.snapshots();

            let VoterContext { group, id, store: number, nodes, peers } = context;
            let ways = Arc::clone(&peers);
            let pace = store.pace();
            let network = Network {
                peers: ways,
                me: id,
                store: number,
                group,
                nodes: nodes.clone(),
                reader: reader.clone(),
                pace: pace.clone(),
            };
            let raft =
                Raft::new(id, Arc::new(raft_config()?), network, store, machine).await.map_err(failed)?;

            let core = Arc::new(VoterCore {
                group,
                raft: raft.clone(),
                reader,
                nodes,
                log: log.clone(),
                snapshots: Arc::clone(&snapshots),
                peers,
                pace,
                voters_max: parking_lot::Mutex::new(options.voters_max),
                node: options.node_id,
                id,
                store: number,
                site: options.site,
                voters: options.voters(),
                lease: options.lease,
                order: tokio::sync::Mutex::default(),
                begun: tokio::sync::Notify::new(),
                renewal_tracker: parking_lot::Mutex::new(None),
                suspects: parking_lot::Mutex::default(),
                has_new_suspect: tokio::sync::Notify::new(),
                last_leader: parking_lot::Mutex::new(None),
                changing: tokio::sync::Mutex::new(()),
                incoming: parking_lot::Mutex::new(None),
                client: rand::random(),
                seq: AtomicU64::new(1),
                mark_file,
                rebuilt_at,
                leaves: AtomicBool::new(false),
                ended: tokio::sync::watch::Sender::new(None),
            });

            let handler = options.peers.as_ref().map(|site| Arc::clone(&site.handler));
            if let Some(handler) = &handler {
                handler.register(group, GroupEndpoint::Voter(Arc::downgrade(&core)));
            }

            let weak = Arc::downgrade(&core);
            let keeping = match group {
                0 => tokio::spawn(leader::expire_sessions(weak)),
                _ => tokio::spawn(mirror::keep_mirrored(weak)),
            };
            let ticking = tokio::spawn(tick_while_needed(Arc::downgrade(&core)));
            let mut tasks = vec![tokio::spawn(housekeep(raft, log, snapshots)), keeping, ticking];
            if group == 0 {
                tasks.push(tokio::spawn(disk::watch(Arc::downgrade(&core), options.disk())));
            }
            if handler.is_some() {
                tasks.push(tokio::spawn(crashes::watch_nodes(Arc::downgrade(&core))));
            }
            Ok(Self { core, handler, threads: parking_lot::Mutex::new(Some(threads)), tasks })
        })
    }

    /// Recovers, founds the service if it is new, and checks that it matches the configuration.
    async fn join_or_found(&self, options: &VoterOptions, part: StartRole) -> Result<(), StartError> {
        let raft = &self.core.raft;
        if part == StartRole::Founder && !raft.is_initialized().await.map_err(failed)? {
            // Another node may initialize the group first, with the same membership.
            if let Err(error) = raft.initialize(options.founders()).await {
                tracing::debug!(%error, "the Raft group is already initialized");
            }
        }

        let alone = options.voters() == [options.node_id];
        if alone {
            raft.wait_for_recovery(Some(START_MAX)).await.map_err(failed)?;
        }
        self.confirm_at_start(options, alone).await?;
        options.missing_voters.send_replace(Vec::new());
        if self.reader().read(|state| state.config).is_none() {
            self.found(options).await?;
        }

        let (config, found) = self.reader().read(|state| (state.config, state.share.groups));
        let Some(config) = config else {
            return Err(StartError::Raft("the service has no configuration after it was founded".to_owned()));
        };
        if config.site != options.site {
            return Err(StartError::OtherSite { found: config.site, wanted: options.site });
        }
        if config.incarnation < options.incarnation_floor {
            let found = config.incarnation;
            let floor = options.incarnation_floor;
            return Err(StartError::OldIncarnation { found, floor });
        }
        if found != options.groups {
            return Err(StartError::OtherGroups { found, wanted: options.groups });
        }
        self.verify_all_records(&options.mark_records)
    }

    /// Registers this store with the leader and waits for a quorum. A single node times out, while a node
    /// with peers waits indefinitely.
    async fn confirm_at_start(&self, options: &VoterOptions, alone: bool) -> Result<(), StartError> {
        let mut said = tokio::time::Instant::now();
        loop {
            let error = match self.core.ask_to_join(PROPOSE_MAX).await {
                Ok(JoinVerdict::As(id)) if id == self.core.id => match self.read_barrier().await {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                },
                // A newer instance of this node has been added, so this store is obsolete.
                Ok(JoinVerdict::As(_) | JoinVerdict::OtherStore) => {
                    return Err(StartError::OtherStore(core::wrong_store_message(self.core.node)));
                }
                Ok(JoinVerdict::PutBack) => {
                    return Err(StartError::PutBack(identity::stale_store_message(self.core.node)));
                }
                Ok(JoinVerdict::Elsewhere) => {
                    return Err(StartError::AlreadyRunning(identity::duplicate_node_message(self.core.node)));
                }
                Ok(JoinVerdict::Removed | JoinVerdict::NotMember) => {
                    let node = self.core.node;
                    return Err(StartError::Removed(format!(
                        "node {node} was removed from its site: empty its state directory, start it again, and run \
                         `roost cluster add {node}`"
                    )));
                }
                Err(error) => error,
            };

            if alone || self.core.is_stopped() {
                return Err(failed(error));
            }

            options.missing_voters.send_replace(self.missing_voters().await);
            if said.elapsed() >= WARN_EVERY {
                said = tokio::time::Instant::now();
                tracing::warn!(%error, "waiting for a majority of the site's voters");
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn found(&self, options: &VoterOptions) -> Result<(), StartError> {
        let incarnation = options.incarnation_floor.checked_add(1).ok_or(StartError::IncarnationsUsedUp)?;
        let site = options.site;
        let groups = options.groups;
        let command = match groups {
            1 => Command::Found { site, incarnation },
            _ => Command::FoundGroups { site, incarnation, groups },
        };

        let request = Request { id: RequestId { client: rand::random(), seq: 1 }, command };
        let answer = self.propose(&Arc::new(request)).await.map_err(failed)?;
        self.read_barrier().await.map_err(failed)?;
        match answer {
            // Another node may have founded the service first. The caller checks its configuration.
            Answer::Done | Answer::Refused(Refusal::FoundedOtherwise) => Ok(()),
            other @ (Answer::Nothing
            | Answer::Opened(_)
            | Answer::Granted(_)
            | Answer::Witnessed { .. }
            | Answer::Refused(_)) => {
                Err(StartError::Raft(format!("unexpected reply to the founding command: {other:?}")))
            }
        }
    }

    /// The applied state.
    pub fn reader(&self) -> &StateReader {
        &self.core.reader
    }

    /// Read barrier: waits until the local state includes everything acknowledged to any node before this
    /// call (L-RS7).
    pub fn read_barrier(&self) -> BoxFuture<'_, Result<(), NoAnswer>> {
        Box::pin(async move { self.core.read_barrier(PROPOSE_MAX).await })
    }

    /// Renews a session with the leader. Returns whether it is live.
    pub fn renew(&self, session: SessionId, within: Duration) -> BoxFuture<'_, Result<bool, NoAnswer>> {
        Box::pin(async move { self.core.renew(session, within).await })
    }

    /// Whether any node of the site, including this one, has recent evidence of a leader.
    pub(crate) async fn probe_for_leader(&self, within: Duration) -> bool {
        self.core.probe_for_leader(within).await
    }

    /// Sends a request to the leader, preserving call order, and returns a future for its answer. `after`
    /// names an unanswered request of the same client that must be applied first.
    pub(crate) async fn begin(&self, request: &Arc<Request>, after: Option<u64>) -> PendingProposal {
        self.core.begin(request, after).await
    }

    /// Applies a request at most once, retrying under the same id while its result is unknown.
    pub fn propose<'a>(&'a self, request: &'a Arc<Request>) -> BoxFuture<'a, Result<Answer, NoAnswer>> {
        Box::pin(async move { self.core.propose(request).await })
    }

    /// Sends a membership change to the leader. It is safe to repeat the call.
    pub fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let longest = members::CHANGE_MAX * 3;
            let attempt = if change.is_brief() { leader_client::ATTEMPT_MAX } else { longest };
            let until = tokio::time::Instant::now() + longest;
            let reply = self.core.call_leader(VoterRequest::Change(change), attempt, until).await?;

            if let VoterReply::Failed(why) = reply {
                return Err(ChangeError::Refused(why));
            }
            if !matches!(reply, VoterReply::Changed) {
                return Err(leader_client::unexpected(reply).into());
            }
            Ok(())
        })
    }

    /// Whether another member's voter answers now.
    pub fn is_answering(&self, node: u8) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.core.hello(node).await.is_ok() })
    }

    /// The id of the store at a member's address, if it has never been a member's.
    pub(crate) async fn blank_store_at(&self, node: u8) -> Option<u64> {
        let here = self.core.hello(node).await.ok()?;
        (here.phase == JoinPhase::Blank).then_some(here.store)
    }

    /// Whether another member's voter answers now, and reaches this one at the address that it has for it.
    pub fn is_linked_with(&self, node: u8) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.core.greet(node, true).await.is_ok_and(|reply| reply.there.is_some()) })
    }

    pub(crate) fn set_address(&self, node: u8, address: &str) {
        self.core.peers.set_address(node, crate::peer::AddressSource::Site, address);
    }

    /// Whether this node believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.core.leader_term().is_some()
    }

    /// The addresses in the Raft membership. They are empty for founding voters.
    pub(crate) fn addresses(&self) -> BTreeMap<u8, String> {
        let membership = self.reader().membership();
        membership.nodes().map(|(id, node)| (node_of(*id), node.addr.clone())).collect()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.core.is_stopped()
    }

    pub fn status(&self) -> GroupStatus {
        let receiver = self.core.raft.metrics();
        let metrics: RaftMetrics<TypeConfig> = receiver.borrow_watched().clone();
        let (voters, learners) = self.core.roles();
        let nodes = |ids: Vec<RaftId>| ids.into_iter().map(node_of).collect();
        GroupStatus {
            leader: metrics.current_leader.map(|leader| node_of(leader).into()),
            voters: nodes(voters),
            learners: nodes(learners),
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            last_applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            log_bytes: self.core.log.bytes(),
            followers: followers(&metrics),
            failure: metrics.running_state.err().map(|error| error.to_string()),
        }
    }

    /// Waits until the voter stops permanently, after a disk failure or a shutdown, and returns the reason
    /// (L-RS1).
    pub async fn stopped(&self) -> String {
        // Unlike the full metrics, these do not change at each tick. They end with Raft's task.
        let mut server = self.core.raft.server_metrics();
        let mut ended = self.core.ended.subscribe();
        tokio::select! {
            _ = ended.wait_for(Option::is_some) => {}
            () = async { while server.changed().await.is_ok() {} } => {}
        }

        if let Some(why) = &*self.core.ended.borrow() {
            return why.clone();
        }
        match &self.core.raft.metrics().borrow_watched().running_state {
            Err(error) => error.to_string(),
            Ok(()) => "the coordination service has ended".to_owned(),
        }
    }

    /// Triggers a snapshot, after which the entries that it covers are purged.
    pub async fn snapshot(&self) -> Result<(), NoAnswer> {
        self.core.raft.trigger().snapshot().await.map_err(|error| NoAnswer(error.to_string()))
    }

    /// The leader's node id, as known locally.
    pub(crate) fn leader(&self) -> Option<u8> {
        self.core.leader().map(node_of)
    }

    /// Transfers this node's leadership to node `to`, if that node is caught up and agrees.
    pub(crate) async fn offer_leadership(&self, to: u8) -> Result<(), VoterError> {
        self.core.offer_leadership(to).await
    }

    /// Declines leadership offers from now on. Called before a shutdown.
    pub(crate) fn decline_leadership(&self) {
        self.core.leaves.store(true, Ordering::Relaxed);
    }

    /// Transfers leadership to a live voter, if this node is the leader. Called before a shutdown.
    pub fn step_down(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.core.step_down().await;
        })
    }

    fn detach(&self) {
        for task in &self.tasks {
            task.abort();
        }
        if let Some(handler) = &self.handler {
            handler.unregister(&self.core);
        }
    }

    /// Stops the voter and waits until all disk writes have ended.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.detach();
            if let Err(error) = self.core.raft.shutdown().await {
                tracing::warn!(%error, "the coordination service did not stop cleanly");
            }

            let threads = self.threads.lock().take();
            let Some(Threads { log, copy }) = threads else { return };
            let joined = tokio::task::spawn_blocking(move || {
                let copied = copy.is_none_or(|(stop, copy)| {
                    drop(stop);
                    copy.join().is_ok()
                });
                log.join().is_ok() && copied
            });
            if !joined.await.unwrap_or(false) {
                tracing::error!("a thread of the coordination service panicked");
            }
        })
    }
}

impl Drop for Voter {
    fn drop(&mut self) {
        self.detach();
    }
}

fn followers(metrics: &RaftMetrics<TypeConfig>) -> Vec<Follower> {
    let heard = |id: &RaftId| metrics.heartbeat.as_ref().and_then(|of| *of.get(id)?).map(|at| at.elapsed());
    let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
    let follower = |(id, matched): (&RaftId, &Option<LogId>)| Follower {
        node: node_of(*id),
        matched: matched.map(|matched| matched.index),
        since_reply: heard(id),
    };
    others.map(follower).collect()
}

/// Why a membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
}

/// Why a request in flight got no answer.
#[derive(Debug)]
pub(crate) enum ProposalFailure {
    /// The request may or may not have been applied. Retry it under the same id.
    Retry(String),
    Stopped,
}

pub(crate) fn write_result_to_answer(
    result: Result<ClientWriteResult<TypeConfig>, tokio::sync::oneshot::error::RecvError>,
) -> Result<Answer, ProposalFailure> {
    match result {
        Ok(Ok(response)) if response.data == Answer::Refused(Refusal::TooOld) => {
            Err(ProposalFailure::Retry("the answer to the request is no longer cached".to_owned()))
        }
        Ok(Ok(response)) => Ok(response.data),
        Ok(Err(
            error @ (ClientWriteError::ForwardToLeader(_)
            | ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)),
        )) => Err(ProposalFailure::Retry(error.to_string())),
        Err(_) => Err(ProposalFailure::Stopped),
    }
}

fn raft_config() -> Result<Config, StartError> {
    let config = Config {
        cluster_name: "roost".to_owned(),
        // A follower waits for `election_timeout_max` plus its own random timeout before it starts an
        // election. If a silent leader also owned buckets, failover takes this time plus the lease.
        // A crash is seen from the closed connection, so heartbeats need not be frequent. This also sets the timer's rate.
        heartbeat_interval: 250,
        election_timeout_min: 350,
        election_timeout_max: 600,
        enable_pre_vote: Some(true),
        // The commit index on disk can lag. A leader that resumed its term after a restart would confirm reads at that old index.
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: KEEP_ENTRIES,
        max_payload_entries: APPEND_ENTRIES,
        // L-RS2: a voter whose log was rolled back must rejoin as a new instance.
        allow_log_reversion: Some(false),
        ..Config::default()
    };
    config.validate().map_err(failed)
}

/// Determines this node's role. A new node consults its peers and writes the result to disk.
async fn resolve_role(
    options: &VoterOptions,
    opened: &GroupStorage,
    peers: &Arc<dyn Peers>,
) -> Result<StartRole, StartError> {
    if !opened.blank
        && let Some(identity) = &opened.identity
    {
        let founder = identity.id == raft_id(options.node_id, 0);
        return Ok(if founder { StartRole::Founder } else { StartRole::Member(identity.id) });
    }

    let voters = options.voters();
    let store = opened.store.store();
    let part = if voters == [options.node_id] {
        if options.incarnation_floor > 0 && !options.may_reinitialize {
            return Err(StartError::StateLost);
        }
        StartRole::Founder
    } else {
        JoiningNode { options, peers: Arc::clone(peers), voters, store }.resolve_role().await?
    };

    let id = match part {
        StartRole::Founder => raft_id(options.node_id, 0),
        StartRole::Member(id) => id,
    };
    let identity = Identity { node: options.node_id, id, store, shards: Vec::new() };
    let fs = Arc::clone(&options.fs);
    let directory = options.state_dir.clone();
    let written = tokio::task::spawn_blocking(move || bootstrap::write(&*fs, &directory, &identity));
    written.await.map_err(|error| StartError::Raft(error.to_string()))??;
    Ok(part)
}

fn open(options: &VoterOptions) -> Result<GroupStorage, StartError> {
    options.disk().prepare()?;
    let directory = options.state_dir.join("raft");
    let opened = open_at(options, &directory, options.copy.as_deref())?;
    let identity = bootstrap::read(options, opened.store.store(), opened.blank)?;
    Ok(GroupStorage { identity, ..opened })
}

/// Opens a group's log, snapshots and sled cache.
fn open_at(
    options: &VoterOptions,
    directory: &Path,
    copy: Option<&Path>,
) -> Result<GroupStorage, StartError> {
    let fs = &options.fs;
    let (store, log) = LogStore::open(Arc::clone(fs), &directory.join("log"), options.log, rand::random())?;
    let snapshots = Snapshots::open(Arc::clone(fs), &directory.join("snapshot"))?;
    let mark_file = Arc::new(MarkFile::open(fs, &options.state_dir)?);
    let snapshot = snapshots.index()?;
    let rebuilt_at = rebuild::rebuilt_at(&**fs, &options.state_dir)?;
    let blank = store.reader().is_blank() && snapshot.is_none();

    let copy = copy.map(|copy| SledCache::open(copy, store.store()));
    let (copy, applied) = copy.transpose().map_err(StartError::Copy)?.unzip();
    let machine = Machine::new(applied.flatten(), snapshots);
    let copy = copy.map(|copy| copy.spawn_updater(machine.reader())).transpose().map_err(StartError::Copy)?;

    let threads = Threads { log, copy };
    Ok(GroupStorage { store, machine, threads, blank, identity: None, mark_file, snapshot, rebuilt_at })
}
