//! The first UIDs of the renumbered messages in INBOX, from which their POP3 UIDLs are still made.
//!
//! They are kept in the mailbox's metadata, as lists whose keys are their hashes. Sites that see the same renumbering
//! therefore write the same entry, and overwrite no other.
//!
//! Invariant: two messages never get the same number.

use std::collections::HashMap;

use model::op::QualifiedUid;
use model::{ContentId, EntryId, Uid, UidValidity};

use crate::snapshot::{MailboxView, MessageView};

pub(crate) const KEY_PREFIX: &str = "/private/vendor/roost/first-uids/";
/// An entry id, a UIDVALIDITY and a UID, the last two little-endian.
const ITEM_BYTES: usize = EntryId::BYTES + 8;

#[derive(Clone, Debug, Default)]
pub struct FirstUids(HashMap<EntryId, QualifiedUid>);

impl FirstUids {
    /// `metadata` has all entries of a mailbox.
    pub(crate) fn read<'a>(metadata: impl Iterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut first: HashMap<EntryId, QualifiedUid> = HashMap::new();
        for (_, value) in metadata.filter(|(key, _)| key.starts_with(KEY_PREFIX)) {
            for (entry, number) in decode(value) {
                // A renumbering only raises the number.
                first.entry(entry).and_modify(|known| *known = number.min(*known)).or_insert(number);
            }
        }

        // A site that has lost its state can have given one number to two messages.
        let mut uses: HashMap<QualifiedUid, usize> = HashMap::new();
        for number in first.values() {
            *uses.entry(*number).or_default() += 1;
        }
        first.retain(|_, number| uses[number] == 1);
        Self(first)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `None` unless the message was renumbered.
    pub fn of(&self, view: &MailboxView, message: &MessageView) -> Option<QualifiedUid> {
        let (validity, uid) = *self.0.get(&message.entry)?;
        let is_in_use = validity == view.uid_validity && view.flags_of(uid).is_some();
        (!is_in_use).then_some((validity, uid))
    }
}

pub(crate) fn decode(value: &[u8]) -> impl Iterator<Item = (EntryId, QualifiedUid)> {
    value.as_chunks::<ITEM_BYTES>().0.iter().filter_map(|item| {
        let (entry, numbers) = item.split_first_chunk()?;
        let [validity, uid] = numbers.as_chunks::<4>().0 else { return None };
        let number = (UidValidity::new(u32::from_le_bytes(*validity))?, Uid::new(u32::from_le_bytes(*uid))?);
        Some((EntryId::from_bytes(*entry), number))
    })
}

/// Returns the key and the value.
pub(crate) fn encode(items: &[(EntryId, QualifiedUid)]) -> (String, Vec<u8>) {
    let mut value = Vec::with_capacity(items.len() * ITEM_BYTES);
    for (entry, (validity, uid)) in items {
        value.extend(entry.as_bytes());
        value.extend(validity.get().to_le_bytes());
        value.extend(uid.get().to_le_bytes());
    }
    (format!("{KEY_PREFIX}{}", ContentId::of(&value)), value)
}
