//! Two states that may be far apart become one (`replication.md` §5.1).
//!
//! Invariants
//! - Merging gives what applying the operations that either had not seen would have given, also those that no journal
//!   holds any more.
//! - "They have seen it, and do not hold it" means "it was removed" (§0): a version vector that claims more than its state
//!   holds would remove mail. So the two are never kept apart (R-JR1).
//! - Who has seen all that the other has, and holds something that the other does not, knows of every removal: the other has lost it. So what
//!   is lost at one side comes back, and is not removed at the other.
//! - Where two histories of a replica part, it is not concluded from its operations' names that anything was removed (R-JR6): what
//!   either side holds both hold then, also what one had removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::entry::{Entry, Tag};
use super::index::Index;
use super::parts::{Parts, Register};
use super::registers;
use super::{AccountState, Effects, Mailbox, Removed};
use crate::op::Header;
use crate::{Dot, EntryId, Flag, MailboxId, ReplicaId, VersionVector};

/// What each side of a merge has seen.
#[derive(Clone, Copy)]
pub(super) struct Sight<'a> {
    ours: &'a VersionVector,
    theirs: &'a VersionVector,
    /// Replicas of which they have not seen all that we have, though as many operations; and we of theirs.
    unseen_there: &'a [ReplicaId],
    unseen_here: &'a [ReplicaId],
    /// One side has seen all that the other has.
    knows_theirs: bool,
    knows_ours: bool,
}

impl Sight<'_> {
    /// Whether something of ours that they do not hold stays: they have not seen it.
    pub(super) fn keeps(&self, dot: Dot) -> bool {
        self.knows_theirs || !self.theirs.covers(dot) || self.unseen_there.contains(&dot.rid())
    }

    /// Whether something of theirs that we do not hold is new: we have not seen it.
    pub(super) fn takes(&self, dot: Dot) -> bool {
        self.knows_ours || !self.ours.covers(dot) || self.unseen_here.contains(&dot.rid())
    }
}

/// Why a state cannot be merged into another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unmerged {
    /// What was equal when the two were compared may not be any more.
    #[error("the account has lost something since it was compared with another site's")]
    Behind,
    #[error("the other site has shown something else than was asked for")]
    Unwanted,
}

/// What a merge would take away here that no operation is known to have removed (R-L3G).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals {
    /// Messages that they have seen and do not hold.
    pub entries: Vec<EntryId>,
    /// Removals that they have counted and we have not: that many of them are proven.
    pub counted: u64,
    /// Mailboxes that they have seen, and of which they know neither that they are there nor who deleted them.
    pub mailboxes: Vec<MailboxId>,
}

impl AccountState {
    /// Takes in everything that another site's state has seen. `base` names the bytes of a message that is new here. `before`: what had been
    /// seen here before anything was done for this merge itself.
    ///
    /// # Errors
    /// Nothing is changed when these parts are not all that differs.
    pub fn merge(
        &mut self,
        theirs: &Parts,
        before: &VersionVector,
        base: &mut dyn FnMut(EntryId, &Header) -> Arc<str>,
    ) -> Result<Effects, Unmerged> {
        let seen = self.facts.seen.clone();
        if !theirs.fit(&seen) {
            return Err(Unmerged::Behind);
        }
        let (unseen_there, unseen_here) =
            (theirs.version().forked_from(&seen), seen.forked_from(theirs.version()));
        let sight = Sight {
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
        self.index = Index::of(&self.facts.entries);
        let mut effects = Effects { account: true, ..Effects::default() };
        self.forget_found(self.index.all_found(), &mut effects);
        Ok(self.effects_of(changed, effects))
    }

    /// What a merge would take away here.
    pub fn removals_by(&self, parts: &Parts) -> Removals {
        let theirs = &parts.state;
        let forked = theirs.facts.seen.forked_from(&self.facts.seen);
        let knows_theirs = self.facts.seen.covers_all(&theirs.facts.seen);
        let have_seen =
            |dot: Dot| !knows_theirs && theirs.facts.seen.covers(dot) && !forked.contains(&dot.rid());
        let is_gone = |id: &EntryId| {
            let here = self.tags(*id);
            let is_seen = |tag: &Tag| {
                have_seen(if tag.is_found() && !id.is_imported() { id.creation() } else { tag.dot })
            };
            // What a deletion hides is gone already.
            theirs.tags(*id).is_empty() && here.iter().all(is_seen) && self.place(*id, &here).is_some()
        };
        let entries = self.facts.entries.ids().filter(|id| parts.tell_of(id.as_bytes()) && is_gone(id));
        let counted = theirs.facts.removed_total.iter().map(|(replica, total)| {
            total.saturating_sub(self.facts.removed_total.get(replica).copied().unwrap_or(0))
        });
        let is_forgotten = |id: &MailboxId, ours: &Mailbox| {
            // A deletion is remembered for ever.
            let other = theirs.facts.mailboxes.get(id);
            let is_known = other.is_some_and(|other| other.is_live() || other.deletes().next().is_some());
            let seen = ours.observed_tags().into_iter().all(have_seen);
            parts.tell_of(id.as_bytes()) && ours.is_live() && !is_known && seen
        };
        let mailboxes = self.facts.mailboxes.iter().filter(|(id, ours)| is_forgotten(id, ours));
        Removals {
            entries: entries.collect(),
            // Garbage can count more than there ever was.
            counted: counted.fold(0, u64::saturating_add),
            mailboxes: mailboxes.map(|(id, _)| *id).collect(),
        }
    }

    /// Returns those that differ now, with all entries that this can hide, show or renumber.
    fn merge_mailboxes(&mut self, theirs: &Self, sight: Sight<'_>) -> Changed {
        let mut changed = Changed::default();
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
        parts: &Parts,
        sight: Sight<'_>,
        base: &mut dyn FnMut(EntryId, &Header) -> Arc<str>,
        changed: &mut BTreeSet<EntryId>,
    ) {
        let theirs = &parts.state;
        for (id, other) in theirs.facts.entries.iter() {
            self.facts.entries.get_or_insert_with(id, || {
                let (created, creation) = other.creation();
                let header = Header { base: base(id, other.header()), ..other.header().clone() };
                Entry::new(&header, created, creation)
            });
            if self.merge_entry(id, &other, theirs, sight) {
                changed.insert(id);
            }
        }
        // What they have seen and do not hold was removed: of entries that they know nothing of any more, too.
        let mut gone = Vec::new();
        for id in self.facts.entries.ids().filter(|id| parts.tell_of(id.as_bytes())) {
            let (here, there) = (self.tags(id), theirs.tags(id));
            let is_there = |tag: &Tag| there.iter().any(|known| known.dot == tag.dot);
            let removed = here.iter().filter(|tag| !is_there(tag) && !sight.keeps(tag.dot));
            gone.extend(removed.map(|tag| (id, *tag)));
        }
        for (id, tag) in gone {
            self.drop_tag(id, tag.dot, tag.mailbox);
            // Who removed it is known as long as that is not stable; then any operation that they have seen will do.
            let removed = theirs.facts.removed.get(&tag.dot).copied();
            let by = removed.map_or(tag.dot, |removed| removed.by);
            self.facts.removed.insert(tag.dot, Removed { entry: id, mailbox: tag.mailbox, by });
            changed.insert(id);
        }
        for (dot, removed) in &theirs.facts.removed {
            if self.facts.entries.contains(removed.entry) {
                self.facts.removed.entry(*dot).or_insert(*removed);
            }
        }
    }

    /// One that both hold. Returns whether it may look different.
    fn merge_entry(&mut self, id: EntryId, other: &Entry, theirs: &Self, sight: Sight<'_>) -> bool {
        let Some(ours) = self.facts.entries.get_mut(id) else { return false };
        let (before, (created, creation)) = (ours.creation(), other.creation());
        ours.join_header(other.header(), created, creation);
        let mut changed = ours.creation() != before;
        for tag in other.tags() {
            match (ours.tags().iter().find(|known| known.dot == tag.dot), tag.uid) {
                (None, _) if sight.takes(tag.dot) => {
                    ours.add_tag(*tag);
                    changed = true;
                }
                // We took it off. If we have forgotten that, it is forgotten again.
                (None, _) => {
                    let removed = Removed { entry: id, mailbox: tag.mailbox, by: tag.dot };
                    self.facts.removed.entry(tag.dot).or_insert(removed);
                    continue;
                }
                // Two histories gave one name to two moves.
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
                let id = self.facts.keywords.number(&named);
                changed |= ours.join_flag(id, flag.on, flag.stamp);
            }
        }
        changed
    }

    fn merge_registers(&mut self, parts: &Parts, sight: Sight<'_>) {
        let (ours, theirs) = (&mut self.facts, &parts.state.facts);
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
        if parts.tell_of(&Register::Scripts.id()) {
            ours.scripts.merge(&theirs.scripts, sight);
        }
        ours.deliveries.merge(&theirs.deliveries);
        ours.clock.observe(theirs.newest);
        ours.newest = ours.newest.max(theirs.newest);
        ours.deliveries.prune(ours.newest);
        ours.seen.join(&theirs.seen);
    }

    fn effects_of(&self, changed: Changed, mut effects: Effects) -> Effects {
        effects.mailboxes.extend(changed.mailboxes);
        changed.entries.into_iter().for_each(|entry| self.touch(entry, &mut effects));
        // A mailbox that is there only because entries are can have lost its last.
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
struct Changed {
    entries: BTreeSet<EntryId>,
    mailboxes: BTreeSet<MailboxId>,
}

impl Mailbox {
    fn fingerprint(&self) -> [u8; 32] {
        let mut canon = super::digest::Canon::new("roost 2026 mailbox fingerprint");
        self.digest_into(&mut canon);
        canon.finish()
    }
}
