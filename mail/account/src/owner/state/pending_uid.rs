//! Committed messages that still wait for a UID, usually from another site. They are invisible to clients but
//! use quota.

use std::collections::BTreeMap;

use model::{EntryId, MailboxId};

use crate::snapshot::quota::QuotaAmount;

#[derive(Debug, Default)]
pub(crate) struct PendingUids {
    /// The mailbox and wire size of each message.
    entries: BTreeMap<EntryId, (MailboxId, u64)>,
    /// Totals for each mailbox that has such messages.
    amounts: BTreeMap<MailboxId, QuotaAmount>,
}

impl PendingUids {
    pub(crate) fn insert(&mut self, entry: EntryId, mailbox: MailboxId, bytes: u64) {
        self.remove(entry);
        self.entries.insert(entry, (mailbox, bytes));
        let amount = self.amounts.entry(mailbox).or_default();
        amount.bytes += bytes;
        amount.messages += 1;
    }

    pub(crate) fn remove(&mut self, entry: EntryId) {
        let Some((mailbox, bytes)) = self.entries.remove(&entry) else { return };
        if let Some(amount) = self.amounts.get_mut(&mailbox) {
            *amount = amount.minus(bytes, 1);
            if amount.messages == 0 {
                self.amounts.remove(&mailbox);
            }
        }
    }

    pub(crate) fn contains(&self, entry: EntryId) -> bool {
        self.entries.contains_key(&entry)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &EntryId> {
        self.entries.keys()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn amounts(&self) -> &BTreeMap<MailboxId, QuotaAmount> {
        &self.amounts
    }

    /// The total for one mailbox.
    pub(crate) fn in_mailbox(&self, mailbox: MailboxId) -> QuotaAmount {
        self.amounts.get(&mailbox).copied().unwrap_or_default()
    }

    pub(crate) fn total(&self) -> QuotaAmount {
        self.amounts.values().fold(QuotaAmount::default(), |all, one| all.plus(*one))
    }
}
