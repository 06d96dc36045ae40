//! The packed form of an entry in memory: one allocation, with the sort keys at fixed offsets.
//!
//! Layout: the id, a hash of the home, the offset and length of the user name, and the entry in bincode.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use bincode::Options;

use crate::Entry;

const HOME_AT: usize = 16;
const USER_AT: usize = 20;
const ENTRY_AT: usize = 26;

pub(crate) struct Row(Box<[u8]>);

/// Equal for paths that have the same components. Zero is left for an account that is not stored.
pub(crate) fn home_hash(home: &Path) -> [u8; 4] {
    let mut hasher = DefaultHasher::new();
    home.hash(&mut hasher);
    (hasher.finish() as u32).max(1).to_le_bytes()
}

impl Row {
    /// Returns `None` for an entry that cannot be encoded, and therefore was never stored.
    pub(crate) fn pack(entry: &Entry) -> Option<Self> {
        let encoded = bincode::options().serialize(entry).ok()?;
        let user = entry.user().as_str().as_bytes();
        let offset = encoded.windows(user.len()).position(|bytes| bytes == user)?;

        let id = entry.record.id();
        let home = entry.stored().map(|placement| home_hash(&placement.home)).unwrap_or_default();
        let offset = u32::try_from(ENTRY_AT + offset).ok()?.to_le_bytes();
        let length = u16::try_from(user.len()).ok()?.to_le_bytes();
        Some(Self([&id.as_bytes()[..], &home, &offset, &length, &encoded].concat().into()))
    }

    pub(crate) fn unpack(&self) -> Entry {
        let entry = bincode::options().deserialize(&self.0[ENTRY_AT..]);
        entry.unwrap_or_else(|_| unreachable!("`pack` has encoded it"))
    }

    pub(crate) fn id(&self) -> &[u8] {
        &self.0[..HOME_AT]
    }

    pub(crate) fn home(&self) -> &[u8] {
        &self.0[HOME_AT..USER_AT]
    }

    pub(crate) fn user(&self) -> &[u8] {
        let field = &self.0[USER_AT..ENTRY_AT];
        let offset = u32::from_le_bytes([field[0], field[1], field[2], field[3]]) as usize;
        let length = usize::from(u16::from_le_bytes([field[4], field[5]]));
        &self.0[offset..offset + length]
    }

    /// The size of the allocation, rounded as an allocator does.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.len().next_multiple_of(16)
    }
}
