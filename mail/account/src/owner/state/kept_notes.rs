//! What a site knows about its kept mail beyond the replicated state ([`crate::owner::replica::kept_mail`]).
//!
//! Only checkpoints store these notes, and those of release 0.2.0 lack them. That loses no mail: a body is requested again,
//! or a substitute UID is taken for the real one.

use std::collections::{BTreeMap, BTreeSet};

use model::{AccountState, EntryId, SiteId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeptNotes {
    /// Expunged entries whose former UID this site never learned.
    pub(crate) without_uid: BTreeSet<EntryId>,
    /// Entries whose absent bodies are no longer requested or reported.
    pub(crate) written_off: BTreeSet<EntryId>,
    /// For each awaited body, the peers that do not keep it.
    #[serde(skip)]
    pub(crate) declined_by: BTreeMap<EntryId, BTreeSet<SiteId>>,
    /// True if the kept mail has changed in a way that replay would not repeat.
    #[serde(skip)]
    pub(crate) needs_checkpoint: bool,
}

impl KeptNotes {
    pub(crate) fn is_empty(&self) -> bool {
        self.without_uid.is_empty() && self.written_off.is_empty()
    }

    /// Drops the notes on entries that were garbage-collected.
    pub(crate) fn prune(&mut self, state: &AccountState) {
        self.without_uid.retain(|entry| state.has_entry(*entry));
        self.written_off.retain(|entry| state.has_entry(*entry));
        self.declined_by.retain(|entry, _| state.has_entry(*entry));
    }
}
