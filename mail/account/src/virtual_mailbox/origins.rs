//! Where the messages of a virtual mailbox are stored.

use model::{Uid, UidValidity};
use parking_lot::RwLock;

use super::uid_map::UidMap;
use crate::api::MailboxRef;

/// Shared by all views of the mailbox. Removed messages stay, because a session may not know of the removal yet.
#[derive(Debug, Default)]
pub(crate) struct Origins(RwLock<OriginTable>);

#[derive(Debug, Default)]
struct OriginTable {
    uid_validity: Option<UidValidity>,
    sources: Vec<MailboxRef>,
    /// Each UID with its index in `sources` and its UID there, ascending.
    rows: Vec<(Uid, u32, Uid)>,
}

impl Origins {
    /// The real mailbox and UID of a message.
    pub(crate) fn of(&self, uid: Uid) -> Option<(MailboxRef, Uid)> {
        let table = self.0.read();
        let (_, source, uid) = table.rows[table.rows.binary_search_by_key(&uid, |row| row.0).ok()?];
        Some((*table.sources.get(source as usize)?, uid))
    }

    /// Adds the map's new rows.
    pub(super) fn update(&self, map: &UidMap) {
        let mut table = self.0.write();
        if table.uid_validity.replace(map.head.uid_validity) != Some(map.head.uid_validity) {
            table.rows.clear();
        }

        let new = map.rows.partition_point(|row| table.rows.last().is_some_and(|last| row.uid <= last.0));
        table.rows.extend(map.rows[new..].iter().map(|row| (row.uid, row.source, row.source_uid)));

        let sources = map.head.sources.iter();
        table.sources = sources
            .map(|source| MailboxRef { mailbox: source.id, uid_validity: Some(source.uid_validity) })
            .collect();
    }

    pub(super) fn clear(&self) {
        *self.0.write() = OriginTable::default();
    }
}
