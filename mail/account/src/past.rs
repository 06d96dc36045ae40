//! A site that was put back to a backup of everything (`replication.md` §11): the account, its journal and the witness agree, and
//! what was done since is known to other sites alone.
//!
//! Invariants
//! - No operation gets a name that another site may know as another's (R-JR6): until other sites have said that nothing is
//!   forgotten here, operations are those of a new incarnation.
//! - No UID is given that clients may know as another message's (I3): until other sites have said the same, new messages are numbered
//!   far above what this site remembers, at a place that is drawn; or not at all, where that is not certain enough ([`Past::strict`]).
//! - Should it have happened all the same, because a volume was put back under a node that ran, both histories are kept, and no
//!   operation is added to either.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use model::ids::SITES_MAX;
use model::numbers::{self, Numbering};
use model::{MailboxId, SiteId, UidValidity, VersionVector};
use rand::RngExt;

use crate::owner::{Owner, seed};
use crate::recover::UID_HIGH;
use crate::setup::Now;

/// Whoever is put back to the same backup twice is to draw another incarnation the second time.
const DRAWN_AMONG: u32 = 64;
/// And none of those that were begun since, one after the other.
const DRAWN_FROM: u32 = 16;

/// A site that answers has said what it has seen within this after the account was opened.
const HEARD_WITHIN_US: u64 = 2_000_000;

/// UIDs from which on mailboxes are numbered; 0 for one that has no past.
type Floors = BTreeMap<(MailboxId, UidValidity), u32>;

/// Whether nothing that this site did to an account is forgotten here. It outlives the account's owner: what was known once
/// since the node started stays known.
#[derive(Debug)]
pub struct Past {
    /// Other sites have said so, or what is done now has names that nobody can know.
    has_names: AtomicBool,
    /// Until other sites have said so.
    floors: Mutex<Option<Floors>>,
    is_strict: bool,
    /// True while a peer site may still give a mailbox another UIDVALIDITY, so that no client should see the account yet.
    needs_agreement: AtomicBool,
    /// The greatest UIDVALIDITY of a deleted account with the same name.
    uid_validity: AtomicU32,
}

impl Default for Past {
    fn default() -> Self {
        let (has_names, needs_agreement, uid_validity) = Default::default();
        Self {
            has_names,
            floors: Mutex::new(Some(Floors::new())),
            is_strict: false,
            needs_agreement,
            uid_validity,
        }
    }
}

impl Past {
    /// Of an account that no other site has.
    pub fn known() -> Self {
        Self { has_names: AtomicBool::new(true), floors: Mutex::new(None), ..Self::default() }
    }

    /// Of an account in which nothing is numbered here before other sites have said so. However far a site leaps, it may have been there.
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

    /// Whether nothing is numbered here now.
    pub fn withholds_uids(&self) -> bool {
        self.is_strict && self.floors().is_some()
    }

    /// Other sites have said so. Returns whether that is news.
    pub fn becomes_known(&self) -> bool {
        self.has_names.store(true, Ordering::Release);
        self.floors().take().is_some()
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

    fn has_names(&self) -> bool {
        self.has_names.load(Ordering::Acquire)
    }

    fn floors(&self) -> MutexGuard<'_, Option<Floors>> {
        self.floors.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Owner {
    /// From now on this site's operations are those of an incarnation that it never was.
    pub(crate) fn begin_incarnation(&mut self, now: Now) {
        self.replica = self.next_incarnation(now);
        self.doubts_past = false;
    }

    /// If this site goes on in one of two histories, it leaves that. What it did there stays.
    pub(crate) fn leave_fork(&mut self, now: Now, theirs: &VersionVector) {
        let ours = self.image.state.version();
        let mut forked = ours.forked_from(theirs);
        forked.extend(theirs.forked_from(ours));
        if forked.contains(&self.replica) {
            self.note_own_past(now, self.replica);
        }
    }

    /// Says that two histories are about to become one.
    pub(crate) fn tell_of_fork(&mut self, theirs: &VersionVector) {
        if let Some(replica) = self.image.state.version().forked_from(theirs).first() {
            let user = &self.setup.user;
            tracing::error!(
                user,
                %replica,
                "ALARM: a site was put back to a backup while it ran, or two sites had one replication.slot: there are two histories of the \
                 account. Nothing of either is lost, and what one of them had removed may be back. Stop a site's nodes before its volume is \
                 put back"
            );
        }
    }

    /// Before an operation gets its name.
    pub(crate) fn make_sure_of_past(&mut self) {
        if !self.doubts_past || self.setup.past.has_names() {
            if self.uncounted.has_spent(self.replica) {
                self.begin_incarnation(self.began);
            }
            return;
        }
        self.begin_incarnation(self.began);
        let further = DRAWN_FROM + self.random.random_range(0..DRAWN_AMONG);
        let incarnation = self.replica.incarnation().saturating_add(further);
        self.replica = model::ReplicaId::new(self.replica.site(), incarnation);
    }

    /// This turn counts.
    pub(crate) fn note_new_past(&self, records: &[model::Record]) {
        let past = &self.setup.past;
        if !past.has_names() && records.iter().any(|record| record.dot.rid() == self.replica) {
            past.has_names.store(true, Ordering::Release);
        }
    }

    /// The UID that new messages of a mailbox come after, `last` being the greatest that is remembered here.
    pub(crate) fn beyond_past(
        &self,
        mailbox: (MailboxId, UidValidity),
        numbering: Numbering,
        last: u32,
    ) -> u32 {
        let mut floors = self.setup.past.floors();
        // Half of all UIDs are left for mail, however often a node starts while the link is cut.
        let Some(floors) = floors.as_mut().filter(|_| !self.is_alone() && last < UID_HIGH) else {
            return last;
        };
        let leap = || {
            numbering
                .next(last, self.setup.site)
                .and_then(|next| numbers::leap(next, self.setup.site, seed(&self.setup, self.began)))
        };
        last.max(*floors.entry(mailbox).or_insert_with(|| leap().unwrap_or(0)))
    }

    /// Until when, in UNIX microseconds, it is worth waiting for other sites' word before messages are numbered that nobody waits for.
    pub(crate) fn past_is_heard_by(&self, now: Now) -> Option<u64> {
        let until = self.began.unix_us.saturating_add(HEARD_WITHIN_US);
        let is_unheard =
            (self.began.unix_us..until).contains(&now.unix_us) && self.setup.past.floors().is_some();
        let answers = |site| site != self.setup.site && self.setup.sites.answers(site, self.setup.account);
        (is_unheard && (0..SITES_MAX).filter_map(SiteId::new).any(answers)).then_some(until)
    }

    /// The mailbox has just been given this UIDVALIDITY: no UID was given under it that could be forgotten.
    pub(crate) fn has_no_past(&self, mailbox: (MailboxId, UidValidity)) {
        if let Some(floors) = self.setup.past.floors().as_mut() {
            floors.insert(mailbox, 0);
        }
    }
}
