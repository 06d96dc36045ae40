//! Moves an account's places while it is served, also to another volume.
//!
//! The files are copied in passes, until a pass finds little to do. The account then [pauses](crate::services::pause) as
//! for a handover, so deliveries wait and sessions resume. [`crate::accounts::homes::volume_move`] has the steps on disk.
//!
//! Invariant: the old files are removed only after the account has opened from the new ones.

use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use account::handle::AccountHandle as _;
use account::{Maintenance, Refused};
use auth::UserName;
use model::Epoch;
use store::destroy::Removals;

use super::door::Purpose;
use super::served_home::HOME_MOVED;
use super::{AccountAdminError, Lifecycle};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::relocation::{Move, Relocation};
use crate::accounts::homes::volume_move::mark_original;
use crate::cluster::departures::HandoverOutcome;
use crate::services::pause::BucketPause;
use crate::time;
use crate::time::pace::Pace;
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::mail_volume::VolumeState;
use crate::volume::tree_copy::TreeCopy;

/// The first pass copies the messages, and the second finds them complete.
const PASSES_MIN: u32 = 2;
const PASSES_MAX: u32 = 6;
/// After a pass this short, the last one will be short too.
const SHORT_PASS: Duration = Duration::from_millis(300);
/// The move is given up if the last pass takes longer. Deliveries wait for twice this time.
const LAST_PASS_MAX: Duration = Duration::from_secs(10);
/// The attempts to pause, of which the last ends the user's sessions first.
const PAUSE_TRIES: u32 = 5;
const PAUSE_RETRY: Duration = Duration::from_secs(1);
const JOBS_WAIT: Duration = Duration::from_secs(1);
const VOLUME_POLL: Duration = Duration::from_secs(1);

/// What a command and its move share.
pub struct MoveControl {
    mib_per_second: NonZeroU32,
    pub total_bytes: AtomicU64,
    pub copied_bytes: AtomicU64,
    /// For how long the account has served nobody, until it was open again.
    pub paused_ms: AtomicU64,
    is_cancelled: AtomicBool,
}

impl MoveControl {
    pub fn new(mib_per_second: NonZeroU32) -> Arc<Self> {
        Arc::new(Self {
            mib_per_second,
            total_bytes: AtomicU64::new(0),
            copied_bytes: AtomicU64::new(0),
            paused_ms: AtomicU64::new(0),
            is_cancelled: AtomicBool::new(false),
        })
    }

    /// The account stays where it is, unless the last pass is over.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn count(&self, bytes: u64) -> io::Result<()> {
        self.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.is_cancelled.load(Ordering::Relaxed) {
            Err(io::ErrorKind::Interrupted.into())
        } else {
            Ok(())
        }
    }
}

pub(super) struct LiveMove<'a> {
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) control: &'a Arc<MoveControl>,
    pub(super) plan: Arc<Relocation>,
    /// The plan's steps that need a copy.
    pub(super) copied: Vec<Move>,
}

impl LiveMove<'_> {
    /// Fails if the targets have no room, or an alias would be left without the account.
    pub(super) async fn check(&self, account: &Arc<Account>) -> Result<(), AccountError> {
        if !self.plan.moves.is_empty() {
            self.lifecycle.check_no_alias_stays(account).await?;
        }

        let directory = Arc::clone(&self.lifecycle.directory);
        let account = Arc::clone(account);
        let moves = self.copied.clone();
        let size = self.on_volumes(move || directory.check_room(&account, &moves)).await?;
        self.control.total_bytes.fetch_add(size.bytes, Ordering::Relaxed);
        Ok(())
    }

    /// The inner error is that of the move itself.
    pub(super) async fn run(&self, key: &UserName) -> Result<Result<(), AccountError>, AccountAdminError> {
        let account = self.lifecycle.open_stored(key).await?;
        let Ok(moving) = account.locks.moving.try_lock() else { return Err(AccountError::Busy.into()) };
        let in_use = account.activity.join();
        let moved = self.copy_and_switch(&account).await;
        drop((moving, in_use));

        let switched_at = time::now();
        let opened = self.lifecycle.open_stored(key).await;
        self.add_pause(switched_at.elapsed());
        let account = match opened {
            Ok(account) => account,
            Err(error) => return moved.map_or_else(|first| Ok(Err(first)), |()| Err(error)),
        };

        let needed = prepare_clear_up(&account).await?;
        let directory = Arc::clone(&self.lifecycle.directory);
        let has_moved = moved.is_ok();
        let clear_up = move || {
            let removals =
                if has_moved { Removals::BeforeMove(&needed) } else { Removals::SinceMove(&needed) };
            directory.clear_up_move(&account, removals)
        };
        Ok(moved.and(self.on_volumes(clear_up).await))
    }

    fn add_pause(&self, pause: Duration) {
        self.control
            .paused_ms
            .fetch_add(u64::try_from(pause.as_millis()).unwrap_or_default(), Ordering::Relaxed);
    }

    async fn copy_and_switch(&self, account: &Arc<Account>) -> Result<(), AccountError> {
        self.check(account).await?;

        let owned = Arc::clone(account);
        let epoch = self.on_volumes(move || owned.granted_epoch()).await?;
        let copies = if self.copied.is_empty() { Vec::new() } else { self.copy(account).await? };

        let Lifecycle { registry, router, sessions, .. } = self.lifecycle;
        let bucket = account.id.bucket();
        for attempt in 1..=PAUSE_TRIES {
            if attempt > 1 {
                if attempt == PAUSE_TRIES {
                    sessions.kick_bound(&account.user, HOME_MOVED);
                }
                tokio::time::sleep(PAUSE_RETRY).await;
            }
            let _one = registry.changing.lock().await;
            if !router.departures.begin(bucket) {
                continue;
            }

            let mut pause = BucketPause::begin(sessions, bucket);
            let resume = |pause: BucketPause| {
                registry.resume_bucket(bucket);
                pause.end(if account.has_moved() {
                    HandoverOutcome::Left
                } else {
                    HandoverOutcome::Cancelled
                });
                router.departures.end(bucket);
            };
            // JMAP and virtual mailboxes write files beside the owner.
            if pause.quiesce(registry).await.is_ok()
                && let Ok(_threads) = tokio::time::timeout(JOBS_WAIT, account.load.take_all_threads()).await
            {
                let switched = self.switch(account, epoch, copies).await;
                self.add_pause(pause.started.elapsed());
                resume(pause);
                return switched;
            }
            resume(pause);
        }
        Err(AccountError::Busy)
    }

    async fn copy(&self, account: &Arc<Account>) -> Result<Vec<TreeCopy>, AccountError> {
        let directory = Arc::clone(&self.lifecycle.directory);
        let id = account.id;
        let moves = self.copied.clone();
        let mut copies = self.on_volumes(move || Ok(directory.begin_move(id, &moves)?)).await?;

        for pass in 1..=PASSES_MAX {
            let began = time::now();
            let control = Arc::clone(self.control);
            let volumes = Arc::clone(&self.lifecycle.directory.volumes);
            let source = Arc::clone(account);
            let work = move || {
                let mut pace = Pace::new(control.mib_per_second);
                for copy in &mut copies {
                    let target = volumes.of_place(&copy.to);
                    copy.pass(&mut |bytes| {
                        if source.is_retired() {
                            control.cancel();
                        }
                        pace.spend(bytes);
                        if target.is_full() {
                            Err(io::ErrorKind::StorageFull.into())
                        } else {
                            control.count(bytes)
                        }
                    })?;
                }
                Ok(copies)
            };
            // The later passes race with the user's changes, and would fall ever further behind on a busy node.
            let class = if pass == 1 { IoClass::Background } else { IoClass::Command };
            let passed = self.on_volumes_as(class, work).await;

            // The owner replies once the messages that it was writing are complete.
            account.replica().sync_status().await?;
            copies = passed?;
            if pass >= PASSES_MIN && began.elapsed() < SHORT_PASS {
                break;
            }
        }
        Ok(copies)
    }

    /// The account must be paused. Its handle is released unless the files are as they were.
    async fn switch(
        &self,
        account: &Arc<Account>,
        epoch: Epoch,
        mut copies: Vec<TreeCopy>,
    ) -> Result<(), AccountError> {
        let Lifecycle { directory, registry, sessions, threads, .. } = self.lifecycle;
        if account.is_retired() || !directory.is_current(&self.plan) {
            return Err(AccountError::Closed);
        }

        let control = Arc::clone(self.control);
        let paused = Arc::clone(account);
        let last_pass = threads.run(Whose::Node, IoClass::Session, move || {
            for copy in &mut copies {
                mark_original(&*paused.fs, copy)?;
                copy.pass(&mut |bytes| control.count(bytes))?;
            }
            if paused.granted_epoch()? == epoch { Ok(copies) } else { Err(AccountError::Moved) }
        });
        let Ok(copies) = tokio::time::timeout(LAST_PASS_MAX, last_pass).await else {
            self.control.cancel();
            return Err(AccountError::Busy);
        };
        let copies = copies??;

        let directory = Arc::clone(directory);
        let paused = Arc::clone(account);
        let plan = Arc::clone(&self.plan);
        let switched = threads
            .run(Whose::Node, IoClass::MustFinish, move || directory.relocate(&paused, &plan, &copies))
            .await;
        account.home_facts.is_copied.store(true, Ordering::Release);
        registry.release(account);
        // A remembered login has the former home.
        sessions.forget_logins();
        switched?
    }

    /// Runs long work in the background.
    async fn on_volumes<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, AccountError> + Send + 'static,
    ) -> Result<T, AccountError> {
        self.on_volumes_as(IoClass::Background, work).await
    }

    /// The wait ends if one of the move's volumes hangs.
    async fn on_volumes_as<T: Send + 'static>(
        &self,
        class: IoClass,
        work: impl FnOnce() -> Result<T, AccountError> + Send + 'static,
    ) -> Result<T, AccountError> {
        let places = self.copied.iter().flat_map(|step| [&step.from, &step.to]);
        let volumes: Vec<_> = places.map(|place| self.lifecycle.directory.volumes.of_place(place)).collect();
        let hung = async {
            while volumes.iter().all(|volume| volume.state() != VolumeState::Hung) {
                tokio::time::sleep(VOLUME_POLL).await;
                for volume in &volumes {
                    volume.note_use();
                }
            }
        };

        tokio::select! {
            biased;
            () = hung => Err(store::volume_io::NotRun::Suspended.into()),
            done = self.lifecycle.threads.run(Whose::Node, class, work) => done?,
        }
    }
}

/// Returns the bases that must not be destroyed. The other side of the move is about to lose its files, so a node whose
/// catalog is behind must fail to open it.
pub(super) async fn prepare_clear_up(account: &Arc<Account>) -> Result<Vec<Arc<str>>, AccountError> {
    match account.request(Maintenance::OutdateCopies.into()).await {
        // Clearing up may be what makes room.
        Ok(_) | Err(Refused::NoSpace(_)) => Ok(account.needed_bases().await?),
        Err(refused) => Err(refused.into()),
    }
}

impl Lifecycle {
    /// Opens an account that has files at this site, and never starts its next generation.
    pub(super) async fn open_stored(&self, key: &UserName) -> Result<Arc<Account>, AccountAdminError> {
        let entry = self.directory.catalog.read().entry(key);
        if entry.stored().is_none() {
            return Err(AccountError::Deleted.into());
        }
        Ok(self.open(&self.user_of(&entry).await?, Purpose::Generation(entry.applied)).await?)
    }
}
