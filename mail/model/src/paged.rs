//! A sorted map from `N`-octet keys to byte strings, stored in pages that can be [evicted from
//! memory](crate::spill).
//!
//! Invariants:
//! - The map behaves the same whether or not its pages are in memory.
//! - A clone shares the pages, and does not see later changes.
//! - No page is empty. No page exceeds [`PAGE_BYTES_MAX`] unless it has a single row.
//! - A change rewrites one page.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::packing::PackedReader;
use crate::spill::{EvictionSweep, Extent, Page, PageRows, PageSlot, Pageable, Spill};

const PAGE_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Debug, Default)]
pub struct PagedMap<const N: usize> {
    /// Ascending. Pages come and go far less often than they are searched, so a tree would cost more.
    pages: Vec<IndexedPage<N>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct IndexedPage<const N: usize> {
    last: [u8; N],
    count: usize,
    slot: PageSlot<MapPage<N>>,
}

impl<const N: usize> IndexedPage<N> {
    fn rows(&self) -> PageRows<'_> {
        PageRows { last: &self.last, count: self.count }
    }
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
        self.keys.insert(at, key);
        self.ends.insert(at, self.start(at) as u32);
        self.set_value(at, value);
    }

    fn remove(&mut self, at: usize) {
        self.set_value(at, &[]);
        self.keys.remove(at);
        self.ends.remove(at);
    }

    fn set_value(&mut self, at: usize, value: &[u8]) {
        let start = self.start(at);
        let old_end = self.start(at + 1);
        let new_end = start + value.len();

        if new_end != old_end {
            let old_length = self.values.len();
            let new_length = old_length - old_end + new_end;
            // Grow by an eighth, so that reallocation is infrequent and little capacity is wasted.
            if self.values.capacity() < new_length {
                self.values.reserve_exact(new_length - old_length + old_length / 8);
            }

            self.values.resize(old_length.max(new_length), 0);
            self.values.copy_within(old_end..old_length, new_end);
            self.values.truncate(new_length);
            for end in &mut self.ends[at..] {
                *end = *end - old_end as u32 + new_end as u32;
            }
        }
        self.values[start..new_end].copy_from_slice(value);
    }

    /// Appends the page to `pages`, split at row `cut` if it is too large. An empty page is dropped.
    fn push_to(self, pages: &mut Vec<IndexedPage<N>>, cut: usize) {
        let count = self.keys.len();
        if count > 1 && self.octets() > PAGE_BYTES_MAX {
            let cut = cut.clamp(1, count - 1);
            self.copy_range(0, cut).push_to(pages, cut / 2);
            self.copy_range(cut, count).push_to(pages, (count - cut) / 2);
        } else if let Some(last) = self.keys.last().copied() {
            pages.push(IndexedPage { last, count, slot: PageSlot::of(self) });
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

impl<const N: usize> PagedMap<N> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &[u8; N]) -> Option<Row<N>> {
        let indexed = self.pages.get(self.position(key))?;
        let page = indexed.slot.get(indexed.rows());
        page.keys.binary_search(key).ok().map(|at| Row { page, at })
    }

    /// Iterates in ascending order, starting at `key`. Pages read from the spill are not cached.
    pub fn from(&self, key: [u8; N]) -> impl Iterator<Item = Row<N>> {
        self.pages[self.position(&key)..].iter().flat_map(move |indexed| {
            let page = indexed.slot.get_uncached(indexed.rows());
            let (Ok(first) | Err(first)) = page.keys.binary_search(&key);
            (first..indexed.count).map(move |at| Row { page: Arc::clone(&page), at })
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = Row<N>> {
        self.from([0; N])
    }

    /// Returns the greatest key that is less than or equal to `key`.
    pub fn up_to(&self, key: [u8; N]) -> Option<[u8; N]> {
        let (below, rest) = self.pages.split_at(self.position(&key));
        let within = rest.first().and_then(|indexed| {
            let keys = &indexed.slot.get_uncached(indexed.rows()).keys;
            keys[..keys.partition_point(|has| *has <= key)].last().copied()
        });
        within.or_else(|| Some(below.last()?.last))
    }

    pub fn insert(&mut self, key: [u8; N], value: &[u8]) {
        if self.pages.is_empty() {
            self.pages.push(IndexedPage { last: key, count: 0, slot: PageSlot::of(MapPage::default()) });
        }

        let position = self.position(&key).min(self.pages.len() - 1);
        let indexed = &self.pages[position];
        let page = indexed.slot.get(indexed.rows());
        let found = page.keys.binary_search(&key);
        // Leave the page untouched if the value is the same, so that it need not be spilled again.
        if found.is_ok_and(|at| page.value(at) == value) {
            return;
        }
        drop(page);

        let (Ok(at) | Err(at)) = found;
        self.edit(position, at, |page| match found {
            Ok(_) => page.set_value(at, value),
            Err(_) => page.insert(at, key, value),
        });
    }

    pub fn remove(&mut self, key: &[u8; N]) {
        if let Some(at) = self.get(key).map(|row| row.at) {
            self.edit(self.position(key), at, |page| page.remove(at));
        }
    }

    /// The position of the first page whose last key is not below `key`.
    fn position(&self, key: &[u8; N]) -> usize {
        self.pages.partition_point(|indexed| indexed.last < *key)
    }

    /// Changes row `at` of a page, and then splits or drops that page if necessary.
    fn edit(&mut self, position: usize, at: usize, change: impl FnOnce(&mut MapPage<N>)) {
        let IndexedPage { last, count, slot } = &mut self.pages[position];
        let page = slot.get_mut(PageRows { last, count: *count });
        change(page);
        self.len = self.len - *count + page.keys.len();
        *count = page.keys.len();

        match page.keys.last() {
            Some(key) if page.octets() <= PAGE_BYTES_MAX => *last = *key,
            Some(_) | None => {
                // When appending, split just before the new key, so that insertion in order produces full pages.
                let cut = if at + 1 == *count { at } else { *count / 2 };
                let mut pieces = Vec::new();
                std::mem::take(page).push_to(&mut pieces, cut);
                self.pages.splice(position..=position, pieces);
            }
        }
    }

    /// Writes every page that the spill does not have yet. Returns `None` if the spill is out of space.
    pub fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<SpilledMap> {
        let copy = |indexed: &IndexedPage<N>| {
            Some((u16::try_from(indexed.count).ok()?, indexed.slot.copy_to(spill, indexed.rows())?))
        };
        let pages = self.pages.iter().map(copy).collect::<Option<_>>()?;
        Some(SpilledMap { keys: self.pages.iter().flat_map(|indexed| indexed.last).collect(), pages })
    }

    /// Opens a map that `copy_to` wrote, without loading any page.
    pub fn from_spill(spill: &Arc<dyn Spill>, SpilledMap { keys, pages }: &SpilledMap) -> Self {
        let page = |(last, (count, at)): (&[u8; N], &(u16, Extent))| IndexedPage {
            last: *last,
            count: usize::from(*count),
            slot: PageSlot::from_spill(spill, *at),
        };
        let pages: Vec<_> = keys.as_chunks().0.iter().zip(pages).map(page).collect();
        Self { len: pages.iter().map(|indexed| indexed.count).sum(), pages }
    }
}

/// Fills a map. While the keys ascend, that costs a fraction of [`PagedMap::insert`].
#[derive(Default)]
pub struct MapBuilder<const N: usize> {
    map: PagedMap<N>,
    /// The rows above all keys of `map`.
    page: MapPage<N>,
}

impl<const N: usize> From<PagedMap<N>> for MapBuilder<N> {
    fn from(map: PagedMap<N>) -> Self {
        Self { map, page: MapPage::default() }
    }
}

impl<const N: usize> MapBuilder<N> {
    pub fn insert(&mut self, key: [u8; N], value: &[u8]) {
        let last = self.page.keys.last().or_else(|| Some(&self.map.pages.last()?.last));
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
        self.map.len += self.page.keys.len();
        self.page.copy_range(0, self.page.keys.len()).push_to(&mut self.map.pages, 0);
        self.page.keys.clear();
        self.page.ends.clear();
        self.page.values.clear();
    }
}

impl<const N: usize> Pageable for PagedMap<N> {
    fn sweep(&self, sweep: &mut EvictionSweep) {
        for indexed in &self.pages {
            indexed.slot.sweep(sweep);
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
    use std::collections::BTreeMap;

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
