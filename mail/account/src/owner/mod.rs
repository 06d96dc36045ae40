//! The single writer of an account. It commits a batch of requests before it answers any of them.
//!
//! [`Owner::commit`] runs these steps in order:
//! 1. Turn each request into operations, and apply them to the unpublished state in memory.
//! 2. Append the records to the journal and sync it.
//! 3. Have the commit point witnessed.
//! 4. Publish the snapshot.
//! 5. Move staged bodies into their mailboxes.
//! 6. Answer the requests.
//!
//! Invariants:
//! - A refused request has no effect.
//! - A failed commit stops the owner, and its uncommitted state is never published (L-CM1). The registry
//!   drops it and reopens the account from the journal.
//! - A body is staged durably before its record is written, and enters its mailbox only after the commit.

pub mod admin;
pub mod fuzz;
pub mod migrate;
pub mod open;
pub mod ops;
pub(crate) mod persist;
pub mod recovery;
pub mod replica;
pub mod setup;
#[doc(hidden)]
pub mod simulated;
pub mod state;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{
    BodyLocation, Dot, EntryId, MailboxId, MailboxName, ModSeq, Op, Record, ReplicaId, SiteId, Stamp,
    VersionVector,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::dovecot::MboxFile;
use store::format::dbox::WriterState;
use store::heal::Healed;

use crate::api::high_water::HighWaterMarks;
use crate::api::{AccountResponse, Change, Maintenance, Numbering, Refused, Reply, Request, Scan};
use crate::owner::migrate::legacy_modseq::LegacyModSeqs;
use crate::owner::migrate::on_demand::WaitingFolders;
use crate::owner::ops::retained_messages::RemovalBurst;
use crate::owner::ops::uid::Renumbered;
use crate::owner::persist::commit::{CommitFailure, CommitLog};
use crate::owner::persist::rest::RestState;
use crate::owner::persist::retire::Retiring;
use crate::owner::persist::scan_state::PendingTimes;
use crate::owner::persist::writeback::Timers;
use crate::owner::recovery::missing_bodies::VanishedFiles;
use crate::owner::recovery::outside_stores::Postponed;
use crate::owner::recovery::read_failures::SuspectBodies;
use crate::owner::recovery::uncommitted::UncommittedTail;
use crate::owner::replica::conflicts::Conflicts;
use crate::owner::replica::first_use::CreationTiming;
use crate::owner::replica::inbound::BlockedMerge;
use crate::owner::replica::modseq_map::TranslationCounts;
use crate::owner::replica::outbound::OutboundBuffer;
use crate::owner::replica::removal_guard::RemovalGuard;
use crate::owner::replica::uid_home::SiteActivity;
use crate::owner::state::AccountImage;
use crate::owner::state::error::ImageError;
use crate::reader::source::BodySource;
use crate::snapshot::thread_rule::ThreadRule;
use crate::snapshot::{Snapshot, VisibleVersion};

pub use crate::api::now::Now;
pub use crate::owner::persist::rest::Rest;
pub use crate::owner::setup::{Limits, Setup};

/// Maximum entries in one operation. Larger requests are split.
pub(crate) const OP_ENTRIES_MAX: usize = 1000;

/// The owner of one account.
pub struct Owner {
    setup: Setup,
    image: AccountImage,
    log: CommitLog,
    replica: ReplicaId,
    random: StdRng,
    batch: CommitBatch,
    snapshot: Arc<Snapshot>,
    timers: Timers,
    rest: RestState,
    burst: RemovalBurst,
    /// The number of keywords last passed to the store.
    keywords_stored: usize,
    /// When this owner started.
    began: Now,
    replication: ReplicationState,
    scan: RescanState,
    recovery: RecoveryState,
    adoption: AdoptionState,
    /// The store as readers see it.
    bodies: Arc<BodySource>,
    /// The rule in force, which readers share.
    thread_rule: Arc<Mutex<ThreadRule>>,
    conversion: Option<Box<admin::convert::RunningConversion>>,
    /// Why the owner has stopped, if it has.
    broken: Option<&'static str>,
}

/// What the owner tracks about peer sites and the changes exchanged with them.
struct ReplicationState {
    /// Recent records to send to peer sites.
    outbound: OutboundBuffer,
    /// The last known version vector of each peer site.
    peer_versions: BTreeMap<SiteId, VersionVector>,
    /// A peer's latest report of what its clients can see. It is processed when the current batch commits.
    peer_visible: Option<(SiteId, VisibleVersion)>,
    /// True if peers may have operations of this replica that a rollback lost here ([`crate::owner::replica::rollback`]).
    suspects_rollback: bool,
    /// True if the account had no peer at the last batch.
    was_alone: bool,
    /// True once a peer has returned operations that this site had lost.
    recovers_own_operations: bool,
    returning_uids: recovery::spent_uids::ReturningUids,
    /// How long to wait for the bodies of merged messages, as a deadline in UNIX milliseconds
    /// ([`Owner::awaits_bodies`]).
    bodies_deadline_ms: u64,
    conflicts: Conflicts,
    removal_guard: RemovalGuard,
    pub(crate) late_adoptions: replica::late_adoption::LateAdoptions,
    renumbered: Renumbered,
    translations: TranslationCounts,
    blocked_merge: Option<BlockedMerge>,
    activity: SiteActivity,
    creation: CreationTiming,
}

/// Differences between the files and the journal that scans have found.
#[derive(Default)]
struct RescanState {
    /// Messages whose files were not found, with their mailbox and the time of the first miss
    /// ([`crate::owner::persist::stale_renames`]).
    missed: BTreeMap<EntryId, (MailboxId, u64)>,
    /// Mailboxes whose last listing still differs from the journal.
    unmatched: BTreeSet<MailboxId>,
    vanished: VanishedFiles,
    /// True if the current scan found that another program removed or moved messages.
    removed_externally: bool,
    /// True if every mailbox in the store was known or adopted when the account was opened.
    has_all_mailboxes: bool,
    /// True if a scan found message files that could not be read.
    has_unreadable: bool,
    /// The error of a file that could not be adopted, because its key is missing.
    missing_key: Option<String>,
    saved_times: Option<PendingTimes>,
    saved_writer: WriterState,
    /// The mbox files in the last listing.
    mbox_files: BTreeMap<MailboxName, MboxFile>,
}

/// Damage and uncommitted work that the owner has to report or work around.
struct RecoveryState {
    /// The high-water marks when this owner started.
    initial_high_water: HighWaterMarks,
    uncommitted: UncommittedTail,
    /// True during recovery from a journal loss, when clients may know the files under other UIDs.
    lost_state: bool,
    postponed: Postponed,
    /// Damage reports that have not been collected yet.
    healed: Vec<Healed>,
    suspects: SuspectBodies,
}

/// State that matters only while another server's store is adopted.
#[derive(Default)]
struct AdoptionState {
    legacy_modseqs: Option<LegacyModSeqs>,
    /// True if the previous server's subscription list could not be read during adoption.
    subscriptions_unreadable: bool,
    waiting: WaitingFolders,
    /// What was measured in advance, once an adoption has looked for it.
    prepared: Option<Arc<store::prepared::PreparedMessages>>,
    /// The previous server's METADATA for the mailboxes that are not adopted yet, once it has been read.
    attributes: Option<store::dovecot::attributes::LegacyAttributes>,
}

/// The uncommitted records and staged bodies of the current batch.
#[derive(Default)]
pub(crate) struct CommitBatch {
    records: Vec<Record>,
    staged: Vec<(MailboxId, Arc<str>)>,
    /// New mailboxes, whose directories are created only after the commit.
    created: BTreeSet<MailboxId>,
    failed: Option<ImageError>,
}

impl Owner {
    pub(crate) fn assemble(
        setup: Setup,
        image: AccountImage,
        log: CommitLog,
        (replica, inherited): (ReplicaId, HighWaterMarks),
        now: Now,
    ) -> Self {
        let random = StdRng::seed_from_u64(seed(&setup, now));
        let snapshot = Snapshot::empty(setup.account);
        let outbound = OutboundBuffer::after(image.state.version());
        let suspects_rollback = setup.sites.count() > 0 && image.state.version().seq(replica) > 0;

        Self {
            replication: ReplicationState {
                outbound,
                peer_versions: BTreeMap::new(),
                peer_visible: None,
                suspects_rollback,
                was_alone: setup.sites.count() == 0,
                recovers_own_operations: false,
                returning_uids: Default::default(),
                bodies_deadline_ms: 0,
                conflicts: Conflicts::default(),
                removal_guard: RemovalGuard::default(),
                late_adoptions: Default::default(),
                renumbered: Renumbered::default(),
                translations: TranslationCounts::default(),
                blocked_merge: None,
                activity: SiteActivity::default(),
                creation: CreationTiming::at_opening(&setup),
            },
            scan: RescanState::default(),
            recovery: RecoveryState {
                initial_high_water: inherited,
                uncommitted: UncommittedTail::default(),
                lost_state: false,
                postponed: Postponed::Nothing,
                healed: Vec::new(),
                suspects: SuspectBodies::default(),
            },
            adoption: AdoptionState::default(),
            bodies: BodySource::new(Arc::clone(&setup.format)),
            thread_rule: Arc::new(Mutex::new(setup.limits.thread_rule)),
            conversion: None,
            setup,
            image,
            log,
            replica,
            random,
            batch: CommitBatch::default(),
            snapshot,
            timers: Timers::default(),
            rest: RestState::new(now),
            burst: RemovalBurst::default(),
            keywords_stored: 0,
            began: now,
            broken: None,
        }
    }

    /// Executes and commits requests in order. Returns one result for each.
    pub fn commit(&mut self, now: Now, batch: Vec<Request>) -> Vec<Result<AccountResponse, Refused>> {
        self.wake(now);
        self.resume_postponed(now);
        self.follow_first_peer(now);

        let retiring = Retiring::for_requests(&batch);
        if retiring == Retiring::All && self.is_retiring_in_slices() {
            self.apply_writeback(now);
        }
        self.prepare_for(now, &batch);
        self.adopt_for(now, &batch);

        let mut answers = Vec::with_capacity(batch.len());
        let mut decided = Vec::new();
        for request in batch {
            // Bodies are staged in mailbox directories, so a new mailbox must be committed before it receives
            // mail.
            if self.needs_commit_before(&request) {
                answers.extend(self.end_batch(now, std::mem::take(&mut decided), retiring));
            }
            if let Some(refused) = self.create_for(now, &request) {
                answers.push(Err(refused));
                continue;
            }
            if self.needs_recount(&request) {
                answers.extend(self.end_batch(now, std::mem::take(&mut decided), retiring));
                self.recount(now);
            }
            decided.push(self.dispatch(now, request));
        }

        answers.extend(self.end_batch(now, decided, retiring));
        answers
    }

    /// Closes the files that are kept open for the next commit, to save descriptors. Call it between commits.
    pub fn close_files(&mut self) {
        self.log.close_segment();
        self.setup.format.close_files();
        if let Some(paging) = &self.image.paging {
            paging.close_if_short();
        }
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot)
    }

    /// Whether the owner can continue. If not, drop it and reopen the account.
    pub fn is_healthy(&self) -> bool {
        self.broken.is_none()
    }

    pub(crate) fn check_healthy(&self) -> Result<(), Refused> {
        match self.broken {
            Some(why) => Err(Refused::Unavailable(why.to_owned())),
            None => Ok(()),
        }
    }

    /// Returns the damage reports since the last call. They have already been logged.
    pub fn take_healed(&mut self) -> Vec<Healed> {
        std::mem::take(&mut self.recovery.healed)
    }

    fn needs_commit_before(&mut self, request: &Request) -> bool {
        match request {
            Request::Change(change) => change.destination().is_some_and(|to| {
                let named = self.image.view_builder.named(&self.image.state, to);
                named.is_none_or(|named| !named.exists || self.batch.created.contains(&named.id))
            }),
            // These examine the disk or the committed state, which must reflect all earlier requests.
            Request::Scan(_) | Request::Maintenance(_) | Request::Sync(_) | Request::Import(_) => true,
            Request::Numbering(_) | Request::Explain(_) | Request::Translate { .. } => false,
        }
    }

    /// Creates an append's mailbox if the append asks for that. Returns the error on failure.
    fn create_for(&mut self, now: Now, request: &Request) -> Option<Refused> {
        let Request::Change(Change::Append(append)) = request else { return None };
        let known = self.image.view_builder.named(&self.image.state, &append.mailbox);
        if !append.create || known.is_some_and(|named| named.exists) {
            return None;
        }
        let create = Request::Change(Change::Create { name: append.mailbox.clone(), special_use: None });
        let decided = self.dispatch(now, create);
        self.finish_batch(now, vec![decided]).into_iter().find_map(Result::err)
    }

    fn dispatch(&mut self, now: Now, request: Request) -> Result<Reply, Refused> {
        self.check_healthy()?;
        match request {
            Request::Change(change) => self.change(now, change),
            Request::Scan(scan) => self.scan_store(now, scan),
            Request::Maintenance(task) => self.maintain(now, task),
            Request::Sync(sync_request) => self.handle_sync(now, sync_request),
            Request::Import(import) => self.import(now, import),
            Request::Explain(wanted) => Ok(self.explain(&wanted)),
            Request::Translate { mailbox, reported, opens } => self.translate(now, mailbox, reported, opens),
            Request::Numbering(Numbering::AssignUids) => self.assign_pending_uids(now, true),
            Request::Numbering(Numbering::MoveHomes { to }) => Ok(self.move_homes(now, to)),
        }
    }

    fn change(&mut self, now: Now, change: Change) -> Result<Reply, Refused> {
        match change {
            Change::Append(append) => self.append(now, append),
            Change::Discard(append) => self.discard(now, append),
            Change::Replace { from, uid, append } => self.replace(now, from, uid, append),
            Change::Copy { from, uids, to } => self.copy(now, from, &uids, &to),
            Change::Move { from, uids, to } => self.move_messages(now, from, &uids, &to),
            Change::EditFlags(edit) => self.edit_flags(now, &edit, None),
            Change::PrivateSeen { reader, change } => self.change_seen(now, &reader, change),
            Change::Expunge { mailbox, which } => self.expunge(now, mailbox, which),
            Change::Create { name, special_use } => self.create(now, &name, special_use),
            Change::Delete { name } => self.delete(now, &name),
            Change::Rename { from, to } => self.rename(now, &from, &to),
            Change::Subscribe { name, on } => self.subscribe(now, &name, on),
            Change::Annotate { mailbox, changes } => self.annotate(now, mailbox.as_ref(), changes),
            Change::Grant { mailbox, grants } => self.grant(now, &mailbox, &grants),
            Change::EditScript(edit) => self.edit_script(now, edit),
            Change::RecordSieveHistory(states) => self.record_sieve_history(now, states),
        }
    }

    fn scan_store(&mut self, now: Now, scan: Scan) -> Result<Reply, Refused> {
        match scan {
            Scan::NewMailboxes => {
                self.follow_mboxes(now, None)?;
                self.scan_for_mailboxes(now)
            }
            Scan::Messages { mailbox } => {
                self.follow_mboxes(now, mailbox)?;
                self.rescan(now, mailbox)
            }
        }
    }

    fn maintain(&mut self, now: Now, task: Maintenance) -> Result<Reply, Refused> {
        match task {
            Maintenance::Flush => self.flush(now),
            Maintenance::RebuildIndex => self.rebuild_index(now),
            Maintenance::Purge => self.purge(now),
            Maintenance::MakeRoom => self.make_room(now),
            Maintenance::OutdateCopies => self.outdate_copies(),
            Maintenance::Convert(wanted) => self.convert(now, wanted),
            Maintenance::Restore(wanted) => self.restore(now, wanted),
        }
    }

    /// An owner's first commit starts a segment. Only another node can have missed that the home has moved.
    fn outdate_copies(&mut self) -> Result<Reply, Refused> {
        if self.is_shared()
            && let Err(failure) = self.log.commit(&[])
        {
            self.mark_failed(&failure);
            return Err(failure.refused());
        }
        Ok(Reply::Done)
    }

    /// Commits the batch, publishes it, and returns the results of its requests.
    pub(crate) fn finish_batch(
        &mut self,
        now: Now,
        decided: Vec<Result<Reply, Refused>>,
    ) -> Vec<Result<AccountResponse, Refused>> {
        self.end_batch(now, decided, Retiring::All)
    }

    fn end_batch(
        &mut self,
        now: Now,
        decided: Vec<Result<Reply, Refused>>,
        retiring: Retiring,
    ) -> Vec<Result<AccountResponse, Refused>> {
        if !self.batch.records.is_empty() {
            self.skip_uncommitted(now);
            self.keep_first_uids(now);
            self.carry_seen(now);
        }

        let batch = std::mem::take(&mut self.batch);
        if let Err(failure) = self.commit_batch(&batch) {
            tracing::error!(account = %self.setup.account, user = self.setup.user, %failure, "commit failed; the account will be reopened from its journal");
            if matches!(failure, CommitFailure::NotStored { .. }) {
                for (mailbox, base) in &batch.staged {
                    self.setup.format.unstage(*mailbox, base);
                }
            }
            self.mark_failed(&failure);
            let refused =
                |answer: Result<Reply, Refused>| Err(answer.err().unwrap_or_else(|| failure.refused()));
            return decided.into_iter().map(refused).collect();
        }

        if !batch.records.is_empty() {
            self.offer_committed(&batch.records);
            self.note_incarnation_committed(&batch.records);
            self.publish();
            self.apply_writeback_of(now, &batch.records, retiring);
            self.cache_encrypted_headers(now, &batch);
        }
        self.update_modseq_map();

        let snapshot = &self.snapshot;
        let done = |reply| AccountResponse { reply, snapshot: Arc::clone(snapshot) };
        decided.into_iter().map(|answer| answer.map(done)).collect()
    }

    /// Syncs the staged bodies, then journals and witnesses the records. Nothing is published until this
    /// succeeds (L-CM1).
    fn commit_batch(&mut self, batch: &CommitBatch) -> Result<(), CommitFailure> {
        if let Some(what) = &batch.failed {
            return Err(CommitFailure::NotStored { full: false, what: what.to_string() });
        }
        if batch.records.is_empty() {
            return Ok(());
        }
        // Readers of the journal take a batch as proof that the one before it was committed.
        if let Some(why) = self.broken {
            return Err(CommitFailure::NotStored { full: false, what: why.to_owned() });
        }

        let staged: BTreeSet<_> = batch.staged.iter().map(|(mailbox, _)| *mailbox).collect();
        if !staged.is_empty() {
            let staged: Vec<_> = staged.into_iter().collect();
            let synced = self.setup.format.sync_staged(&staged);
            synced.map_err(|error| CommitFailure::not_stored(&error))?;
        }
        self.log.commit(&batch.records)
    }

    pub(crate) fn publish(&mut self) {
        debug_assert!(self.log.lsn() >= self.snapshot.lsn, "a snapshot never goes back (J6)");

        self.sync_keywords();
        self.image.view_builder.follow(&self.image.state, &self.setup.users);
        let at = (self.setup.fencing.epoch, self.log.lsn());
        self.snapshot = self.image.view_builder.snapshot(&self.image.state, at, self.log.modseq());
        *self.thread_rule.lock() =
            self.snapshot.metadata.thread_rule.unwrap_or(self.setup.limits.thread_rule);
        self.setup.messages.store(self.snapshot.messages, std::sync::atomic::Ordering::Relaxed);
    }

    pub(crate) fn mark_failed(&mut self, failure: &CommitFailure) {
        self.broken = Some(match failure {
            CommitFailure::NotStored { .. } => "a change could not be stored",
            CommitFailure::Unknown(_) => "the outcome of a commit is unknown",
            CommitFailure::Fenced => "another node owns the account",
        });
    }

    /// Whether the current batch has uncommitted records or has failed.
    pub(crate) fn has_pending(&self) -> bool {
        !self.batch.records.is_empty() || self.batch.failed.is_some()
    }
}

/// The owner's random seed. Two owners can issue the same dot if the first did not commit it, and their entry
/// ids must still differ. Any two owners differ in epoch or start time.
pub(crate) fn seed(setup: &Setup, now: Now) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("roost 2026 entry ids");
    hasher.update(setup.account.as_bytes());
    hasher.update(&setup.fencing.epoch.get().to_le_bytes());
    hasher.update(&[setup.node]);
    hasher.update(&now.unix_us.to_le_bytes());
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

/// Issuing records.
impl Owner {
    /// The dot of the operation `ahead` places after the next one. Entry ids are derived from it.
    pub(crate) fn next_dot(&self, ahead: u64) -> Option<Dot> {
        Dot::new(self.replica, self.image.state.version().seq(self.replica) + 1 + ahead)
    }

    pub(crate) fn new_entry(&mut self, ahead: u64) -> Result<EntryId, Refused> {
        self.ensure_safe_incarnation();
        let limit = Refused::Limit { what: "operations of one replica", limit: model::version::SEQ_MAX };
        Ok(EntryId::new(self.next_dot(ahead).ok_or(limit)?, self.random.random()))
    }

    /// Applies a new operation to the state and adds its record to the batch.
    pub(crate) fn issue(&mut self, stamp: Stamp, op: Op) {
        self.issue_at(stamp, stamp.into(), op);
    }

    /// Like [`issue`](Self::issue), with the local location of the operation's bodies.
    pub(crate) fn issue_with_bodies(&mut self, stamp: Stamp, op: Op, location: BodyLocation) {
        self.issue_record(stamp, stamp.into(), op, Some(location));
    }

    /// Like [`issue`](Self::issue), for an operation whose stamp is not the time at which it becomes visible
    /// (R-ID2).
    pub(crate) fn issue_at(&mut self, stamp: Stamp, modseq: ModSeq, op: Op) {
        self.issue_record(stamp, modseq, op, None);
    }

    /// Issues an operation under the next dot, with an explicit modseq and body location.
    pub(crate) fn issue_record(
        &mut self,
        stamp: Stamp,
        modseq: ModSeq,
        op: Op,
        location: Option<BodyLocation>,
    ) {
        self.ensure_safe_incarnation();
        let Some(dot) = self.next_dot(0) else {
            self.batch.failed = Some(ImageError::SequenceExhausted);
            return;
        };
        let modseq = self.adoption.legacy_modseqs.map_or(modseq, |mailbox| mailbox.modseq(&op, modseq));
        self.apply_record(Record { dot, stamp, modseq, op, kept: location });
    }

    /// Applies a local or replicated record to the state and adds it to the batch.
    pub(crate) fn apply_record(&mut self, record: Record) {
        self.replication.activity.note(&record);
        self.prepare_for_hold(&record);
        match self.image.apply(&record) {
            Ok(_) => self.batch.records.push(record),
            Err(error) => self.batch.failed = Some(error),
        }
    }

    /// Ends the batch and returns its records. The caller is responsible for committing them.
    pub(crate) fn take_records(&mut self) -> Result<Vec<Record>, ImageError> {
        let batch = std::mem::take(&mut self.batch);
        batch.failed.map_or(Ok(batch.records), Err)
    }

    pub(crate) fn note_staged(&mut self, mailbox: MailboxId, base: Arc<str>) {
        self.batch.staged.push((mailbox, base));
    }

    pub(crate) fn note_created(&mut self, mailbox: MailboxId) {
        self.batch.created.insert(mailbox);
    }

    /// Whether the current batch created the mailbox, so that it may have no directory yet.
    pub(crate) fn is_created(&self, mailbox: MailboxId) -> bool {
        self.batch.created.contains(&mailbox)
    }

    /// Records the mailbox in which a received message's body is staged.
    pub(crate) fn note_staged_in(&mut self, entry: EntryId, stage: MailboxId) {
        if let Some(placing) = self.image.writeback.place.get_mut(&entry)
            && placing.mailbox != stage
            && !placing.from.contains(&stage)
        {
            placing.from.push(stage);
        }
    }
}
