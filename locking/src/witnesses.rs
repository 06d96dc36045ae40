//! Compact storage for the witnesses of one shard: about 70 bytes per account, including overhead.
//!
//! Witnesses are kept in sorted leaves of at most [`LEAF_MAX`] entries. Each leaf is one exactly sized
//! allocation. Values up to the length that mail accounts use are stored inline, and longer ones in an
//! overflow map.
//!
//! Invariants:
//! - Keys increase across all leaves. No leaf is empty or longer than [`LEAF_MAX`].
//! - A clone shares all leaves. An update copies one leaf, and only if it is shared.
//! - The encoding is identical to that of the equivalent sorted map.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use model::Epoch;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize};

use crate::command::{Bucket, Subkey, Value, Witness};

/// Maximum number of witnesses in a leaf. This bounds how much one write copies during a snapshot.
const LEAF_MAX: usize = 32;
/// Fill level of leaves built from sorted input. The slack keeps later inserts from always splitting a leaf.
const LEAF_FILL: usize = 28;
/// Maximum length of an inline value.
const INLINE_BYTES: usize = 31;
/// Length marker for a value in the overflow map.
const OVERFLOW: u8 = u8::MAX;
const KEY_BYTES: usize = 18;

/// The big-endian bucket followed by the subkey, so that the bytes sort like the pair.
type Key = [u8; KEY_BYTES];

fn key_of(bucket: Bucket, subkey: &Subkey) -> Key {
    let mut key = [0; KEY_BYTES];
    key[..2].copy_from_slice(&bucket.to_be_bytes());
    key[2..].copy_from_slice(subkey);
    key
}

fn parts_of(key: &Key) -> (Bucket, Subkey) {
    let mut subkey = [0; 16];
    subkey.copy_from_slice(&key[2..]);
    (u16::from_be_bytes([key[0], key[1]]), subkey)
}

/// One witness, laid out without padding.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    key: Key,
    epoch: [u8; 8],
    counter: [u8; 8],
    length: u8,
    value: [u8; INLINE_BYTES],
}

impl Entry {
    /// If the value does not fit inline, the caller must add it to the overflow map.
    fn new(key: Key, witness: &Witness) -> Self {
        let bytes = witness.value.as_bytes();
        let mut value = [0; INLINE_BYTES];
        let mut length = OVERFLOW;
        if let Some(place) = value.get_mut(..bytes.len()) {
            place.copy_from_slice(bytes);
            length = bytes.len() as u8;
        }
        let epoch = witness.epoch.get().to_le_bytes();
        let counter = witness.counter.to_le_bytes();
        Self { key, epoch, counter, length, value }
    }

    fn counter(&self) -> u64 {
        u64::from_le_bytes(self.counter)
    }
}

#[derive(Clone)]
struct Leaf {
    /// The key of the first entry, duplicated here so that the search for a leaf follows no pointers.
    first: Key,
    entries: Arc<[Entry]>,
}

impl Leaf {
    fn new(entries: impl Into<Arc<[Entry]>>) -> Self {
        let entries = entries.into();
        Self { first: entries.first().map_or([0; KEY_BYTES], |entry| entry.key), entries }
    }
}

/// A sorted map from bucket and subkey to witness.
#[derive(Clone, Default)]
pub struct Witnesses {
    leaves: Vec<Leaf>,
    count: usize,
    /// Overflow map for values that are too long to store inline.
    overflow: BTreeMap<Key, Value>,
}

/// The leaf and entry index at which a key is stored, or would be inserted.
enum LeafPosition {
    Found(usize, usize),
    Before(usize, usize),
    /// There is no leaf yet.
    Nowhere,
}

impl Witnesses {
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn locate(&self, key: &Key) -> LeafPosition {
        let leaf = self.leaves.partition_point(|leaf| leaf.first <= *key).saturating_sub(1);
        match self.leaves.get(leaf).map(|leaf| leaf.entries.binary_search_by(|entry| entry.key.cmp(key))) {
            Some(Ok(at)) => LeafPosition::Found(leaf, at),
            Some(Err(at)) => LeafPosition::Before(leaf, at),
            None => LeafPosition::Nowhere,
        }
    }

    fn find(&self, bucket: Bucket, subkey: &Subkey) -> Option<&Entry> {
        match self.locate(&key_of(bucket, subkey)) {
            LeafPosition::Found(leaf, at) => self.leaves.get(leaf)?.entries.get(at),
            LeafPosition::Before(..) | LeafPosition::Nowhere => None,
        }
    }

    pub fn get(&self, bucket: Bucket, subkey: &Subkey) -> Option<Witness> {
        self.find(bucket, subkey).and_then(|entry| self.witness_in(entry))
    }

    pub fn counter(&self, bucket: Bucket, subkey: &Subkey) -> Option<u64> {
        self.find(bucket, subkey).map(Entry::counter)
    }

    fn witness_in(&self, entry: &Entry) -> Option<Witness> {
        let value = match entry.value.get(..usize::from(entry.length)) {
            Some(bytes) => Value::new(bytes)?,
            None => self.overflow.get(&entry.key)?.clone(),
        };
        Some(Witness {
            epoch: Epoch::from_u64(u64::from_le_bytes(entry.epoch)),
            value,
            counter: entry.counter(),
        })
    }

    pub fn insert(&mut self, bucket: Bucket, subkey: &Subkey, witness: Witness) {
        let key = key_of(bucket, subkey);
        let entry = Entry::new(key, &witness);
        if entry.length == OVERFLOW {
            self.overflow.insert(key, witness.value);
        } else if !self.overflow.is_empty() {
            self.overflow.remove(&key);
        }

        match self.locate(&key) {
            LeafPosition::Found(leaf, at) => replace(&mut self.leaves[leaf].entries, at, entry),
            LeafPosition::Before(leaf, at) => {
                self.count += 1;
                self.insert_at(leaf, at, entry);
            }
            LeafPosition::Nowhere => {
                self.count += 1;
                self.leaves.push(Leaf::new([entry]));
            }
        }
    }

    fn insert_at(&mut self, leaf: usize, at: usize, entry: Entry) {
        let old = &self.leaves[leaf].entries;
        if old.len() >= LEAF_FILL && at == old.len() && leaf + 1 == self.leaves.len() {
            // Keys are arriving in order, so start a new leaf instead of splitting the last one.
            self.leaves.push(Leaf::new([entry]));
            return;
        }

        let mut longer = Vec::with_capacity(old.len() + 1);
        longer.extend_from_slice(&old[..at]);
        longer.push(entry);
        longer.extend_from_slice(&old[at..]);
        if longer.len() <= LEAF_MAX {
            self.leaves[leaf] = Leaf::new(longer);
            return;
        }

        let right = longer.split_off(longer.len() / 2);
        self.leaves[leaf] = Leaf::new(longer);
        self.leaves.insert(leaf + 1, Leaf::new(right));
    }

    pub fn remove(&mut self, bucket: Bucket, subkey: &Subkey) {
        let key = key_of(bucket, subkey);
        let LeafPosition::Found(leaf, at) = self.locate(&key) else { return };
        self.overflow.remove(&key);
        self.count -= 1;
        let mut shorter = self.leaves[leaf].entries.to_vec();
        shorter.remove(at);
        if shorter.is_empty() {
            self.leaves.remove(leaf);
        } else {
            self.leaves[leaf] = Leaf::new(shorter);
        }
    }

    /// Iterates over all witnesses, ordered by bucket and subkey.
    pub fn iter(&self) -> impl Iterator<Item = ((Bucket, Subkey), Witness)> {
        let entries = self.leaves.iter().flat_map(|leaf| leaf.entries.iter());
        entries.filter_map(|entry| Some((parts_of(&entry.key), self.witness_in(entry)?)))
    }

    pub fn keys(&self) -> impl Iterator<Item = (Bucket, Subkey)> {
        self.leaves.iter().flat_map(|leaf| leaf.entries.iter()).map(|entry| parts_of(&entry.key))
    }

    /// The first and the last bucket that has a witness.
    pub fn buckets(&self) -> Option<(Bucket, Bucket)> {
        let first = self.leaves.first()?;
        let last = self.leaves.last()?.entries.last()?;
        Some((parts_of(&first.first).0, parts_of(&last.key).0))
    }
}

fn replace(entries: &mut Arc<[Entry]>, at: usize, entry: Entry) {
    if Arc::get_mut(entries).is_none() {
        *entries = Arc::from(&entries[..]);
    }
    if let Some(place) = Arc::get_mut(entries).and_then(|entries| entries.get_mut(at)) {
        *place = entry;
    }
}

impl PartialEq for Witnesses {
    /// Equality ignores how the entries are divided into leaves.
    fn eq(&self, other: &Self) -> bool {
        let ours = self.leaves.iter();
        let theirs = other.leaves.iter();
        self.count == other.count
            && self.overflow == other.overflow
            && ours.flat_map(|leaf| leaf.entries.iter()).eq(theirs.flat_map(|leaf| leaf.entries.iter()))
    }
}

impl Eq for Witnesses {}

impl fmt::Debug for Witnesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Witnesses {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.count))?;
        for (key, witness) in self.iter() {
            map.serialize_entry(&key, &witness)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for Witnesses {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Sorted;
        impl<'de> serde::de::Visitor<'de> for Sorted {
            type Value = Witnesses;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("witnesses in order")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, mut items: A) -> Result<Witnesses, A::Error> {
                let mut builder = Builder::default();
                while let Some(((bucket, subkey), witness)) =
                    items.next_entry::<(Bucket, Subkey), Witness>()?
                {
                    let in_order = builder.push(bucket, &subkey, witness);
                    if !in_order {
                        return Err(serde::de::Error::custom("witnesses out of order"));
                    }
                }
                Ok(builder.finish())
            }
        }

        deserializer.deserialize_map(Sorted)
    }
}

/// Builds [`Witnesses`] from sorted input.
#[derive(Default)]
pub struct Builder {
    made: Witnesses,
    gathered: Vec<Entry>,
    last: Option<Key>,
}

impl Builder {
    /// Appends a witness. Returns false, without adding it, if its key is not greater than the previous key.
    #[must_use]
    pub fn push(&mut self, bucket: Bucket, subkey: &Subkey, witness: Witness) -> bool {
        let key = key_of(bucket, subkey);
        if self.last.is_some_and(|last| last >= key) {
            return false;
        }
        self.last = Some(key);

        let entry = Entry::new(key, &witness);
        if entry.length == OVERFLOW {
            self.made.overflow.insert(key, witness.value);
        }
        self.made.count += 1;
        self.gathered.push(entry);
        if self.gathered.len() == LEAF_FILL {
            self.flush();
        }
        true
    }

    fn flush(&mut self) {
        if !self.gathered.is_empty() {
            self.made.leaves.push(Leaf::new(&self.gathered[..]));
            self.gathered.clear();
        }
    }

    pub fn finish(mut self) -> Witnesses {
        self.flush();
        self.made.leaves.shrink_to_fit();
        self.made
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::raft::coding;

    fn witness(length: usize, counter: u64) -> Witness {
        let value = Value::new(&vec![counter as u8; length]).expect("short");
        Witness { epoch: Epoch::new(1, counter as u32), value, counter }
    }

    fn subkey(number: u16) -> Subkey {
        let mut subkey = [0; 16];
        subkey[3..5].copy_from_slice(&number.wrapping_mul(40_503).to_be_bytes());
        subkey
    }

    fn is_well_formed(witnesses: &Witnesses) -> bool {
        let keys: Vec<_> = witnesses.keys().collect();
        keys.is_sorted_by(|one, next| one < next)
            && keys.len() == witnesses.len()
            && witnesses
                .leaves
                .iter()
                .all(|leaf| (1..=LEAF_MAX).contains(&leaf.entries.len()) && leaf.entries[0].key == leaf.first)
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert { bucket: u16, number: u16, length: usize, counter: u64 },
        Remove { bucket: u16, number: u16 },
        Share,
    }

    fn any_step() -> impl Strategy<Value = Step> {
        let lengths = prop_oneof![8 => Just(31usize), 1 => 0usize..=128];
        prop_oneof![
            8 => (0u16..4, 0u16..200, lengths, any::<u64>()).prop_map(|(bucket, number, length, counter)| {
                Step::Insert { bucket, number, length, counter }
            }),
            2 => (0u16..4, 0u16..200).prop_map(|(bucket, number)| Step::Remove { bucket, number }),
            1 => Just(Step::Share),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn witnesses_behave_like_a_sorted_map(steps in prop::collection::vec(any_step(), 1..600)) {
            let (mut witnesses, mut map) = (Witnesses::default(), BTreeMap::new());
            let mut shared = Vec::new();
            for step in steps {
                match step {
                    Step::Insert { bucket, number, length, counter } => {
                        let witness = witness(length, counter);
                        witnesses.insert(bucket, &subkey(number), witness.clone());
                        map.insert((bucket, subkey(number)), witness);
                    }
                    Step::Remove { bucket, number } => {
                        witnesses.remove(bucket, &subkey(number));
                        map.remove(&(bucket, subkey(number)));
                    }
                    Step::Share => shared.push((witnesses.clone(), map.clone())),
                }
            }
            shared.push((witnesses, map));
            for (witnesses, map) in shared {
                prop_assert!(is_well_formed(&witnesses));
                prop_assert!(witnesses.iter().eq(map.clone()), "a clone stays as it was");
                for bucket in 0..4 {
                    for number in 0..200 {
                        let found = witnesses.get(bucket, &subkey(number));
                        prop_assert_eq!(found.as_ref(), map.get(&(bucket, subkey(number))));
                        prop_assert_eq!(
                            witnesses.counter(bucket, &subkey(number)),
                            found.map(|witness| witness.counter)
                        );
                    }
                }
                let bytes = coding::encode(&map).expect("encodes");
                prop_assert_eq!(&coding::encode(&witnesses).expect("encodes"), &bytes);
                let read: Witnesses = coding::decode(&bytes).expect("decodes");
                prop_assert!(is_well_formed(&read) && read.iter().eq(map));
            }
        }
    }

    #[test]
    fn unsorted_or_duplicate_keys_fail_to_decode() {
        let pairs = |numbers: [u8; 2]| numbers.map(|number| ((1u16, [number; 16]), witness(31, 1)));
        let good = coding::encode(&pairs([1, 2]).to_vec()).expect("encodes");
        assert_eq!(coding::decode::<Witnesses>(&good).expect("decodes").len(), 2);
        for numbers in [[2, 1], [1, 1]] {
            let bad = coding::encode(&pairs(numbers).to_vec()).expect("encodes");
            assert!(coding::decode::<Witnesses>(&bad).is_err(), "{numbers:?}");
        }
    }
}
