//! Numbering messages (`replication.md` §6).
//!
//! Where there are several sites, each mailbox has a home, which numbers what comes in at any of them: the site that gave it
//! its UIDVALIDITY. If the home does not answer and a client waits, another site takes numbers of its own
//! ([`model::numbers`]).
//!
//! Invariants
//! - A UID is above every UID that any operation has named under the same UIDVALIDITY, also of messages that are gone
//!   (R-U0, R-U7).
//! - UIDs of one request ascend, and so do those that clients are shown, in the order in which they are (I4).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use model::ids::SITES_MAX;
use model::numbers::Numbering;
use model::op::NumberedUid;
use model::state::Place;
use model::{Dot, EntryId, MailboxId, Op, SiteId, Stamp, Uid, UidValidity, numbers};

use crate::awaited::Late;
use crate::door::{Refused, Reply};
use crate::first_use::Creation;
use crate::import::REACH;
use crate::owner::{OP_ENTRIES_MAX, Owner};
use crate::setup::Now;

/// Other servers, and our own other mailboxes, have greater ones: September 2001 for those who count from 1970. Used up in 2056.
const YIELDING_END: u64 = 1_000_000_000;
/// So long new messages wait for the next bytes of older ones.
const FILLING_MS: u64 = 60_000;

/// Numbers for one request: none, if another site gives them.
pub(crate) struct Assigned {
    pub(crate) uid_validity: UidValidity,
    pub(crate) uids: Vec<Option<Uid>>,
}

impl Assigned {
    /// As operations name them.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = Option<NumberedUid>> {
        self.uids.iter().map(|uid| uid.map(|uid| (self.uid_validity, uid)))
    }

    /// Those that are known.
    pub(crate) fn known(&self) -> Vec<Uid> {
        self.uids.iter().flatten().copied().collect()
    }
}

/// What became of numbers because sites could not see each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Renumbered {
    /// Messages that came after greater numbers had been shown, and so get others (R-U5).
    pub late: u64,
    /// Given here instead of at the mailbox's home (R-U3).
    pub fallback: u64,
}

impl Owner {
    /// UIDs for `count` new messages. They are taken when operations name them, not before.
    pub(crate) fn assign_uids(&self, mailbox: MailboxId, count: usize) -> Result<Assigned, Refused> {
        let uid_validity = self.uid_validity(mailbox)?;
        let numbering = self.numbering(mailbox, uid_validity);
        if !numbering.is_now(false) || self.is_filling(mailbox) {
            return Ok(Assigned { uid_validity, uids: vec![None; count] });
        }
        let uids = self.next_uids(mailbox, uid_validity, numbering, count)?;
        Ok(Assigned { uid_validity, uids: uids.into_iter().map(Some).collect() })
    }

    /// The greatest UID that anything has, or had, under this UIDVALIDITY.
    pub(crate) fn greatest_uid(&self, mailbox: MailboxId, uid_validity: UidValidity) -> u32 {
        self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity))
    }

    fn numbering(&self, mailbox: MailboxId, uid_validity: UidValidity) -> Numbering {
        let known = self.image.state.mailbox(mailbox);
        let home = known.and_then(|known| known.home(uid_validity));
        let horizon = known.map_or(0, |known| known.horizon(uid_validity));
        let sites = &self.setup.sites;
        // Who is never told of anything numbers nothing for us.
        let is_ours = |site| site == self.setup.site || !sites.gives_to(site);
        match home {
            _ if self.setup.past.withholds_uids() => Numbering::Home,
            Some((site, limit)) if site == self.setup.site => Numbering::Ours(limit),
            Some((site, _)) if is_ours(self.heir_of(site)) => Numbering::Heir(horizon),
            Some((site, _)) if !sites.answers(self.heir_of(site), self.setup.account) => {
                Numbering::Instead(horizon)
            }
            // That there are others its home says before anything else.
            None if self.is_alone() => Numbering::Ours(u32::MAX),
            Some(_) | None => Numbering::Home,
        }
    }

    /// Who numbers what a site would: itself, or if it is gone for good the first of those that are left. Should they not agree on
    /// who that is, each takes numbers of its own (R-U8).
    fn heir_of(&self, site: SiteId) -> SiteId {
        let is_left = |site: &SiteId| *site == self.setup.site || self.setup.sites.has(*site);
        let all = (0..SITES_MAX).filter_map(SiteId::new);
        std::iter::once(site).chain(all).find(is_left).unwrap_or(self.setup.site)
    }

    fn next_uids(
        &self,
        mailbox: MailboxId,
        uid_validity: UidValidity,
        numbering: Numbering,
        count: usize,
    ) -> Result<Vec<Uid>, Refused> {
        // What another server may still give is not given here.
        let least = self.counted_elsewhere(mailbox, uid_validity);
        let below = least.unwrap_or(0).saturating_sub(1);
        // Two sites can have taken the mailbox from there at once, and each count itself its home.
        let is_doubtful = least.is_some() && matches!(numbering, Numbering::Ours(_));
        let numbering = if is_doubtful { Numbering::Ours(0) } else { numbering };
        let given =
            self.greatest_uid(mailbox, uid_validity).max(self.uncounted.greatest_uid(mailbox, uid_validity));
        let last = given.max(below);
        let mut last = self.beyond_past((mailbox, uid_validity), numbering, last);
        let mut uids = Vec::with_capacity(count);
        for _ in 0..count {
            // The last UID stays free, so that there always is a UIDNEXT.
            let next = numbering.next(last, self.setup.site).filter(|next| *next < u32::MAX);
            last = next.ok_or(Refused::Limit { what: "UIDs of a mailbox", limit: u64::from(u32::MAX) })?;
            uids.extend(Uid::new(last));
        }
        Ok(uids)
    }

    /// Another site's bytes are on their way to this mailbox, of messages that clients there know by their numbers. What came
    /// meanwhile is not numbered yet: it would be shown first, and then all of those would need greater numbers (R-U5).
    fn is_filling(&self, mailbox: MailboxId) -> bool {
        let state = &self.image.state;
        let is_here = |entry: &EntryId| {
            state.place_of(*entry).is_some_and(|place| place.mailbox == mailbox && place.uid.is_some())
        };
        state.clock().last().unix_ms() < self.filling_until_ms
            && self.image.building.awaited.hollow.iter().any(is_here)
    }

    /// Bytes have come, or are about to.
    pub(crate) fn note_filling(&mut self, now: Now) {
        self.filling_until_ms = self.borne_ms(now) + FILLING_MS;
    }

    /// Shows messages that wait for the bytes of others with lower numbers, unless those are still coming; whatever comes after all gets
    /// another number (R-U4, R-U5). One record stands for all of them.
    pub(crate) fn overtake(&mut self, now: Now) {
        let early = &self.image.building.awaited.early;
        if early.is_empty() || self.is_being_filled(now) {
            return;
        }
        let entries = early.iter().take(OP_ENTRIES_MAX).copied().collect();
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries });
    }

    /// Whether another site sent bytes a moment ago, and is still there. One that was never heard of may be the one that sends.
    fn is_being_filled(&self, now: Now) -> bool {
        let answers = |site: &SiteId| self.setup.sites.answers(*site, self.setup.account);
        self.borne_ms(now) < self.filling_until_ms
            && (self.heard.is_empty() || self.heard.keys().any(answers))
    }

    /// What has become of numbers since the last call.
    pub fn take_renumbered(&mut self) -> Renumbered {
        std::mem::take(&mut self.renumbered)
    }

    /// Messages whose bytes have not come, or are gone.
    pub fn hollow(&self) -> usize {
        let awaited = &self.image.building.awaited;
        awaited.hollow.len() + awaited.lost.len()
    }

    /// Whether no other site has the account.
    pub(crate) fn is_alone(&self) -> bool {
        self.setup.sites.count() == 0
    }

    /// Whether messages wait for a number that their home does not give.
    pub fn wants_numbers(&self) -> bool {
        let mailboxes: BTreeSet<_> = self.unnumbered().map(|(_, _, mailbox, _)| mailbox).collect();
        mailboxes.into_iter().any(|mailbox| {
            let uid_validity = self.uid_validity(mailbox);
            let is_ours = uid_validity.is_ok_and(|known| self.numbering(mailbox, known) != Numbering::Home);
            is_ours && !self.is_filling(mailbox)
        })
    }

    /// Tag, entry and mailbox of every message without a number, with the stamp of the tag.
    fn unnumbered(&self) -> impl Iterator<Item = (Stamp, EntryId, MailboxId, Dot)> {
        let entries = self.image.building.awaited.unnumbered.iter();
        entries.filter_map(|entry| {
            let place = self.image.state.place_of(*entry)?;
            Some((place.stamp, *entry, place.mailbox, place.tag))
        })
    }

    /// Numbers what is ours to number; if clients wait for it, also what its home should.
    pub(crate) fn number(&mut self, now: Now, waited_for: bool) -> Result<Reply, Refused> {
        self.overtake(now);
        let mut waiting: BTreeMap<MailboxId, Vec<(Stamp, EntryId, Dot)>> = BTreeMap::new();
        for (stamp, entry, mailbox, tag) in self.unnumbered() {
            waiting.entry(mailbox).or_default().push((stamp, entry, tag));
        }
        for (mailbox, mut messages) in waiting {
            let Ok(uid_validity) = self.uid_validity(mailbox) else { continue };
            let numbering = self.numbering(mailbox, uid_validity);
            if !numbering.is_now(waited_for) || self.is_filling(mailbox) {
                continue;
            }
            messages.sort();
            let uids = self.next_uids(mailbox, uid_validity, numbering, messages.len())?;
            let numbered = messages.into_iter().zip(uids);
            let numbered: Vec<_> =
                numbered.map(|((_, entry, tag), uid)| (entry, tag, (uid_validity, uid))).collect();
            if matches!(numbering, Numbering::Instead(_)) {
                self.renumbered.fallback += numbered.len() as u64;
            }
            let stamp = self.stamp(now);
            for uids in numbered.chunks(OP_ENTRIES_MAX) {
                self.issue(stamp, Op::AssignUid { uids: uids.to_vec() });
            }
        }
        Ok(Reply::Done)
    }

    /// Tells of messages that came with numbers below those that clients have been shown: they get others (R-U5). Then
    /// numbers what is ours to number.
    pub(crate) fn settle_numbers(&mut self, now: Now) -> Result<(), Refused> {
        let late = std::mem::take(&mut self.image.building.awaited.late);
        let mut by_mailbox: BTreeMap<MailboxId, Vec<(EntryId, Dot)>> = BTreeMap::new();
        for Late { entry, mailbox, uid } in late {
            // Two sites can have put it here, under one number.
            let is_still =
                |place: &Place| place.mailbox == mailbox && place.uid.is_some_and(|(_, is)| is == uid);
            if let Some(place) = self.image.state.place_of(entry).filter(is_still) {
                by_mailbox.entry(mailbox).or_default().push((entry, place.tag));
            }
        }
        for (mailbox, tags) in by_mailbox {
            self.renumbered.late += tags.len() as u64;
            let exposed_next = self.image.building.exposed_next(mailbox);
            let stamp = self.stamp(now);
            for tags in tags.chunks(OP_ENTRIES_MAX) {
                self.issue(stamp, Op::UidLate { mailbox, tags: tags.to_vec(), exposed_next });
            }
        }
        self.number_unasked(now)
    }

    /// Numbers what is ours to number, unless that would leap for want of a word that is about to come ([`crate::past`]).
    pub(crate) fn number_unasked(&mut self, now: Now) -> Result<(), Refused> {
        self.timers.number_unix_us = self.past_is_heard_by(now);
        match self.timers.number_unix_us {
            Some(_) => {
                self.overtake(now);
                Ok(())
            }
            None => self.number(now, false).map(drop),
        }
    }

    /// Says that this site numbers the messages of a mailbox to which it has just given its UIDVALIDITY, and how far others
    /// are to keep away, before any of them can number one.
    pub(crate) fn declare_home(&mut self, stamp: Stamp, mailbox: MailboxId) {
        let Ok(uid_validity) = self.uid_validity(mailbox) else { return };
        let Some(known) = self.image.state.mailbox(mailbox) else { return };
        if self.is_alone() || known.home(uid_validity).is_some() {
            return;
        }
        let counted_elsewhere = self.counted_elsewhere(mailbox, uid_validity);
        // A UIDVALIDITY that was found, or is another server's, can have been taken over before.
        if counted_elsewhere.is_none()
            && !self.is_taking_over(mailbox)
            && known.greatest_uid(uid_validity) == 0
        {
            self.has_no_past((mailbox, uid_validity));
        }
        let reached = counted_elsewhere.map_or(0, |least| least.saturating_add(REACH));
        // What was in it when it was deleted can come back with its numbers.
        let hidden = self.image.state.hidden_in(mailbox).filter_map(|(.., uid)| Some(uid?.1.get()));
        let reached = hidden.fold(reached, u32::max);
        let horizon = numbers::horizon_above(known.greatest_uid(uid_validity).max(reached));
        let lineage = (0, self.setup.site);
        self.issue_at(stamp, stamp.into(), Op::Horizon { mailbox, uid_validity, horizon, lineage });
    }

    /// The same for every mailbox of an account that no other site has ever had.
    pub(crate) fn declare_homes(&mut self, now: Now) {
        if self.has_peer_operations() || self.is_alone() {
            return;
        }
        let mailboxes: Vec<_> = self.image.state.mailboxes().map(|(id, _)| id).collect();
        let mine: Vec<_> = mailboxes.into_iter().filter(|id| !self.is_taking_over(*id)).collect();
        let undeclared = |id: &MailboxId| {
            let known = self.image.state.mailbox(*id);
            known.is_some_and(|known| known.uid_validity().is_some_and(|v| known.home(v).is_none()))
        };
        let mine: Vec<_> = mine.into_iter().filter(undeclared).collect();
        if !mine.is_empty() {
            let stamp = self.stamp(now);
            mine.into_iter().for_each(|mailbox| self.declare_home(stamp, mailbox));
        }
    }

    fn has_peer_operations(&self) -> bool {
        self.image.state.version().iter().any(|(replica, _)| replica.site() != self.setup.site)
    }

    /// A UIDVALIDITY for a mailbox that every account has, in an account that is new here. Another site, or the server from which
    /// its mail is still to come, may have had it for years, under a UIDVALIDITY that its clients know, and of two the greater one
    /// stays. So this is less than the time since 1970 that mail servers take, and the later the less: the older mailbox stays,
    /// also if this site is new because it has lost everything. Of two that are new together, one that was created after hearing all
    /// peer sites stays, and otherwise that of the lower slot.
    pub(crate) fn first_uid_validity(&self, now: Now) -> Result<UidValidity, Refused> {
        let first = self.yielding(now);
        if self.inherited.uid_validity > 0 && !self.has_peer_operations() {
            return self.new_uid_validity(i64::try_from(first).unwrap_or(i64::MAX));
        }
        // Not above the other mailboxes: those may be the first part of an account that a peer is still sending.
        self.unused_uid_validity(|distance| first + distance)
    }

    /// One for a mailbox whose own was lost with the journal. Other sites have that, and clients know it: this gives way to it, also if it is
    /// not the greatest that the account has had.
    pub(crate) fn found_uid_validity(&self, now: Now) -> Result<UidValidity, Refused> {
        if self.is_alone() {
            return self.new_uid_validity(now.unix_s());
        }
        // Each lower than the one before, so that none comes to the true one of another mailbox.
        self.unused_uid_validity(|distance| self.yielding(now).saturating_sub(distance))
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

    /// The less the later, and least at a site that stands by: it is to be home of nothing.
    fn yielding(&self, now: Now) -> u64 {
        const TOGETHER_S: u64 = 60;
        let since_2025_s = now.unix_ms().saturating_sub(model::clock::STAMP_EPOCH_UNIX_MS) / 1000;
        let of_all = if self.setup.sites.stands_by() { SITES_MAX } else { 0 };
        let has_heard_peers = self.creation == Creation::Now { has_heard_peers: true };
        let rank = if has_heard_peers { 0 } else { 1 + self.setup.site.slot() };
        let later_s = TOGETHER_S * u64::from(rank + of_all);
        YIELDING_END.saturating_sub((since_2025_s + later_s).saturating_sub(TOGETHER_S))
    }

    /// A UIDVALIDITY for a new mailbox, above all that the account has had (R-U10), lost ones too.
    pub(crate) fn new_uid_validity(&self, unix_s: i64) -> Result<UidValidity, Refused> {
        let state = &self.image.state;
        let last = state.mailboxes().filter_map(|(_, mailbox)| mailbox.uid_validity()).max();
        let last = last.max(UidValidity::new(self.inherited.uid_validity));
        UidValidity::allocate(u64::try_from(unix_s).unwrap_or(0), last, self.setup.site)
            .ok_or(Refused::Limit { what: "UIDVALIDITY values", limit: u64::from(u32::MAX) })
    }
}
