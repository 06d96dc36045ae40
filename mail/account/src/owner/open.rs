//! Opens an account: reads the witness, loads the checkpoint, replays the journal up to the commit point, and
//! then picks up external changes.
//!
//! Invariants:
//! - On a shared volume, replay ends exactly at the witness. On a private volume it ends at the last sync,
//!   and never before a point known to have been reached.
//! - A journal that is shorter than its witness is refused ([`OpenError::Durability`]), unless a checkpoint
//!   holds every witnessed record.
//! - So is a journal that proves a commit after its witness ([`OpenError::OldState`]).
//! - Opening is idempotent.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use journal::{
    CheckpointName, CheckpointPin, Entry, JournalCorruption, Mark, ReadError, Tail, read_exact, read_tail,
};
use model::{AccountId, ReplicaId, Stamp};
use nfs_compat::{ErrorKind, Fs, IfPresent as _};
use store::heal::{DamageKind, Healed};
use store::index::checkpoint::{self, Chain, CheckpointError};
use store::paths::Home;

use crate::api::Refused;
use crate::api::fencing::{Volume, WitnessError, Witnessed};
use crate::api::high_water::HighWaterMarks;
use crate::api::now::Now;
use crate::api::open_retry::Shortfall;
use crate::owner::admin::convert::recorded_format;
use crate::owner::persist::clean_close::{self, CleanClose};
use crate::owner::persist::commit::{CommitLog, JournalAtOpen};
use crate::owner::persist::writeback::CHECKPOINT_AT_ONCE;
use crate::owner::recovery::heal_log;
use crate::owner::recovery::journal_loss::JournalLoss;
use crate::owner::recovery::old_state;
use crate::owner::recovery::uncommitted::UncommittedTail;
use crate::owner::setup::Setup;
use crate::owner::state::AccountImage;
use crate::owner::state::paging::{CheckpointAuthor, checkpoint_ref};
use crate::owner::{Owner, seed};
use crate::reader::Reader;

/// Why an account cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The operator must restore the volume or accept the loss ([`crate::owner::recovery::accept_loss`]).
    #[error("acknowledged changes are missing: {0}")]
    Durability(String),
    /// A shared volume lacks committed data. This host's view may be stale, so the caller retries with
    /// [`OpenRetry`](crate::api::open_retry::OpenRetry).
    #[error(transparent)]
    Behind(Box<Shortfall>),
    /// The coordination service did not answer. The caller retries.
    #[error("cannot read the account's commit point: {0}")]
    Witness(#[from] WitnessError),
    /// The operator must upgrade this node.
    #[error(
        "a newer version of roost wrote the account: run that version, or a later one, on this node ({0})"
    )]
    Newer(String),
    /// The operator must rebuild the coordination state.
    #[error(
        "the coordination state is an older copy: it lacks changes that {0} shows. To keep all mail, stop all nodes, \
         move the directory `raft` out of each state_dir, run `roost cluster rebuild` on one node, and start them"
    )]
    OldState(PathBuf),
    /// The disk failed, or is full.
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    /// Changes made while opening could not be journaled.
    #[error("changes found while opening the account could not be stored: {0}")]
    NotStored(String),
}

/// An account as read from disk, before an owner starts.
pub(crate) struct LoadedAccount {
    pub(crate) image: AccountImage,
    pub(crate) found: JournalAtOpen,
    pub(crate) loss: Option<JournalLoss>,
    /// Damage that was worked around while reading.
    pub(crate) healed: Vec<Healed>,
}

impl Owner {
    /// Opens an account. The caller must have been granted the epoch in `setup`.
    pub fn open(setup: Setup, now: Now) -> Result<Self, OpenError> {
        let stalls = setup.fencing.watched.stalls();
        let witness = setup.fencing.witness.read(setup.account)?;
        old_state::check_witness(&setup, witness.as_ref())?;
        let start = LoadedAccount::read_committed(&setup, witness.as_ref())?;
        Self::from_loaded(setup, start, witness.as_ref(), stalls, now)
    }

    /// Returns a handle that reads messages from any thread without waiting for the owner.
    pub fn reader(&self) -> Reader {
        Reader::new(
            Arc::clone(&self.bodies),
            self.setup.cache.clone(),
            Arc::clone(&self.recovery.suspects.read_failures),
            self.setup.limits.accents,
            Arc::clone(&self.thread_rule),
        )
    }

    /// Starts an owner on a loaded account. `stalls` is the volume's stall count from before the account was
    /// read.
    pub(crate) fn from_loaded(
        mut setup: Setup,
        start: LoadedAccount,
        witness: Option<&Witnessed>,
        stalls: u64,
        now: Now,
    ) -> Result<Self, OpenError> {
        old_state::check_epoch(&setup, start.found.newest)?;
        if let Some(converted) = recorded_format(&start.image.state, &*setup.fs, &setup.home)? {
            setup.format = converted.open(&setup.fs, &setup.home, setup.fencing.epoch);
        }

        let mut high_water = HighWaterMarks::from_state(&start.image.state);
        if let Some(witness) = witness {
            high_water.join(&witness.high_water);
        }
        high_water.uid_validity = high_water.uid_validity.max(setup.rollback.uid_validity_floor());
        let replica = replica_of(&start.image, &setup, now);
        let uncounted = UncommittedTail::read(&setup, &start, replica, &mut high_water);

        let LoadedAccount { mut image, found, loss, healed } = start;
        image.state.clock_mut().observe(Stamp::from_u64(high_water.modseq));
        // An earlier owner may have created the journal and stopped before the first record.
        let is_new = loss.is_none() && found.mark.is_none_or(|mark| mark.lsn == 0);
        image.view_builder.quota = Arc::clone(&setup.quota);
        image.writeback.epoch = setup.fencing.epoch;

        // A stale owner that could still rename files has the previous epoch (L-OB1).
        let oldest = found.mark.as_ref().map_or(setup.fencing.epoch, |mark| mark.epoch);
        let left_renames = image.writeback.resume(oldest, now.unix_us);
        for left in &image.writeback.departed {
            setup.format.record_retired(&left.base, now.unix_s());
        }

        let JournalAtOpen { is_settled, clean_close_hash, .. } = found;
        let home = setup.home.clone();
        let fs = Arc::clone(&setup.fs);
        let fencing = setup.fencing.clone();
        let log = CommitLog::new(fs, &home, setup.account, setup.node, fencing, found, (high_water, stalls));
        let mut owner = Self::assemble(setup, image, log, (replica, high_water), now);
        owner.recovery.uncommitted = uncounted;
        owner.rest.clean_close_hash = clean_close_hash;
        for healed in healed {
            owner.report_damage(healed);
        }

        if loss.is_none() {
            owner.load_scan_state();
        }

        let wanted = owner.existing_mailboxes().into_iter().map(|(id, _)| id).collect();
        owner.image.writeback.cancel_placements(&wanted);
        if left_renames || (owner.log.records_since_checkpoint() > 0 && !is_settled) {
            owner.image.writeback.unsynced = wanted;
        }

        owner.restore_revived(now);
        owner.publish();
        owner.skip_earlier_recent();
        owner.detect_copied_home();
        if let Some(loss) = loss {
            owner.note_restored();
            owner.recover(now, loss)?;
        }
        owner.skip_uids_of_original(now, is_new);
        owner.reconcile_store(now, is_new)?;
        if !is_new
            && let Err(refused) = owner.follow_acl_files(now).and_then(|()| owner.follow_script_files(now))
        {
            owner.check_healthy().map_err(|refused| OpenError::NotStored(refused.to_string()))?;
            owner.log_failure("cannot read an edited ACL or script file of the former server", &refused);
        }
        Ok(owner)
    }

    /// Adopts what is on disk, and then brings the store in line with the journal.
    pub(crate) fn reconcile_store(&mut self, now: Now, is_new: bool) -> Result<(), OpenError> {
        let refused = |refused: Refused| OpenError::NotStored(refused.to_string());
        if !self.postpone_search(now, is_new)? {
            if is_new {
                self.detect_lost_journal(now)?;
            } else {
                self.resume_recovery_scan(now)?;
            }
            self.adopt_store(now, is_new).map_err(refused)?;
        }
        if is_new {
            self.report_invalid_names()?;
        }

        // If the store cannot be listed, it is scanned again later. Journaled mail stays readable meanwhile.
        let discovered = if self.defer_empty_home(now) {
            None
        } else {
            Some(self.with_waiting_folders(|owner| owner.discover(now)))
        };
        // Clients would take an empty mailbox as a sign that its messages were removed.
        if let Some(why) = self.scan.missing_key.take() {
            return Err(OpenError::NotStored(why));
        }
        match discovered {
            None => {}
            Some(Ok(true)) => {
                self.scan.has_all_mailboxes = true;
                self.finish_recovery_scan(now)?;
                self.create_configured(now).map_err(refused)?;
            }
            Some(Ok(false)) => self.ensure_inbox(now).map_err(refused)?,
            Some(Err(error)) => {
                self.check_healthy().map_err(refused)?;
                self.log_failure("cannot scan for mailboxes created by other programs; will retry", &error);
                self.ensure_inbox(now).map_err(refused)?;
            }
        }

        self.finish_store_adoption(now);
        self.defer_held_back_numbers(now).map_err(refused)?;
        if is_new && !self.recovery.lost_state {
            self.mark_adopted(now);
        }
        self.declare_homes(now);
        if let Err(refused) = self.resolve_uids(now) {
            self.log_failure("cannot assign UIDs to messages from another site", &refused);
        }
        self.try_adopt_subscriptions(now);
        self.finish_batch(now, Vec::new());
        self.check_healthy().map_err(refused)?;

        self.image.writeback.reconcile_all = true;
        self.apply_writeback(now);
        self.resume_directory_times();
        self.scan_recreated(now);
        self.check_healthy().map_err(refused)?;
        self.write_commit_marker(is_new || self.recovery.lost_state)?;
        self.recovery.lost_state = false;
        self.follow_mboxes(now, None).map_err(refused)?;

        if self.wants_checkpoint()
            && let Err(what) = self.checkpoint(now)
        {
            self.check_healthy().map_err(refused)?;
            self.log_failure("cannot write a checkpoint; changes are safe in the journal", &what);
        }
        self.publish();
        Ok(())
    }
}

/// The size of the range from which a new account picks its first incarnation.
const FIRST_INCARNATIONS: u64 = 1 << 19;

/// The replica id under which this site last issued operations.
fn replica_of(image: &AccountImage, setup: &Setup, now: Now) -> ReplicaId {
    let own = image.state.version().iter().map(|(rid, _)| rid).filter(|rid| rid.site() == setup.site);
    own.max().filter(|rid| rid.incarnation() > 0).unwrap_or_else(|| first_replica(setup, now))
}

/// The replica id of a new account. The account may be new only because this site lost it, and a peer or a
/// backup still has its old operations (R-JR6). The incarnation is therefore picked at random from half a million.
fn first_replica(setup: &Setup, now: Now) -> ReplicaId {
    let drawn = (seed(setup, now) % FIRST_INCARNATIONS) as u32;
    ReplicaId::new(setup.site, 1 + drawn.max(setup.rollback.incarnation_floor()))
}

impl LoadedAccount {
    /// Reads the committed state from the volume.
    pub(crate) fn read_committed(setup: &Setup, witness: Option<&Witnessed>) -> Result<Self, OpenError> {
        let start = Self::read(setup, witness);
        // Another account's journal looks garbled or missing, and healing it would destroy that account.
        let is_whole = start.as_ref().is_ok_and(|start| start.loss.is_none() && start.found.mark.is_some());
        let account = if is_whole {
            None
        } else {
            journal::account_of(&*setup.fs, &setup.home.journal()).ok().flatten()
        };

        match account.filter(|account| *account != setup.account) {
            Some(other) => {
                let user = &setup.user;
                let why = format!(
                    "it is the home of another account, {other} (see `roost account list`). Give {user} another home, or, if this \
                     is the same person under a new name, run `roost account rename OLD_NAME {user}`"
                );
                Err(nfs_compat::Error::new("use", setup.home.home(), std::io::Error::other(why)).into())
            }
            None => start,
        }
    }

    fn read(setup: &Setup, witness: Option<&Witnessed>) -> Result<Self, OpenError> {
        match (setup.fencing.volume, witness) {
            (Volume::Shared, None) => Ok(Self::fresh(setup)),
            (Volume::Shared, Some(witness)) => Self::read_witnessed(setup, witness),
            (Volume::Private, witness) => Self::read_synced(setup, witness.map(Witnessed::mark).as_ref()),
        }
    }

    /// An account without any commit.
    fn fresh(setup: &Setup) -> Self {
        Self {
            image: AccountImage::new(setup.account, setup.site),
            found: JournalAtOpen::default(),
            loss: None,
            healed: Vec::new(),
        }
    }

    /// Reads exactly up to the witness, or reports what the volume lacks.
    fn read_witnessed(setup: &Setup, witness: &Witnessed) -> Result<Self, OpenError> {
        let mark = witness.mark();
        let behind = |short: PathBuf, found: String| {
            let file = setup.home.journal().join(mark.name().to_string());
            OpenError::Behind(Box::new(Shortfall { witness: *witness, file, short, found }))
        };

        let journal = setup.home.journal();
        let replay = match read_exact(&*setup.fs, &journal, setup.account, &mark) {
            Ok(replay) => replay,
            Err(error) => {
                if let Some(start) = Self::from_checkpoint_at(setup, &mark)? {
                    return Ok(start);
                }
                let found = error.to_string();
                let short = match error {
                    ReadError::Stale { segment, .. } | ReadError::Mismatch { segment } => segment,
                    ReadError::Corrupt(corruption) => corruption.segment,
                    ReadError::Foreign { .. } => return Err(OpenError::Newer(found)),
                    ReadError::Fs(failed) if failed.kind == ErrorKind::Stale => mark.name(),
                    ReadError::Fs(failed) => return Err(OpenError::Fs(failed)),
                };
                return Err(behind(journal.join(short.to_string()), found));
            }
        };

        let pin = replay.checkpoint;
        match Self::replay(setup, pin, &replay.entries, mark, Some(mark.name())) {
            // The segments matched their pins, so the file that this host cannot see yet must be a
            // checkpoint.
            Err(OpenError::Durability(what)) => {
                let name = pin.map_or_else(|| mark.name().to_string(), |pin| pin.name.to_string());
                let directory = if pin.is_some() { setup.home.checkpoints() } else { journal };
                Err(behind(directory.join(name), what))
            }
            start => start,
        }
    }

    fn read_synced(setup: &Setup, expected: Option<&Mark>) -> Result<Self, OpenError> {
        let read = read_tail(&*setup.fs, &setup.home.journal(), setup.account, expected);
        if let (Err(_), Some(mark)) = (&read, expected)
            && let Some(start) = Self::from_checkpoint_at(setup, mark)?
        {
            return Ok(start);
        }
        match read {
            Ok(tail) => Self::from_tail(setup, tail),
            Err(ReadError::Corrupt(corruption)) => Self::read_around_damage(setup, &corruption, expected),
            Err(error @ (ReadError::Stale { .. } | ReadError::Mismatch { .. })) => {
                Err(OpenError::Durability(error.to_string()))
            }
            Err(error @ ReadError::Foreign { .. }) => Err(OpenError::Newer(error.to_string())),
            Err(ReadError::Fs(error)) => Err(OpenError::Fs(error)),
        }
    }

    /// Starts from the checkpoint alone, if the witnessed segment is lost and had no record after that checkpoint. This is how a clean
    /// stop leaves an account. The owner that wrote the segment named the checkpoint after its own epoch and the last record.
    fn from_checkpoint_at(setup: &Setup, mark: &Mark) -> Result<Option<Self>, OpenError> {
        let fs = &*setup.fs;
        let journal = setup.home.journal();
        let name = CheckpointName { epoch: mark.epoch, lsn: mark.lsn };
        let chain = match checkpoint::read_unpinned(fs, &setup.home.checkpoints(), &name.to_string()) {
            Ok(chain) => chain,
            Err(error) => {
                tracing::debug!(account = %setup.account, %error, "no checkpoint replaces the end of the journal");
                return Ok(None);
            }
        };

        let Some((found, _)) = chain.links.last() else { return Ok(None) };
        let pin = CheckpointPin { name, length: found.length, hash: found.hash };
        drop(chain);

        let file = journal.join(mark.name().to_string());
        // This host may only have an old view of the segment.
        fs.revalidate(&file)?;
        if !journal::lacks_last_segment(fs, &journal, setup.account, mark)? {
            return Ok(None);
        }

        let newest = newest_segment(setup)?.max(Some(mark.name()));
        let mut start = match Self::replay(setup, Some(pin), &[], *mark, newest) {
            Err(OpenError::Durability(_)) => return Ok(None),
            start => start?,
        };

        // The next checkpoint begins a segment that replaces the lost one.
        start.found.records_since_checkpoint = CHECKPOINT_AT_ONCE;
        let wrong = "the newest segment of the journal is missing, truncated or corrupt";
        let done = "the account is read from its checkpoint, which holds every acknowledged change";
        start.healed.push(Healed::new(DamageKind::JournalCorrupt, file.display(), wrong, done));
        Ok(Some(start))
    }

    fn from_tail(setup: &Setup, tail: Tail) -> Result<Self, OpenError> {
        for orphan in tail.orphans.iter().filter(|orphan| orphan.records > 0) {
            let account = setup.account;
            let segment = orphan.name;
            let records = orphan.records;
            tracing::warn!(%account, %segment, records, "ignoring an orphaned journal segment that no later segment continues");
        }

        let Some(mark) = tail.mark else {
            let mut fresh = Self::fresh(setup);
            fresh.found.newest = tail.newest;
            return Ok(fresh);
        };
        let mut start = Self::replay(setup, tail.checkpoint, &tail.entries, mark, tail.newest)?;
        start.healed.extend(tail.torn.map(|torn| heal_log::torn(setup, torn)));
        Ok(start)
    }

    /// Loads the readable records before and after a corrupt part of the journal.
    pub(crate) fn read_around_damage(
        setup: &Setup,
        corruption: &JournalCorruption,
        expected: Option<&Mark>,
    ) -> Result<Self, OpenError> {
        let loss = JournalLoss {
            what: format!("segment {} is corrupt at {}", corruption.segment, corruption.offset),
            segment: Some(corruption.segment),
            after: corruption.after.iter().map(|entry| entry.record.clone()).collect(),
            after_lsns: corruption.after.iter().map(|entry| entry.lsn).collect(),
            has_gap: false,
            is_refilled: false,
            is_suspected: false,
            lsn: JournalLoss::highest_lsn(corruption.before.iter().chain(&corruption.after), expected),
            proven_lsn: 0,
        };
        Self::with_loss(setup, corruption.checkpoint, &corruption.before, loss)
    }

    pub(crate) fn with_loss(
        setup: &Setup,
        checkpoint: Option<CheckpointPin>,
        before: &[Entry],
        mut loss: JournalLoss,
    ) -> Result<Self, OpenError> {
        let mut healed = Vec::new();
        let loaded = checkpoint.map(|pin| load_checkpoint(setup, &pin, &mut healed)).transpose()?.flatten();
        let (mut image, covered) = match (loaded, checkpoint) {
            (Some(image), Some(pin)) => (image, pin.name.lsn),
            (None, Some(_)) | (Some(_), None) | (None, None) => {
                // On a shared volume, a checkpoint beyond the commit point comes from an aborted start.
                let is_shared = setup.fencing.volume == Volume::Shared;
                newest_or_empty(setup, if is_shared { loss.lsn } else { u64::MAX }, checkpoint)?
            }
        };

        loss.proven_lsn = before.last().map_or(covered, |entry| entry.lsn.max(covered));
        let known = before.iter().map(|entry| entry.lsn).filter(|lsn| *lsn > covered);
        loss.has_gap =
            !known.chain(loss.after_lsns.iter().copied()).zip(covered + 1..).all(|(is, next)| is == next);

        let mut not_joined = Vec::new();
        for entry in before.iter().filter(|entry| entry.lsn > covered) {
            image.writeback.epoch = entry.segment.epoch;
            if image.apply(&entry.record).is_err() {
                not_joined.push(entry.record.clone());
            }
        }
        // Records that cannot be applied are reissued, together with those after the damage.
        loss.after.splice(..0, not_joined);

        let mark = JournalLoss::restart_mark(setup, loss.lsn)?;
        let found =
            JournalAtOpen { mark: Some(mark), newest: newest_segment(setup)?, ..JournalAtOpen::default() };
        Ok(Self { image, found, loss: Some(loss), healed })
    }

    fn replay(
        setup: &Setup,
        pin: Option<CheckpointPin>,
        entries: &[Entry],
        mark: Mark,
        newest: Option<journal::SegmentName>,
    ) -> Result<Self, OpenError> {
        let mut healed = Vec::new();
        let loaded = pin.map(|pin| load_paged(setup, pin, &mut healed)).transpose()?.flatten();

        let has_renames = loaded.as_ref().is_some_and(|image| image.writeback.has_saved_renames);
        let may_owe_work = pin.is_some() && (has_renames || !entries.is_empty());
        let clean_close = may_owe_work.then(|| clean_close::read(setup, entries, &mark)).flatten();
        let is_settled = clean_close.as_ref().is_some_and(|clean_close| clean_close.lsn() == mark.lsn);
        let clean_close_hash = clean_close.as_ref().and_then(CleanClose::hash);

        let (image, records_since_checkpoint) = match pin {
            None => (apply_entries(AccountImage::new(setup.account, setup.site), entries)?, mark.lsn),
            Some(pin) => match loaded {
                Some(mut image) => {
                    let paid = clean_close.as_ref().map_or(0, CleanClose::lsn);
                    let (paid, owed) = entries.split_at(entries.partition_point(|entry| entry.lsn <= paid));
                    image = apply_entries(image, paid)?;
                    if let Some(clean_close) = clean_close {
                        clean_close.apply_to(&mut image);
                    }
                    // If a `.twin` copy had to be read, write a new checkpoint so that there are two copies
                    // again.
                    let since =
                        if image.links.is_empty() { CHECKPOINT_AT_ONCE } else { entries.len() as u64 };
                    (apply_entries(image, owed)?, since)
                }
                // A new checkpoint is written as soon as the account is open.
                None => (without_checkpoint(setup, mark.lsn, pin)?, CHECKPOINT_AT_ONCE),
            },
        };

        let segments: BTreeSet<_> = entries.iter().map(|entry| entry.segment).collect();
        let found = JournalAtOpen {
            mark: Some(mark),
            checkpoint: pin,
            newest,
            records_since_checkpoint,
            segments_since_checkpoint: segments.len(),
            is_settled: is_settled && records_since_checkpoint < CHECKPOINT_AT_ONCE,
            clean_close_hash,
        };
        Ok(Self { image, found, loss: None, healed })
    }
}

/// The highest segment name in use. New segments must have higher names.
fn newest_segment(setup: &Setup) -> Result<Option<journal::SegmentName>, OpenError> {
    let Some(entries) = setup.fs.read_dir(&setup.home.journal()).if_present()? else { return Ok(None) };
    Ok(entries.iter().filter_map(|entry| journal::SegmentName::parse(entry.name.to_str()?)).max())
}

/// Loads a pinned checkpoint, or returns `None` if it is missing or corrupt. Damage reports are appended to
/// the last argument.
fn load_checkpoint(
    setup: &Setup,
    pin: &CheckpointPin,
    healed: &mut Vec<Healed>,
) -> Result<Option<AccountImage>, OpenError> {
    let chain = checkpoint::read(&*setup.fs, &setup.home.checkpoints(), &checkpoint_ref(pin));
    let twins: Vec<_> =
        chain.iter().flat_map(|chain| &chain.twinned).map(|file| heal_log::twin(setup, file)).collect();
    let Some(mut image) = decode((setup.account, &setup.user), chain)? else {
        healed.push(heal_log::checkpoint(setup, pin));
        return Ok(None);
    };

    if !twins.is_empty() {
        image.links.clear();
    }
    healed.extend(twins);
    Ok(Some(image))
}

/// Loads a pinned checkpoint from the page file if possible. Otherwise reads the checkpoint and writes the
/// page file.
fn load_paged(
    setup: &Setup,
    pin: CheckpointPin,
    healed: &mut Vec<Healed>,
) -> Result<Option<AccountImage>, OpenError> {
    if let Some(image) = AccountImage::from_pages(setup, &pin, healed) {
        return Ok(Some(image));
    }

    let mut image = load_checkpoint(setup, &pin, healed)?;
    // Skip this if a `.twin` copy was read, because a new checkpoint follows at once.
    if let Some(image) = &mut image
        && !image.links.is_empty()
    {
        image.spill(setup, pin, CheckpointAuthor::Predecessors);
    }
    Ok(image)
}

/// The image as of a committed checkpoint, rebuilt from the journal if the checkpoint is unreadable.
pub(crate) fn image_at(setup: &Setup, pin: CheckpointPin) -> Result<AccountImage, OpenError> {
    let loaded = load_checkpoint(setup, &pin, &mut Vec::new())?;
    let mut image = loaded.map_or_else(|| without_checkpoint(setup, pin.name.lsn, pin), Ok)?;
    // Flush pending edits into the pages.
    image.state.take_dirty();
    image.view_builder.snapshot(&image.state, (setup.fencing.epoch, pin.name.lsn), Default::default());
    Ok(image)
}

fn decode(
    (account, user): (AccountId, &str),
    chain: Result<Chain, CheckpointError>,
) -> Result<Option<AccountImage>, OpenError> {
    let damage = match chain {
        Ok(chain) => match AccountImage::decode_chain(&chain.links) {
            Ok(image) => return Ok(Some(image)),
            Err(damage) => damage.to_string(),
        },
        Err(CheckpointError::Fs(error)) => return Err(OpenError::Fs(error)),
        Err(error @ CheckpointError::Newer(..)) => return Err(OpenError::Newer(error.to_string())),
        Err(error @ (CheckpointError::Missing(_) | CheckpointError::Corrupt(..))) => error.to_string(),
    };
    tracing::debug!(%account, user, damage, "skipping an unreadable checkpoint");
    Ok(None)
}

/// The newest readable checkpoint up to an LSN, and its LSN. The checkpoint known to be corrupt is skipped,
/// so that it is not mistaken for a newer format.
pub(crate) fn newest_readable(
    fs: &dyn Fs,
    home: &Home,
    whose: (AccountId, &str),
    up_to: u64,
    corrupt: Option<CheckpointPin>,
) -> Result<Option<(AccountImage, u64)>, OpenError> {
    let directory = home.checkpoints();
    let mut newer = None;
    for name in journal::trim::checkpoint_names(fs, &directory)?.into_iter().rev() {
        if name.lsn > up_to || corrupt.is_some_and(|pin| pin.name == name) {
            continue;
        }
        let payload = checkpoint::read_unpinned(fs, &directory, &name.to_string());
        match decode(whose, payload) {
            // This checkpoint may never have been committed, so no increment may build on it.
            Ok(Some(image)) => return Ok(Some((AccountImage { links: Vec::new(), ..image }, name.lsn))),
            Ok(None) => {}
            // A single flipped bit can look like a newer version, so try older checkpoints first.
            Err(error @ OpenError::Newer(_)) => newer = newer.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    newer.map_or(Ok(None), Err)
}

/// Like `newest_readable`, but falls back to an empty image at LSN 0.
fn newest_or_empty(
    setup: &Setup,
    up_to: u64,
    corrupt: Option<CheckpointPin>,
) -> Result<(AccountImage, u64), OpenError> {
    let newest = newest_readable(&*setup.fs, &setup.home, (setup.account, &setup.user), up_to, corrupt)?;
    Ok(newest.unwrap_or_else(|| (AccountImage::new(setup.account, setup.site), 0)))
}

/// Rebuilds the state up to `last` from an older checkpoint, if there is one, and the records after it.
fn without_checkpoint(setup: &Setup, last: u64, corrupt: CheckpointPin) -> Result<AccountImage, OpenError> {
    let lost = |what: &str| OpenError::Durability(format!("the checkpoint cannot be read, and {what}"));
    let journal = setup.home.journal();
    let shown = journal::JournalListing::new(&*setup.fs, &journal, setup.account);
    let shown = shown.map_err(|error| lost(&error.to_string()))?;

    let mut entries: Vec<Entry> = Vec::new();
    for line in shown {
        match line.map_err(|error| lost(&error.to_string()))? {
            journal::JournalItem::Record(entry) if entry.lsn <= last => entries.push(entry),
            journal::JournalItem::Record(_)
            | journal::JournalItem::Torn(_)
            | journal::JournalItem::Corrupt { .. }
            | journal::JournalItem::Orphan(_) => {}
        }
    }

    // A checkpoint that was never pinned may cover uncommitted records. It must be at or below the commit
    // point, and come from an epoch that committed.
    let (mut image, mut covered) = newest_or_empty(setup, last, Some(corrupt))?;
    // Version 0.1.0 could write a checkpoint after a failed commit. The next owner reused the sequence numbers of its
    // uncommitted operations, so replay would skip the committed ones as duplicates.
    while covered > 0
        && entries.iter().any(|entry| entry.lsn > covered && image.state.version().covers(entry.record.dot))
    {
        (image, covered) = newest_or_empty(setup, covered - 1, Some(corrupt))?;
    }

    let joined = replay_after(image, covered, entries, last)?;
    joined.ok_or_else(|| lost("records since the previous checkpoint are missing"))
}

/// Applies the records after `covered`, up to `last`. Returns `None` if any is missing.
pub(crate) fn replay_after(
    image: AccountImage,
    covered: u64,
    mut entries: Vec<Entry>,
    last: u64,
) -> Result<Option<AccountImage>, OpenError> {
    entries.retain(|entry| entry.lsn > covered);
    let is_whole = entries.iter().map(|entry| entry.lsn).eq(covered + 1..=last);
    if is_whole { apply_entries(image, &entries).map(Some) } else { Ok(None) }
}

fn apply_entries(mut image: AccountImage, entries: &[Entry]) -> Result<AccountImage, OpenError> {
    for entry in entries {
        image.writeback.epoch = entry.segment.epoch;
        let applied = image.apply(&entry.record);
        applied.map_err(|error| OpenError::Durability(format!("record {}: {error}", entry.lsn)))?;
    }
    Ok(image)
}
