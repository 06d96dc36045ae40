//! Where the messages of a virtual mailbox are stored.

use model::{MailboxId, Uid, UidValidity};
use parking_lot::RwLock;

/// Shared by all views of the mailbox. Removed messages stay, because a session may not know of the removal yet.
#[derive(Debug, Default)]
pub(crate) struct Origins(RwLock<OriginTable>);

#[derive(Debug, Default)]
struct OriginTable {
    uid_validity: Option<UidValidity>,
    sources: Vec<OriginMailbox>,
    /// Ascending by UID.
    rows: Vec<OriginRow>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OriginMailbox {
    pub(crate) id: MailboxId,
    pub(crate) uid_validity: UidValidity,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OriginRow {
    pub(crate) uid: Uid,
    /// An index into the sources.
    pub(crate) source: u32,
    pub(crate) source_uid: Uid,
}

impl Origins {
    /// The real mailbox and UID of a message.
    pub(crate) fn of(&self, uid: Uid) -> Option<(OriginMailbox, Uid)> {
        let table = self.0.read();
        let row = table.rows[table.rows.binary_search_by_key(&uid, |row| row.uid).ok()?];
        Some((*table.sources.get(row.source as usize)?, row.source_uid))
    }

    /// Adds the rows that are above the known ones. `rows` must ascend by UID.
    pub(crate) fn update(
        &self,
        uid_validity: UidValidity,
        sources: Vec<OriginMailbox>,
        rows: impl DoubleEndedIterator<Item = OriginRow>,
    ) {
        let mut table = self.0.write();
        if table.uid_validity.replace(uid_validity) != Some(uid_validity) {
            table.rows.clear();
        }

        let last = table.rows.last().map(|row| row.uid);
        let new: Vec<OriginRow> = rows.rev().take_while(|row| Some(row.uid) > last).collect();
        table.rows.extend(new.into_iter().rev());
        table.sources = sources;
    }

    pub(crate) fn clear(&self) {
        *self.0.write() = OriginTable::default();
    }
}
