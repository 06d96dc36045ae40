//! A map of entries by id. The few most recently changed entries are held unpacked ("loose"). All others are
//! [packed] into [pages](crate::paged).
//!
//! Invariants:
//! - It behaves as a sorted map, whichever form an entry is in.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use super::entry::{Entry, EntryTag};
use super::packed;
use crate::packing::PackedReader;
use crate::paged::{PagedMap, Row, predecessor};
use crate::{DeliveryKey, Dot, EntryId};

/// The number of changed entries that are buffered before packing. It covers one operation, whose entries are read
/// again for the views.
const LOOSE_MAX: usize = 1024;
/// The number that may stay buffered between operations.
const IDLE_LOOSE_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct EntryPages {
    pub(super) packed: PagedMap<{ EntryId::BYTES }>,
    /// Unpacked entries, which override those in the pages. `None` marks a removed entry.
    loose: BTreeMap<EntryId, Option<Entry>>,
    len: usize,
}

/// A reference to an entry in either form.
enum EntryRepr<'a> {
    Loose(&'a Entry),
    Packed(Row<{ EntryId::BYTES }>),
}

impl<'a> EntryRepr<'a> {
    fn prefix(self, id: EntryId) -> (Cow<'a, [EntryTag]>, Option<DeliveryKey>) {
        match self {
            Self::Loose(entry) => (Cow::Borrowed(entry.tags()), entry.header().delivery),
            Self::Packed(row) => {
                let front = packed::unpack_prefix(id, &mut PackedReader(row.value()));
                (Cow::Owned(front.tags), front.delivery)
            }
        }
    }

    fn into_entry(self, id: EntryId) -> Cow<'a, Entry> {
        match self {
            Self::Loose(entry) => Cow::Borrowed(entry),
            Self::Packed(row) => Cow::Owned(packed::unpack(id, row.value())),
        }
    }
}

impl From<PagedMap<{ EntryId::BYTES }>> for EntryPages {
    fn from(packed: PagedMap<{ EntryId::BYTES }>) -> Self {
        Self { len: packed.len(), packed, loose: BTreeMap::new() }
    }
}

/// Merges two iterators that are sorted by id. Items in `newer` override those in `older`, and `None` removes
/// one.
fn overlaid<T>(
    older: impl Iterator<Item = (EntryId, T)>,
    newer: impl Iterator<Item = (EntryId, Option<T>)>,
) -> impl Iterator<Item = (EntryId, T)> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    std::iter::from_fn(move || {
        loop {
            let is_next = |(id, _): &(EntryId, Option<T>)| older.peek().is_none_or(|(old, _)| id <= old);
            let Some((id, new)) = newer.next_if(is_next) else { return older.next() };
            older.next_if(|(old, _)| *old == id);
            if let Some(new) = new {
                return Some((id, new));
            }
        }
    })
}

/// Reading.
impl EntryPages {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.lookup(id).is_some()
    }

    pub(super) fn get(&self, id: EntryId) -> Option<Cow<'_, Entry>> {
        Some(self.lookup(id)?.into_entry(id))
    }

    /// Returns an entry's tags without unpacking the whole entry.
    pub(super) fn tags(&self, id: EntryId) -> Option<Cow<'_, [EntryTag]>> {
        Some(self.lookup(id)?.prefix(id).0)
    }

    /// The tags and the delivery key of each entry, in id order.
    pub(super) fn prefixes(
        &self,
    ) -> impl Iterator<Item = (EntryId, (Cow<'_, [EntryTag]>, Option<DeliveryKey>))> {
        self.iter_raw().map(|(id, held)| (id, held.prefix(id)))
    }

    /// Ascending by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, Cow<'_, Entry>)> {
        self.iter_raw().map(|(id, held)| (id, held.into_entry(id)))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.iter_raw().map(|(id, _)| id)
    }

    /// Returns some creation dots of entries, including the latest one of each replica. Reads one page per
    /// replica.
    pub(super) fn last_creations(&self) -> impl Iterator<Item = Dot> {
        let of_replica_before = |id: &[u8; EntryId::BYTES]| {
            let (replica, _) = EntryId::from_bytes(*id).creation().parts();
            self.packed.up_to(predecessor(*EntryId::new(Dot::from_parts(replica, 0), 0).as_bytes())?)
        };
        let packed = std::iter::successors(self.packed.up_to([u8::MAX; EntryId::BYTES]), of_replica_before);
        let loose = self.loose.iter().filter(|(_, entry)| entry.is_some()).map(|(id, _)| *id);
        packed.map(EntryId::from_bytes).chain(loose).map(EntryId::creation)
    }

    fn lookup(&self, id: EntryId) -> Option<EntryRepr<'_>> {
        match self.loose.get(&id) {
            Some(loose) => loose.as_ref().map(EntryRepr::Loose),
            None => self.packed.get(id.as_bytes()).map(EntryRepr::Packed),
        }
    }

    fn iter_raw(&self) -> impl Iterator<Item = (EntryId, EntryRepr<'_>)> {
        let packed = self.packed.iter().map(|row| (EntryId::from_bytes(row.key()), EntryRepr::Packed(row)));
        overlaid(packed, self.loose.iter().map(|(id, loose)| (*id, loose.as_ref().map(EntryRepr::Loose))))
    }
}

/// Changing.
impl EntryPages {
    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.unpacked_mut(id).as_mut()
    }

    pub(super) fn get_or_insert_with(&mut self, id: EntryId, new: impl FnOnce() -> Entry) -> &mut Entry {
        self.len += usize::from(self.unpacked_mut(id).is_none());
        self.loose.entry(id).or_default().get_or_insert_with(new)
    }

    pub(super) fn insert(&mut self, id: EntryId, entry: Entry) {
        self.len += usize::from(self.unpacked_mut(id).replace(entry).is_none());
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        let gone = self.unpacked_mut(id).take();
        self.len -= usize::from(gone.is_some());
        gone
    }

    fn unpacked_mut(&mut self, id: EntryId) -> &mut Option<Entry> {
        if self.loose.len() >= LOOSE_MAX && !self.loose.contains_key(&id) {
            self.pack();
        }
        match self.loose.entry(id) {
            Slot::Occupied(loose) => loose.into_mut(),
            Slot::Vacant(slot) => {
                slot.insert(self.packed.get(id.as_bytes()).map(|row| packed::unpack(id, row.value())))
            }
        }
    }

    pub(super) fn pack_if_many(&mut self) {
        if self.loose.len() > IDLE_LOOSE_MAX {
            self.pack();
        }
    }

    /// Packs all loose entries into the pages.
    pub(super) fn pack(&mut self) {
        let mut octets = Vec::new();
        let mut name = Vec::new();
        for (id, entry) in std::mem::take(&mut self.loose) {
            match entry {
                Some(entry) => {
                    packed::pack(id, &entry, &mut name, &mut octets);
                    self.packed.insert(*id.as_bytes(), &octets);
                }
                None => self.packed.remove(id.as_bytes()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::entry::{FlagId, FlagRegister};
    use super::*;
    use crate::op::EntryHeader;
    use crate::{ContentId, MailboxId, MessageId, Stamp, Uid, UidValidity};

    fn id(number: u16) -> EntryId {
        EntryId::new(Dot::unpack(1 + u64::from(number)), 7)
    }

    /// A typical entry: delivered, and marked as read a minute later.
    fn typical(id: EntryId, size: u64) -> Entry {
        let (created, uid) =
            (Stamp::from_u64(62_000_000_000 << 12), UidValidity::new(999).zip(Uid::new(70_000)));
        let date = i64::try_from(created.unix_ms() / 1000).unwrap();
        let header = EntryHeader {
            message: MessageId::from_bytes(*id.as_bytes()),
            content: ContentId::of(b""),
            size,
            wire_size: size + 100,
            internal_date: date,
            save_date: date,
            base: "".into(),
            delivery: Some(DeliveryKey(u64::MAX)),
            uidl: None,
        };
        let tag =
            EntryTag { dot: id.creation(), mailbox: MailboxId::from_bytes([1; 16]), stamp: created, uid };
        let seen = FlagRegister { id: FlagId(0), on: true, stamp: Stamp::from_u64(62_000_060_000 << 12) };
        Entry::from_parts(header, (created, id.creation()), vec![tag], vec![seen])
    }

    fn any_dot() -> impl Strategy<Value = Dot> {
        any::<(u32, u64)>().prop_map(|(replica, seq)| Dot::from_parts(replica, seq))
    }

    fn any_entry() -> impl Strategy<Value = Entry> {
        let tag = (any_dot(), 0..3u8, any::<u64>(), 0..3u32, 1..=u32::MAX).prop_map(
            |(dot, mailbox, stamp, validity, uid)| {
                let uid = UidValidity::new(validity).zip(Uid::new(uid));
                EntryTag { dot, mailbox: MailboxId::from_bytes([mailbox; 16]), stamp: Stamp(stamp), uid }
            },
        );
        let flag = any::<(u32, bool, u64)>().prop_map(|(id, on, stamp)| FlagRegister {
            id: FlagId(id),
            on,
            stamp: Stamp(stamp),
        });
        let header = any::<([u8; 16], [u8; 32], [u64; 2], [i64; 2], String, Option<u64>, Option<String>)>()
            .prop_map(
                |(message, content, [size, wire_size], [internal_date, save_date], base, key, uidl)| {
                    EntryHeader {
                        message: MessageId::from_bytes(message),
                        content: ContentId::from_bytes(content),
                        size,
                        wire_size,
                        internal_date,
                        save_date,
                        base: base.into(),
                        delivery: key.map(DeliveryKey),
                        uidl: uidl.map(Into::into),
                    }
                },
            );
        let lists = (prop::collection::vec(tag, 0..3), prop::collection::vec(flag, 0..3));
        (header, any::<u64>(), any_dot(), lists).prop_map(|(header, created, creation, (tags, flags))| {
            Entry::from_parts(header, (Stamp(created), creation), tags, flags)
        })
    }

    #[test]
    fn a_typical_entry_packs_into_a_hundred_octets_plus_its_file_name() {
        let mut pages = EntryPages::default();
        (0..10_000).for_each(|number| pages.insert(id(number), typical(id(number), 20_000)));
        assert!(pages.loose.len() <= LOOSE_MAX);

        pages.pack();
        let each = pages.packed.iter().map(|row| row.value().len()).sum::<usize>() / pages.len();
        assert!((80..=100).contains(&each), "{each}");
    }

    #[test]
    fn the_last_creation_of_each_replica_is_found_without_a_full_scan() {
        let mut pages = EntryPages::default();
        for (replica, seq) in
            (1..4).flat_map(|replica| (1..=500 * u64::from(replica)).map(move |seq| (replica, seq)))
        {
            let id = EntryId::new(Dot::from_parts(replica, seq), 7);
            pages.insert(id, typical(id, 1));
        }
        pages.pack();
        assert!(pages.last_creations().map(Dot::parts).eq([(3, 1500), (2, 1000), (1, 500)]));
    }

    proptest! {
        #[test]
        fn any_entry_round_trips(entry in any_entry(), id in any::<[u8; 16]>()) {
            let (id, mut name, mut octets) = (EntryId::from_bytes(id), Vec::new(), Vec::new());
            for entry in [typical(id, 1), entry] {
                packed::pack(id, &entry, &mut name, &mut octets);
                prop_assert_eq!(packed::unpack(id, &octets), entry);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn pages_hold_what_a_plain_map_would(steps in prop::collection::vec((0..5u8, 0..600u16, 1..150u16), 1..40)) {
            let (mut pages, mut plain) = (EntryPages::default(), BTreeMap::new());
            for (size, (what, first, count)) in (0..).zip(steps) {
                for id in (0..count).map(|at| id((first + at * u16::from(1 + what % 2)) % 600)) {
                    match what {
                        0 | 1 => {
                            pages.insert(id, typical(id, size));
                            plain.insert(id, typical(id, size));
                        }
                        2 => prop_assert_eq!(pages.remove(id), plain.remove(&id)),
                        3 => {
                            let both = pages.get_mut(id).into_iter().chain(plain.get_mut(&id));
                            both.for_each(|entry| entry.set_base("elsewhere"));
                        }
                        _ => prop_assert_eq!(
                            pages.get_or_insert_with(id, || typical(id, size)),
                            plain.entry(id).or_insert_with(|| typical(id, size))
                        ),
                    }
                }
                pages.pack_if_many();
                prop_assert!(pages.loose.len() <= IDLE_LOOSE_MAX);
                prop_assert_eq!(pages.len(), plain.len());
                prop_assert!(pages.iter().eq(plain.iter().map(|(id, entry)| (*id, Cow::Borrowed(entry)))));
                for id in (0..600).map(id) {
                    prop_assert_eq!(pages.get(id), plain.get(&id).map(Cow::Borrowed));
                }
            }
        }
    }
}
