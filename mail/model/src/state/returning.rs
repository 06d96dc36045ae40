//! The id under which a removed message comes back, by an undo, an undelete or a restore.

use super::AccountState;
use crate::{ContentId, Dot, EntryId};

impl AccountState {
    /// An unused id that derives from the original's, so two sites that bring the message back during a partition make
    /// one entry. It has the form of an imported entry, which several sites may append (R-ID5). `parent` is the mailbox
    /// below which the message goes instead of its own, or empty.
    pub fn returning_entry(&self, original: EntryId, parent: &str) -> EntryId {
        let mut hash = ContentId::of(&[original.as_bytes(), parent.as_bytes()].concat());
        loop {
            let random = u64::from_le_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default());
            let entry = EntryId::new(Dot::unpack(1), random);
            if !self.has_entry(entry) {
                return entry;
            }
            hash = ContentId::of(hash.as_bytes());
        }
    }
}
