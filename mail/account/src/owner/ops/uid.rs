//! Assigns UIDs and UIDVALIDITY values.
//!
//! With several sites, each mailbox has a home that assigns UIDs to messages arriving at any site. The first
//! home is the site that chose the UIDVALIDITY. If the home does not answer while a client waits, another
//! site assigns UIDs from its own range ([`model::uid_allocation`]).
//!
//! Invariants:
//! - A new UID is above every UID that any operation has used under the same UIDVALIDITY, including those of
//!   removed messages (R-U0, R-U7).
//! - The UIDs of one request ascend, and UIDs become visible to clients in ascending order (I4).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use model::ids::SITES_MAX;
use model::op::QualifiedUid;
use model::state::EntryPlacement;
use model::uid_allocation::{self, UidAuthority};
use model::{Dot, EntryId, MailboxId, Op, SiteId, Stamp, Uid, UidValidity};

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::migrate::import::SOURCE_UID_GAP;
use crate::owner::replica::first_use::CreationTiming;
use crate::owner::state::pending::LateUid;
use crate::owner::{OP_ENTRIES_MAX, Owner};

/// The upper bound of low-precedence UIDVALIDITY values. As a UNIX time it is September 2001, so other
/// servers and ordinary mailboxes have higher values. Counting down from it lasts until 2056.
const YIELDING_END: u64 = 1_000_000_000;
/// How long new messages wait for the next body of an older message.
const BODY_WAIT_MS: u64 = 60_000;

/// The UIDs for one request. Each is `None` if it will be assigned later.
pub(crate) struct AssignedUids {
    pub(crate) uid_validity: UidValidity,
    pub(crate) uids: Vec<Option<Uid>>,
}

impl AssignedUids {
    /// Each UID paired with the UIDVALIDITY, as operations store it.
    pub(crate) fn with_validity(&self) -> impl Iterator<Item = Option<QualifiedUid>> {
        self.uids.iter().map(|uid| uid.map(|uid| (self.uid_validity, uid)))
    }

    /// The UIDs that are already assigned.
    pub(crate) fn known(&self) -> Vec<Uid> {
        self.uids.iter().flatten().copied().collect()
    }
}

/// Counts the effects of network partitions on UIDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Renumbered {
    /// Messages that need a new UID, because clients had seen higher ones when they arrived (R-U5).
    pub late: u64,
    /// UIDs assigned here instead of at the mailbox's home (R-U3).
    pub fallback: u64,
}

impl Owner {
    /// Chooses UIDs for `count` new messages. They are not reserved until operations use them.
    pub(crate) fn assign_uids(&self, mailbox: MailboxId, count: usize) -> Result<AssignedUids, Refused> {
        let uid_validity = self.uid_validity(mailbox)?;
        let numbering = self.numbering(mailbox, uid_validity);
        if !numbering.should_assign(false) || self.awaits_bodies(mailbox) {
            return Ok(AssignedUids { uid_validity, uids: vec![None; count] });
        }
        let uids = self.next_uids(mailbox, uid_validity, numbering, count)?;
        Ok(AssignedUids { uid_validity, uids: uids.into_iter().map(Some).collect() })
    }

    /// The highest UID ever used under this UIDVALIDITY.
    pub(crate) fn greatest_uid(&self, mailbox: MailboxId, uid_validity: UidValidity) -> u32 {
        self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity))
    }

    fn numbering(&self, mailbox: MailboxId, uid_validity: UidValidity) -> UidAuthority {
        let known = self.image.state.mailbox(mailbox);
        let home = known.and_then(|known| known.home(uid_validity));
        let horizon = known.map_or(0, |known| known.horizon(uid_validity));
        let sites = &self.setup.sites;
        // A site that receives no changes from this one cannot assign UIDs for it.
        let is_ours = |site| site == self.setup.site || !sites.sends_to(site);

        match home {
            _ if self.setup.rollback.withholds_uids() => UidAuthority::Home,
            Some((site, limit)) if site == self.setup.site => UidAuthority::Ours(limit),
            Some((site, _)) if is_ours(self.successor_of(site)) => UidAuthority::Heir(horizon),
            Some((site, _)) if !sites.is_responsive(self.successor_of(site), self.setup.account) => {
                UidAuthority::Instead(horizon)
            }
            // If there are peer sites, a home is declared before any UID is assigned.
            None if self.has_no_peers() => UidAuthority::Ours(u32::MAX),
            Some(_) | None => UidAuthority::Home,
        }
    }

    /// The site that assigns UIDs on behalf of `site`: that site itself or, if it was removed, the first
    /// remaining one. Sites that disagree about this use separate ranges (R-U8).
    fn successor_of(&self, site: SiteId) -> SiteId {
        let is_left = |site: &SiteId| *site == self.setup.site || self.setup.sites.has(*site);
        let all = (0..SITES_MAX).filter_map(SiteId::new);
        std::iter::once(site).chain(all).find(is_left).unwrap_or(self.setup.site)
    }

    fn next_uids(
        &self,
        mailbox: MailboxId,
        uid_validity: UidValidity,
        numbering: UidAuthority,
        count: usize,
    ) -> Result<Vec<Uid>, Refused> {
        // Avoid the UIDs that a source server may still assign.
        let least = self.local_uid_floor(mailbox, uid_validity);
        let below = least.unwrap_or(0).saturating_sub(1);
        // Two sites may have imported the mailbox concurrently, and each may consider itself the home.
        let is_doubtful = least.is_some() && matches!(numbering, UidAuthority::Ours(_));
        let numbering = if is_doubtful { UidAuthority::Ours(0) } else { numbering };

        let given = self
            .greatest_uid(mailbox, uid_validity)
            .max(self.recovery.uncommitted.greatest_uid(mailbox, uid_validity));
        let last = given.max(below).max(self.spent_uid(uid_validity));
        let mut last = self.rollback_uid_floor((mailbox, uid_validity), numbering, last);

        let mut uids = Vec::with_capacity(count);
        for _ in 0..count {
            // The last UID stays free, so that there always is a UIDNEXT.
            let next = numbering.next(last, self.setup.site).filter(|next| *next < u32::MAX);
            last = next.ok_or(Refused::Limit { what: "UIDs of a mailbox", limit: u64::from(u32::MAX) })?;
            uids.extend(Uid::new(last));
        }
        Ok(uids)
    }

    /// Whether bodies are still arriving for messages that already have UIDs in this mailbox. New messages
    /// then get no UID yet, because they would appear first and force the others to be renumbered (R-U5).
    fn awaits_bodies(&self, mailbox: MailboxId) -> bool {
        let state = &self.image.state;
        let is_here = |entry: &EntryId| {
            state
                .place_of(*entry)
                .is_some_and(|placement| placement.mailbox == mailbox && placement.uid.is_some())
        };
        state.clock().last().unix_ms() < self.replication.bodies_deadline_ms
            && self.image.view_builder.pending.without_body.iter().any(is_here)
    }

    /// Extends the wait for pending bodies, because some have arrived or are about to.
    pub(crate) fn extend_body_wait(&mut self, now: Now) {
        self.replication.bodies_deadline_ms = self.capped_now_ms(now) + BODY_WAIT_MS;
    }

    /// Makes messages visible that wait for lower UIDs, once bodies have stopped arriving. A body that
    /// arrives later gets a new UID (R-U4, R-U5). One record releases all waiting messages.
    pub(crate) fn release_waiting(&mut self, now: Now) {
        let early = &self.image.view_builder.pending.early;
        if early.is_empty() || self.are_bodies_arriving(now) {
            return;
        }
        let entries = early.iter().take(OP_ENTRIES_MAX).copied().collect();
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries });
    }

    /// Whether bodies arrived recently and a peer is still responsive. If no peer has reported yet, the
    /// sender is assumed to be.
    fn are_bodies_arriving(&self, now: Now) -> bool {
        let answers = |site: &SiteId| self.setup.sites.is_responsive(*site, self.setup.account);
        self.capped_now_ms(now) < self.replication.bodies_deadline_ms
            && (self.replication.peer_versions.is_empty()
                || self.replication.peer_versions.keys().any(answers))
    }

    /// Returns the counts since the last call.
    pub fn take_renumbered(&mut self) -> Renumbered {
        std::mem::take(&mut self.replication.renumbered)
    }

    /// The number of messages whose bodies are pending or missing.
    pub fn absent_bodies(&self) -> usize {
        let pending = &self.image.view_builder.pending;
        let lost = pending.lost.iter().filter(|entry| self.image.state.place_of(**entry).is_some());
        pending.without_body.len() - self.image.kept.written_off.intersection(&pending.without_body).count()
            + lost.count()
    }

    /// Whether the account is replicated to no other site.
    pub(crate) fn has_no_peers(&self) -> bool {
        self.setup.sites.count() == 0
    }

    /// Whether messages wait for UIDs that this site may assign, as their home or in its place.
    pub fn has_assignable_uids(&self) -> bool {
        let mailboxes: BTreeSet<_> = self.pending_uids().map(|(_, _, mailbox, _)| mailbox).collect();
        mailboxes.into_iter().any(|mailbox| {
            let uid_validity = self.uid_validity(mailbox);
            let is_ours =
                uid_validity.is_ok_and(|known| self.numbering(mailbox, known) != UidAuthority::Home);
            is_ours && !self.awaits_bodies(mailbox)
        })
    }

    /// The messages that stay hidden until they get a UID.
    pub fn entries_without_uid(&self) -> BTreeSet<EntryId> {
        self.image.view_builder.pending.without_uid.iter().copied().collect()
    }

    /// The tag stamp, entry, mailbox and tag of each message without a UID.
    fn pending_uids(&self) -> impl Iterator<Item = (Stamp, EntryId, MailboxId, Dot)> {
        let entries = self.image.view_builder.pending.without_uid.iter();
        entries.filter_map(|entry| {
            let placement = self.image.state.place_of(*entry)?;
            Some((placement.stamp, *entry, placement.mailbox, placement.tag))
        })
    }

    /// Assigns the UIDs that this site is responsible for. If clients are waiting, also acts for an
    /// unresponsive home.
    pub(crate) fn assign_pending_uids(&mut self, now: Now, waited_for: bool) -> Result<Reply, Refused> {
        self.release_waiting(now);
        let mut waiting: BTreeMap<MailboxId, Vec<(Stamp, EntryId, Dot)>> = BTreeMap::new();
        for (stamp, entry, mailbox, tag) in self.pending_uids() {
            waiting.entry(mailbox).or_default().push((stamp, entry, tag));
        }

        for (mailbox, mut messages) in waiting {
            let Ok(uid_validity) = self.uid_validity(mailbox) else { continue };
            let numbering = self.numbering(mailbox, uid_validity);
            if !numbering.should_assign(waited_for) || self.awaits_bodies(mailbox) {
                continue;
            }

            // The tags of one request ascend in its order. A moved message's entry says nothing about that.
            messages.sort_by_key(|(stamp, entry, tag)| (*stamp, *tag, *entry));
            let uids = self.next_uids(mailbox, uid_validity, numbering, messages.len())?;
            let numbered = messages.into_iter().zip(uids);
            let numbered: Vec<_> =
                numbered.map(|((_, entry, tag), uid)| (entry, tag, (uid_validity, uid))).collect();
            if matches!(numbering, UidAuthority::Instead(_)) {
                self.replication.renumbered.fallback += numbered.len() as u64;
            }

            let stamp = self.stamp(now);
            for uids in numbered.chunks(OP_ENTRIES_MAX) {
                self.issue(stamp, Op::AssignUid { uids: uids.to_vec() });
            }
        }
        Ok(Reply::Done)
    }

    /// Journals the messages that arrived with UIDs below those already visible, so that they get new ones
    /// (R-U5). Then assigns pending UIDs.
    pub(crate) fn resolve_uids(&mut self, now: Now) -> Result<(), Refused> {
        let late = std::mem::take(&mut self.image.view_builder.pending.late);
        let mut by_mailbox: BTreeMap<MailboxId, Vec<(EntryId, Dot)>> = BTreeMap::new();
        for LateUid { entry, mailbox, uid } in late {
            // Look up the current tag, because two sites may have put the message here under the same UID.
            let is_still = |placement: &EntryPlacement| {
                placement.mailbox == mailbox && placement.uid.is_some_and(|(_, is)| is == uid)
            };
            if let Some(placement) = self.image.state.place_of(entry).filter(is_still) {
                by_mailbox.entry(mailbox).or_default().push((entry, placement.tag));
            }
        }

        for (mailbox, tags) in by_mailbox {
            self.replication.renumbered.late += tags.len() as u64;
            let exposed_next = self.image.view_builder.exposed_next(mailbox);
            let stamp = self.stamp(now);
            for tags in tags.chunks(OP_ENTRIES_MAX) {
                self.issue(stamp, Op::UidLate { mailbox, tags: tags.to_vec(), exposed_next });
            }
        }

        self.assign_uids_in_background(now)
    }

    /// Assigns pending UIDs, unless a peer's imminent confirmation would avoid a UID jump ([`crate::owner::replica::rollback`]).
    pub(crate) fn assign_uids_in_background(&mut self, now: Now) -> Result<(), Refused> {
        self.timers.number_unix_us = self.confirmation_deadline(now);
        match self.timers.number_unix_us {
            Some(_) => {
                self.release_waiting(now);
                Ok(())
            }
            None => self.assign_pending_uids(now, false).map(drop),
        }
    }

    /// Declares this site the home of a mailbox whose UIDVALIDITY it has just chosen. Also sets the horizon
    /// above which other sites must assign their UIDs, before any of them can do so.
    pub(crate) fn declare_home(&mut self, stamp: Stamp, mailbox: MailboxId) {
        let Ok(uid_validity) = self.uid_validity(mailbox) else { return };
        let Some(known) = self.image.state.mailbox(mailbox) else { return };
        // An account whose peers were removed needs a home now, because `declare_homes` will skip it.
        let was_never_shared = self.has_no_peers() && !self.has_peer_operations();
        if was_never_shared || known.home(uid_validity).is_some() {
            return;
        }

        let counted_elsewhere = self.local_uid_floor(mailbox, uid_validity);
        // An adopted or imported UIDVALIDITY may have been used here before a rollback.
        if counted_elsewhere.is_none() && !self.is_adopting(mailbox) && known.greatest_uid(uid_validity) == 0
        {
            self.exempt_from_uid_jump((mailbox, uid_validity));
        }

        let reached = counted_elsewhere.map_or(0, |least| least.saturating_add(SOURCE_UID_GAP));
        // Messages retained from a deletion can be restored with their UIDs.
        let hidden = self.image.state.hidden_in(mailbox).filter_map(|(.., uid)| Some(uid?.1.get()));
        let reached = hidden.fold(reached, u32::max);
        let horizon = uid_allocation::horizon_above(known.greatest_uid(uid_validity).max(reached));
        let lineage = (0, self.setup.site);
        self.issue_at(stamp, stamp.into(), Op::Horizon { mailbox, uid_validity, horizon, lineage });
    }

    /// Declares this site the home of every mailbox without one, if no peer has ever changed the account.
    pub(crate) fn declare_homes(&mut self, now: Now) {
        if self.has_peer_operations() || self.has_no_peers() {
            return;
        }
        let mailboxes: Vec<_> = self.image.state.mailboxes().map(|(id, _)| id).collect();
        let mine: Vec<_> = mailboxes.into_iter().filter(|id| !self.is_adopting(*id)).collect();
        let undeclared = |id: &MailboxId| {
            let known = self.image.state.mailbox(*id);
            known.is_some_and(|known| known.uid_validity().is_some_and(|v| known.home(v).is_none()))
        };
        let mine: Vec<_> = mine.into_iter().filter(undeclared).collect();

        if !mine.is_empty() {
            let stamp = self.stamp(now);
            for mailbox in mine {
                self.declare_home(stamp, mailbox);
            }
        }
    }

    /// Declares the homes if the first peer has joined while the account was open.
    pub(crate) fn follow_first_peer(&mut self, now: Now) {
        let is_alone = self.has_no_peers();
        let was_alone = std::mem::replace(&mut self.replication.was_alone, is_alone);
        if was_alone && !is_alone && self.is_healthy() {
            self.declare_homes(now);
            self.finish_batch(now, Vec::new());
        }
    }

    pub(crate) fn has_peer_operations(&self) -> bool {
        self.image.state.version().iter().any(|(replica, _)| replica.site() != self.setup.site)
    }

    /// The UIDVALIDITY for INBOX or a configured mailbox in an account that is new at this site.
    ///
    /// A peer or a migration source may have had the mailbox for years, and the higher of two values wins.
    /// This value is therefore below the UNIX times that mail servers use, and decreases over time. The older
    /// mailbox wins, even if this site is new because it lost everything.
    ///
    /// Of two mailboxes created together, one created after hearing from all peers wins, and otherwise that
    /// of the lower slot.
    pub(crate) fn first_uid_validity(&self, now: Now) -> Result<UidValidity, Refused> {
        let first = self.yielding_uid_validity(now);
        if self.recovery.initial_high_water.uid_validity > 0 && !self.has_peer_operations() {
            return self.new_uid_validity(i64::try_from(first).unwrap_or(i64::MAX));
        }
        // Not above the other mailboxes: those may be the first part of an account that a peer is still sending.
        self.unused_uid_validity(|distance| first + distance)
    }

    /// A UIDVALIDITY for a mailbox whose value was lost with the journal. Peers and clients know the
    /// original, so the new value must lose to it, even though the account has had higher ones.
    pub(crate) fn recovered_uid_validity(&self, now: Now) -> Result<UidValidity, Refused> {
        if self.has_no_peers() {
            return self.new_uid_validity(now.unix_s());
        }
        // Count downwards, so that no value reaches another mailbox's original one.
        self.unused_uid_validity(|distance| self.yielding_uid_validity(now).saturating_sub(distance))
    }

    /// The first UIDVALIDITY of this site that no mailbox has. `candidate` gives the values to try, by their distance from the first.
    fn unused_uid_validity(&self, candidate: impl Fn(u64) -> u64) -> Result<UidValidity, Refused> {
        let used: HashSet<_> =
            self.image.state.mailboxes().filter_map(|(_, mailbox)| mailbox.uid_validity()).collect();
        let limit = Refused::Limit { what: "UIDVALIDITY values", limit: u64::from(u32::MAX) };
        let candidates = (0..=used.len() as u64).map(|step| candidate(step * u64::from(SITES_MAX)));
        let mut free = candidates.filter_map(|at| UidValidity::allocate(at, None, self.setup.site));
        free.find(|value| !used.contains(value)).ok_or(limit)
    }

    /// A low-precedence UIDVALIDITY that decreases over time. It is lowest at a standby site, which should be
    /// the home of no mailbox.
    fn yielding_uid_validity(&self, now: Now) -> u64 {
        const RANK_STEP_S: u64 = 60;
        let since_2025_s = now.unix_ms().saturating_sub(model::clock::STAMP_EPOCH_UNIX_MS) / 1000;
        let of_all = if self.setup.sites.is_standby() { SITES_MAX } else { 0 };
        let has_heard_peers = self.replication.creation == CreationTiming::Now { has_heard_peers: true };
        let rank = if has_heard_peers { 0 } else { 1 + self.setup.site.slot() };
        let later_s = RANK_STEP_S * u64::from(rank + of_all);
        YIELDING_END.saturating_sub((since_2025_s + later_s).saturating_sub(RANK_STEP_S))
    }

    /// A UIDVALIDITY for a new mailbox, above all that the account has had, including lost ones (R-U10).
    pub(crate) fn new_uid_validity(&self, unix_s: i64) -> Result<UidValidity, Refused> {
        let state = &self.image.state;
        let last = state.mailboxes().filter_map(|(_, mailbox)| mailbox.uid_validity()).max();
        let last = last.max(UidValidity::new(self.recovery.initial_high_water.uid_validity));
        UidValidity::allocate(u64::try_from(unix_s).unwrap_or(0), last, self.setup.site)
            .ok_or(Refused::Limit { what: "UIDVALIDITY values", limit: u64::from(u32::MAX) })
    }
}
