//! Entries by id: the few that were changed last as they are, all others [packed](super::packed), in pages.
//!
//! Invariants
//! - It behaves as a sorted map, whichever way an entry is held.
//! - No page is empty, none has more than [`PAGE_MAX`] entries or any spare room; a change costs a page at most.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use super::entry::{Entry, Tag};
use super::packed::Packer;
use crate::packing::Unpacking;
use crate::{DeliveryKey, EntryId};

/// Entries of one page at most.
const PAGE_MAX: usize = 64;
/// So many changes gather before they are packed: an operation changes an entry several times, and the next one its neighbour.
const LOOSE_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    /// Each by the last id in it.
    pages: BTreeMap<EntryId, Page>,
    /// These count instead of what pages have. `None`: it is gone.
    loose: BTreeMap<EntryId, Option<Entry>>,
    packer: Packer,
    len: usize,
}

#[derive(Clone, Debug)]
struct Page {
    /// Ascending, each with where its octets end.
    ids: Box<[(EntryId, u32)]>,
    octets: Box<[u8]>,
}

/// An entry as it is held.
enum Held<'a> {
    Loose(&'a Entry),
    Packed(&'a [u8]),
}

impl Page {
    fn of(entries: &[(EntryId, &[u8])]) -> Self {
        let mut octets = Vec::with_capacity(entries.iter().map(|(_, packed)| packed.len()).sum());
        let ids = entries.iter().map(|(id, packed)| {
            octets.extend_from_slice(packed);
            (*id, octets.len() as u32)
        });
        Self { ids: ids.collect(), octets: octets.into() }
    }

    fn at(&self, at: usize) -> (EntryId, &[u8]) {
        let (from, (id, to)) = (at.checked_sub(1).map_or(0, |before| self.ids[before].1), self.ids[at]);
        (id, &self.octets[from as usize..to as usize])
    }

    fn iter(&self) -> impl Iterator<Item = (EntryId, &[u8])> {
        (0..self.ids.len()).map(|at| self.at(at))
    }
}

fn packed(pages: &BTreeMap<EntryId, Page>, id: EntryId) -> Option<&[u8]> {
    let (_, page) = pages.range(id..).next()?;
    Some(page.at(page.ids.binary_search_by_key(&id, |(id, _)| *id).ok()?).1)
}

/// Two lists that ascend by id as one. The newer one counts, and says by `None` what is gone.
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
        Some(self.whole(id, &self.held(id)?))
    }

    /// Those of one entry, for less than all of it.
    pub(super) fn tags(&self, id: EntryId) -> Option<Cow<'_, [Tag]>> {
        Some(self.front(id, &self.held(id)?).0)
    }

    /// The tags and the delivery key of each, ascending by id.
    pub(super) fn fronts(&self) -> impl Iterator<Item = (EntryId, (Cow<'_, [Tag]>, Option<DeliveryKey>))> {
        self.all_held().map(|(id, held)| (id, self.front(id, &held)))
    }

    /// Ascending by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, Cow<'_, Entry>)> {
        self.all_held().map(|(id, held)| (id, self.whole(id, &held)))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.all_held().map(|(id, _)| id)
    }

    fn held(&self, id: EntryId) -> Option<Held<'_>> {
        match self.loose.get(&id) {
            Some(loose) => loose.as_ref().map(Held::Loose),
            None => packed(&self.pages, id).map(Held::Packed),
        }
    }

    fn all_held(&self) -> impl Iterator<Item = (EntryId, Held<'_>)> {
        let packed = self.pages.values().flat_map(Page::iter).map(|(id, packed)| (id, Held::Packed(packed)));
        overlaid(packed, self.loose.iter().map(|(id, loose)| (*id, loose.as_ref().map(Held::Loose))))
    }

    fn front<'a>(&self, id: EntryId, held: &Held<'a>) -> (Cow<'a, [Tag]>, Option<DeliveryKey>) {
        match held {
            Held::Loose(entry) => (Cow::Borrowed(entry.tags()), entry.header().delivery),
            Held::Packed(packed) => {
                let front = self.packer.front(id, &mut Unpacking(packed));
                (Cow::Owned(front.tags), front.delivery)
            }
        }
    }

    fn whole<'a>(&self, id: EntryId, held: &Held<'a>) -> Cow<'a, Entry> {
        match held {
            Held::Loose(entry) => Cow::Borrowed(entry),
            Held::Packed(packed) => Cow::Owned(self.packer.unpack(id, packed)),
        }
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
                slot.insert(packed(&self.pages, id).map(|packed| self.packer.unpack(id, packed)))
            }
        }
    }

    /// Puts all that is loose into pages.
    fn pack(&mut self) {
        let mut octets = Vec::with_capacity(LOOSE_MAX * 128);
        let loose = std::mem::take(&mut self.loose).into_iter().map(|(id, entry)| {
            let from = octets.len();
            (id, entry.map(|entry| self.packer.pack(id, &entry, &mut octets)).map(|()| from..octets.len()))
        });
        let loose: Vec<_> = loose.collect();
        let mut loose =
            loose.into_iter().map(|(id, range)| (id, range.map(|range| &octets[range]))).peekable();
        while let Some((first, _)) = loose.peek() {
            // What comes after all pages goes into the last.
            let last = self.pages.last_key_value().map(|(last, _)| *last);
            let own = self.pages.range(*first..).next().map(|(key, _)| *key).filter(|key| Some(*key) != last);
            let page = own.or(last).and_then(|key| self.pages.remove(&key));
            let changes = std::iter::from_fn(|| loose.next_if(|(id, _)| own.is_none_or(|own| *id <= own)));
            let entries: Vec<_> = overlaid(page.iter().flat_map(Page::iter), changes).collect();
            let pieces = entries.len().div_ceil(PAGE_MAX).max(1);
            for piece in entries.chunks(entries.len().div_ceil(pieces).max(1)) {
                self.pages.extend(piece.last().map(|(last, _)| (*last, Page::of(piece))));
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
    use crate::{ContentId, Dot, MailboxId, MessageId, Stamp, Uid, UidValidity};

    fn id(number: u16) -> EntryId {
        EntryId::new(Dot::unpack(1 + u64::from(number)), 7)
    }

    /// As a delivery makes it, and a client that has read it a minute later.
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
        let of_page =
            |page: &Page| size_of::<(EntryId, Page)>() + size_of_val(&*page.ids) + page.octets.len();
        let each = pages.pages.values().map(of_page).sum::<usize>() / pages.len();
        assert!((80..=100).contains(&each) && pages.loose.len() <= LOOSE_MAX, "{each}");
    }

    proptest! {
        #[test]
        fn any_entry_is_unpacked_as_it_was(entry in any_entry(), id in any::<[u8; 16]>()) {
            let (id, mut packer, mut octets) = (EntryId::from_bytes(id), Packer::default(), Vec::new());
            for entry in [usual(id, 1), entry] {
                octets.clear();
                packer.pack(id, &entry, &mut octets);
                prop_assert_eq!(packer.unpack(id, &octets), entry);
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
                prop_assert!(pages.pages.values().all(|page| (1..=PAGE_MAX).contains(&page.ids.len())));
            }
        }
    }
}
