//! The directory times that an owner leaves for the next one, which then need not list unchanged directories.
//!
//! Invariants:
//! - A time is saved only if the owner has applied the listing that it belongs to.
//! - The times of the root and of small mailboxes are saved only if no further change can have the same mtime. A
//!   large mailbox costs too much to list, so it keeps its schedule for finding masked changes instead.
//! - A small mailbox with keywords is always listed, because only a file's earlier name shows that another program
//!   has removed one.

use std::collections::HashMap;

use model::{MailboxId, MailboxName};
use serde::{Deserialize, Serialize};

use super::Maildir;
use super::directories::RootListing;
use super::mailbox::{MaildirEntry, MtimeWatch};
use super::name_lookup::NameSummary;
use crate::format::FoundMailbox;

/// The mtimes of `new` and `cur`, and a summary of the file names, for some mailboxes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DirectoryTimes(Vec<(MailboxId, [MtimeWatch; 2], NameSummary)>);

/// The mtime of a root that has exactly the journal's mailboxes.
#[derive(Debug, Serialize, Deserialize)]
pub struct RootTime(MtimeWatch);

impl Maildir {
    /// The times of the mailboxes for which `is_taken_in` holds. One with `large_files` files or more is large.
    pub fn directory_times(
        &self,
        large_files: usize,
        is_taken_in: &dyn Fn(MailboxId) -> bool,
    ) -> DirectoryTimes {
        let mut times = Vec::new();
        for (id, mailbox) in self.cached_mailboxes() {
            let mailbox = mailbox.lock();
            let Some(watches) = mailbox.scanned.filter(|_| is_taken_in(id)) else { continue };
            if mailbox.count() >= large_files {
                times.push((id, watches, mailbox.summarize_names()));
            } else if watches.iter().all(MtimeWatch::is_final)
                && !mailbox.files.values().any(MaildirEntry::has_keywords)
            {
                times.push((id, watches, NameSummary::of_count(mailbox.count())));
            }
        }

        times.sort_by_key(|(id, ..)| *id);
        DirectoryTimes(times)
    }

    /// Restores the times that a previous owner saved at the same end of the journal.
    pub fn resume(&self, DirectoryTimes(times): DirectoryTimes) {
        for (id, watches, unlisted) in times {
            let Some(mailbox) = self.mailboxes.lock().get(&id).cloned() else { continue };
            let mut mailbox = mailbox.lock();
            if mailbox.scanned.is_none() && mailbox.files.is_empty() {
                mailbox.scanned = Some(watches);
                mailbox.unlisted = Some(unlisted);
            }
        }
    }

    /// The time of the root, if its last listing showed these mailboxes under their regular names.
    pub fn root_time(&self, mailboxes: &[(MailboxId, MailboxName)]) -> Option<RootTime> {
        let found = self.found.lock();
        let found = found.as_ref()?;
        let by_id: HashMap<_, _> = mailboxes.iter().map(|(id, name)| (*id, name)).collect();
        let is_wanted = |one: &FoundMailbox| one.id.and_then(|id| by_id.get(&id)) == Some(&&one.name);

        let matches = found.mailboxes.len() == by_id.len() && found.mailboxes.iter().all(is_wanted);
        (matches && found.is_regular && found.watch.is_final()).then_some(RootTime(found.watch))
    }

    /// Takes `mailboxes` for the listing of the root, for as long as the root has this time.
    pub fn resume_root(&self, RootTime(watch): RootTime, mailboxes: Vec<(MailboxId, MailboxName)>) {
        let mailboxes = mailboxes.into_iter().map(|(id, name)| FoundMailbox { name, id: Some(id) }).collect();
        *self.found.lock() = Some(RootListing { watch, mailboxes, is_regular: true });
    }
}
