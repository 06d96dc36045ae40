//! The entries of an account, with change tracking so that an incremental checkpoint only stores the changed
//! ones.
//!
//! Invariants:
//! - Every mutable access to an entry marks it as changed.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::pages::EntryPages;
use super::{AccountFacts, AccountState, Entry, EntryIndex, index, packed};
use crate::EntryId;
use crate::paged::{self, MapBuilder, PagedMap};
use crate::spill::{Pageable, Spill};

/// The entries that may have changed. Becomes `None` when there are too many to be worth tracking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirtyEntries(Option<BTreeSet<EntryId>>);

impl Default for DirtyEntries {
    fn default() -> Self {
        Self(Some(BTreeSet::new()))
    }
}

impl DirtyEntries {
    /// Tracking stops when more than one entry in this many has changed.
    pub const SHARE: usize = 4;

    /// Marks an entry as changed. `of` is the total number of entries.
    pub fn mark(&mut self, entry: EntryId, of: usize) {
        self.0.take_if(|some| {
            some.insert(entry);
            some.len() > of / Self::SHARE
        });
    }

    /// Returns the changed entries, or `None` if there were too many to track.
    pub fn into_tracked(self) -> Option<BTreeSet<EntryId>> {
        self.0
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    all: EntryPages,
    touched: DirtyEntries,
}

impl Deref for Entries {
    type Target = EntryPages;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Entries {
    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.touched.mark(id, self.all.len());
        self.all.get_mut(id)
    }

    pub(super) fn get_or_insert_with(&mut self, id: EntryId, new: impl FnOnce() -> Entry) -> &mut Entry {
        self.touched.mark(id, self.all.len());
        self.all.get_or_insert_with(id, new)
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        self.touched.mark(id, self.all.len());
        self.all.remove(id)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&EntryId) -> bool) {
        self.touched = DirtyEntries(None);
        let gone: Vec<_> = self.all.ids().filter(|id| !is_kept(id)).collect();
        for id in gone {
            self.all.remove(id);
        }
    }
}

/// A state as stored in a checkpoint, with all of its entries or a subset. A serialized [`AccountState`] can
/// be read as a layer that has all of them.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateLayer(AccountFacts);

impl StateLayer {
    /// Applies a newer layer on top of this one. The result is `newer` plus this layer's entries that are not
    /// in `changed`. `newer` must contain every changed entry that still exists.
    pub fn overlay(mut self, mut newer: Self, changed: &BTreeSet<EntryId>) -> Self {
        let all = &mut self.0.entries.all;
        for entry in changed {
            all.remove(*entry);
        }
        for (id, entry) in newer.0.entries.iter() {
            all.insert(id, entry.into_owned());
        }
        all.pack_if_many();
        newer.0.entries = self.0.entries;
        newer
    }
}

impl From<StateLayer> for AccountState {
    fn from(StateLayer(mut facts): StateLayer) -> Self {
        facts.deliveries.rebuild();
        let index = EntryIndex::of(&facts.entries);
        Self { facts, index }
    }
}

impl AccountState {
    /// Returns the entries that may have changed since the last call, or since the state was loaded. Also
    /// packs pending changes, so that the pages match the coming checkpoint.
    pub fn take_dirty(&mut self) -> DirtyEntries {
        self.facts.entries.all.pack();
        std::mem::take(&mut self.facts.entries.touched)
    }

    /// Frees the memory that a large change has taken. Call it once its entries have been read.
    pub fn end_change(&mut self) {
        self.facts.entries.all.pack_if_many();
    }

    /// Returns a copy of the state with only these entries. The other entries add no cost, and `self` is left
    /// unchanged.
    pub fn layer(&mut self, entries: &BTreeSet<EntryId>) -> StateLayer {
        let all = std::mem::take(&mut self.facts.entries);
        let mut layer = self.facts.clone();
        for id in entries {
            if let Some(entry) = all.get(*id) {
                layer.entries.all.insert(*id, entry.into_owned());
            }
        }
        self.facts.entries = all;
        StateLayer(layer)
    }
}

/// The locations of a state's entries and index in a spill.
#[derive(Debug, Serialize, Deserialize)]
pub struct SpilledAccountState {
    entries: paged::SpilledMap,
    index: index::SpilledEntryIndex,
}

/// Paging.
impl AccountState {
    pub fn maps(&self) -> impl Iterator<Item = &dyn Pageable> {
        self.index.maps().chain([&self.facts.entries.all.packed as &dyn Pageable])
    }

    /// Writes every page that the spill does not have yet. Returns `None` if the spill is out of space.
    pub fn copy_to(&mut self, spill: &Arc<dyn Spill>) -> Option<SpilledAccountState> {
        self.facts.entries.all.pack();
        Some(SpilledAccountState {
            entries: self.facts.entries.all.packed.copy_to(spill)?,
            index: self.index.copy_to(spill)?,
        })
    }

    /// Opens a state from its spilled pages and a [layer](Self::layer) without entries. No page is loaded.
    pub fn from_spill(
        spill: &Arc<dyn Spill>,
        StateLayer(mut facts): StateLayer,
        SpilledAccountState { entries, index }: SpilledAccountState,
    ) -> Self {
        facts.deliveries.rebuild();
        facts.entries.all = PagedMap::from_spill(spill, &entries).into();
        Self { facts, index: EntryIndex::from_spill(spill, index) }
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        for (id, entry) in self.iter() {
            map.serialize_entry(&id, &entry)?;
        }
        map.end()
    }
}

/// Packs the entries while reading them. Holding them all unpacked would take several times the memory.
impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EntriesVisitor;
        impl<'de> Visitor<'de> for EntriesVisitor {
            type Value = Entries;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of entries")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Entries, A::Error> {
                let mut pages = MapBuilder::default();
                let mut octets = Vec::new();
                let mut name = Vec::new();
                while let Some((id, entry)) = map.next_entry()? {
                    packed::pack(id, &entry, &mut name, &mut octets);
                    pages.insert(*id.as_bytes(), &octets);
                }
                Ok(Entries { all: pages.finish().into(), touched: DirtyEntries::default() })
            }
        }
        deserializer.deserialize_map(EntriesVisitor)
    }
}
