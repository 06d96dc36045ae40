//! Row numbers in the order of a key that is stored only in the rows. A `BTreeMap` would need a copy of each key.

use crate::row::Row;

/// Bounds the cost of an insertion.
const CHUNK_MAX: usize = 256;

pub(crate) struct SortedIndex {
    key: fn(&Row) -> &[u8],
    /// Sorted by key and then by row number. No chunk is empty.
    chunks: Vec<Vec<u32>>,
}

struct Position {
    chunk: usize,
    offset: usize,
}

impl SortedIndex {
    pub(crate) fn new(key: fn(&Row) -> &[u8]) -> Self {
        Self { key, chunks: Vec::new() }
    }

    /// Where the row is, or would be inserted.
    fn seek(&self, rows: &[Row], key: &[u8], row: u32) -> Position {
        let is_before = |other: &u32| ((self.key)(&rows[*other as usize]), *other) < (key, row);
        let chunk = self.chunks.partition_point(|chunk| chunk.last().is_some_and(is_before));
        let chunk = chunk.min(self.chunks.len().saturating_sub(1));
        let offset = self.chunks.get(chunk).map_or(0, |chunk| chunk.partition_point(is_before));
        Position { chunk, offset }
    }

    pub(crate) fn insert(&mut self, rows: &[Row], row: u32) {
        let at = self.seek(rows, (self.key)(&rows[row as usize]), row);
        let Some(chunk) = self.chunks.get_mut(at.chunk) else { return self.chunks.push(vec![row]) };

        chunk.insert(at.offset, row);
        if chunk.len() == CHUNK_MAX {
            let upper = chunk.split_off(CHUNK_MAX / 2);
            self.chunks.insert(at.chunk + 1, upper);
        }
    }

    /// Call this before the row changes.
    pub(crate) fn remove(&mut self, rows: &[Row], row: u32) {
        let at = self.seek(rows, (self.key)(&rows[row as usize]), row);
        if let Some(chunk) = self.chunks.get_mut(at.chunk)
            && chunk.get(at.offset) == Some(&row)
        {
            chunk.remove(at.offset);
            if chunk.is_empty() {
                self.chunks.remove(at.chunk);
            }
        }
    }

    /// The rows whose keys are `key` or greater.
    pub(crate) fn starting_at<'a>(&'a self, rows: &[Row], key: &[u8]) -> impl Iterator<Item = u32> + use<'a> {
        let at = self.seek(rows, key, 0);
        self.chunks[at.chunk..].iter().flatten().skip(at.offset).copied()
    }

    pub(crate) fn matching(&self, rows: &[Row], key: &[u8]) -> impl Iterator<Item = u32> {
        self.starting_at(rows, key).take_while(move |row| (self.key)(&rows[*row as usize]) == key)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| size_of::<Vec<u32>>() + chunk.capacity() * size_of::<u32>()).sum()
    }
}
