//! A sorted map from `N`-octet keys to byte strings, stored in pages that can be [evicted from
//! memory](crate::spill).
//!
//! Invariants:
//! - The map behaves the same whether or not its pages are in memory.
//! - A clone shares the pages, and does not see later changes.
//! - No page is empty. No page exceeds [`PAGE_BYTES_MAX`] unless it has a single row.
//! - A change rewrites one page.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::packing::PackedReader;
use crate::spill::{EvictionSweep, Extent, Page, PageRows, PageSlot, Pageable, Spill};

const PAGE_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, Default)]
pub struct PagedMap<const N: usize> {
    /// The pages with their row counts, keyed by the last key in each page.
    pages: BTreeMap<[u8; N], (PageSlot<MapPage<N>>, usize)>,
    len: usize,
}

/// The locations of a map's pages in a spill.
#[derive(Debug, Serialize, Deserialize)]
pub struct SpilledMap {
    /// The last key of each page, concatenated.
    keys: Vec<u8>,
    pages: Vec<(u16, Extent)>,
}

/// A key with its value.
pub struct Row<const N: usize> {
    page: Arc<MapPage<N>>,
    at: usize,
}

impl<const N: usize> Row<N> {
    pub fn key(&self) -> [u8; N] {
        self.page.keys[self.at]
    }

    pub fn value(&self) -> &[u8] {
        self.page.value(self.at)
    }
}

#[derive(Clone, Default)]
struct MapPage<const N: usize> {
    /// Ascending.
    keys: Vec<[u8; N]>,
    /// For each key, the end offset of its value in `values`.
    ends: Vec<u32>,
    values: Vec<u8>,
}

impl<const N: usize> MapPage<N> {
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    fn value(&self, at: usize) -> &[u8] {
        &self.values[self.start(at)..self.start(at + 1)]
    }

    fn octets(&self) -> usize {
        self.keys.len() * (N + size_of::<u32>()) + self.values.len()
    }

    fn insert(&mut self, at: usize, key: [u8; N], value: &[u8]) {
        let start = self.start(at);
        let end = self.values.len();
        // Grow by an eighth, so that reallocation is infrequent and little capacity is wasted.
        if self.values.capacity() < end + value.len() {
            self.values.reserve_exact(value.len() + end / 8);
        }

        self.values.extend_from_slice(value);
        self.values.copy_within(start..end, start + value.len());
        self.values[start..start + value.len()].copy_from_slice(value);

        self.keys.insert(at, key);
        self.ends.insert(at, start as u32);
        for end in &mut self.ends[at..] {
            *end += value.len() as u32;
        }
    }

    fn remove(&mut self, at: usize) {
        let length = self.values.drain(self.start(at)..self.start(at + 1)).len();
        self.keys.remove(at);
        self.ends.remove(at);
        for end in &mut self.ends[at..] {
            *end -= length as u32;
        }
    }

    /// Copies a range of rows into a new page without spare capacity.
    fn copy_range(&self, from: usize, to: usize) -> Self {
        let start = self.start(from);
        Self {
            keys: self.keys[from..to].to_vec(),
            ends: self.ends[from..to].iter().map(|end| end - start as u32).collect(),
            values: self.values[start..self.start(to)].to_vec(),
        }
    }
}

impl<const N: usize> Page for MapPage<N> {
    fn write(&self) -> Vec<u8> {
        let mut octets = Vec::with_capacity(self.octets());
        octets.extend_from_slice(self.keys.as_flattened());
        for end in &self.ends {
            octets.extend_from_slice(&end.to_le_bytes());
        }
        octets.extend_from_slice(&self.values);
        octets
    }

    fn read(octets: &[u8], count: usize) -> Self {
        let mut from = PackedReader(octets);
        let keys = (0..count).map(|_| from.array()).collect();
        let ends = (0..count).map(|_| u32::from_le_bytes(from.array())).collect();
        Self { keys, ends, values: from.0.to_vec() }
    }
}

fn rows<const N: usize>(last: &[u8; N], count: usize) -> PageRows<'_> {
    PageRows { last, count }
}

impl<const N: usize> PagedMap<N> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &[u8; N]) -> Option<Row<N>> {
        let (last, (slot, count)) = self.pages.range(*key..).next()?;
        let page = slot.get(rows(last, *count));
        page.keys.binary_search(key).ok().map(|at| Row { page, at })
    }

    /// Iterates in ascending order, starting at `key`. Pages read from the spill are not cached.
    pub fn from(&self, key: [u8; N]) -> impl Iterator<Item = Row<N>> {
        self.pages.range(key..).flat_map(move |(last, (slot, count))| {
            let page = slot.get_uncached(rows(last, *count));
            (page.keys.partition_point(|has| *has < key)..*count)
                .map(move |at| Row { page: Arc::clone(&page), at })
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = Row<N>> {
        self.from([0; N])
    }

    /// Returns the greatest key that is less than or equal to `key`.
    pub fn up_to(&self, key: [u8; N]) -> Option<[u8; N]> {
        let within = self.pages.range(key..).next().and_then(|(last, (slot, count))| {
            let keys = &slot.get_uncached(rows(last, *count)).keys;
            keys[..keys.partition_point(|has| *has <= key)].last().copied()
        });
        within.or_else(|| self.pages.range(..key).next_back().map(|(last, _)| *last))
    }

    pub fn insert(&mut self, key: [u8; N], value: &[u8]) {
        // Leave the page untouched if the value is the same, so that it need not be spilled again.
        if self.get(&key).is_some_and(|row| row.value() == value) {
            return;
        }

        let last =
            self.pages.range(key..).next().or_else(|| self.pages.last_key_value()).map(|(last, _)| *last);
        let mut page = last.and_then(|last| self.take(last)).unwrap_or_default();
        let found = page.keys.binary_search(&key);
        let (Ok(at) | Err(at)) = found;
        if found.is_ok() {
            page.remove(at);
        }
        page.insert(at, key, value);

        // When appending, split just before the new key, so that insertion in order produces full pages.
        let cut = if at + 1 == page.keys.len() { at } else { page.keys.len() / 2 };
        self.put(page, cut);
    }

    pub fn remove(&mut self, key: &[u8; N]) {
        let found = self.get(key).and_then(|row| Some((row.at, *row.page.keys.last()?)));
        if let Some((at, mut page)) = found.and_then(|(at, last)| Some((at, self.take(last)?))) {
            page.remove(at);
            self.put(page, at);
        }
    }

    fn take(&mut self, last: [u8; N]) -> Option<MapPage<N>> {
        let (slot, count) = self.pages.remove(&last)?;
        self.len -= count;
        Some(slot.take(rows(&last, count)))
    }

    /// Stores a page, splitting it at row `cut` if it is too large.
    fn put(&mut self, page: MapPage<N>, cut: usize) {
        let count = page.keys.len();
        if count > 1 && page.octets() > PAGE_BYTES_MAX {
            let cut = cut.clamp(1, count - 1);
            self.put(page.copy_range(0, cut), cut / 2);
            self.put(page.copy_range(cut, count), (count - cut) / 2);
        } else if let Some(last) = page.keys.last().copied() {
            self.len += count;
            self.pages.insert(last, (PageSlot::of(page), count));
        }
    }

    /// Writes every page that the spill does not have yet. Returns `None` if the spill is out of space.
    pub fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<SpilledMap> {
        let copy = |(last, (slot, count)): (_, &(PageSlot<_>, usize))| {
            Some((u16::try_from(*count).ok()?, slot.copy_to(spill, rows(last, *count))?))
        };
        let pages = self.pages.iter().map(copy).collect::<Option<_>>()?;
        Some(SpilledMap { keys: self.pages.keys().flatten().copied().collect(), pages })
    }

    /// Opens a map that `copy_to` wrote, without loading any page.
    pub fn from_spill(spill: &Arc<dyn Spill>, SpilledMap { keys, pages }: &SpilledMap) -> Self {
        let page = |(last, (count, at)): (&[u8; N], &(u16, Extent))| {
            (*last, (PageSlot::from_spill(spill, *at), usize::from(*count)))
        };
        let pages: BTreeMap<_, _> = keys.as_chunks().0.iter().zip(pages).map(page).collect();
        Self { len: pages.values().map(|(_, count)| count).sum(), pages }
    }
}

/// Fills a new map. While the keys ascend, that costs a fraction of [`PagedMap::insert`].
#[derive(Default)]
pub struct MapBuilder<const N: usize> {
    map: PagedMap<N>,
    /// The rows above all keys of `map`.
    page: MapPage<N>,
}

impl<const N: usize> MapBuilder<N> {
    pub fn insert(&mut self, key: [u8; N], value: &[u8]) {
        let last = self.page.keys.last().or_else(|| self.map.pages.keys().next_back());
        if last.is_some_and(|last| key <= *last) {
            self.end_page();
            return self.map.insert(key, value);
        }

        if self.page.octets() + N + size_of::<u32>() + value.len() > PAGE_BYTES_MAX {
            self.end_page();
        }
        self.page.keys.push(key);
        self.page.values.extend_from_slice(value);
        self.page.ends.push(self.page.values.len() as u32);
    }

    pub fn finish(mut self) -> PagedMap<N> {
        self.end_page();
        self.map
    }

    fn end_page(&mut self) {
        self.map.put(self.page.copy_range(0, self.page.keys.len()), 0);
        self.page.keys.clear();
        self.page.ends.clear();
        self.page.values.clear();
    }
}

impl<const N: usize> Pageable for PagedMap<N> {
    fn sweep(&self, sweep: &mut EvictionSweep) {
        for (slot, _) in self.pages.values() {
            slot.sweep(sweep);
        }
    }

    fn pages_of(&self, PageRows { last, count }: PageRows<'_>) -> Vec<Vec<u8>> {
        let Some(last) = <[u8; N]>::try_from(last).ok().filter(|last| self.get(last).is_some()) else {
            return Vec::new();
        };

        let before = |key: &[u8; N]| self.up_to(predecessor(*key)?);
        let first = std::iter::successors(Some(last), before).take(count).last().unwrap_or(last);

        let mut page = MapPage::default();
        for (at, row) in self.from(first).take(count).enumerate() {
            page.insert(at, row.key(), row.value());
        }
        vec![page.write()]
    }
}

/// Returns the key immediately before `key`, or `None` for the least key.
pub(crate) fn predecessor<const N: usize>(mut key: [u8; N]) -> Option<[u8; N]> {
    let at = key.iter().rposition(|octet| *octet > 0)?;
    key[at] -= 1;
    key[at + 1..].fill(u8::MAX);
    Some(key)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use proptest::prelude::*;

    use super::*;

    /// A spill that checks each page it reads against the page rebuilt from the map as it was when spilled.
    #[derive(Default)]
    struct VerifyingSpill {
        pages: Mutex<Vec<(Vec<u8>, PagedMap<2>)>>,
        copied: Mutex<PagedMap<2>>,
    }

    impl Spill for VerifyingSpill {
        fn write(&self, octets: &[u8]) -> Option<Extent> {
            let mut pages = self.pages.lock();
            pages.push((octets.to_vec(), self.copied.lock().clone()));
            Some(Extent { offset: pages.len() as u64 - 1, ..Extent::default() })
        }

        fn read(&self, at: Extent, rows: PageRows<'_>) -> Vec<u8> {
            let (octets, copied) = self.pages.lock()[at.offset as usize].clone();
            assert_eq!(copied.pages_of(rows), std::slice::from_ref(&octets));
            octets
        }
    }

    fn all(paged: &PagedMap<2>) -> BTreeMap<[u8; 2], Vec<u8>> {
        let rows: Vec<_> = paged.iter().map(|row| (row.key(), row.value().to_vec())).collect();
        assert!(rows.is_sorted() && rows.len() == paged.len());
        rows.into_iter().collect()
    }

    #[test]
    fn keys_that_come_in_order_fill_their_pages() {
        let mut paged = PagedMap::default();
        (0..10_000u16).for_each(|key| paged.insert(key.to_be_bytes(), &[7; 122]));
        assert_eq!(paged.pages.len(), 10_000usize.div_ceil(PAGE_BYTES_MAX / 128));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn a_builder_accepts_keys_in_any_order(
            runs in prop::collection::vec((0..600u16, 1..150u16, prop_oneof![0..300usize, Just(9000)]), 1..8),
        ) {
            let mut builder = MapBuilder::default();
            let mut plain = BTreeMap::new();
            for (first, count, length) in runs {
                for key in (first..first + count).map(u16::to_be_bytes) {
                    builder.insert(key, &vec![key[1]; length]);
                    plain.insert(key, vec![key[1]; length]);
                }
            }
            prop_assert_eq!(all(&builder.finish()), plain);
        }

        #[test]
        fn a_paged_map_matches_a_plain_map_across_eviction(
            steps in prop::collection::vec((0..5u8, 0..600u16, 1..150u16, prop_oneof![9 => 0..300usize, 1 => Just(9000)]), 1..30),
        ) {
            let (mut paged, mut plain, checked) = (PagedMap::default(), BTreeMap::new(), Arc::new(VerifyingSpill::default()));
            let spill = Arc::clone(&checked) as Arc<dyn Spill>;
            for (what, first, count, length) in steps {
                let (before, was) = (paged.clone(), plain.clone());
                for key in (0..count).map(|at| ((first + at * u16::from(1 + what % 2)) % 600).to_be_bytes()) {
                    if what == 2 {
                        paged.remove(&key);
                        plain.remove(&key);
                    } else {
                        paged.insert(key, &vec![key[1]; length]);
                        plain.insert(key, vec![key[1]; length]);
                    }
                }
                if what > 2 {
                    let mut copied = PagedMap::default();
                    plain.iter().for_each(|(key, value)| copied.insert(*key, value));
                    *checked.copied.lock() = copied;
                    let spilled = paged.copy_to(&spill).unwrap();
                    match what {
                        3 => (0..2).for_each(|_| paged.sweep(&mut EvictionSweep::default())),
                        _ => paged = PagedMap::from_spill(&spill, &spilled),
                    }
                }
                prop_assert_eq!((all(&paged), all(&before)), (plain.clone(), was));
                for key in (0..600u16).step_by(7).map(u16::to_be_bytes) {
                    prop_assert_eq!(paged.up_to(key), plain.range(..=key).next_back().map(|(key, _)| *key));
                    prop_assert_eq!(paged.get(&key).map(|row| row.value().to_vec()), plain.get(&key).cloned());
                }
            }
        }
    }
}
