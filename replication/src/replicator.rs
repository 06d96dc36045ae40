//! The replicator, which tracks peer sites and the replication streams to them.
//!
//! Each account's owner sends the changes that peers lack and applies the changes that they send. Requests
//! wait for a peer if semi-synchronous replication is configured for new messages ([`Replicator::wait_for_ack`]).
//! They also wait for the rollback check when an account is first used after the node starts.
//!
//! Invariants:
//! - Every committed operation is offered to each peer site until that peer acknowledges it.
//! - An operation that a peer already has is not sent to it.
//! - An account that is fully replicated costs nothing.
//! - Each account has its own stream and backoff, so a failing account does not delay the others.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use account::Reply;
use account::api::AccountResponse;
use account::owner::setup::AutoexpungeRules;
use anyhow::{Context, Result};
use config::{Config, ReplicationMode, ReplicationSite, ReplicationUsers};
use futures::future::select_all;
use model::ownership::OwnerNode;
use model::user_pattern::AccountNames;
use model::{AccountId, SiteId};
use nfs_compat::{Fs, publish};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use rpc::peer::{Channel, Channels};
use rpc::replication::SiteHeartbeat;
use rpc::tls::NodeTls;
use store::spool::Incoming;
use thread_safe::ThreadSafe;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::compare::scrub::ScrubSchedule;
use crate::error::ReplicationError;
use crate::exchange::{CatalogExchange, pull, push};
use crate::host::{GenerationId, Host, Replica};
use crate::metrics::{PeerMetrics, ReplicationMetrics};
use crate::peer::clock::PeerClock;
use crate::peer::lag::MeasureLag;
use crate::peer::list::PeerList;
use crate::peer::policy::PeerPolicy;
use crate::peer::restart_check::RestartCheck;
use crate::receive::missing_bodies::WatchPendingBodies;
use crate::receive::removal_guard::GuardedAccounts;
use crate::refill::{RememberPeer, WatchRefill};
use crate::send::acked::AckedPositions;
use crate::send::catch_up::CatchUpProgress;
use crate::send::scheduler::SendScheduler;
use crate::send::semi_sync::PeerAcks;
use crate::send::stream::ReplicationStream;
use crate::send::window::StreamWindow;
use crate::survey::SurveyReports;
use crate::{AUDIT, Lane, PartialBodies, SkewEstimator};

/// After this long without a heartbeat, a peer is no longer relied on to assign UIDs (R-U3).
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks while waiting for peers to be marked down.
pub(crate) const PEER_POLL: Duration = Duration::from_millis(20);
/// In `semi-prefer` mode, a new message is acknowledged without a peer's confirmation after this long.
const PREFERRED_WAIT: Duration = Duration::from_secs(2);
/// In `semi-require` mode, the outcome is reported as unknown if no peer confirms within this time.
const REQUIRED_WAIT: Duration = Duration::from_secs(20);
/// How long a peer's report of a full volume remains valid.
const FULL_FOR_MS: u64 = 60_000;
pub(crate) const PAUSED: &str = "it was paused by `roost replication pause`";
/// Prefix of a marker file on the mail volume, followed by a peer's name. While the file exists, nodes start
/// with that peer paused.
const PAUSED_FILE: &str = "paused-";
const PAUSED_CONTENTS: &[u8] =
    b"`roost replication pause` made this file: nothing goes to that site or is taken from it.\n";

/// This node's replication state for all peer sites.
#[derive(ThreadSafe)]
pub struct Replicator {
    pub(crate) own: SiteHeartbeat,
    pub(crate) slot: SiteId,
    pub(crate) peers: PeerList,
    tls: NodeTls,
    metrics: ReplicationMetrics,
    /// `replication.accounts`.
    modes: Vec<ReplicationUsers>,
    /// The rules in the newest configuration, which may still await a restart.
    pub(crate) autoexpunge: Mutex<AutoexpungeRules>,
    /// `replication.strict_uids`.
    pub has_strict_uids: bool,
    /// Runs the streams, which owners' threads start.
    pub(crate) runtime: Handle,
    /// The threads that do no work for accounts.
    control: Handle,
    is_started: AtomicBool,
    pub(crate) host: OnceLock<Arc<dyn Host>>,
    /// Counts the messages that no peer confirmed in time.
    pub(crate) unconfirmed: Counter,
    pub(crate) fs: Arc<dyn Fs>,
    /// The directory for marker files, which all nodes of this site share.
    pub(crate) directory: PathBuf,
    pub(crate) began: Instant,
    pub(crate) progress: Mutex<CatchUpProgress>,
    /// Partially received message bodies.
    pub(crate) partial_bodies: Mutex<PartialBodies<Box<Incoming>>>,
    /// True if the last semi-synchronous wait ended without a peer's confirmation.
    pub(crate) is_unconfirmed: AtomicBool,
    /// Set when a peer comes back up.
    pub(crate) has_come: AtomicBool,
    /// Wakes the catch-up scan when a peer comes back or an account that it failed to open has been opened.
    pub(crate) wake_catch_up: Notify,
    /// See [`crate::refill`].
    pub(crate) is_refilling: AtomicBool,
    /// True once a peer has said that it knew this site before the refill.
    pub(crate) was_reset: AtomicBool,
    pub(crate) surveys: SurveyReports,
}

/// The connections and replication state for one peer site.
pub struct PeerSite {
    pub name: String,
    pub slot: SiteId,
    /// A channel to any node of the peer. Replacing it restarts the streams.
    pub(crate) any: watch::Sender<Channel>,
    tls: NodeTls,
    addresses: Mutex<Vec<String>>,
    /// Ends the peer's tasks, and hides it from the list.
    pub(crate) removed: watch::Sender<bool>,
    is_started: AtomicBool,
    /// Channels to individual nodes of the peer, for reaching an account's owner.
    pub(crate) nodes: Channels,
    /// A channel for each address, which connects when it is first used.
    pub(crate) configured_nodes: Mutex<Vec<Channel>>,
    /// Time of the last heartbeat reply in milliseconds since this node started, or 0 if there was none.
    pub(crate) last_reply_ms: AtomicU64,
    /// When the last pulse was sent, on the same scale, or 0 if it got no reply.
    pub(crate) last_pulse_ms: AtomicU64,
    /// The sites that the peer reaches directly, one bit per slot.
    pub(crate) reaches: AtomicU16,
    /// Signalled when the peer calls while it is marked down, to trigger a heartbeat at once.
    pub(crate) called: Notify,
    pub(crate) exchange: CatalogExchange,
    pub(crate) clock: PeerClock,
    /// When the peer last reported a full volume, in milliseconds since this node started. 0 if it has free
    /// space.
    pub(crate) full_ms: AtomicU64,
    pub(crate) up: watch::Sender<bool>,
    /// True if the peer's last heartbeat said that it began empty and is not complete yet.
    pub(crate) is_refilling: AtomicBool,
    /// True if the catch-up scan has left out accounts because the peer was down.
    pub(crate) is_unscanned: AtomicBool,
    pub(crate) unsettled: Mutex<Option<crate::evidence::UnsettledAccounts>>,
    /// True once the first heartbeat has succeeded or failed.
    pub(crate) was_called: AtomicBool,
    /// True if an operator has paused replication with this peer in both directions.
    pub(crate) paused: AtomicBool,
    /// True if the peer has ever been heard from while it was not being refilled.
    pub(crate) is_known: watch::Sender<bool>,
    /// The rules in its last heartbeat.
    pub(crate) autoexpunge: Mutex<Option<AutoexpungeRules>>,
    pub(crate) mode: ReplicationMode,
    pub(crate) policy: PeerPolicy,
    pub(crate) scheduler: SendScheduler,
    pub(crate) window: StreamWindow,
    pub(crate) acks: PeerAcks,
    /// Why the peer was last down. `None` until an attempt has failed.
    pub(crate) last_failure: Mutex<Option<String>>,
    /// True from the lag warning until the peer catches up.
    pub(crate) is_lagging: AtomicBool,
    /// In UNIX milliseconds, or 0 while the peer is up.
    pub(crate) cut_off_since_ms: AtomicU64,
    /// The lag in whole days at the last measurement.
    pub(crate) lag_days: AtomicU64,
    pub(crate) streams: Mutex<HashMap<AccountId, Arc<ReplicationStream>>>,
    /// The last summary, if there were many streams.
    pub(crate) measured_streams: Mutex<Option<crate::peer::stream_summary::StreamSummary>>,
    pub(crate) peer_metrics: PeerMetrics,
    pub(crate) guards: GuardedAccounts,
    pub(crate) scrub: ScrubSchedule,
    pub(crate) acked: AckedPositions,
    pub(crate) restart_check: Mutex<RestartCheck>,
    pub(crate) skew: Mutex<SkewEstimator>,
    /// True from the clock skew warning until the skew is corrected.
    pub(crate) is_ahead: AtomicBool,
}

impl Replicator {
    /// Sets up the peers from the configuration. No peer is contacted before [`Self::start`].
    pub fn new(
        config: &Config,
        fs: &Arc<dyn Fs>,
        tls: &NodeTls,
        metrics: &ReplicationMetrics,
        control: Handle,
    ) -> Result<Arc<Self>> {
        let own = SiteHeartbeat {
            site: config.cluster.site.clone(),
            slot: config.replication.slot,
            unix_ms: None,
            reaches: 0,
            run: rand::random::<u64>().max(1),
            up_ms: 0,
            catalog: None,
            is_refilling: false,
            knows_receiver: false,
            autoexpunge: None,
        };

        let superblock = store::paths::superblock(&config.mail.root);
        let directory = superblock.parent().map_or_else(|| config.mail.root.clone(), PathBuf::from);

        let replicator = Arc::new(Self {
            own,
            slot: SiteId::new(config.replication.slot).context("replication.slot is above 15")?,
            peers: PeerList::default(),
            tls: tls.clone(),
            metrics: metrics.clone(),
            autoexpunge: config.mail.autoexpunge().into(),
            has_strict_uids: config.replication.strict_uids,
            modes: config.replication.accounts.0.clone(),
            runtime: Handle::try_current()?,
            control,
            is_started: AtomicBool::new(false),
            host: OnceLock::new(),
            unconfirmed: metrics.unconfirmed.clone(),
            fs: Arc::clone(fs),
            directory,
            began: crate::time::now(),
            progress: Mutex::default(),
            partial_bodies: Mutex::default(),
            is_unconfirmed: AtomicBool::new(false),
            has_come: AtomicBool::new(false),
            wake_catch_up: Notify::new(),
            is_refilling: AtomicBool::new(false),
            was_reset: AtomicBool::new(false),
            surveys: SurveyReports::default(),
        });
        replicator.set_peers(&config.replication.site)?;
        Ok(replicator)
    }

    /// Adds and removes peers, and updates their addresses. [`Self::start`] starts the new ones. Calls must not
    /// overlap. Blocking.
    pub fn set_peers(&self, sites: &[ReplicationSite]) -> Result<()> {
        for peer in &self.peers {
            match sites.iter().find(|site| site.name == peer.name && site.slot == peer.slot.slot()) {
                Some(site) => peer.set_addresses(&site.peers),
                None => {
                    peer.removed.send_replace(true);
                    peer.paused.store(true, Ordering::Relaxed);
                    peer.up.send_replace(false);
                    peer.exchange.gate.open();
                    self.metrics.forget_peer(&peer.name);
                }
            }
        }

        for site in sites.iter().filter(|site| self.slot_of(&site.name).is_none()) {
            self.peers.push(&Arc::new(self.new_peer(site)?))?;
        }
        Ok(())
    }

    fn new_peer(&self, site: &ReplicationSite) -> Result<PeerSite> {
        let paused = self.fs.exists(&self.directory.join(format!("{PAUSED_FILE}{}", site.name)))?;
        let slot = SiteId::new(site.slot).context("replication.site.slot is above 15")?;
        let peer_metrics = self.metrics.for_peer(&site.name);

        let peer = PeerSite {
            name: site.name.clone(),
            slot,
            any: watch::Sender::new(rpc::peer::site_channel(
                self.tls.clone(),
                &site.name,
                site.peers.clone(),
            )),
            tls: self.tls.clone(),
            addresses: Mutex::default(),
            removed: watch::Sender::new(false),
            is_started: AtomicBool::new(false),
            nodes: Channels::new(self.tls.clone(), &site.name, []),
            configured_nodes: Mutex::default(),
            last_reply_ms: AtomicU64::new(0),
            last_pulse_ms: AtomicU64::new(0),
            reaches: AtomicU16::new(0),
            called: Notify::new(),
            exchange: CatalogExchange::default(),
            clock: PeerClock::default(),
            full_ms: AtomicU64::new(0),
            up: watch::Sender::new(false),
            is_refilling: AtomicBool::new(false),
            was_called: AtomicBool::new(false),
            is_unscanned: AtomicBool::new(false),
            unsettled: Mutex::default(),
            measured_streams: Mutex::default(),
            paused: AtomicBool::new(paused),
            is_known: watch::Sender::new(self.has_known(&site.name)?),
            autoexpunge: Mutex::default(),
            mode: site.mode,
            policy: PeerPolicy::new(slot, site),
            scheduler: SendScheduler::new(),
            window: StreamWindow::default(),
            acks: PeerAcks::default(),
            last_failure: Mutex::default(),
            is_lagging: AtomicBool::new(false),
            cut_off_since_ms: AtomicU64::new(0),
            lag_days: AtomicU64::new(0),
            streams: Mutex::default(),
            guards: GuardedAccounts::new(peer_metrics.guarded.clone()),
            peer_metrics,
            scrub: ScrubSchedule::new(crate::time::unix_us() / 1000),
            acked: AckedPositions::default(),
            restart_check: Mutex::default(),
            skew: Mutex::default(),
            is_ahead: AtomicBool::new(false),
        };
        peer.set_addresses(&site.peers);
        peer.scheduler.set_limits(site.bandwidth.0, site.compare_bandwidth.0);
        Ok(peer)
    }

    /// Applies the configured bandwidth limits to each peer.
    pub fn set_bandwidth(&self, configured: &[ReplicationSite]) {
        for site in configured {
            if let Some(peer) = self.peers.iter().find(|peer| peer.name == site.name) {
                peer.scheduler.set_limits(site.bandwidth.0, site.compare_bandwidth.0);
            }
        }
    }

    /// Reports that the account has committed changes that peers may lack. Does not block.
    pub fn notify_changed(self: &Arc<Self>, account: &Arc<dyn Replica>, lane: Lane) {
        for peer in &self.peers {
            crate::send::wake_stream(self, peer, account, lane);
        }
    }

    /// Lets the account's streams connect at once, because a client is waiting for them.
    pub fn hurry(&self, account: AccountId) {
        for peer in &self.peers {
            peer.hurry(account);
        }
    }

    /// Makes the stream ask the peer which bodies it lacks, even if it has all operations. Called when the
    /// peer reports that bodies arrived or were lost.
    pub(crate) fn request_body_check(self: &Arc<Self>, peer: &PeerSite, account: &Arc<dyn Replica>) {
        if let Some(stream) = peer.streams.lock().get(&account.id()) {
            stream.request_body_check();
        }
        self.notify_changed(account, Lane::Live);
    }

    /// The effective replication mode for this peer and account.
    pub(crate) fn mode(&self, peer: &PeerSite, names: &AccountNames) -> ReplicationMode {
        if peer.policy.sends(names) {
            ReplicationUsers::mode_of(&self.modes, names, peer.mode)
        } else {
            ReplicationMode::Async
        }
    }

    /// The reachable peers that are semi-synchronous for this user. Any one of them can confirm a new
    /// message.
    fn semi_sync_peers(&self, names: &AccountNames) -> impl Iterator<Item = &Arc<PeerSite>> {
        self.peers.iter().filter(move |peer| self.mode(peer, names).is_semi_sync() && *peer.up.borrow())
    }

    /// Whether this user's messages must be refused if no peer can store them.
    fn requires_ack(&self, names: &AccountNames) -> bool {
        self.peers.iter().any(|peer| self.mode(peer, names) == ReplicationMode::SemiRequire)
    }

    /// Wakes the catch-up scan for a peer that is back. Unless the peer ran continuously, it may have lost
    /// data, so its acknowledgements are discarded.
    pub(crate) fn on_peer_up(&self, peer: &PeerSite, has_gone_on: bool) {
        if !has_gone_on {
            peer.acked.clear();
            self.has_come.store(true, Ordering::Relaxed);
        }
        self.wake_catch_up.notify_one();
    }

    /// Returns a reason to refuse this user's new messages if a peer must confirm them and none can.
    pub fn refusal(&self, names: &AccountNames) -> Option<String> {
        let now_ms = self.now_ms();
        let refuses =
            self.requires_ack(names) && !self.semi_sync_peers(names).any(|peer| peer.has_free_space(now_ms));
        refuses.then(|| {
            "no other site with free space is reachable, and the account's replication mode is \
             semi-require"
                .to_owned()
        })
    }

    /// The name of a site, or its slot if it is no longer configured.
    pub fn site_name(&self, site: SiteId) -> String {
        if site.slot() == self.own.slot {
            return self.own.site.clone();
        }
        let peer = self.peers.iter().find(|peer| peer.slot == site);
        peer.map_or_else(|| format!("in slot {site}"), |peer| peer.name.clone())
    }

    /// In the semi-synchronous modes, waits for a peer site to acknowledge the new messages. Returns `false`
    /// only if the mode is `semi-require` and no peer acknowledged them in time.
    pub async fn wait_for_ack(&self, replica: &dyn Replica, response: &AccountResponse) -> bool {
        let account = replica.generation_id();
        let names = &replica.names();
        if !self.peers.iter().any(|peer| self.mode(peer, names).is_semi_sync()) {
            return true;
        }
        let Some(until) = response.snapshot.last_own else { return true };
        let entries = if let Reply::Appended { entries, .. } | Reply::Copied { entries, .. } = &response.reply
        {
            entries.as_slice()
        } else {
            &[]
        };

        for peer in self.semi_sync_peers(names) {
            peer.hurry(account.account);
        }

        let requires = self.requires_ack(names);
        let there = |peer: &Arc<PeerSite>| {
            let peer = Arc::clone(peer);
            let entries = entries.to_vec();
            Box::pin(async move { peer.acks.wait_for(account, until, entries).await })
        };
        // Only `semi-require` waits for a peer whose stream for this account is stalled.
        let waited_for =
            self.semi_sync_peers(names).filter(|peer| requires || peer.is_progressing(account.account));
        let one: Vec<_> = waited_for.map(there).collect();

        let wait = if requires { REQUIRED_WAIT } else { PREFERRED_WAIT };
        let confirmed = !one.is_empty() && tokio::time::timeout(wait, select_all(one)).await.is_ok();
        if !confirmed {
            self.unconfirmed.inc();
        }
        self.log_unconfirmed(replica.user(), !confirmed);
        confirmed || !requires
    }

    /// Logs when confirmations start to fail and when they recover.
    fn log_unconfirmed(&self, user: &str, is_unconfirmed: bool) {
        if self.is_unconfirmed.swap(is_unconfirmed, Ordering::Relaxed) == is_unconfirmed {
            return;
        }
        if is_unconfirmed {
            tracing::warn!(
                user,
                "no peer site confirmed a new message; semi-prefer continues without \
                 confirmation, and semi-require refuses new messages. Run `roost replication \
                 status` for the cause"
            );
        } else {
            tracing::info!("a peer site is confirming new messages again");
        }
    }

    /// Whether this user's changes are sent to any peer.
    pub fn replicates(&self, names: &AccountNames) -> bool {
        self.peers.iter().any(|peer| peer.policy.sends(names))
    }

    /// For each peer that receives this user's changes and is not in the slot bitmask `told`, yields whether
    /// it is up.
    ///
    /// A peer that is down is omitted if a reachable peer in `told` is in contact with it and therefore has
    /// its changes.
    pub fn unreported_peers(&self, names: &AccountNames, told: u16) -> impl Iterator<Item = bool> {
        let is_among = |sites: u16, peer: &PeerSite| sites & 1 << peer.slot.slot() != 0;
        let relays = self.peers.iter().filter(|peer| is_among(told, peer) && *peer.up.borrow());
        let heard = relays.fold(0, |heard, peer| heard | peer.reaches.load(Ordering::Relaxed));
        let others = self.peers.iter().filter(move |peer| peer.policy.sends(names) && !is_among(told, peer));
        others.filter_map(move |peer| {
            let answers = *peer.up.borrow();
            (answers || !is_among(heard, peer)).then_some(answers)
        })
    }

    /// Waits until every peer has been tried and is down.
    pub async fn wait_until_all_down(&self) {
        while !self.peers.iter().all(|peer| peer.is_down()) {
            tokio::time::sleep(PEER_POLL).await;
        }
    }

    /// Whether `name` is a peer site that answers, or has not been tried yet.
    pub fn reaches(&self, name: &str) -> bool {
        self.peers.iter().any(|peer| peer.name == name && !peer.is_down())
    }

    /// Looks up a peer's slot by name.
    pub fn slot_of(&self, name: &str) -> Option<SiteId> {
        self.peers.iter().find(|peer| peer.name == name).map(|peer| peer.slot)
    }

    /// Retries the account's streams at once, skipping any backoff, and schedules a digest comparison.
    pub fn retry(self: &Arc<Self>, account: &Arc<dyn Replica>) {
        for peer in &self.peers {
            peer.scrub.request(account.id());
            for stream in peer.streams.lock().values().filter(|stream| stream.user == account.user()) {
                stream.retry();
            }
        }
        self.notify_changed(account, Lane::Live);
    }

    /// Pauses or resumes replication with a peer in both directions. The setting survives node restarts.
    /// Returns `false` if there is no such peer. Blocking.
    pub fn pause(&self, site: &str, pause: bool) -> nfs_compat::Result<bool> {
        let Some(peer) = self.peers.iter().find(|peer| peer.name == site) else { return Ok(false) };
        let name = format!("{PAUSED_FILE}{site}");
        if pause {
            publish::publish(&*self.fs, &self.directory, &name, PAUSED_CONTENTS)?;
        } else {
            match self.fs.unlink_auxiliary(&self.directory.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => self.fs.sync_dir(&self.directory)?,
            }
        }

        let was_paused = peer.paused.swap(pause, Ordering::Relaxed);
        let done = if pause { "paused" } else { "resumed" };
        tracing::info!(target: AUDIT, site, "replication with another site is {done}");
        if pause {
            *peer.last_failure.lock() = Some(PAUSED.to_owned());
            peer.up.send_replace(false);
            peer.exchange.gate.open();
        } else if was_paused {
            peer.exchange.gate.close();
            peer.called.notify_one();
        }
        Ok(true)
    }

    /// Whether this site is a copy, which reaches no peer.
    pub fn is_isolated(&self) -> bool {
        self.tls.is_isolated()
    }

    /// Call it when a copy has become live. Clients then wait for the peers' answers, as after a start.
    pub fn end_isolation(&self) {
        for peer in self.peers.iter().filter(|peer| peer.is_down() && !peer.is_paused()) {
            peer.was_called.store(false, Ordering::Relaxed);
            peer.exchange.gate.close();
            peer.called.notify_one();
        }
    }

    /// Like [`Self::start`], for peers that were added while the node serves. They have nothing that logins would
    /// have to wait for, and lack all accounts.
    pub fn start_added(self: &Arc<Self>, host: Arc<dyn Host>, jobs: &jobs::Runner) {
        for peer in self.peers.iter().filter(|peer| !peer.is_started.load(Ordering::Relaxed)) {
            peer.exchange.gate.open();
        }
        self.start(host, jobs);
    }

    /// Starts the replication jobs that do not run yet. A peer's jobs end when it is removed.
    pub fn start(self: &Arc<Self>, host: Arc<dyn Host>, jobs: &jobs::Runner) {
        if self.peers.is_empty() {
            return;
        }
        let host = Arc::clone(self.host.get_or_init(|| host));

        for peer in self.peers.iter().filter(|peer| !peer.is_started.swap(true, Ordering::Relaxed)) {
            let jobs = jobs.until(peer.removed.subscribe());
            let pulse = Arc::clone(peer).keep_pulse(Arc::clone(self));
            jobs.on(self.control.clone()).keep(format!("keep the pulse of site {}", peer.name), pulse);
            jobs.start(MeasureLag { replicator: Arc::clone(self), peer: Arc::clone(peer) });
            jobs.start(RememberPeer {
                replicator: Arc::clone(self),
                host: Arc::clone(&host),
                peer: Arc::clone(peer),
            });

            let replicator = Arc::clone(self);
            let peer = Arc::clone(peer);
            let host = Arc::clone(&host);
            jobs.keep(format!("exchange heartbeats and catalogs with site {}", peer.name), async move {
                tokio::select! {
                    () = crate::peer::heartbeat::heartbeat_loop(&replicator, &peer) => {}
                    () = pull::run(&*host, &peer) => {}
                    () = push::run(&replicator, &*host, &peer) => {}
                }
            });
        }

        if self.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        jobs.start(WatchPendingBodies { host: Arc::clone(&host), is_told: false });
        jobs.start(WatchRefill { replicator: Arc::clone(self), host: Arc::clone(&host) });
        jobs.keep("scan for unreplicated changes".into(), crate::send::catch_up::run(Arc::clone(self), host));
    }

    /// Builds a heartbeat with this site's identity and current time.
    pub(crate) fn heartbeat(&self, to: &PeerSite) -> SiteHeartbeat {
        let unix_ms = Some(crate::time::unix_us() / 1000);
        let up_ms = self.now_ms();
        SiteHeartbeat {
            unix_ms,
            reaches: self.reachable_mask(),
            up_ms,
            catalog: self.catalog_digests(to),
            is_refilling: self.is_refilling(),
            knows_receiver: *to.is_known.borrow(),
            autoexpunge: Some(self.autoexpunge.lock().clone()),
            ..self.own.clone()
        }
    }

    /// Drops abandoned partial bodies, and what is left of accounts that were deleted or have moved away.
    pub(crate) fn prune(&self) {
        let Some(host) = self.host.get() else { return };
        self.partial_bodies.lock().prune(self.now_ms(), host.volume().is_full());
        let is_current = |id: GenerationId| id == GenerationId::current(host.catalog(), id.account);
        let is_here = |id: GenerationId| host.owner(id.account) == OwnerNode::Local && is_current(id);
        for peer in &self.peers {
            peer.guards.retain(is_here);
            // A stream that is parked, or whose peer is down, ends when it is woken.
            for stream in peer.all_streams().iter().filter(|stream| stream.account.has_moved()) {
                stream.retry();
            }
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(crate::time::now().duration_since(self.began).as_millis()).unwrap_or(u64::MAX)
    }
}

impl PeerSite {
    /// A new channel to whichever node answers first.
    pub(crate) fn dial(&self) -> Channel {
        rpc::peer::site_channel(self.tls.clone(), &self.name, self.addresses.lock().clone())
    }

    pub(crate) fn dial_control(&self) -> Channel {
        rpc::peer::site_control_channel(self.tls.clone(), &self.name, self.addresses.lock().clone())
    }

    /// The present connection stays until it fails.
    /// False for a site that only has a policy here, and has not joined yet.
    pub(crate) fn has_addresses(&self) -> bool {
        !self.addresses.lock().is_empty()
    }

    fn set_addresses(&self, addresses: &[String]) {
        if std::mem::replace(&mut *self.addresses.lock(), addresses.to_vec()) == addresses {
            return;
        }
        let dial =
            |address: &String| rpc::peer::site_channel(self.tls.clone(), &self.name, vec![address.clone()]);
        *self.configured_nodes.lock() = addresses.iter().map(dial).collect();
    }

    /// Checks that the peer's name and slot match the configuration.
    pub(crate) fn check_identity(&self, found: &SiteHeartbeat) -> Result<(), ReplicationError> {
        if (found.site.as_str(), found.slot) == (self.name.as_str(), self.slot.slot()) {
            return Ok(());
        }
        Err(ReplicationError::WrongIdentity {
            found: found.site.clone(),
            found_slot: found.slot,
            site: self.name.clone(),
            slot: self.slot,
        })
    }

    pub(crate) fn record_full(&self, is_full: bool, now_ms: u64) {
        self.full_ms.store(if is_full { now_ms.max(1) } else { 0 }, Ordering::Relaxed);
    }

    /// Whether the peer is assumed to have free space. A report of a full volume expires, because no stream
    /// may have refreshed it.
    pub(crate) fn has_free_space(&self, now_ms: u64) -> bool {
        let full_ms = self.full_ms.load(Ordering::Relaxed);
        full_ms == 0 || now_ms.saturating_sub(full_ms) > FULL_FOR_MS
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// Unlike `up`, this is false until the first heartbeat has ended.
    pub(crate) fn is_down(&self) -> bool {
        self.was_called.load(Ordering::Relaxed) && !*self.up.borrow()
    }

    fn hurry(&self, account: AccountId) {
        if !self.is_down()
            && let Some(stream) = self.streams.lock().get(&account)
        {
            stream.promote(Lane::Awaited);
        }
    }

    /// A copy of the list, so that a walk through many streams does not delay the owners' commits.
    pub(crate) fn all_streams(&self) -> Vec<Arc<ReplicationStream>> {
        self.streams.lock().values().cloned().collect()
    }
}
