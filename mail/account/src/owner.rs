//! One writer: takes a batch of requests, makes it count, and only then says so.
//!
//! [`Owner::commit`] is where the order can be read: *batch* (each request becomes operations, joined to the state in
//! memory, which nobody is shown yet), *append* and *sync* (the journal), *witness*, *publish* (the snapshot), *place*
//! (bytes to where readers look), *answer*.
//!
//! Invariants
//! - A request that is refused has left nothing behind.
//! - When making a batch count fails, the owner is over: what stands in its memory was never shown and never will be
//!   (L-CM1). Its registry drops it and opens another from what counts.
//! - Bytes are durable on the stage before their record is written, and public only after it counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{Dot, EntryId, Kept, MailboxId, ModSeq, Op, Record, ReplicaId, SiteId, Stamp, VersionVector};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::healed::Healed;

use crate::carried_over::CarriedOver;
use crate::conflicts::Conflicts;
use crate::door::{Done, Refused, Reply, Request};
use crate::doubts::Doubts;
use crate::expunged::Burst;
use crate::feed::Feed;
use crate::first_use::Creation;
use crate::heights::Heights;
use crate::homes::Activity;
use crate::image::Image;
use crate::join::Guarded;
use crate::log::{Failure, Log};
use crate::lost::Vanished;
use crate::roaming::Roamed;
use crate::settle::Timers;
pub use crate::setup::{Limits, Now, Setup};
use crate::snapshot::{Shown, Snapshot};
use crate::uid::Renumbered;
use crate::uncounted::Uncounted;
use crate::unread::Suspects;

/// Entries named by one operation; longer requests become several.
pub(crate) const OP_ENTRIES_MAX: usize = 1000;

/// The owner of one account.
pub struct Owner {
    pub(crate) setup: Setup,
    pub(crate) image: Image,
    pub(crate) log: Log,
    pub(crate) replica: ReplicaId,
    pub(crate) random: StdRng,
    pub(crate) turn: Turn,
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) timers: Timers,
    /// Messages whose files were not found, with their mailbox and when they were missed first ([`crate::astray`]).
    pub(crate) missed: BTreeMap<EntryId, (MailboxId, u64)>,
    /// Mailboxes whose last listing had something that is not taken in.
    pub(crate) unmatched: BTreeSet<MailboxId>,
    pub(crate) vanished: Vanished,
    pub(crate) burst: Burst,
    /// Keywords that the store knows of.
    pub(crate) keywords_told: usize,
    /// What was given out before this owner began.
    pub(crate) inherited: Heights,
    pub(crate) uncounted: Uncounted,
    /// For other sites.
    pub(crate) feed: Feed,
    /// What each other site had seen when it was heard of last.
    pub(crate) heard: BTreeMap<SiteId, VersionVector>,
    /// What the other site said last that it shows, until this turn counts.
    pub(crate) shown_elsewhere: Option<(SiteId, Shown)>,
    /// When this owner began.
    pub(crate) began: Now,
    /// Other sites may know more of what this one did ([`crate::past`]).
    pub(crate) doubts_past: bool,
    /// Another site has given back what this one had lost of its own doing.
    pub(crate) learns_own_past: bool,
    /// Until then the bytes of messages that came with a whole state are waited for, in UNIX milliseconds ([`Owner::is_filling`]).
    pub(crate) filling_until_ms: u64,
    /// The files outlived their journal: what they are numbered, somebody may have seen otherwise.
    pub(crate) lost_state: bool,
    pub(crate) carried_over: Option<CarriedOver>,
    /// Another program removed messages from a mailbox, or moved them.
    pub(crate) others_removed: bool,
    /// Message files that were found could not be read.
    pub(crate) has_unread: bool,
    /// Nor could a former server's list of subscriptions.
    pub(crate) lacks_subscriptions: bool,
    /// What was found wrong and put right since the start.
    pub(crate) healed: Vec<Healed>,
    pub(crate) suspects: Suspects,
    pub(crate) conflicts: Conflicts,
    pub(crate) doubts: Doubts,
    pub(crate) renumbered: Renumbered,
    pub(crate) roamed: Roamed,
    pub(crate) guarded: Option<Guarded>,
    pub(crate) activity: Activity,
    pub(crate) creation: Creation,
    broken: Option<&'static str>,
}

/// What the requests of one turn came to.
#[derive(Default)]
pub(crate) struct Turn {
    records: Vec<Record>,
    staged: Vec<(MailboxId, Arc<str>)>,
    /// Mailboxes whose directories are made only when the turn counts.
    created: BTreeSet<MailboxId>,
    failed: Option<String>,
}

impl Owner {
    pub(crate) fn assemble(
        setup: Setup,
        image: Image,
        log: Log,
        (replica, inherited): (ReplicaId, Heights),
        now: Now,
    ) -> Self {
        let random = StdRng::seed_from_u64(seed(&setup, now));
        let snapshot = Snapshot::empty(setup.account);
        let feed = Feed::after(image.state.version());
        let doubts_past = setup.sites.count() > 0 && image.state.version().seq(replica) > 0;
        Self {
            creation: Creation::at_opening(&setup),
            setup,
            image,
            log,
            replica,
            random,
            turn: Turn::default(),
            snapshot,
            timers: Timers::default(),
            missed: BTreeMap::new(),
            unmatched: BTreeSet::new(),
            vanished: Vanished::default(),
            burst: Burst::default(),
            keywords_told: 0,
            inherited,
            uncounted: Uncounted::default(),
            feed,
            heard: BTreeMap::new(),
            shown_elsewhere: None,
            began: now,
            doubts_past,
            learns_own_past: false,
            filling_until_ms: 0,
            lost_state: false,
            carried_over: None,
            has_unread: false,
            lacks_subscriptions: false,
            others_removed: false,
            healed: Vec::new(),
            suspects: Suspects::default(),
            conflicts: Conflicts::default(),
            doubts: Doubts::default(),
            renumbered: Renumbered::default(),
            roamed: Roamed::default(),
            guarded: None,
            activity: Activity::default(),
            broken: None,
        }
    }

    /// Carries out requests, in order. One answer each.
    pub fn commit(&mut self, now: Now, batch: Vec<Request>) -> Vec<Result<Done, Refused>> {
        self.prepare_for(now, &batch);
        let mut answers = Vec::with_capacity(batch.len());
        let mut decided = Vec::new();
        for request in batch {
            // Bytes are staged in directories, so a new mailbox must count before anything is put into it.
            if self.wants_directory(&request) {
                answers.extend(self.finish_turn(now, std::mem::take(&mut decided)));
            }
            if let Some(refused) = self.create_for(now, &request) {
                answers.push(Err(refused));
                continue;
            }
            decided.push(self.decide(now, request));
        }
        answers.extend(self.finish_turn(now, decided));
        answers
    }

    /// Closes the files that are kept open for the next commit, to save descriptors. Call it between commits.
    pub fn close_files(&mut self) {
        self.log.close_segment();
        self.setup.format.close_files();
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot)
    }

    /// Whether it can go on. If not, drop it and open another.
    pub fn is_sound(&self) -> bool {
        self.broken.is_none()
    }

    pub(crate) fn check_sound(&self) -> Result<(), Refused> {
        self.broken.map_or(Ok(()), |broken| Err(Refused::Unavailable(broken.to_owned())))
    }

    /// What was found wrong and put right since the last call. It is in the log already.
    pub fn take_healed(&mut self) -> Vec<Healed> {
        std::mem::take(&mut self.healed)
    }

    fn wants_directory(&mut self, request: &Request) -> bool {
        let to = match request {
            Request::Append(append) | Request::Replace { append, .. } => &append.mailbox,
            Request::Copy { to, .. } | Request::Move { to, .. } => to,
            // What lies on disk is looked at as it is after everything before.
            Request::Discover
            | Request::Observe { .. }
            | Request::Settle
            | Request::RebuildIndex
            | Request::Purge
            | Request::Restore(_) => return true,
            // And what other sites did or lack, likewise.
            Request::Exchange(_) | Request::Import(_) => return true,
            Request::EditFlags(_)
            | Request::Expunge { .. }
            | Request::Create { .. }
            | Request::Delete { .. }
            | Request::Rename { .. }
            | Request::Subscribe { .. }
            | Request::Annotate { .. }
            | Request::Grant { .. }
            | Request::Script(_)
            | Request::Remember(_)
            | Request::Explain(_)
            | Request::Translate { .. }
            | Request::Number
            | Request::MoveHomes { .. } => return false,
        };
        let named = self.image.building.named(&self.image.state, to);
        named.is_none_or(|named| !named.exists || self.turn.created.contains(&named.id))
    }

    /// Creates the mailbox that an append wants created. Returns why not, if not.
    fn create_for(&mut self, now: Now, request: &Request) -> Option<Refused> {
        let Request::Append(append) = request else { return None };
        let known = self.image.building.named(&self.image.state, &append.mailbox);
        if !append.create || known.is_some_and(|named| named.exists) {
            return None;
        }
        let create = Request::Create { name: append.mailbox.clone(), special_use: None };
        let decided = self.decide(now, create);
        self.finish_turn(now, vec![decided]).into_iter().find_map(Result::err)
    }

    fn decide(&mut self, now: Now, request: Request) -> Result<Reply, Refused> {
        self.check_sound()?;
        match request {
            Request::Append(append) => self.append(now, append),
            Request::Replace { from, uid, append } => self.replace(now, from, uid, append),
            Request::Copy { from, uids, to } => self.copy(now, from, &uids, &to),
            Request::Move { from, uids, to } => self.move_messages(now, from, &uids, &to),
            Request::EditFlags(edit) => self.edit_flags(now, &edit),
            Request::Expunge { mailbox, which } => self.expunge(now, mailbox, which),
            Request::Create { name, special_use } => self.create(now, &name, special_use),
            Request::Delete { name } => self.delete(now, &name),
            Request::Rename { from, to } => self.rename(now, &from, &to),
            Request::Subscribe { name, on } => self.subscribe(now, &name, on),
            Request::Annotate { mailbox, changes } => self.annotate(now, mailbox.as_ref(), changes),
            Request::Grant { mailbox, grants } => self.grant(now, &mailbox, &grants),
            Request::Script(edit) => self.edit_script(now, edit),
            Request::Remember(memories) => self.remember(now, memories),
            Request::Discover => self.look_for_mailboxes(now),
            Request::Observe { mailbox } => self.observe(now, mailbox),
            Request::Settle => self.settle(now),
            Request::Exchange(ask) => self.exchange(now, ask),
            Request::Import(import) => self.import(now, import),
            Request::Explain(wanted) => Ok(self.explain(&wanted)),
            Request::Translate { mailbox, told, opens } => self.translate(now, mailbox, told, opens),
            Request::Number => self.number(now, true),
            Request::MoveHomes { to } => Ok(self.move_homes(now, to)),
            Request::RebuildIndex => self.rebuild_index(now),
            Request::Purge => self.purge(now),
            Request::Restore(wanted) => self.restore(now, wanted),
        }
    }

    /// Makes the turn count, then shows it and answers.
    pub(crate) fn finish_turn(
        &mut self,
        now: Now,
        decided: Vec<Result<Reply, Refused>>,
    ) -> Vec<Result<Done, Refused>> {
        if !self.turn.records.is_empty() {
            self.give_up_uncounted(now);
        }
        let turn = std::mem::take(&mut self.turn);
        if let Err(failure) = self.make_count(&turn) {
            tracing::error!(account = %self.setup.account, user = self.setup.user, %failure, "changes do not count");
            if matches!(failure, Failure::NotStored { .. }) {
                turn.staged.iter().for_each(|(mailbox, base)| self.setup.format.unstage(*mailbox, base));
            }
            self.give_up(&failure);
            let refused =
                |answer: Result<Reply, Refused>| Err(answer.err().unwrap_or_else(|| failure.refused()));
            return decided.into_iter().map(refused).collect();
        }
        if !turn.records.is_empty() {
            self.note_counted(&turn.records);
            self.note_new_past(&turn.records);
            self.publish();
            self.carry_out(now);
        }
        self.learn_shown();
        let snapshot = &self.snapshot;
        let done = |reply| Done { reply, snapshot: Arc::clone(snapshot) };
        decided.into_iter().map(|answer| answer.map(done)).collect()
    }

    /// Sync, append, witness. Nothing in memory was shown before this succeeds (L-CM1).
    fn make_count(&mut self, turn: &Turn) -> Result<(), Failure> {
        if let Some(what) = &turn.failed {
            return Err(Failure::NotStored { full: false, what: what.clone() });
        }
        if turn.records.is_empty() {
            return Ok(());
        }
        let staged: BTreeSet<_> = turn.staged.iter().map(|(mailbox, _)| *mailbox).collect();
        if !staged.is_empty() {
            let staged: Vec<_> = staged.into_iter().collect();
            let synced = self.setup.format.sync_staged(&staged);
            synced.map_err(|error| Failure::not_stored(&error))?;
        }
        self.log.commit(&turn.records)
    }

    pub(crate) fn publish(&mut self) {
        self.tell_keywords();
        let at = (self.setup.tenure.epoch, self.log.lsn());
        self.snapshot = self.image.building.snapshot(&self.image.state, at, self.log.modseq());
        self.setup.messages.store(self.snapshot.messages, std::sync::atomic::Ordering::Relaxed);
    }

    pub(crate) fn give_up(&mut self, failure: &Failure) {
        self.broken = Some(match failure {
            Failure::NotStored { .. } => "a change could not be stored",
            Failure::Unknown(_) => "whether a change was stored is not known",
            Failure::Deposed => "another node owns the account",
        });
    }

    /// Whether anything of this turn waits to count.
    pub(crate) fn has_pending(&self) -> bool {
        !self.turn.records.is_empty() || self.turn.failed.is_some()
    }
}

/// Entry ids must differ between two owners that issue the same dot because the first one's did not count. Two owners
/// differ in epoch, or in when they began.
pub(crate) fn seed(setup: &Setup, now: Now) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("roost 2026 entry ids");
    hasher.update(setup.account.as_bytes());
    hasher.update(&setup.tenure.epoch.get().to_le_bytes());
    hasher.update(&[setup.node]);
    hasher.update(&now.unix_us.to_le_bytes());
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

/// Making records.
impl Owner {
    /// The dot of the next operation, for the ids that are made of it. Ids made for later operations of one request
    /// are told apart by `ahead`.
    pub(crate) fn next_dot(&self, ahead: u64) -> Option<Dot> {
        Dot::new(self.replica, self.image.state.version().seq(self.replica) + 1 + ahead)
    }

    pub(crate) fn new_entry(&mut self, ahead: u64) -> Result<EntryId, Refused> {
        self.make_sure_of_past();
        let limit = Refused::Limit { what: "operations of one replica", limit: model::version::SEQ_MAX };
        Ok(EntryId::new(self.next_dot(ahead).ok_or(limit)?, self.random.random()))
    }

    /// Joins an operation to the state, and notes its record for the journal.
    pub(crate) fn issue(&mut self, stamp: Stamp, op: Op) {
        self.issue_at(stamp, stamp.into(), op);
    }

    /// As [`issue`](Self::issue), with where the bytes are that it tells of.
    pub(crate) fn issue_kept(&mut self, stamp: Stamp, op: Op, kept: Kept) {
        self.issue_record(stamp, stamp.into(), op, Some(kept));
    }

    /// As [`issue`](Self::issue), for an operation whose stamp is not the time at which it becomes visible (R-ID2).
    pub(crate) fn issue_at(&mut self, stamp: Stamp, modseq: ModSeq, op: Op) {
        self.issue_record(stamp, modseq, op, None);
    }

    /// What is known of an operation's bytes goes with it.
    pub(crate) fn issue_record(&mut self, stamp: Stamp, modseq: ModSeq, op: Op, kept: Option<Kept>) {
        self.make_sure_of_past();
        let Some(dot) = self.next_dot(0) else {
            self.turn.failed = Some("this replica has no operation left to issue".to_owned());
            return;
        };
        let modseq = self.carried_over.map_or(modseq, |mailbox| mailbox.modseq(&op, modseq));
        self.accept(Record { dot, stamp, modseq, op, kept });
    }

    /// Joins a record to the state, whoever made it, and notes it for the journal.
    pub(crate) fn accept(&mut self, record: Record) {
        self.activity.note(&record);
        match self.image.apply(&record) {
            Ok(_) => self.turn.records.push(record),
            Err(error) => self.turn.failed = Some(error),
        }
    }

    /// Ends the turn without making its records count: that is the caller's to see to.
    pub(crate) fn take_records(&mut self) -> Result<Vec<Record>, String> {
        let turn = std::mem::take(&mut self.turn);
        turn.failed.map_or(Ok(turn.records), Err)
    }

    pub(crate) fn note_staged(&mut self, mailbox: MailboxId, base: Arc<str>) {
        self.turn.staged.push((mailbox, base));
    }

    pub(crate) fn note_created(&mut self, mailbox: MailboxId) {
        self.turn.created.insert(mailbox);
    }

    /// Whether the mailbox may have no directory before this turn counts.
    pub(crate) fn is_created(&self, mailbox: MailboxId) -> bool {
        self.turn.created.contains(&mailbox)
    }

    /// The bytes of a message that was taken in lie on this mailbox's stage.
    pub(crate) fn came_from(&mut self, entry: EntryId, stage: MailboxId) {
        if let Some(placing) = self.image.dues.place.get_mut(&entry)
            && placing.mailbox != stage
            && !placing.from.contains(&stage)
        {
            placing.from.push(stage);
        }
    }
}
