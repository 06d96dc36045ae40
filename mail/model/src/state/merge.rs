//! State-based merge of two replicas that may have diverged a long way.
//!
//! Invariants:
//! - A merge gives the same result as applying the missing operations, including those that are no longer in
//!   any journal.
//! - If a side's version vector covers an item that the side does not hold, the item was removed. A version
//!   vector that claimed more than its state holds would therefore delete mail, so the two are always stored
//!   together (R-JR1).
//! - A side that has seen all of the other's operations knows of every removal. If it holds an item that the
//!   other lacks, the other has lost that item. The merge then restores the item instead of removing it.
//! - If a replica's history has forked, no removal is inferred from its dots (R-JR6). Both sides end up with
//!   whatever either holds, even if one had removed it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::entry::{Entry, EntryTag};
use super::index::EntryIndex;
use super::partial::{PartialState, Register};
use super::registers;
use super::{AccountState, Effects, Mailbox, RemovedTag};
use crate::op::EntryHeader;
use crate::{Dot, EntryId, Flag, MailboxId, ReplicaId, VersionVector};

/// The operations that each side of a merge has seen. They decide whether an item that only one side holds is
/// new or removed.
#[derive(Clone, Copy)]
pub(super) struct MergeVersions<'a> {
    ours: &'a VersionVector,
    theirs: &'a VersionVector,
    /// Forked replicas for which the peer lacks some local operations although it covers their dots.
    /// `unseen_here` is the reverse.
    unseen_there: &'a [ReplicaId],
    unseen_here: &'a [ReplicaId],
    /// True if this side has seen all of the peer's operations. `knows_ours` is the reverse.
    knows_theirs: bool,
    knows_ours: bool,
}

impl MergeVersions<'_> {
    /// Whether to keep a local item that the peer lacks, because the peer has not seen it or has lost it.
    pub(super) fn keeps(&self, dot: Dot) -> bool {
        self.knows_theirs || !self.theirs.covers(dot) || self.unseen_there.contains(&dot.rid())
    }

    /// Whether to add a peer's item that this side lacks, because this side has not seen it or has lost it.
    pub(super) fn takes(&self, dot: Dot) -> bool {
        self.knows_ours || !self.ours.covers(dot) || self.unseen_here.contains(&dot.rid())
    }
}

/// Why a state cannot be merged into another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateMergeError {
    /// The local state has lost operations since the comparison, so ranges that were equal may now differ.
    #[error("the account has lost changes since it was compared with the peer site")]
    Behind,
    #[error("the peer site sent a different part of the account than was requested")]
    Unwanted,
}

/// The local items that a merge would remove by inference, without a known removing operation (R-L3G).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InferredRemovals {
    /// Messages that the peer has seen and does not hold.
    pub entries: Vec<EntryId>,
    /// How far the peer's removal counters are ahead of the local ones. That many removals are corroborated.
    pub corroborated: u64,
    /// Mailboxes that the peer has seen, but for which it has neither a live claim nor a deletion.
    pub mailboxes: Vec<MailboxId>,
}

impl AccountState {
    /// Merges a peer site's state into this one.
    ///
    /// `base` supplies the local body name for each new message. `before` is the local version from before
    /// any operations were issued in preparation for this merge.
    ///
    /// # Errors
    /// Fails without changing anything if the states may also differ outside the given parts.
    pub fn merge(
        &mut self,
        theirs: &PartialState,
        before: &VersionVector,
        base: &mut dyn FnMut(EntryId, &EntryHeader) -> Arc<str>,
    ) -> Result<Effects, StateMergeError> {
        let seen = self.facts.seen.clone();
        if !theirs.applies_to(&seen) {
            return Err(StateMergeError::Behind);
        }

        let unseen_there = theirs.version().forked_from(&seen);
        let unseen_here = seen.forked_from(theirs.version());
        let sight = MergeVersions {
            ours: &seen,
            theirs: theirs.version(),
            unseen_there: &unseen_there,
            unseen_here: &unseen_here,
            knows_theirs: seen.covers_all(theirs.version()),
            knows_ours: theirs.version().covers_all(before),
        };

        let mut changed = self.merge_mailboxes(&theirs.state, sight);
        self.merge_entries(theirs, sight, base, &mut changed.entries);
        self.merge_registers(theirs, sight);
        self.index = EntryIndex::of(&self.facts.entries);

        let mut effects = Effects { account: true, ..Effects::default() };
        self.drop_recovered_tags(self.index.all_recovered(), &mut effects);
        Ok(self.effects_of(changed, effects))
    }

    /// Lets the live mailboxes of `theirs` keep their UIDVALIDITY in the merge that must follow, even if the local
    /// one is greater. No other site may have this state.
    pub fn yield_uid_validities(&mut self, theirs: &Self) {
        for (id, ours) in &mut self.facts.mailboxes {
            if theirs.mailbox(*id).is_some_and(Mailbox::is_live) {
                ours.forget_uid_validity();
            }
        }
    }

    /// Returns the local items that merging `parts` would remove.
    pub fn removals_by(&self, parts: &PartialState) -> InferredRemovals {
        let theirs = &parts.state;
        let forked = theirs.facts.seen.forked_from(&self.facts.seen);
        let knows_theirs = self.facts.seen.covers_all(&theirs.facts.seen);
        let have_seen =
            |dot: Dot| !knows_theirs && theirs.facts.seen.covers(dot) && !forked.contains(&dot.rid());

        let is_gone = |id: &EntryId| {
            let here = self.tags(*id);
            let is_seen = |tag: &EntryTag| {
                have_seen(if tag.is_recovered() && !id.is_imported() { id.creation() } else { tag.dot })
            };
            // An entry hidden by a mailbox deletion is already gone.
            theirs.tags(*id).is_empty() && here.iter().all(is_seen) && self.place(*id, &here).is_some()
        };
        let entries = self.facts.entries.ids().filter(|id| parts.covers(id.as_bytes()) && is_gone(id));

        let counted = theirs.facts.removed_total.iter().map(|(replica, total)| {
            total.saturating_sub(self.facts.removed_total.get(replica).copied().unwrap_or(0))
        });

        let is_forgotten = |id: &MailboxId, ours: &Mailbox| {
            // Deletions are never garbage-collected, so the peer would have a record of a real one.
            let other = theirs.facts.mailboxes.get(id);
            let is_known = other.is_some_and(|other| other.is_live() || other.deletes().next().is_some());
            let seen = ours.observed_tags().into_iter().all(have_seen);
            parts.covers(id.as_bytes()) && ours.is_live() && !is_known && seen
        };
        let mailboxes = self.facts.mailboxes.iter().filter(|(id, ours)| is_forgotten(id, ours));

        InferredRemovals {
            entries: entries.collect(),
            // Saturate, because corrupt counters could overflow.
            corroborated: counted.fold(0, u64::saturating_add),
            mailboxes: mailboxes.map(|(id, _)| *id).collect(),
        }
    }

    /// Returns the mailboxes that changed, and all entries that may be hidden, shown or given a new UID as a
    /// result.
    fn merge_mailboxes(&mut self, theirs: &Self, sight: MergeVersions<'_>) -> MergeChanges {
        let mut changed = MergeChanges::default();
        for (id, mailbox) in &theirs.facts.mailboxes {
            let ours = self.facts.mailboxes.entry(*id).or_default();
            let before = (ours.fingerprint(), ours.deletes_in_force(), ours.uid_validity());
            ours.merge(mailbox, sight);
            if ours.fingerprint() != before.0 {
                changed.mailboxes.insert(*id);
            }
            if (ours.deletes_in_force(), ours.uid_validity()) != (before.1, before.2) {
                changed.entries.extend(self.index.tagged(*id));
            }
        }
        changed
    }

    fn merge_entries(
        &mut self,
        parts: &PartialState,
        sight: MergeVersions<'_>,
        base: &mut dyn FnMut(EntryId, &EntryHeader) -> Arc<str>,
        changed: &mut BTreeSet<EntryId>,
    ) {
        let theirs = &parts.state;
        for (id, other) in theirs.facts.entries.iter() {
            self.facts.entries.get_or_insert_with(id, || {
                let (created, creation) = other.creation();
                let header = EntryHeader { base: base(id, other.header()), ..other.header().clone() };
                Entry::new(&header, created, creation)
            });
            if self.merge_entry(id, &other, theirs, sight) {
                changed.insert(id);
            }
        }

        // A tag that the peer has seen and does not hold was removed. That includes the tags of entries that
        // it has garbage-collected.
        let mut gone = Vec::new();
        for id in self.facts.entries.ids().filter(|id| parts.covers(id.as_bytes())) {
            let here = self.tags(id);
            let there = theirs.tags(id);
            let is_there = |tag: &EntryTag| there.iter().any(|known| known.dot == tag.dot);
            let removed = here.iter().filter(|tag| !is_there(tag) && !sight.keeps(tag.dot));
            gone.extend(removed.map(|tag| (id, *tag)));
        }

        for (id, tag) in gone {
            self.drop_tag(id, tag.dot, tag.mailbox);
            // The peer knows the removing operation until the removal is stable. After that, any dot that the
            // peer has seen will do.
            let removed = theirs.facts.removed.get(&tag.dot).copied();
            let by = removed.map_or(tag.dot, |removed| removed.by);
            self.facts.removed.insert(tag.dot, RemovedTag { entry: id, mailbox: tag.mailbox, by });
            changed.insert(id);
        }

        for (dot, removed) in &theirs.facts.removed {
            if self.facts.entries.contains(removed.entry) {
                self.facts.removed.entry(*dot).or_insert(*removed);
            }
        }
    }

    /// Merges an entry that both sides hold. Returns true if its visible state may have changed.
    fn merge_entry(&mut self, id: EntryId, other: &Entry, theirs: &Self, sight: MergeVersions<'_>) -> bool {
        let Some(ours) = self.facts.entries.get_mut(id) else { return false };
        let before = ours.creation();
        let (created, creation) = other.creation();
        ours.join_header(other.header(), created, creation);
        let mut changed = ours.creation() != before;

        for tag in other.tags() {
            match (ours.tags().iter().find(|known| known.dot == tag.dot), tag.uid) {
                (None, _) if sight.takes(tag.dot) => {
                    ours.add_tag(*tag);
                    changed = true;
                }
                // This side removed the tag. If that record was garbage-collected, add it again so that the
                // entry is collected again.
                (None, _) => {
                    let removed = RemovedTag { entry: id, mailbox: tag.mailbox, by: tag.dot };
                    self.facts.removed.entry(tag.dot).or_insert(removed);
                    continue;
                }
                // Forked histories used the same dot for two different moves.
                (Some(known), _) if known.mailbox != tag.mailbox => {
                    if (known.stamp, known.mailbox) < (tag.stamp, tag.mailbox) {
                        ours.remove_tag(tag.dot);
                        ours.add_tag(*tag);
                        changed = true;
                    }
                }
                (Some(known), Some(uid)) if known.uid < Some(uid) => {
                    ours.join_uid(tag.dot, uid);
                    changed = true;
                }
                (Some(_), _) => {}
            }

            if let Some(least) = theirs.facts.late.get(&(id, tag.dot)) {
                let known = self.facts.late.entry((id, tag.dot)).or_default();
                changed |= *known < *least;
                *known = (*known).max(*least);
            }
        }

        for flag in other.flags() {
            let named = match flag.id.system() {
                Some(system) => Some(Flag::System(system)),
                None => theirs.facts.keywords.get(flag.id).cloned().map(Flag::Keyword),
            };
            if let Some(named) = named {
                let id = self.facts.keywords.intern(&named);
                changed |= ours.join_flag(id, flag.on, flag.stamp);
            }
        }
        changed
    }

    fn merge_registers(&mut self, parts: &PartialState, sight: MergeVersions<'_>) {
        let ours = &mut self.facts;
        let theirs = &parts.state.facts;
        for (path, left) in &theirs.left {
            ours.left.entry(path.clone()).or_default().extend(left);
        }
        for (replica, total) in &theirs.removed_total {
            let known = ours.removed_total.entry(*replica).or_default();
            *known = (*known).max(*total);
        }

        ours.home = ours.home.max(theirs.home);
        registers::merge_keys(&mut ours.subscriptions, &theirs.subscriptions);
        registers::merge_keys(&mut ours.metadata, &theirs.metadata);
        if parts.covers(&Register::Scripts.id()) {
            ours.scripts.merge(&theirs.scripts, sight);
            ours.scripts.remove_adopted(|name| ours.metadata.contains_key(&super::replaced_script_key(name)));
        }

        ours.deliveries.merge(&theirs.deliveries);
        ours.clock.observe(theirs.newest);
        ours.newest = ours.newest.max(theirs.newest);
        ours.deliveries.prune(ours.newest);
        ours.seen.join(&theirs.seen);
    }

    fn effects_of(&self, changed: MergeChanges, mut effects: Effects) -> Effects {
        effects.mailboxes.extend(changed.mailboxes);
        for entry in changed.entries {
            self.touch(entry, &mut effects);
        }

        // A mailbox that exists only because it contains entries may have lost its last one.
        let unclaimed = self.facts.mailboxes.iter().filter(|(_, mailbox)| !mailbox.is_live());
        effects.mailboxes.extend(unclaimed.map(|(id, _)| *id));

        effects.entries.sort();
        effects.entries.dedup();
        effects.mailboxes.sort();
        effects.mailboxes.dedup();
        effects
    }
}

#[derive(Default)]
struct MergeChanges {
    entries: BTreeSet<EntryId>,
    mailboxes: BTreeSet<MailboxId>,
}

impl Mailbox {
    fn fingerprint(&self) -> [u8; 32] {
        let mut canon = super::digest::CanonicalHasher::new("roost 2026 mailbox fingerprint");
        self.digest_into(&mut canon);
        canon.finish()
    }
}
