//! Garbage collection of permanently removed entries (R-GC1). It changes neither the visible state nor the
//! digest.

use std::collections::BTreeSet;

use super::{AccountState, Mailbox};
use crate::{EntryId, MailboxId, VersionVector};

impl AccountState {
    /// Drops the metadata of entries whose removal is stable, and returns their ids.
    ///
    /// `stable` may cover an operation only if every site has applied it, and this site has applied
    /// everything that any site issued before applying it. No operation that arrives later can then be
    /// concurrent with it. A site without peers passes its own version.
    pub fn forget_removed(&mut self, stable: &VersionVector) -> Vec<EntryId> {
        self.forget_removed_except(stable, &BTreeSet::new(), &|_| false)
    }

    /// Like `forget_removed`, but spares entries that may still be restored: those hidden by deletions of the
    /// `held` mailboxes, and those for which `is_kept` is true.
    pub fn forget_removed_except(
        &mut self,
        stable: &VersionVector,
        held: &BTreeSet<MailboxId>,
        is_kept: &dyn Fn(EntryId) -> bool,
    ) -> Vec<EntryId> {
        let mut touched = self.drop_hidden_tags(stable, held);
        self.facts.removed.retain(|_, removed| {
            let keep = !stable.covers(removed.by) || is_kept(removed.entry);
            if !keep {
                touched.insert(removed.entry);
            }
            keep
        });
        if touched.is_empty() {
            return Vec::new();
        }

        let pending: BTreeSet<_> = self.facts.removed.values().map(|removed| removed.entry).collect();
        // Keep an entry that was recovered after a journal loss and whose creating operation is unknown.
        // Without the entry, its file would look like that of a message never seen before.
        let seen = &self.facts.seen;
        let is_known = |id: &EntryId| id.is_imported() || seen.covers(id.creation());
        touched.retain(|id| is_known(id) && !pending.contains(id) && self.is_removed(*id));

        for id in &touched {
            if let Some(entry) = self.facts.entries.remove(*id) {
                self.index.remove_key(entry.header().delivery, *id);
            }
        }
        touched.into_iter().collect()
    }

    /// Removes the tags that a stable deletion of their mailbox hides, and returns the entries that had them.
    fn drop_hidden_tags(&mut self, stable: &VersionVector, held: &BTreeSet<MailboxId>) -> BTreeSet<EntryId> {
        let mut hidden = Vec::new();
        let gone_for_good = |id: &MailboxId, mailbox: &Mailbox| {
            !held.contains(id) && mailbox.deletes_in_force().iter().any(|delete| stable.covers(*delete))
        };
        for (id, mailbox) in self.facts.mailboxes.iter().filter(|(id, mailbox)| gone_for_good(id, mailbox)) {
            for entry in self.index.tagged(*id) {
                let gone = |tag: &&super::entry::EntryTag| {
                    tag.mailbox == *id && mailbox.hides_permanently(tag.dot, stable)
                };
                hidden.extend(self.tags(entry).iter().filter(gone).map(|tag| (entry, tag.dot, *id)));
            }
        }

        for (entry, dot, mailbox) in &hidden {
            self.drop_tag(*entry, *dot, *mailbox);
        }
        hidden.into_iter().map(|(entry, _, _)| entry).collect()
    }

    /// Removes a tag from its entry and from the index.
    pub(super) fn drop_tag(&mut self, id: EntryId, dot: crate::Dot, mailbox: MailboxId) {
        let Some(entry) = self.facts.entries.get_mut(id) else { return };
        if entry.remove_tag(dot).is_some() && !entry.has_tag_in(mailbox) {
            self.index.remove_tag(mailbox, id);
        }
        self.facts.late.remove(&(id, dot));
    }
}
