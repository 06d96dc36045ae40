//! The accounts that are open on this node. Each has one owner, which runs on one worker thread
//! at a time, and publishes snapshots for readers.
//!
//! Invariants:
//! - This process has one [`Account`] per account at a time, with at most one owner (L-FN1).
//! - An owner that no longer knows what is committed is dropped and reopened from disk. Its unpublished
//!   changes were never visible.
//! - Each request gets exactly one reply, in queue order.
//! - An account that is paused for a handover starts no work. It either resumes, or moves and refuses its
//!   queued requests as no longer owned.
//! - While the root or the account's own volume is suspended, new requests are refused. Requests in progress complete when the volume
//!   responds. An account whose own home hangs is treated likewise ([`isolation`]).

pub mod accept_loss;
pub mod admission;
mod batch;
pub mod error;
mod handle;
pub mod homes;
pub mod isolation;
pub mod maildrop;
mod names;
pub mod observers;
pub mod open_retry;
mod other_users;
mod own_autoexpunge;
mod queue;
pub mod quota;
pub mod registry;
pub mod removal;
pub(crate) mod share_index;
pub mod sieve_lock;
pub mod witness;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use account::api::AccountResponse;
use account::api::fencing::{Fencing, Volume, Witness};
use account::owner::admin::verify::BodyVerifier;
use account::owner::ops::auto_create::ConfiguredMailbox;
use account::owner::setup::AdoptionTiming;
use account::reader::Reader;
use account::{Limits, Now, Owner, Refused, Request, Setup, Snapshot};
use auth::UserName;
use futures::future::BoxFuture;
use locking::QuorumStatus;
use model::{AccountId, Epoch, SiteId};
use nfs_compat::Fs;
use parking_lot::Mutex;
use replication::Lane;
use replication::replicator::Replicator;
use replication::standby::Standby;
use store::dovecot::StoreKind;
use store::format;
use thread_safe::ThreadSafe;
use tokio::sync::{oneshot, watch};

use crate::accounts::error::AccountError;
use crate::accounts::homes::AccountLocation;
use crate::accounts::homes::directory::AccountDirectory;
use crate::accounts::open_retry::AccountOpener;
use crate::accounts::quota::AccountQuota;
use crate::accounts::registry::takeovers::{TakeOver, TakeOvers};
use crate::accounts::registry::usage::AccountActivity;
use crate::accounts::sieve_lock::SieveLocks;
use crate::budgets::descriptors::AccountSlots;
use crate::budgets::load::AccountLoad;
use crate::pool::{Job, Urgency};
use crate::telemetry::metrics::Metrics;
use crate::time;
use crate::volume::account_volumes::AccountVolumes;
use crate::volume::io_pool::IoPool;
use crate::volume::restored::RestoredTree;
use crate::volume::site_volumes::SiteVolumes;
use admission::rollback_check;
use homes::account_files::{AccountFiles, HomeFacts};
use homes::{caches, storage};
use observers::listed_hold::ListedHold;
use observers::{announce, attention, text_index, virtuals};
use queue::{Phase, Queue};
pub use registry::Registry;
use registry::timers::AccountTimers;

/// Maximum requests per commit. They share one sync.
const BATCH_MAX: usize = 256;
/// An account with this many requests in its queue refuses further ones.
const WAITING_MAX: usize = 4096;

type ReplySender = oneshot::Sender<Result<AccountResponse, Refused>>;

/// Settings and handles shared by all accounts on this node.
pub struct RegistryContext {
    /// For the site's own files.
    pub fs: Arc<dyn Fs>,
    pub site: SiteId,
    pub replicator: Arc<Replicator>,
    pub standby: Arc<Standby>,
    pub node: u8,
    pub volume: Volume,
    pub restored: RestoredTree,
    pub witness: Arc<dyn Witness>,
    pub epochs: Arc<dyn EpochSource>,
    pub limits: Limits,
    pub configured: Vec<ConfiguredMailbox>,
    /// The storage format for new accounts.
    pub format: StoreKind,
    pub storage: storage::SiteStorage,
    pub location: Option<config::MailLocation>,
    pub create_at_location: bool,
    pub personal_scripts: Option<config::PersonalScripts>,
    pub usage_reports: Option<quota::reports::UsageReports>,
    /// Directory of the field caches, in the node's own `state_dir`.
    pub caches: PathBuf,
    /// Interval between rescans of selected mailboxes for external changes. With 0, they are rescanned only
    /// on a client's request.
    pub observe_us: u64,
    pub metrics: Arc<Metrics>,
    pub takeovers: TakeOvers,
    pub revocations: Arc<observers::revocations::Revocations>,
    /// `None` if push is off.
    pub pushes: Option<Arc<observers::pushes::PushQueue>>,
    pub volumes: Arc<SiteVolumes>,
    pub threads: Arc<IoPool>,
    pub directory: Arc<AccountDirectory>,
    pub auth: Arc<auth::Authenticator>,
    pub sharing: Arc<account::access::Sharing>,
    pub slots: AccountSlots,
    /// `limits.account_memory`.
    pub memory_bytes_max: u64,
    pub virtuals: Vec<Arc<account::virtual_mailbox::VirtualDefinition>>,
    pub indexer: Option<text_index::TextIndexer>,
    pub extractors: Option<Arc<crate::integrations::extractors::Extractors>>,
    pub events: Arc<crate::integrations::events::EventQueue>,
}

/// Provides the epoch under which this node may own an account. Methods block unless noted.
pub trait EpochSource: Send + Sync {
    fn epoch(&self, account: AccountId) -> Result<Epoch, AccountError>;

    /// Releases the epoch, so that an unanswered proposal made under it cannot be accepted after the witness
    /// has been read again (L-CM3). Blocking.
    fn release(&self, account: AccountId);

    /// Removes the witness of an account that is deleted. Blocking.
    fn forget(&self, account: AccountId, epoch: Epoch) -> Result<(), AccountError>;

    /// Whether a change started now is likely to commit. Does not block.
    fn quorum_status(&self, account: AccountId) -> QuorumStatus;

    /// Whether this node still holds `epoch`. Does not block.
    fn holds(&self, account: AccountId, epoch: Epoch) -> bool;
}

/// One account, open or about to be.
#[derive(ThreadSafe)]
pub struct Account {
    pub id: AccountId,
    /// The name that the id is derived from.
    pub key: UserName,
    generation: AtomicU64,
    pub user: String,
    location: AccountLocation,
    /// For the home and the store ([`homes::owners`]).
    pub fs: Arc<dyn Fs>,
    pub volumes: Arc<AccountVolumes>,
    pub home_facts: HomeFacts,
    shared: Arc<RegistryContext>,
    scheduler: Arc<registry::Scheduler>,
    this: Weak<Account>,
    queue: Mutex<Queue>,
    pub load: Arc<AccountLoad>,
    opened: OpenState,
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    pub locks: AccountLocks,
    pub activity: Arc<AccountActivity>,
    pub quota: AccountQuota,
    pub virtuals: virtuals::AccountVirtuals,
    text: text_index::AccountText,
    hold: ListedHold,
    pub shares: share_index::AccountShares,
    announcements: announce::Announcements,
    /// The number of messages, which is also updated while the account is opening.
    pub messages: Arc<AtomicU64>,
    times: AccountTimers,
    residence: registry::residence::Residence,
    backups: registry::backup_only::Backups,
    troubles: Mutex<attention::Troubles>,
    opening: AccountOpener,
    /// The state of the rollback check against the peer sites.
    rollback_check: rollback_check::RollbackCheck,
}

/// The owner, and what the other threads know of it.
struct OpenState {
    owner: Mutex<Option<Box<Owner>>>,
    /// Epoch of the owner, 0 without one.
    epoch: AtomicU64,
    reader: Mutex<Option<Reader>>,
    /// The permit to keep files open between batches.
    slot: Mutex<Option<tokio::sync::OwnedSemaphorePermit>>,
    /// The version of the users' history that the snapshot reflects.
    users_version: AtomicU64,
    /// Whether the store hard-links new messages from the spool.
    links: AtomicBool,
    /// Whether the owner has to see rescan requests ([`admission::rescans`]).
    needs_rescans: AtomicBool,
}

impl Default for OpenState {
    fn default() -> Self {
        Self {
            owner: Mutex::default(),
            epoch: AtomicU64::new(0),
            reader: Mutex::default(),
            slot: Mutex::default(),
            users_version: AtomicU64::new(0),
            links: AtomicBool::new(true),
            needs_rescans: AtomicBool::new(true),
        }
    }
}

/// For work that spans several requests to the owner.
#[derive(Default)]
pub struct AccountLocks {
    /// POP3's exclusive lock (RFC 1939 §3).
    pub maildrop: Arc<maildrop::Maildrop>,
    /// Held during an import from another server.
    pub importing: tokio::sync::Mutex<()>,
    /// Held while files move to another volume.
    pub moving: tokio::sync::Mutex<()>,
    /// Held while the peer sites are asked for what the home has lost.
    pub refilling: tokio::sync::Mutex<()>,
    /// True once the account is known not to await a restore ([`admission::restore_mark`]).
    is_unmarked: tokio::sync::Mutex<bool>,
    /// Serializes deliveries that depend on the Sieve history.
    pub sieve: SieveLocks,
}

impl Account {
    /// Creates the entry for an account that is not open yet.
    fn closed(registry: &Registry, key: &UserName, user: &str, location: AccountLocation) -> Arc<Self> {
        let generation = registry.shared.directory.catalog.read().entry(key).applied;
        let id = replication::host::GenerationId { account: model::user::account_id(key), generation };
        let names = registry.shared.directory.names_of(key, generation, user);
        let rollback_check =
            rollback_check::RollbackCheck::new(&registry.shared, id, user, &names, &location);
        let fs = registry.shared.directory.account_fs(id.account, user, &location.home);
        let load = Arc::clone(&fs.load);
        Arc::new_cyclic(|this| Self {
            id: id.account,
            key: key.clone(),
            generation: AtomicU64::new(generation),
            user: user.to_owned(),
            volumes: Arc::new(AccountVolumes::new(registry.shared.volumes.of_place(&location.home))),
            location,
            fs: Arc::new(fs),
            home_facts: HomeFacts::default(),
            shared: Arc::clone(&registry.shared),
            scheduler: Arc::clone(&registry.scheduler),
            this: this.clone(),
            queue: Mutex::default(),
            load,
            opened: OpenState::default(),
            snapshot: watch::Sender::new(None),
            locks: AccountLocks::default(),
            activity: Arc::default(),
            quota: AccountQuota::new(Arc::clone(&registry.shared.directory.usage), id.account),
            virtuals: virtuals::AccountVirtuals::new(&registry.shared.virtuals),
            text: Default::default(),
            hold: ListedHold::default(),
            shares: Default::default(),
            announcements: Default::default(),
            messages: Arc::default(),
            times: AccountTimers::default(),
            residence: Default::default(),
            backups: Default::default(),
            troubles: Mutex::default(),
            opening: AccountOpener::default(),
            rollback_check,
        })
    }

    pub fn files(&self) -> AccountFiles<'_> {
        AccountFiles {
            id: self.id,
            key: &self.key,
            generation: self.generation(),
            user: &self.user,
            location: &self.location,
            fs: &self.fs,
            facts: &self.home_facts,
            shared: &self.shared,
        }
    }

    /// Whether the open account is under a legal hold.
    pub async fn is_held(self: &Arc<Self>) -> Result<bool, Refused> {
        // The owner replies after it has published its state.
        self.replica().sync_status().await?;
        Ok(self.hold.is_held())
    }

    /// Whether the account has moved to another node. If it returns, it gets a new `Account`.
    pub fn has_moved(&self) -> bool {
        self.queue.lock().phase() == Phase::Left
    }

    /// Whether the account holds a public namespace.
    pub fn is_public(&self) -> bool {
        self.shared.sharing.namespace_of(&self.user).is_some()
    }

    /// Whether this handle is closed for good.
    pub fn is_retired(&self) -> bool {
        self.queue.lock().is_closed()
    }

    /// Refuses the queued requests and drops the owner. The last snapshot remains for the sessions that
    /// follow the account.
    fn mark_moved(&self) {
        let (waiting, opening) = {
            let mut queue = self.queue.lock();
            self.end_quiet(&mut queue);
            queue.advance(Phase::Left);
            (std::mem::take(&mut queue.waiting), std::mem::take(&mut queue.opening))
        };

        for (_, sender) in waiting {
            // The caller may have stopped waiting.
            let _ = sender.send(Err(Refused::NotOwner));
        }
        for sender in opening {
            let _ = sender.send(Err(AccountError::Moved));
        }

        // The next owner does the pending write-back and detects any missing changes.
        self.opening.reset(&self.shared.metrics);
        *self.opened.owner.lock() = None;
        *self.opened.slot.lock() = None;
        *self.opened.reader.lock() = None;
        self.residence.clear();
    }

    /// The latest snapshot, or `None` if the account is closed.
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.borrow().clone()
    }

    /// Subscribes to new snapshots.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.snapshot.subscribe()
    }

    pub fn reader(&self) -> Option<Reader> {
        let attachments = self.attachment_cache().map(|cache| Arc::clone(cache) as _);
        Some(self.opened.reader.lock().clone()?.with_attachments(attachments))
    }

    /// Compares the files with the journal and index. The caller reads the message bodies afterwards, so that
    /// the owner is not blocked.
    pub async fn verify(&self) -> Result<BodyVerifier, AccountError> {
        if let Some(obstacle) = self.obstacle() {
            return Err(obstacle.into());
        }
        let (sender, verified) = oneshot::channel();
        if !self.schedule(|queue| queue.verifying.push(sender)) {
            return Err(AccountError::Stopping);
        }

        tokio::select! {
            biased;
            verified = verified => verified.map_err(|_| AccountError::OpenFailed),
            () = self.load.wait_stuck() => Err(store::volume_io::NotRun::Stuck.into()),
        }
    }

    /// Opens the account if needed and returns its snapshot. The error is for the operator and says what to
    /// do.
    pub fn ensure_open(&self) -> BoxFuture<'_, Result<Arc<Snapshot>, AccountError>> {
        Box::pin(async move {
            self.times.used_us.store(time::unix_us(), Ordering::Relaxed);
            if self.snapshot().is_some()
                && !self.is_backup_only()
                && self.is_at_home().await
                && self.residence.is_awake()
                && !self.load.is_stuck()
                && self.volumes.obstacle() != Some(store::volume_io::NotRun::Unusable)
                && let Some(snapshot) = self.servable_snapshot()
            {
                return Ok(snapshot);
            }

            if let Some(obstacle) = self.obstacle() {
                return Err(obstacle.into());
            }
            let (sender, opened) = oneshot::channel();
            self.schedule(|queue| queue.opening.push(sender));
            tokio::select! {
                biased;
                opened = opened => opened.unwrap_or(Err(AccountError::Closed)),
                obstacle = self.wait_for_obstacle() => Err(obstacle.into()),
            }
        })
    }

    /// The latest snapshot, unless its owner is fenced or its ACLs are stale. A new caller must not get that one.
    fn servable_snapshot(&self) -> Option<Arc<Snapshot>> {
        let snapshot = self.snapshot()?;
        (self.may_serve() && !self.has_stale_users()).then_some(snapshot)
    }

    /// Applies `change` to the queue and schedules the account on the pool, with the caller's urgency. Returns false
    /// if it is permanently closed.
    fn schedule(&self, change: impl FnOnce(&mut Queue)) -> bool {
        self.schedule_as(Urgency::current(), change)
    }

    fn schedule_upkeep(&self) {
        self.schedule_as(Urgency::Upkeep, |queue| queue.tick = true);
    }

    fn schedule_as(&self, urgency: Urgency, change: impl FnOnce(&mut Queue)) -> bool {
        let mut queue = self.queue.lock();
        if queue.is_closed() {
            return false;
        }

        self.end_quiet(&mut queue);
        change(&mut queue);
        let urgency = urgency.min(queue.urgency);
        queue.urgency = urgency;
        let (Some(pool), Some(this)) = (self.scheduler.pool.upgrade(), self.this.upgrade()) else {
            return true;
        };

        if !queue.scheduled && queue.may_start_batch() {
            queue.scheduled = true;
            queue.queued_as = Some(urgency);
            // The worker's first step takes this lock. A less urgent job keeps it, so that a promotion finds the job.
            if urgency == Urgency::Client {
                drop(queue);
            }
            pool.queue(urgency, this);
        } else if let Some(before) = queue.queued_as.filter(|before| urgency < *before) {
            queue.queued_as = Some(urgency);
            let job: Arc<dyn Job> = this;
            pool.promote(&job, before, urgency);
        }
        true
    }

    fn open_owner(&self) -> Result<Option<Box<Owner>>, AccountError> {
        let causes = self.shared.restored.pending(&*self.shared.fs, self.id)?;
        if causes.is_empty() { self.open_intact() } else { self.open_after(&causes) }.map(Some)
    }

    fn open_intact(&self) -> Result<Box<Owner>, AccountError> {
        let began = time::now();
        let open = |setup: &Setup| {
            let setup = Setup { adoption: AdoptionTiming::OnDemand, ..setup.clone() };
            let opened = self.opening.open(&setup, &self.shared.metrics, |wait| self.schedule_reopen(wait));
            // A node that was paused here finds the commits of its successor.
            let is_old = matches!(opened, Err(AccountError::Open(account::OpenError::OldState(_))));
            if is_old && !self.shared.epochs.holds(self.id, setup.fencing.epoch) {
                return Err(AccountError::Moved);
            }
            opened
        };
        let mut setup = self.setup()?;
        let mut owner = open(&setup)?;
        if self.should_switch_store(&setup.home, &mut owner) {
            drop(owner);
            self.reinitialize(&setup)?;
            setup = self.setup()?;
            owner = open(&setup)?;
        }

        self.record_moved_home(&setup.home)?;

        // A session may be a command that still moves the previous owner's files.
        if self.activity.sessions() == 0 {
            owner.continue_files();
        }
        Ok(self.activate(owner, setup.fencing.epoch, began))
    }

    /// Builds the owner's setup, under the epoch with which this node holds the account's bucket.
    fn setup(&self) -> Result<Setup, AccountError> {
        // A request that was queued while the account was closing must not open it again.
        if self.is_retired() {
            return Err(AccountError::Closed);
        }
        let epoch = self.granted_epoch()?;
        self.setup_in(self.find_home()?, epoch)
    }

    fn setup_in(&self, home: store::paths::Home, epoch: Epoch) -> Result<Setup, AccountError> {
        let shared = &self.shared;
        let fs = Arc::clone(&self.fs);
        let scripts = self.location.script_paths(shared.personal_scripts.as_ref(), &self.user);
        let storage = self.files().storage_options()?;
        let home = home.with_scripts(scripts).with_storage(storage);

        let witness = Arc::clone(&shared.witness);
        #[cfg(feature = "seeded-bugs")]
        let witness = crate::seeded_bugs::volume::witness(&witness, &fs, &home)?;
        let fencing = Fencing { epoch, volume: shared.volume, watched: self.volumes.clone(), witness };

        let format = format::of_account(&fs, &home, shared.format, epoch)?;
        let can_link =
            self.volumes.is_store_on_root() && shared.directory.owners.of_account(self.id)?.is_none();
        self.opened.links.store(format.links_files() && can_link, Ordering::Relaxed);
        let (cache, paging) =
            caches::of_account(&shared.fs, &shared.storage.cache_fs, &shared.caches, self.id);

        let mut limits = Limits { retention: self.files().retention(), ..shared.limits.clone() };
        own_autoexpunge::apply(&self.location.autoexpunge, &mut limits);
        let mut configured = shared.configured.clone();
        if self.is_public() {
            // `[[mail.mailbox]]` is about the mailboxes of users.
            limits.is_public = true;
            limits.autoexpunge.clear();
            configured.clear();
        }

        Ok(Setup {
            account: self.id,
            user: self.user.clone(),
            site: shared.site,
            sites: self.peers(),
            rollback: Arc::clone(&self.rollback_check.known),
            node: shared.node,
            home,
            fs,
            format,
            fencing,
            limits,
            adoption: AdoptionTiming::AtOpen,
            quota: Arc::clone(&self.quota.limits),
            messages: Arc::clone(&self.messages),
            configured,
            cache: Some(cache),
            paging: Some(paging),
            users: shared.directory.clone(),
            trusted_time: time::trusted::limit,
        })
    }

    /// Publishes a newly opened owner to readers and replication, and records the takeover.
    fn activate(&self, owner: Owner, epoch: Epoch, began: Instant) -> Box<Owner> {
        let shared = &self.shared;
        let now_us = time::unix_us();
        self.times.opened(now_us);
        shared.metrics.accounts_opened.inc();
        self.troubles.lock().opened();
        self.forget_journal();
        self.opened.epoch.store(epoch.get(), Ordering::Relaxed);

        self.opened.users_version.store(0, Ordering::Release);
        *self.opened.reader.lock() = Some(owner.reader());
        self.publish(&owner);
        shared.replicator.on_account_opened(&self.user);

        let takeover = TakeOver { account: self.id, epoch, unix_s: time::unix_s(), took: began.elapsed() };
        if shared.takeovers.record(takeover) {
            shared.metrics.takeovers.inc();
            shared.metrics.takeover_seconds.observe(takeover.took.as_secs_f64());
        }
        Box::new(owner)
    }

    /// Schedules an attempt to open the account after `wait`, even if no request needs it.
    fn schedule_reopen(&self, wait: Duration) {
        if let Some(pool) = self.scheduler.pool.upgrade() {
            pool.queue_after(wait, Arc::new(Reopen(self.this.clone())));
        }
    }

    fn publish(&self, owner: &Owner) {
        self.note_journal(owner);
        self.opened.needs_rescans.store(owner.needs_rescans(), Ordering::Release);
        let mut lane = Lane::Backlog;
        let is_new = self.snapshot.send_if_modified(|held| {
            let new = owner.snapshot();
            if held.as_ref().is_some_and(|held| held.last_own != new.last_own) {
                lane = Lane::Live;
            }
            let changed = held.as_ref().is_none_or(|held| !Arc::ptr_eq(held, &new));
            if let Some(held) = held.as_ref().filter(|_| changed) {
                self.shared.revocations.compare(&self.user, held, &new);
            }
            *held = Some(new);
            changed
        });

        if is_new && let Some(this) = self.this.upgrade() {
            this.offer_to_peers(owner.snapshot().lsn, lane);
            self.report_usage();
            self.count_usage(&owner.snapshot());
            self.hold.update(self.files(), owner);
            self.index_shares(&owner.snapshot());
        }
    }

    fn commit(&self, owner: &mut Owner, waiting: Vec<(Request, ReplySender)>) {
        self.times.used_us.store(time::unix_us(), Ordering::Relaxed);
        let (requests, senders): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();

        let has_user_change = requests.iter().any(Request::is_user_change);
        let usage_before = if has_user_change { self.usage_for_warnings() } else { None };
        let answers = self.commit_announced(owner, requests);
        self.note_removals(owner);
        self.assign_fallback_uids(owner);
        self.publish(owner);
        if let Some(before) = usage_before {
            self.run_warning(before);
        }

        for (answer, sender) in answers.into_iter().zip(senders) {
            // The session may have ended.
            let _ = sender.send(answer);
        }
    }

    /// Runs background work, and rescans selected mailboxes for external changes. Other mailboxes are
    /// rescanned on request.
    fn tick(&self, owner: &mut Owner) {
        self.rescan_selected(owner);
        self.assign_fallback_uids(owner);
        let before = owner.snapshot();
        owner.tick(now());
        self.announce(owner, &before, announce::Cause::Background);

        // An adoption goes on after the work of other accounts, and counts as a use.
        let now_us = time::unix_us();
        if owner.is_healthy() && owner.next_adoption_step().is_some_and(|due| due <= now_us) {
            self.times.used_us.store(now_us, Ordering::Relaxed);
            self.queue.lock().tick = true;
        }
        if owner.is_retiring_in_slices() {
            self.queue.lock().tick = true;
        }
    }
}

/// A delayed job that retries opening an account.
struct Reopen(Weak<Account>);

impl Job for Reopen {
    fn run(self: Arc<Self>) {
        if let Some(account) = self.0.upgrade() {
            account.schedule_as(Urgency::Upkeep, |queue| queue.reopen = true);
        }
    }
}

fn now() -> Now {
    time::wall()
}
