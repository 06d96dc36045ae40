//! Saves the directory times of large Maildir mailboxes when an owner closes. The next owner need not list a
//! directory whose times are unchanged.
//!
//! Invariants:
//! - The times are stored with the pages. On a shared volume, every node can read them.
//! - Outdated times, including those from a stale owner, are harmless. They are used only at their own
//!   journal mark, and later changes alter the directory times.

use std::path::PathBuf;

use bincode::Options;
use store::format::maildir::DirectoryTimes;
use store::index::spill::{Root, SpillFile};

use super::decode;
use crate::owner::Owner;
use crate::owner::persist::clean_close::{StoredMark, stored_mark};
use crate::owner::state::options;

impl Owner {
    /// Saves the times of the directories that match the journal.
    pub(crate) fn save_dir_times(&mut self) {
        let Some(paging) = &self.image.paging else { return };
        let Some(spilling) = &self.setup.paging else { return };
        let Some(maildir) = self.setup.format.maildir() else { return };
        let Some(mark) = self.log.mark() else { return };

        let is_settled =
            self.image.writeback.is_placed() && !self.has_pending() && !self.scan.vanished.has_recreated();
        let glances = maildir
            .directory_times(spilling.messages_min, &|id| is_settled && !self.scan.unmatched.contains(&id));
        let Ok(note) = options().serialize(&(stored_mark(&mark), glances)) else { return };

        let left = match self.shared_dir_times_path() {
            Some(path) => SpillFile::create(&*self.setup.fs, &path)
                .and_then(|file| file.set_root(Root::DirectoryTimes, &note)),
            None => paging.copy.file.set_root(Root::DirectoryTimes, &note),
        };
        if let Err(error) = left {
            tracing::debug!(account = %self.setup.account, %error, "cannot save the directory times; the next owner will list all directories");
        }
    }

    pub(crate) fn load_dir_times(&mut self) {
        let Some(paging) = &self.image.paging else { return };
        let Some(maildir) = self.setup.format.maildir() else { return };

        let note = match self.shared_dir_times_path() {
            Some(path) => SpillFile::open_to_read(&*self.setup.fs, &path)
                .ok()
                .and_then(|file| file.root(Root::DirectoryTimes)),
            None => paging.copy.file.root(Root::DirectoryTimes),
        };
        if let Some((left_at, glances)) = note.and_then(|note| decode::<(StoredMark, DirectoryTimes)>(&note))
            && self.log.mark().is_some_and(|mark| stored_mark(&mark) == left_at)
        {
            maildir.resume(glances);
        }
    }

    /// The path of the file on the mail volume, if the account has packs.
    fn shared_dir_times_path(&self) -> Option<PathBuf> {
        let has_packs = self.image.paging.as_ref().is_some_and(|paging| !paging.packed.packs.is_empty());
        has_packs.then(|| self.setup.home.packs().join("glances"))
    }
}
