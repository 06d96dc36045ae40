//! Lists all mail that no mailbox shows, for an export that must be complete or say what it lacks.

use std::collections::BTreeSet;

use model::{EntryId, Uid};

use crate::api::admin::HiddenMail;
use crate::owner::ops::retained_messages::ExpungedEntry;
use crate::owner::{Now, Owner};

impl Owner {
    pub(crate) fn list_hidden_mail(&self, now: Now) -> HiddenMail {
        let state = &self.image.state;
        let pending = &self.image.view_builder.pending;
        let waiting = pending.without_body.iter().copied().chain(pending.withheld());
        let waiting = waiting.filter_map(|entry| Some((entry, state.place_of(entry)?.mailbox)));
        let arriving: BTreeSet<_> =
            waiting.filter(|(entry, _)| state.shown_duplicate(*entry).is_none()).collect();

        let mut others = self.in_deleted_mailboxes(now);
        for (entry, mailbox) in self.absent_kept(now).chain(arriving.iter().copied()) {
            let Some(known) = state.entry(entry) else { continue };
            let uid = self.last_uid(entry).unwrap_or(Uid::FIRST);
            others.push((entry, ExpungedEntry::unseen(mailbox, uid), known.header().clone()));
        }

        let mail = self.list_expunged(now, others);
        let entries = mail.0.values().flat_map(|view| view.iter()).map(|message| message.entry);
        let uids = entries.filter_map(|entry| Some((entry, self.last_uid(entry)?))).collect();
        HiddenMail { mail, uids, arriving: arriving.into_iter().map(|(entry, _)| entry).collect() }
    }

    /// The UID that a message has or last had, if this site knows it.
    pub(crate) fn last_uid(&self, entry: EntryId) -> Option<Uid> {
        match self.image.expunged.get(&entry) {
            Some(_) if self.image.kept.without_uid.contains(&entry) => None,
            Some(gone) => Some(gone.uid),
            None => self.image.state.uids_of(entry).last().map(|(_, (_, uid))| uid),
        }
    }
}
