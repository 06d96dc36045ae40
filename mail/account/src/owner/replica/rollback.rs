//! Protects against the restore of a whole site from a backup. The store, journal and witness then agree, and
//! only peer sites know about later changes.
//!
//! Invariants:
//! - No dot is reused for a different operation (R-JR6). Until the peers confirm that this site has lost
//!   nothing, it issues operations under a new incarnation.
//! - No UID is reused for a different message (I3). Until the same confirmation, new UIDs start at a random
//!   point far above the known ones. In strict mode ([`RollbackState::strict`]) none are assigned at all.
//! - A volume restored under a running node can still fork the history. Both branches are then kept, and
//!   neither is extended.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use model::ids::SITES_MAX;
use model::uid_allocation::{self, UidAuthority};
use model::{MailboxId, SiteId, UidValidity, VersionVector};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;

use crate::api::now::Now;
use crate::owner::recovery::journal_loss::UID_HIGH;
use crate::owner::recovery::outside_stores::Postponed;
use crate::owner::{Owner, seed};

/// The size of the random part of an incarnation jump, so that restoring the same backup twice is likely to
/// give different incarnations.
const INCARNATION_JUMP_RANGE: u32 = 64;
/// The minimum jump, which skips incarnations that were started consecutively after the backup.
const INCARNATION_JUMP_MIN: u32 = 16;

/// A reachable peer reports its version vector within this time after the account is opened.
const PEER_REPORT_WAIT_US: u64 = 2_000_000;

/// The UID above which each mailbox assigns new ones, or 0 if it cannot have lost any.
type UidFloors = BTreeMap<(MailboxId, UidValidity), u32>;

/// Tracks whether this site may have lost its own changes to an account. It outlives the owner, so a
/// confirmation lasts until the node restarts.
#[derive(Debug)]
pub struct RollbackState {
    /// True if new dots are certain to be unused, because the peers confirmed it or a new incarnation is
    /// committed.
    has_names: AtomicBool,
    /// `None` once the peers have confirmed that nothing was lost.
    floors: Mutex<Option<UidFloors>>,
    is_strict: bool,
    /// True while a peer site may still give a mailbox another UIDVALIDITY, so that no client should see the account yet.
    needs_agreement: AtomicBool,
    /// The greatest UIDVALIDITY of a deleted account with the same name.
    uid_validity: AtomicU32,
    postponed: Mutex<Postponed>,
    /// The last incarnation of this site in a backup that is about to be restored.
    incarnation: AtomicU32,
    /// When this site began empty in the place of an earlier one, or 0.
    reset_unix_ms: AtomicU64,
    /// If the next owner opens a copy, when that was found to be one. Otherwise 0.
    copied_unix_ms: AtomicU64,
}

impl Default for RollbackState {
    fn default() -> Self {
        Self {
            has_names: AtomicBool::default(),
            floors: Mutex::new(Some(UidFloors::new())),
            is_strict: false,
            needs_agreement: AtomicBool::default(),
            uid_validity: AtomicU32::default(),
            postponed: Mutex::default(),
            incarnation: AtomicU32::default(),
            reset_unix_ms: AtomicU64::default(),
            copied_unix_ms: AtomicU64::default(),
        }
    }
}

impl RollbackState {
    /// The state for an account that no other site has.
    pub fn confirmed() -> Self {
        Self { has_names: AtomicBool::new(true), floors: Mutex::new(None), ..Self::default() }
    }

    /// A state that assigns no UIDs until the peers confirm. No jump is certain to avoid the UIDs used
    /// before.
    pub fn strict() -> Self {
        Self { is_strict: true, ..Self::default() }
    }

    /// New mailboxes get a UIDVALIDITY above this one, which clients may remember from a deleted account.
    pub fn exceed_uid_validity(&self, uid_validity: u32) {
        self.uid_validity.fetch_max(uid_validity, Ordering::Relaxed);
    }

    pub(crate) fn uid_validity_floor(&self) -> u32 {
        self.uid_validity.load(Ordering::Relaxed)
    }

    /// If the account is new, its first incarnation is above this one.
    pub fn exceed_incarnation(&self, incarnation: u32) {
        self.incarnation.fetch_max(incarnation, Ordering::Relaxed);
    }

    pub(crate) fn incarnation_floor(&self) -> u32 {
        self.incarnation.load(Ordering::Relaxed)
    }

    /// Records that this site may have had the account before that time, and has lost it.
    pub fn note_reset(&self, unix_ms: u64) {
        self.reset_unix_ms.store(unix_ms, Ordering::Relaxed);
    }

    pub(crate) fn reset_unix_ms(&self) -> u64 {
        self.reset_unix_ms.load(Ordering::Relaxed)
    }

    /// Makes the next owner skip the UIDs that the original of this copy may have assigned until then.
    pub fn note_copy(&self, unix_ms: u64) {
        self.copied_unix_ms.store(unix_ms.max(1), Ordering::Relaxed);
    }

    pub(crate) fn take_copy_note(&self) -> Option<u64> {
        Some(self.copied_unix_ms.swap(0, Ordering::Relaxed)).filter(|unix_ms| *unix_ms > 0)
    }

    /// Whether UID assignment is suspended at this site.
    pub fn withholds_uids(&self) -> bool {
        self.is_strict && self.floors().is_some()
    }

    /// Records the peers' confirmation that nothing was lost. Returns true the first time.
    pub fn confirm(&self) -> bool {
        self.has_names.store(true, Ordering::Release);
        self.floors().take().is_some()
    }

    /// Records that the account has lost changes that a peer will send back.
    pub(crate) fn await_refill(&self) {
        self.require_agreement();
        self.postpone(Postponed::Everything);
    }

    /// The work that waits until the peers have sent what they have.
    pub fn postponed(&self) -> Postponed {
        *self.postponed.lock()
    }

    pub fn postpone(&self, work: Postponed) {
        *self.postponed.lock() = work;
    }

    /// Whether the node has to agree on the account's new mailboxes with the peer sites before it serves the account.
    pub fn needs_agreement(&self) -> bool {
        self.needs_agreement.load(Ordering::Acquire)
    }

    /// Records that the peer sites have the account's mailboxes, or that the node no longer waits for them.
    pub fn end_agreement(&self) {
        self.needs_agreement.store(false, Ordering::Release);
    }

    pub(crate) fn require_agreement(&self) {
        self.needs_agreement.store(true, Ordering::Release);
    }

    fn has_safe_dots(&self) -> bool {
        self.has_names.load(Ordering::Acquire)
    }

    fn floors(&self) -> MutexGuard<'_, Option<UidFloors>> {
        self.floors.lock()
    }
}

impl Owner {
    /// Issues all further operations under an unused incarnation.
    pub(crate) fn begin_incarnation(&mut self, now: Now) {
        self.replica = self.next_incarnation(now);
        self.replication.suspects_rollback = false;
    }

    /// Starts a new incarnation if the current one has forked. Its operations are kept.
    pub(crate) fn leave_fork(&mut self, now: Now, theirs: &VersionVector) {
        let ours = self.image.state.version();
        let mut forked = ours.forked_from(theirs);
        forked.extend(theirs.forked_from(ours));
        if forked.contains(&self.replica) {
            self.handle_rollback(now, self.replica);
        }
    }

    /// Logs an alarm if the coming merge joins two forked histories.
    pub(crate) fn report_fork(&mut self, theirs: &VersionVector) {
        if let Some(replica) = self.image.state.version().forked_from(theirs).first() {
            let user = &self.setup.user;
            tracing::error!(
                user,
                %replica,
                "ALARM: the account has two histories, because a site was restored from a backup \
                 while it ran or two sites had the same replication.slot. Both are merged without \
                 loss, but removed messages may reappear. Stop a site's nodes before restoring \
                 its volume"
            );
        }
    }

    /// Starts a new incarnation if the next dot may have been used before. Call it before allocating a dot.
    pub(crate) fn ensure_safe_incarnation(&mut self) {
        if !self.replication.suspects_rollback || self.setup.rollback.has_safe_dots() {
            if self.recovery.uncommitted.has_spent(self.replica) {
                self.begin_incarnation(self.began);
            }
            return;
        }
        self.begin_incarnation(self.began);
        let further = INCARNATION_JUMP_MIN + self.random.random_range(0..INCARNATION_JUMP_RANGE);
        let incarnation = self.replica.incarnation().saturating_add(further);
        self.replica = model::ReplicaId::new(self.replica.site(), incarnation);
    }

    /// Marks new dots as safe once a record of the current incarnation is committed.
    pub(crate) fn note_incarnation_committed(&self, records: &[model::Record]) {
        let past = &self.setup.rollback;
        if !past.has_safe_dots() && records.iter().any(|record| record.dot.rid() == self.replica) {
            past.has_names.store(true, Ordering::Release);
        }
    }

    /// The UID above which new ones are assigned, given that `last` is the highest known here.
    pub(crate) fn rollback_uid_floor(
        &self,
        mailbox: (MailboxId, UidValidity),
        numbering: UidAuthority,
        last: u32,
    ) -> u32 {
        let mut floors = self.setup.rollback.floors();
        let Some(floors) = floors.as_mut() else { return last };
        // Never jump in the upper half of the UID range, so that restarts during a partition cannot exhaust
        // it.
        if self.has_no_peers() || last >= UID_HIGH {
            return last;
        }

        let leap = || {
            numbering.next(last, self.setup.site).and_then(|next| {
                uid_allocation::skip_ahead(next, self.setup.site, seed(&self.setup, self.began))
            })
        };
        last.max(*floors.entry(mailbox).or_insert_with(|| leap().unwrap_or(0)))
    }

    /// The time, in UNIX microseconds, until which background UID assignment should wait for the peers'
    /// confirmation.
    pub(crate) fn confirmation_deadline(&self, now: Now) -> Option<u64> {
        let until = self.began.unix_us.saturating_add(PEER_REPORT_WAIT_US);
        let is_unheard =
            (self.began.unix_us..until).contains(&now.unix_us) && self.setup.rollback.floors().is_some();
        let answers =
            |site| site != self.setup.site && self.setup.sites.is_responsive(site, self.setup.account);
        (is_unheard && (0..SITES_MAX).filter_map(SiteId::new).any(answers)).then_some(until)
    }

    /// Exempts a new UIDVALIDITY from the jump, because no UID under it can have been lost.
    pub(crate) fn exempt_from_uid_jump(&self, mailbox: (MailboxId, UidValidity)) {
        if let Some(floors) = self.setup.rollback.floors().as_mut() {
            floors.insert(mailbox, 0);
        }
    }
}
