//! Indexes derived from the entries: by mailbox, by delivery key, and the entries recovered after a journal
//! loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::entry::EntryTag;
use super::pages::EntryPages;
use crate::paged::{self, MapBuilder, PagedMap};
use crate::spill::{Pageable, Spill};
use crate::{DeliveryKey, Dot, EntryId, MailboxId};

const KEYED_BYTES: usize = size_of::<DeliveryKey>() + EntryId::BYTES;

#[derive(Clone, Debug, Default)]
pub(super) struct EntryIndex {
    tagged: BTreeMap<MailboxId, PagedMap<{ EntryId::BYTES }>>,
    /// The set of (short delivery key, entry id) pairs.
    keyed: PagedMap<KEYED_BYTES>,
    /// The delivery keys that have more than one entry. These are rare.
    duplicated: BTreeSet<DeliveryKey>,
    /// Recovered entries that may have a provisional tag, which is dropped when their creating operation
    /// becomes known.
    found: BTreeSet<EntryId>,
}

/// An index whose pages are in a spill.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SpilledEntryIndex {
    tagged: BTreeMap<MailboxId, paged::SpilledMap>,
    keyed: paged::SpilledMap,
    twinned: BTreeSet<DeliveryKey>,
    found: BTreeSet<EntryId>,
}

fn pair(key: DeliveryKey, entry: EntryId) -> [u8; KEYED_BYTES] {
    let mut pair = [0; KEYED_BYTES];
    let (front, back) = pair.split_at_mut(size_of::<DeliveryKey>());
    front.copy_from_slice(&key.0.to_be_bytes());
    back.copy_from_slice(entry.as_bytes());
    pair
}

impl EntryIndex {
    /// Builds the index. Keys are inserted in order, which produces full pages.
    pub(super) fn of(entries: &EntryPages) -> Self {
        let mut index = Self::default();
        let mut tagged: BTreeMap<_, MapBuilder<_>> = BTreeMap::new();
        let mut keys = Vec::new();
        for (id, (tags, delivery)) in entries.prefixes() {
            for tag in tags.iter() {
                tagged.entry(tag.mailbox).or_default().insert(*id.as_bytes(), &[]);
            }
            keys.extend(delivery.map(|key| (key.short(), id)));
            if tags.iter().any(EntryTag::is_recovered) {
                index.add_recovered(id);
            }
        }

        index.tagged = tagged.into_iter().map(|(mailbox, entries)| (mailbox, entries.finish())).collect();

        keys.sort_unstable();
        let mut keyed = MapBuilder::default();
        for same in keys.chunk_by(|(one, _), (other, _)| one == other) {
            for (key, id) in same {
                keyed.insert(pair(*key, *id), &[]);
            }
            index.duplicated.extend(same.get(1).map(|(key, _)| key));
        }
        index.keyed = keyed.finish();
        index
    }

    pub(super) fn add_recovered(&mut self, entry: EntryId) {
        if !entry.is_imported() {
            self.found.insert(entry);
        }
    }

    /// The recovered entries whose id contains this creation dot.
    pub(super) fn recovered_with_dot(&self, creation: Dot) -> impl Iterator<Item = EntryId> {
        let all = EntryId::new(creation, 0)..=EntryId::new(creation, u64::MAX);
        self.found.range(all).copied()
    }

    pub(super) fn all_recovered(&self) -> Vec<EntryId> {
        self.found.iter().copied().collect()
    }

    /// Removes an entry from the recovered set. Returns false if it was not in the set.
    pub(super) fn take_recovered(&mut self, entry: EntryId) -> bool {
        self.found.remove(&entry)
    }

    /// Entries with a live tag in the mailbox, hidden and shadowed ones too.
    pub(super) fn tagged(&self, mailbox: MailboxId) -> impl Iterator<Item = EntryId> {
        self.tagged
            .get(&mailbox)
            .into_iter()
            .flat_map(PagedMap::iter)
            .map(|row| EntryId::from_bytes(row.key()))
    }

    pub(super) fn has_any_duplicates(&self) -> bool {
        !self.duplicated.is_empty()
    }

    pub(super) fn has_duplicates(&self, key: DeliveryKey) -> bool {
        self.duplicated.contains(&key.short())
    }

    /// Entries of one delivery key.
    pub(super) fn keyed(&self, key: DeliveryKey) -> impl Iterator<Item = EntryId> {
        let key = key.short();
        let all = self.keyed.from(pair(key, EntryId::from_bytes([0; EntryId::BYTES]))).map(|row| row.key());
        all.map_while(move |pair| pair.strip_prefix(&key.0.to_be_bytes())?.try_into().ok())
            .map(EntryId::from_bytes)
    }

    /// The entries that share their delivery key with another entry.
    pub(super) fn with_duplicates(&self) -> impl Iterator<Item = EntryId> {
        self.duplicated.iter().flat_map(|key| self.keyed(*key))
    }

    pub(super) fn add_tag(&mut self, mailbox: MailboxId, entry: EntryId) {
        self.tagged.entry(mailbox).or_default().insert(*entry.as_bytes(), &[]);
    }

    pub(super) fn remove_tag(&mut self, mailbox: MailboxId, entry: EntryId) {
        if let Some(entries) = self.tagged.get_mut(&mailbox) {
            entries.remove(entry.as_bytes());
            if entries.is_empty() {
                self.tagged.remove(&mailbox);
            }
        }
    }

    pub(super) fn add_key(&mut self, key: Option<DeliveryKey>, entry: EntryId) {
        let Some(key) = key.map(DeliveryKey::short) else { return };
        self.keyed.insert(pair(key, entry), &[]);
        if self.keyed(key).nth(1).is_some() {
            self.duplicated.insert(key);
        }
    }

    pub(super) fn remove_key(&mut self, key: Option<DeliveryKey>, entry: EntryId) {
        let Some(key) = key.map(DeliveryKey::short) else { return };
        self.keyed.remove(&pair(key, entry));
        if self.has_duplicates(key) && self.keyed(key).nth(1).is_none() {
            self.duplicated.remove(&key);
        }
    }

    pub(super) fn maps(&self) -> impl Iterator<Item = &dyn Pageable> {
        self.tagged.values().map(|tagged| tagged as &dyn Pageable).chain([&self.keyed as &dyn Pageable])
    }

    pub(super) fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<SpilledEntryIndex> {
        let tagged = self.tagged.iter().map(|(mailbox, tagged)| Some((*mailbox, tagged.copy_to(spill)?)));
        let tagged = tagged.collect::<Option<_>>()?;
        let keyed = self.keyed.copy_to(spill)?;
        Some(SpilledEntryIndex { tagged, keyed, twinned: self.duplicated.clone(), found: self.found.clone() })
    }

    pub(super) fn from_spill(
        spill: &Arc<dyn Spill>,
        SpilledEntryIndex { tagged, keyed, twinned: duplicated, found }: SpilledEntryIndex,
    ) -> Self {
        let tagged =
            tagged.iter().map(|(mailbox, tagged)| (*mailbox, PagedMap::from_spill(spill, tagged))).collect();
        Self { tagged, keyed: PagedMap::from_spill(spill, &keyed), duplicated, found }
    }
}
