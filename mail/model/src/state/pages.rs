//! A map of entries by id. The few most recently changed entries are held unpacked ("loose"). All others are
//! [packed] into [pages](crate::paged).
//!
//! Invariants:
//! - It behaves as a sorted map, whichever form an entry is in.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use super::entry::{Entry, Tag};
use super::packed;
use crate::packing::Unpacking;
use crate::paged::{Paged, Row, less};
use crate::{DeliveryKey, Dot, EntryId};

/// The number of changed entries that are buffered before packing. One operation changes an entry several
/// times.
const LOOSE_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    pub(super) packed: Paged<{ EntryId::BYTES }>,
    /// Unpacked entries, which override those in the pages. `None` marks a removed entry.
    loose: BTreeMap<EntryId, Option<Entry>>,
    len: usize,
}

/// A reference to an entry in either form.
enum Held<'a> {
    Loose(&'a Entry),
    Packed(Row<{ EntryId::BYTES }>),
}

impl<'a> Held<'a> {
    fn front(self, id: EntryId) -> (Cow<'a, [Tag]>, Option<DeliveryKey>) {
        match self {
            Self::Loose(entry) => (Cow::Borrowed(entry.tags()), entry.header().delivery),
            Self::Packed(row) => {
                let front = packed::front(id, &mut Unpacking(row.value()));
                (Cow::Owned(front.tags), front.delivery)
            }
        }
    }

    fn whole(self, id: EntryId) -> Cow<'a, Entry> {
        match self {
            Self::Loose(entry) => Cow::Borrowed(entry),
            Self::Packed(row) => Cow::Owned(packed::unpack(id, row.value())),
        }
    }
}

impl From<Paged<{ EntryId::BYTES }>> for Pages {
    fn from(packed: Paged<{ EntryId::BYTES }>) -> Self {
        Self { len: packed.len(), packed, loose: BTreeMap::new() }
    }
}

/// Merges two iterators that are sorted by id. Items in `newer` override those in `older`, and `None` removes
/// one.
fn overlaid<T>(
    older: impl Iterator<Item = (EntryId, T)>,
    newer: impl Iterator<Item = (EntryId, Option<T>)>,
) -> impl Iterator<Item = (EntryId, T)> {
    let (mut older, mut newer) = (older.peekable(), newer.peekable());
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
impl Pages {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.held(id).is_some()
    }

    pub(super) fn get(&self, id: EntryId) -> Option<Cow<'_, Entry>> {
        Some(self.held(id)?.whole(id))
    }

    /// Returns an entry's tags without unpacking the whole entry.
    pub(super) fn tags(&self, id: EntryId) -> Option<Cow<'_, [Tag]>> {
        Some(self.held(id)?.front(id).0)
    }

    /// The tags and the delivery key of each entry, in id order.
    pub(super) fn fronts(&self) -> impl Iterator<Item = (EntryId, (Cow<'_, [Tag]>, Option<DeliveryKey>))> {
        self.all_held().map(|(id, held)| (id, held.front(id)))
    }

    /// Ascending by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, Cow<'_, Entry>)> {
        self.all_held().map(|(id, held)| (id, held.whole(id)))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.all_held().map(|(id, _)| id)
    }

    /// Returns some creation dots of entries, including the latest one of each replica. Reads one page per
    /// replica.
    pub(super) fn last_creations(&self) -> impl Iterator<Item = Dot> {
        let of_replica_before = |id: &[u8; EntryId::BYTES]| {
            let (replica, _) = EntryId::from_bytes(*id).creation().parts();
            self.packed.up_to(less(*EntryId::new(Dot::from_parts(replica, 0), 0).as_bytes())?)
        };
        let packed = std::iter::successors(self.packed.up_to([u8::MAX; EntryId::BYTES]), of_replica_before);
        let loose = self.loose.iter().filter(|(_, entry)| entry.is_some()).map(|(id, _)| *id);
        packed.map(EntryId::from_bytes).chain(loose).map(EntryId::creation)
    }

    fn held(&self, id: EntryId) -> Option<Held<'_>> {
        match self.loose.get(&id) {
            Some(loose) => loose.as_ref().map(Held::Loose),
            None => self.packed.get(id.as_bytes()).map(Held::Packed),
        }
    }

    fn all_held(&self) -> impl Iterator<Item = (EntryId, Held<'_>)> {
        let packed = self.packed.iter().map(|row| (EntryId::from_bytes(row.key()), Held::Packed(row)));
        overlaid(packed, self.loose.iter().map(|(id, loose)| (*id, loose.as_ref().map(Held::Loose))))
    }
}

/// Changing.
impl Pages {
    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.loosen(id).as_mut()
    }

    pub(super) fn get_or_insert_with(&mut self, id: EntryId, new: impl FnOnce() -> Entry) -> &mut Entry {
        self.len += usize::from(self.loosen(id).is_none());
        self.loose.entry(id).or_default().get_or_insert_with(new)
    }

    pub(super) fn insert(&mut self, id: EntryId, entry: Entry) {
        self.len += usize::from(self.loosen(id).replace(entry).is_none());
    }

    pub(super) fn remove(&mut self, id: EntryId) -> Option<Entry> {
        let gone = self.loosen(id).take();
        self.len -= usize::from(gone.is_some());
        gone
    }

    fn loosen(&mut self, id: EntryId) -> &mut Option<Entry> {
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

    /// Packs all loose entries into the pages.
    pub(super) fn pack(&mut self) {
        let (mut octets, mut name) = (Vec::new(), Vec::new());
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
    use crate::op::Header;
    use crate::{ContentId, MailboxId, MessageId, Stamp, Uid, UidValidity};

    fn id(number: u16) -> EntryId {
        EntryId::new(Dot::unpack(1 + u64::from(number)), 7)
    }

    /// A typical entry: delivered, and marked as read a minute later.
    fn usual(id: EntryId, size: u64) -> Entry {
        let (created, uid) =
            (Stamp::from_u64(62_000_000_000 << 12), UidValidity::new(999).zip(Uid::new(70_000)));
        let date = i64::try_from(created.unix_ms() / 1000).unwrap();
        let header = Header {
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
        let tag = Tag { dot: id.creation(), mailbox: MailboxId::from_bytes([1; 16]), stamp: created, uid };
        let seen = FlagRegister { id: FlagId(0), on: true, stamp: Stamp::from_u64(62_000_060_000 << 12) };
        Entry::whole(header, (created, id.creation()), vec![tag], vec![seen])
    }

    fn any_dot() -> impl Strategy<Value = Dot> {
        any::<(u32, u64)>().prop_map(|(replica, seq)| Dot::from_parts(replica, seq))
    }

    fn any_entry() -> impl Strategy<Value = Entry> {
        let tag = (any_dot(), 0..3u8, any::<u64>(), 0..3u32, 1..=u32::MAX).prop_map(
            |(dot, mailbox, stamp, validity, uid)| {
                let uid = UidValidity::new(validity).zip(Uid::new(uid));
                Tag { dot, mailbox: MailboxId::from_bytes([mailbox; 16]), stamp: Stamp(stamp), uid }
            },
        );
        let flag = any::<(u32, bool, u64)>().prop_map(|(id, on, stamp)| FlagRegister {
            id: FlagId(id),
            on,
            stamp: Stamp(stamp),
        });
        let header = any::<([u8; 16], [u8; 32], [u64; 2], [i64; 2], String, Option<u64>, Option<String>)>()
            .prop_map(
                |(message, content, [size, wire_size], [internal_date, save_date], base, key, uidl)| Header {
                    message: MessageId::from_bytes(message),
                    content: ContentId::from_bytes(content),
                    size,
                    wire_size,
                    internal_date,
                    save_date,
                    base: base.into(),
                    delivery: key.map(DeliveryKey),
                    uidl: uidl.map(Into::into),
                },
            );
        let lists = (prop::collection::vec(tag, 0..3), prop::collection::vec(flag, 0..3));
        (header, any::<u64>(), any_dot(), lists).prop_map(|(header, created, creation, (tags, flags))| {
            Entry::whole(header, (Stamp(created), creation), tags, flags)
        })
    }

    #[test]
    fn a_usual_entry_takes_a_hundred_octets_beside_the_name_of_its_file() {
        let mut pages = Pages::default();
        (0..10_000).for_each(|number| pages.insert(id(number), usual(id(number), 20_000)));
        let each = pages.packed.iter().map(|row| row.value().len()).sum::<usize>() / pages.len();
        assert!((80..=100).contains(&each) && pages.loose.len() <= LOOSE_MAX, "{each}");
    }

    #[test]
    fn the_last_creation_of_each_replica_is_found_without_going_through_all() {
        let mut pages = Pages::default();
        for (replica, seq) in
            (1..4).flat_map(|replica| (1..=500 * u64::from(replica)).map(move |seq| (replica, seq)))
        {
            let id = EntryId::new(Dot::from_parts(replica, seq), 7);
            pages.insert(id, usual(id, 1));
        }
        pages.pack();
        assert!(pages.last_creations().map(Dot::parts).eq([(3, 1500), (2, 1000), (1, 500)]));
    }

    proptest! {
        #[test]
        fn any_entry_is_unpacked_as_it_was(entry in any_entry(), id in any::<[u8; 16]>()) {
            let (id, mut name, mut octets) = (EntryId::from_bytes(id), Vec::new(), Vec::new());
            for entry in [usual(id, 1), entry] {
                packed::pack(id, &entry, &mut name, &mut octets);
                prop_assert_eq!(packed::unpack(id, &octets), entry);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn pages_hold_what_a_plain_map_would(steps in prop::collection::vec((0..5u8, 0..600u16, 1..150u16), 1..40)) {
            let (mut pages, mut plain) = (Pages::default(), BTreeMap::new());
            for (size, (what, first, count)) in (0..).zip(steps) {
                for id in (0..count).map(|at| id((first + at * u16::from(1 + what % 2)) % 600)) {
                    match what {
                        0 | 1 => {
                            pages.insert(id, usual(id, size));
                            plain.insert(id, usual(id, size));
                        }
                        2 => prop_assert_eq!(pages.remove(id), plain.remove(&id)),
                        3 => {
                            let both = pages.get_mut(id).into_iter().chain(plain.get_mut(&id));
                            both.for_each(|entry| entry.put_bytes("elsewhere"));
                        }
                        _ => prop_assert_eq!(
                            pages.get_or_insert_with(id, || usual(id, size)),
                            plain.entry(id).or_insert_with(|| usual(id, size))
                        ),
                    }
                }
                prop_assert_eq!(pages.len(), plain.len());
                prop_assert!(pages.iter().eq(plain.iter().map(|(id, entry)| (*id, Cow::Borrowed(entry)))));
                for id in (0..600).map(id) {
                    prop_assert_eq!(pages.get(id), plain.get(&id).map(Cow::Borrowed));
                }
            }
        }
    }
}
