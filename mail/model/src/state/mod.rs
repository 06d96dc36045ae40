//! The replicated state of an account: a CRDT whose value does not depend on the order in which operations
//! arrive.
//!
//! An *entry* is one instance of a message. An operation that puts an entry into a mailbox adds a *tag* to
//! it, identified by the operation's dot. A move or expunge removes only the tags that its issuer observed.
//! The latest tag that no mailbox deletion hides determines where the entry is.
//!
//! `AccountFacts` is the part that checkpoints store. `EntryIndex` is derived from it and rebuilt on load.
//!
//! Invariants:
//! - Given causal delivery (R-JR3), the state is a function of the *set* of operations applied. Equal sets
//!   give equal visible state and equal digests (I7).
//! - Applying is idempotent and total (R-OP1): no record changes the state twice, and none causes a panic.
//! - The version vector covers exactly the operations in the state, and is never stored separately from it
//!   (R-JR1, I9).
//! - An entry is placed in at most one mailbox (I2).
//! - `Effects` lists everything that may look different after an operation, here or at a site that has
//!   applied fewer operations. Its cost is proportional to that list.

mod adoptions;
mod apply;
mod conflict;
mod deliveries;
mod digest;
mod entries;
mod entry;
mod explain;
mod gc;
mod index;
mod mailbox;
mod merge;
mod packed;
mod pages;
mod partial;
pub mod ranges;
mod registers;
mod returning;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use adoptions::RepeatedAdoption;
pub use conflict::{Conflict, ConflictFinder, SettingConflict};
pub use entries::{DirtyEntries, SpilledAccountState, StateLayer};
pub use entry::{Entry, EntryPlacement};
pub use explain::{EntryExplanation, ExplainedTag};
pub use mailbox::{ClaimKind, Horizon, Mailbox, NameClaim, STRIPE_0_END};
pub use merge::{InferredRemovals, StateMergeError};
pub use partial::PartialState;
pub use registers::replaced_script_key;
pub use registers::{Home, ShownScript};

use crate::op::{Generations, MailboxPath, QualifiedUid};
use crate::{
    AccountId, Clock, ContentId, DeliveryKey, Dot, EntryId, Flag, Keyword, MailboxId, ReplicaId, SiteId,
    Stamp, SystemFlags, VersionVector,
};
use deliveries::RecentDeliveries;
use entries::Entries;
use entry::{EntryTag, KeywordInterner};
use index::EntryIndex;
use registers::{Lww, ScriptRegisters};

/// The result of applying an account's operations.
#[derive(Clone, Debug)]
pub struct AccountState {
    facts: AccountFacts,
    index: EntryIndex,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct AccountFacts {
    account: AccountId,
    seen: VersionVector,
    clock: Clock,
    /// The greatest stamp of any record. The one-hour window of `deliveries` is measured back from it.
    newest: Stamp,
    keywords: KeywordInterner,
    entries: Entries,
    /// Removed tags, kept until their removal is stable (R-GC1).
    removed: BTreeMap<Dot, RemovedTag>,
    /// The total number of removals that each replica has ever requested (R-L3G).
    removed_total: BTreeMap<ReplicaId, u64>,
    mailboxes: BTreeMap<MailboxId, Mailbox>,
    /// The mailboxes that were deleted or renamed away from each path. Their count is the path's generation
    /// (R-ID1).
    left: BTreeMap<MailboxPath, BTreeSet<MailboxId>>,
    /// For each tag reported as late, the least UID that the reporting site could still expose (R-U5).
    late: BTreeMap<(EntryId, Dot), u32>,
    home: Option<Home>,
    subscriptions: BTreeMap<String, Lww<bool>>,
    metadata: BTreeMap<String, Lww<Option<Vec<u8>>>>,
    scripts: ScriptRegisters,
    deliveries: RecentDeliveries,
}

/// A tag that was removed from its entry. `by` is the removing operation, or the tag's own dot if that is
/// unknown.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct RemovedTag {
    entry: EntryId,
    mailbox: MailboxId,
    by: Dot,
}

/// The result of applying a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The record had already been applied. Nothing changed.
    Known,
    /// Earlier operations of the same replica are missing. Nothing changed.
    Gap,
    Done(Effects),
}

/// Everything whose visible state may have changed, here or at a site that has applied fewer operations. The
/// lists are sorted and have no duplicates.
///
/// `mailboxes` lists only mailboxes whose own state changed. That can also change the visible names of their
/// children, and of mailboxes that claim the same name (V5). The caller must therefore recompute the view if
/// `mailboxes` is not empty or `account` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub entries: Vec<EntryId>,
    pub mailboxes: Vec<MailboxId>,
    /// True if the home, subscriptions, account metadata or scripts may have changed.
    pub account: bool,
}

impl AccountState {
    /// Creates an empty state whose clock issues stamps for `site`.
    pub fn new(account: AccountId, site: SiteId) -> Self {
        let facts = AccountFacts {
            account,
            seen: VersionVector::default(),
            clock: Clock::new(site),
            newest: Stamp::ZERO,
            keywords: KeywordInterner::default(),
            entries: Entries::default(),
            removed: BTreeMap::new(),
            removed_total: BTreeMap::new(),
            mailboxes: BTreeMap::new(),
            left: BTreeMap::new(),
            late: BTreeMap::new(),
            home: None,
            subscriptions: BTreeMap::new(),
            metadata: BTreeMap::new(),
            scripts: ScriptRegisters::default(),
            deliveries: RecentDeliveries::default(),
        };
        Self { facts, index: EntryIndex::default() }
    }

    pub fn account(&self) -> AccountId {
        self.facts.account
    }

    /// The version vector of the operations applied.
    pub fn version(&self) -> &VersionVector {
        &self.facts.seen
    }

    pub fn clock(&self) -> &Clock {
        &self.facts.clock
    }

    pub fn clock_mut(&mut self) -> &mut Clock {
        &mut self.facts.clock
    }

    /// Greatest stamp of any record applied.
    pub fn newest_stamp(&self) -> Stamp {
        self.facts.newest
    }

    /// The total number of removals that each replica has ever requested (R-L3G).
    pub fn removed_total(&self) -> &BTreeMap<ReplicaId, u64> {
        &self.facts.removed_total
    }
}

/// Entries.
impl AccountState {
    /// Returns an entry. A removed entry is still returned until it is garbage-collected.
    pub fn entry(&self, entry: EntryId) -> Option<Cow<'_, Entry>> {
        self.facts.entries.get(entry)
    }

    pub fn entries(&self) -> impl Iterator<Item = (EntryId, Cow<'_, Entry>)> {
        self.facts.entries.iter()
    }

    /// The number of [`Self::entries`].
    pub fn entry_count(&self) -> usize {
        self.facts.entries.len()
    }

    /// The store's names for the bodies of all entries that are in a mailbox, whether visible or not.
    pub fn placed_bases(&self) -> impl Iterator<Item = Arc<str>> {
        let placed = self.entries().filter(|(id, entry)| self.place(*id, entry.tags()).is_some());
        placed.map(|(_, entry)| Arc::clone(&entry.header().base))
    }

    /// Returns some creation dots of entries, including the latest one of each replica.
    pub fn last_creations(&self) -> impl Iterator<Item = Dot> {
        self.facts.entries.last_creations()
    }

    pub fn has_entry(&self, entry: EntryId) -> bool {
        self.facts.entries.contains(entry)
    }

    /// The live tags of an entry. Empty if the entry is unknown.
    fn tags(&self, entry: EntryId) -> Cow<'_, [EntryTag]> {
        self.facts.entries.tags(entry).unwrap_or_default()
    }

    /// Whether the entry was removed from every mailbox. An entry that is only hidden by a mailbox deletion
    /// is not removed.
    pub fn is_removed(&self, entry: EntryId) -> bool {
        self.facts.entries.tags(entry).is_some_and(|tags| tags.is_empty())
    }

    /// Like `is_removed`, but also requires that the removing operation is known. A merged state can also
    /// lack an entry because forked histories used the same dot for different operations.
    pub fn is_removed_on_request(&self, entry: EntryId) -> bool {
        let is_asked = |(tag, removed): (&Dot, &RemovedTag)| removed.entry == entry && removed.by != *tag;
        self.is_removed(entry) && self.facts.removed.iter().any(is_asked)
    }

    /// The removed entries that await garbage collection, each with the mailbox that it was last in.
    pub fn removed_entries(&self) -> BTreeMap<EntryId, MailboxId> {
        let tags = &self.facts.removed;
        let mut entries = BTreeMap::new();
        for removed in tags.values().filter(|removed| self.is_removed(removed.entry)) {
            // A move removes one tag and adds the next.
            let is_last = !tags.contains_key(&removed.by);
            if is_last || !entries.contains_key(&removed.entry) {
                entries.insert(removed.entry, removed.mailbox);
            }
        }
        entries
    }

    /// Where the entry is: its live tag with the greatest (stamp, dot) that no deletion hides (V1, V2).
    pub fn place_of(&self, entry: EntryId) -> Option<EntryPlacement> {
        self.place(entry, &self.tags(entry))
    }

    fn place(&self, id: EntryId, tags: &[EntryTag]) -> Option<EntryPlacement> {
        let tag = tags
            .iter()
            .filter(|tag| !self.is_hidden(tag.mailbox, tag.dot))
            .max_by_key(|tag| (tag.stamp, tag.dot))?;
        let current = self.facts.mailboxes.get(&tag.mailbox).and_then(Mailbox::uid_validity);
        // Ignore a UID from an earlier UIDVALIDITY (R-U10), and one that some site can no longer expose
        // (R-U5).
        let least = self.facts.late.get(&(id, tag.dot)).copied().unwrap_or(0);
        let uid = tag.uid.filter(|(validity, uid)| Some(*validity) == current && uid.get() >= least);
        Some(EntryPlacement { mailbox: tag.mailbox, tag: tag.dot, stamp: tag.stamp, uid })
    }

    fn is_hidden(&self, mailbox: MailboxId, tag: Dot) -> bool {
        self.facts.mailboxes.get(&mailbox).is_some_and(|mailbox| mailbox.hides(tag))
    }

    /// If this entry is a hidden duplicate delivery, returns the entry that is shown instead (V7).
    pub fn shown_duplicate(&self, entry: EntryId) -> Option<EntryId> {
        if !self.index.has_any_duplicates() {
            return None;
        }
        let this = self.facts.entries.get(entry)?;
        let key = this.header().delivery?;
        if !self.index.has_duplicates(key) {
            return None;
        }

        let mailbox = self.place(entry, this.tags())?.mailbox;
        // Entries recovered after a journal loss sort last: clients know the other entry, and a recovered one
        // may turn out never to have been committed.
        let order = |id: EntryId, entry: &Entry| (entry.created() == Stamp::ZERO, entry.created(), id);
        self.index
            .keyed(key)
            .filter_map(|id| Some((id, self.facts.entries.get(id)?)))
            .filter(|(id, other)| order(*id, other) < order(entry, &this))
            .filter(|(_, other)| other.header().is_same_delivery(this.header()))
            .filter(|(id, other)| {
                self.place(*id, other.tags()).is_some_and(|placement| placement.mailbox == mailbox)
            })
            .min_by_key(|(id, other)| order(*id, other))
            .map(|(id, _)| id)
    }

    /// Returns the other entries of the same delivery, in any mailbox. Removed entries are included until
    /// their removal is stable.
    pub fn duplicates_of(&self, entry: EntryId) -> Vec<EntryId> {
        let this = self.index.has_any_duplicates().then(|| self.facts.entries.get(entry));
        let Some(this) = this.flatten() else { return Vec::new() };
        let header = this.header();
        let Some(key) = header.delivery.filter(|key| self.index.has_duplicates(*key)) else {
            return Vec::new();
        };
        let is_same = |id: &EntryId| {
            let other = self.facts.entries.get(*id);
            *id != entry && other.is_some_and(|other| other.header().is_same_delivery(header))
        };
        self.index.keyed(key).filter(is_same).collect()
    }

    /// Whether the entry is still placed by the operation that created it.
    pub fn is_unmoved(&self, id: EntryId) -> bool {
        let entry = self.facts.entries.get(id);
        entry.is_some_and(|entry| {
            self.place(id, entry.tags()).is_some_and(|placement| placement.tag == entry.creation().1)
        })
    }

    /// The entries that share their delivery key with another entry.
    pub fn duplicate_candidates(&self) -> impl Iterator<Item = EntryId> {
        self.index.with_duplicates()
    }

    /// The entries shown in a mailbox (V1, V2, V7), ordered by id rather than by UID.
    pub fn entries_in(&self, mailbox: MailboxId) -> impl Iterator<Item = (EntryId, EntryPlacement)> {
        self.index.tagged(mailbox).filter_map(move |id| {
            let placement = self.place_of(id).filter(|placement| placement.mailbox == mailbox)?;
            self.shown_duplicate(id).is_none().then_some((id, placement))
        })
    }

    /// The entries hidden by deletions of a mailbox, with the UIDs that they had in it.
    pub fn hidden_in(
        &self,
        mailbox: MailboxId,
    ) -> impl Iterator<Item = (EntryId, Cow<'_, Entry>, Option<QualifiedUid>)> {
        self.index.tagged(mailbox).filter_map(move |id| {
            let entry = self.place_of(id).is_none().then(|| self.facts.entries.get(id))??;
            let here = entry.tags().iter().filter(|tag| tag.mailbox == mailbox);
            let uid = here.max_by_key(|tag| (tag.stamp, tag.dot))?.uid;
            Some((id, entry, uid))
        })
    }

    /// Whether any entry is placed in the mailbox (V4).
    pub fn has_entries(&self, mailbox: MailboxId) -> bool {
        self.index
            .tagged(mailbox)
            .any(|id| self.place_of(id).is_some_and(|placement| placement.mailbox == mailbox))
    }

    pub fn system_flags(&self, entry: EntryId) -> SystemFlags {
        self.facts.entries.get(entry).map_or(SystemFlags::NONE, |entry| entry.system_flags())
    }

    /// Keywords that are set, sorted, in the case that the account first saw.
    pub fn keywords(&self, entry: EntryId) -> Vec<Keyword> {
        self.facts.entries.get(entry).map_or_else(Vec::new, |entry| self.keywords_of(&entry))
    }

    /// Like `keywords`, for an entry obtained from this state.
    pub fn keywords_of(&self, entry: &Entry) -> Vec<Keyword> {
        let mut keywords: Vec<_> =
            entry.keyword_ids().filter_map(|id| self.facts.keywords.get(id)).cloned().collect();
        keywords.sort();
        keywords
    }

    /// Every keyword that the account has ever used, in the order in which this site first saw them.
    pub fn known_keywords(&self) -> impl Iterator<Item = &Keyword> {
        self.facts.keywords.iter()
    }

    pub fn knows_keyword(&self, keyword: &Keyword) -> bool {
        self.facts.keywords.find(&Flag::Keyword(keyword.clone())).is_some()
    }

    /// The UIDs of all live tags of the entry, including hidden and shadowed tags.
    pub fn uids_of(&self, entry: EntryId) -> impl Iterator<Item = (MailboxId, QualifiedUid)> {
        let tags = self.tags(entry);
        (0..tags.len()).filter_map(move |at| Some((tags[at].mailbox, tags[at].uid?)))
    }

    /// The live tags of an entry. An operation that moves or removes it must list them as observed.
    pub fn observed_tags(&self, entry: EntryId) -> Vec<Dot> {
        self.tags(entry).iter().map(|tag| tag.dot).collect()
    }

    /// The mailbox of a live or removed tag.
    pub fn mailbox_of_tag(&self, entry: EntryId, tag: Dot) -> Option<MailboxId> {
        let live = self.tags(entry).iter().find(|live| live.dot == tag).map(|live| live.mailbox);
        live.or_else(|| self.facts.removed.get(&tag).map(|removed| removed.mailbox))
    }

    /// Placed entries whose UID some site cannot expose any more, with their tags (R-U5).
    pub fn late_in(&self, mailbox: MailboxId) -> Vec<(EntryId, Dot)> {
        let unresolved = |entry: EntryId, tag: Dot, least: u32| {
            let placement = self.place_of(entry)?;
            let here = placement.mailbox == mailbox && placement.tag == tag;
            (here && placement.uid.is_none_or(|(_, uid)| uid.get() < least)).then_some((entry, tag))
        };
        self.facts.late.iter().filter_map(|((entry, tag), least)| unresolved(*entry, *tag, *least)).collect()
    }

    /// Returns the entry that an earlier attempt at this delivery created within the last hour (L-CM2). It
    /// may have been expunged since.
    pub fn delivered(&self, key: DeliveryKey, content: ContentId) -> Option<EntryId> {
        self.facts.deliveries.find(key, content)
    }
}

#[cfg(test)]
impl AccountState {
    /// Drops an entry without a trace, to simulate a bug.
    fn lose(&mut self, entry: EntryId) {
        self.facts.entries.remove(entry);
        self.index = EntryIndex::of(&self.facts.entries);
    }
}

/// Mailboxes and the account's registers.
impl AccountState {
    /// Returns a live or deleted mailbox, or `None` if no operation has referred to it.
    pub fn mailbox(&self, mailbox: MailboxId) -> Option<&Mailbox> {
        self.facts.mailboxes.get(&mailbox)
    }

    pub fn mailboxes(&self) -> impl Iterator<Item = (MailboxId, &Mailbox)> {
        self.facts.mailboxes.iter().map(|(id, mailbox)| (*id, mailbox))
    }

    pub fn inbox(&self) -> MailboxId {
        MailboxId::derive(self.facts.account, None, "INBOX", 0)
    }

    /// How many mailboxes were removed or renamed away from this path (R-ID1). INBOX stays at 0 (R-ID2).
    pub fn next_generation(&self, path: &MailboxPath) -> u32 {
        if path.parent.is_none() && path.level == "INBOX" {
            return 0;
        }
        self.facts.left.get(path).map_or(0, |left| u32::try_from(left.len()).unwrap_or(u32::MAX))
    }

    /// Every path that was ever vacated, with its generation.
    pub fn generations(&self) -> Generations {
        self.facts.left.keys().map(|path| (path.clone(), self.next_generation(path))).collect()
    }

    /// The id that a CREATE of this path would assign now. Any site that has applied the same operations
    /// derives the same id (R-ID1).
    pub fn mailbox_id_for(&self, path: &MailboxPath) -> MailboxId {
        let generation = self.next_generation(path);
        MailboxId::derive(self.facts.account, path.parent, &path.level, generation)
    }

    pub fn home(&self) -> Option<Home> {
        self.facts.home
    }

    /// The subscribed names, including those of mailboxes that do not exist.
    pub fn subscriptions(&self) -> impl Iterator<Item = &str> {
        self.stamped_subscriptions().map(|(name, _)| name)
    }

    /// The subscribed names, each with the time of its subscription.
    pub fn stamped_subscriptions(&self) -> impl Iterator<Item = (&str, Stamp)> {
        self.facts
            .subscriptions
            .iter()
            .filter(|(_, on)| *on.get())
            .map(|(name, on)| (name.as_str(), on.stamp()))
    }

    pub fn has_had_subscription(&self, name: &str) -> bool {
        self.facts.subscriptions.contains_key(name)
    }

    pub fn is_subscribed(&self, name: &str) -> bool {
        self.facts.subscriptions.get(name).is_some_and(|on| *on.get())
    }

    /// Metadata of the account itself (RFC 5464).
    pub fn metadata(&self) -> impl Iterator<Item = (&str, &[u8])> {
        registers::present(&self.facts.metadata)
    }

    pub fn metadata_value(&self, key: &str) -> Option<&[u8]> {
        self.facts.metadata.get(key)?.get().as_deref()
    }

    /// When a key of the account's metadata was last set or removed.
    pub fn metadata_stamp(&self, key: &str) -> Option<Stamp> {
        self.facts.metadata.get(key).map(Lww::stamp)
    }

    /// When a script was last activated, or all were deactivated.
    pub fn activation_stamp(&self) -> Option<Stamp> {
        self.facts.scripts.activation().map(Lww::stamp)
    }

    /// The visible Sieve scripts, including conflict copies (conflict table row 36).
    pub fn scripts(&self) -> Vec<ShownScript> {
        self.facts.scripts.shown()
    }

    /// The script name that was activated last. The script may not exist, in which case delivery keeps the
    /// mail and raises an alarm (conflict table row 38).
    pub fn active_script(&self) -> Option<&str> {
        self.facts.scripts.active()
    }
}

impl Serialize for AccountState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.facts.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AccountState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StateLayer::deserialize(deserializer).map(Self::from)
    }
}
