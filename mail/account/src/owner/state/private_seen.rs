//! What records and merges mean for private `\Seen` flags: new mod-sequences, and UIDs whose flags must be carried over.

use std::collections::BTreeMap;

use model::{MailboxId, ModSeq, Op};

use super::AccountImage;
use super::pending::Renumbering;
use crate::snapshot::metadata::raw_entries;
use crate::snapshot::seen_counters::{Counters, SeenKey};

/// Stored blocks of counters, by mailbox and key.
pub(super) type SeenValues = BTreeMap<(MailboxId, String), Vec<u8>>;

impl AccountImage {
    pub(crate) fn mailbox_metadata(&self, mailbox: MailboxId, key: &str) -> Option<&[u8]> {
        raw_entries(&self.state, Some(mailbox)).find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// The value that an operation is about to replace, if it writes a block of counters.
    pub(super) fn seen_value_before(&self, op: &Op) -> Option<(MailboxId, String, Vec<u8>)> {
        let Op::Metadata { mailbox: Some(mailbox), key, .. } = op else { return None };
        SeenKey::parse(key)?;
        Some((*mailbox, key.clone(), self.mailbox_metadata(*mailbox, key).unwrap_or_default().to_vec()))
    }

    pub(super) fn seen_values(&self) -> SeenValues {
        let mut values = SeenValues::new();
        for (id, mailbox) in self.state.mailboxes() {
            let blocks = mailbox.metadata().filter(|(key, _)| SeenKey::parse(key).is_some());
            values.extend(blocks.map(|(key, value)| ((id, key.to_owned()), value.to_vec())));
        }
        values
    }

    /// Gives `modseq` to the messages whose counters in one block are higher than `before`.
    pub(super) fn mark_seen_changes(&mut self, mailbox: MailboxId, key: &str, before: &[u8], modseq: ModSeq) {
        let Some(SeenKey { block, .. }) = SeenKey::parse(key) else { return };
        let after = Counters::merged(self.mailbox_metadata(mailbox, key));
        let uids = after.raised_since(&Counters::merged([before]), block);
        self.view_builder.raise_modseqs(mailbox, block.uid_validity, &uids, modseq);
    }

    /// Like [`Self::mark_seen_changes`], for all blocks after a merge.
    pub(super) fn mark_merged_seen(&mut self, before: &SeenValues, modseq: ModSeq) {
        for (place, value) in self.seen_values() {
            let old = before.get(&place).map_or(&[][..], Vec::as_slice);
            if value != old {
                self.mark_seen_changes(place.0, &place.1, old, modseq);
            }
        }
    }

    /// The UIDs that an operation is about to replace.
    pub(super) fn renumberings(&self, op: &Op) -> Vec<Renumbering> {
        let Op::AssignUid { uids } = op else { return Vec::new() };
        let mut renumbered = Vec::new();
        for (entry, tag, new) in uids {
            let is_replaced =
                |mailbox, old| old < *new && self.state.mailbox_of_tag(*entry, *tag) == Some(mailbox);
            let replaced = self.state.uids_of(*entry).filter(|(mailbox, old)| is_replaced(*mailbox, *old));
            renumbered.extend(replaced.map(|(mailbox, old)| Renumbering {
                entry: *entry,
                mailbox,
                old,
                new: *new,
            }));
        }
        renumbered
    }
}
