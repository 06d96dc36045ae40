//! Matches the messages of a backup with those of an account, by a key that the backup's reader chooses.
//!
//! Invariant: a local message stands for at most one of the backup, so a removed copy is missing even if another remains.

use std::collections::HashMap;
use std::hash::Hash;

use model::MailboxId;

/// Where a message of the backup is looked for. Each mailbox must have had its own turn before any looks everywhere.
#[derive(Clone, Copy, Debug)]
pub enum Search {
    In(MailboxId),
    Everywhere,
}

impl Search {
    pub fn covers(self, mailbox: MailboxId) -> bool {
        match self {
            Self::In(searched) => searched == mailbox,
            Self::Everywhere => true,
        }
    }
}

/// The mailboxes of the local messages that stand for none of the backup yet.
pub struct Unmatched<Key>(HashMap<Key, Vec<MailboxId>>);

impl<Key> Default for Unmatched<Key> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Key: Eq + Hash> Unmatched<Key> {
    pub fn add(&mut self, key: Key, mailbox: MailboxId) {
        self.0.entry(key).or_default().push(mailbox);
    }

    pub fn has_any(&self, search: Search) -> bool {
        self.0.values().flatten().any(|mailbox| search.covers(*mailbox))
    }

    /// Returns true if a local message now stands for this one.
    pub fn take(&mut self, key: &Key, search: Search) -> bool {
        let Some(holders) = self.0.get_mut(key) else { return false };
        let Some(at) = holders.iter().position(|mailbox| search.covers(*mailbox)) else { return false };
        holders.swap_remove(at);
        true
    }
}
