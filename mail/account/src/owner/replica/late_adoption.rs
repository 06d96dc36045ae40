//! Keeps a peer's adoption from undoing what users did after this site's, and the reverse (R-ID6).
//!
//! The repairs are ordinary operations, so the other sites follow them. They are committed with
//! the changes that need them.

use model::state::RepeatedAdoption;
use model::{MailboxId, Op};

use super::first_merge::Occasion;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::migrate::adopt_maildir::{ADOPTING_MAILBOX, completed_adoption};

/// What a peer's changes may have undone.
#[derive(Default)]
pub(crate) struct LateAdoptions {
    pub(crate) entries: Vec<RepeatedAdoption>,
    pub(crate) may_have_mailboxes: bool,
}

impl Owner {
    /// Call this before the operation is applied.
    pub(crate) fn watch_adoptions(&mut self, record: &model::Record) {
        let late = &mut self.replication.late_adoptions;
        late.entries.extend(self.image.state.adoptions_in_record(record));
        late.may_have_mailboxes |= completed_adoption(&record.op).is_some();
    }

    pub(crate) fn repair_late_adoptions(&mut self, now: Now) {
        let late = std::mem::take(&mut self.replication.late_adoptions);
        for adoption in &late.entries {
            let tags = self.image.state.outdated_tags(adoption);
            if !tags.is_empty() {
                let stamp = self.stamp(now);
                self.issue(stamp, Op::Expunge { entries: vec![(adoption.entry, tags)] });
            }

            let flags = self.image.state.outdated_flags(adoption);
            if !flags.is_empty() {
                let stamp = self.stamp(now);
                self.issue_flags(stamp, &[adoption.entry], &[], &flags);
            }
        }

        if late.may_have_mailboxes {
            for mailbox in self.readopted_mailboxes() {
                let stamp = self.stamp(now);
                self.issue_delete(stamp, stamp.into(), mailbox);
            }
            if let Err(refused) = self.release_numbers(now, Occasion::PeerHasAdopted) {
                self.log_failure("cannot give an empty mailbox its UIDVALIDITY", &refused);
            }
        }
    }

    /// The mailboxes that a user has deleted, that only an adoption keeps, and that have no new mail.
    fn readopted_mailboxes(&self) -> Vec<MailboxId> {
        let state = &self.image.state;
        let readopted = state.mailboxes().filter(|(id, mailbox)| {
            mailbox.is_created_despite_deletion()
                && mailbox.has_had_metadata(ADOPTING_MAILBOX)
                && !state.has_entries(*id)
        });
        readopted.map(|(id, _)| id).collect()
    }
}
