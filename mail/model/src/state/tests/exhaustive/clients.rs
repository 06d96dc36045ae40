//! Tracks the UIDs that one site has exposed to its clients in a mailbox, and the entries that arrived too
//! late to be exposed.

use std::collections::BTreeSet;

use crate::state::AccountState;
use crate::{Dot, EntryId, MailboxId};

#[derive(Default)]
pub(super) struct ExposedUids {
    shown: BTreeSet<(EntryId, u32)>,
    /// UIDNEXT.
    pub(super) next: u32,
    /// Entries that have become visible with a UID below the exposed UIDNEXT (R-U5).
    pub(super) late: Vec<(EntryId, Dot)>,
}

impl ExposedUids {
    /// Simulates the clients reading the mailbox. Late entries are not exposed. An entry that vanished and
    /// has returned under its old UID is late too.
    pub(super) fn observe(&mut self, state: &AccountState, mailbox: MailboxId) {
        let numbered = state.entries_in(mailbox).filter_map(|(entry, placement)| {
            let (_, uid) = placement.uid?;
            Some((entry, placement.tag, uid.get()))
        });
        let numbered: Vec<_> = numbered.collect();
        let is_late = |(entry, _, uid): &&(EntryId, Dot, u32)| {
            *uid < self.next && !self.shown.contains(&(*entry, *uid))
        };
        self.late = numbered.iter().filter(is_late).map(|(entry, tag, _)| (*entry, *tag)).collect();
        let on_time = numbered.iter().filter(|one| !is_late(one)).map(|(entry, _, uid)| (*entry, *uid));
        self.shown = on_time.collect();
        self.next = self.shown.iter().map(|(_, uid)| uid + 1).fold(self.next, u32::max);
    }
}
