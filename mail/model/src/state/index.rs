//! What is derived from the entries: who has a tag in a mailbox, who came by the same delivery, who was found after a loss.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::Tag;
use super::pages::Pages;
use crate::{DeliveryKey, Dot, EntryId, MailboxId};

#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    tagged: BTreeMap<MailboxId, BTreeSet<EntryId>>,
    /// Some entry of each delivery key, and the others where there are any: nearly every key has one.
    first: BTreeMap<DeliveryKey, EntryId>,
    more: BTreeMap<DeliveryKey, Vec<EntryId>>,
    /// Those that may have a tag which ends when their creation is known.
    found: BTreeSet<EntryId>,
}

impl Index {
    /// Its trees are made at once, which fills their nodes: entry by entry they would be half empty.
    pub(super) fn of(entries: &Pages) -> Self {
        let mut index = Self::default();
        let (mut tagged, mut keys) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (id, (tags, delivery)) in entries.fronts() {
            tags.iter().for_each(|tag| tagged.entry(tag.mailbox).or_default().push(id));
            keys.extend(delivery.map(|key| (key, id)));
            if tags.iter().any(Tag::is_found) {
                index.add_found(id);
            }
        }
        index.tagged =
            tagged.into_iter().map(|(mailbox, ids)| (mailbox, ids.into_iter().collect())).collect();
        keys.sort_unstable();
        keys.dedup_by(|(key, id), (first, _)| {
            let is_another = key == first;
            if is_another {
                index.more.entry(*key).or_default().push(*id);
            }
            is_another
        });
        index.first = keys.into_iter().collect();
        index
    }

    pub(super) fn add_found(&mut self, entry: EntryId) {
        // Of what was taken over from another server nobody knows the creation.
        if entry.creation() != Dot::unpack(1) {
            self.found.insert(entry);
        }
    }

    /// Those that this operation may have created.
    pub(super) fn found_of(&self, creation: Dot) -> impl Iterator<Item = EntryId> {
        let all = EntryId::new(creation, 0)..=EntryId::new(creation, u64::MAX);
        self.found.range(all).copied()
    }

    pub(super) fn all_found(&self) -> Vec<EntryId> {
        self.found.iter().copied().collect()
    }

    /// False: it is none of them.
    pub(super) fn take_found(&mut self, entry: EntryId) -> bool {
        self.found.remove(&entry)
    }

    /// Entries with a live tag in the mailbox, hidden and shadowed ones too.
    pub(super) fn tagged(&self, mailbox: MailboxId) -> impl Iterator<Item = EntryId> {
        self.tagged.get(&mailbox).into_iter().flatten().copied()
    }

    pub(super) fn has_any_twins(&self) -> bool {
        !self.more.is_empty()
    }

    pub(super) fn has_twins(&self, key: DeliveryKey) -> bool {
        self.more.contains_key(&key)
    }

    /// Entries of one delivery key.
    pub(super) fn keyed(&self, key: DeliveryKey) -> impl Iterator<Item = EntryId> {
        self.first.get(&key).into_iter().chain(self.more.get(&key).into_iter().flatten()).copied()
    }

    /// Entries of every delivery key that has several.
    pub(super) fn with_twins(&self) -> impl Iterator<Item = EntryId> {
        self.more.keys().flat_map(|key| self.keyed(*key))
    }

    pub(super) fn add_tag(&mut self, mailbox: MailboxId, entry: EntryId) {
        self.tagged.entry(mailbox).or_default().insert(entry);
    }

    pub(super) fn remove_tag(&mut self, mailbox: MailboxId, entry: EntryId) {
        if let Some(entries) = self.tagged.get_mut(&mailbox) {
            entries.remove(&entry);
            if entries.is_empty() {
                self.tagged.remove(&mailbox);
            }
        }
    }

    pub(super) fn add_key(&mut self, key: Option<DeliveryKey>, entry: EntryId) {
        let Some(key) = key else { return };
        if *self.first.entry(key).or_insert(entry) != entry {
            let more = self.more.entry(key).or_default();
            if !more.contains(&entry) {
                more.push(entry);
            }
        }
    }

    pub(super) fn remove_key(&mut self, key: Option<DeliveryKey>, entry: EntryId) {
        let Some(key) = key else { return };
        let mut more = self.more.remove(&key).unwrap_or_default();
        more.retain(|other| *other != entry);
        if self.first.get(&key) == Some(&entry) {
            match more.pop() {
                Some(other) => self.first.insert(key, other),
                None => self.first.remove(&key),
            };
        }
        if !more.is_empty() {
            self.more.insert(key, more);
        }
    }
}
