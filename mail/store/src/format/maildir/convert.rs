//! The parts of a [conversion](crate::format::convert) that concern a Maildir.

use std::collections::HashSet;

use model::{Epoch, MailboxId};
use nfs_compat::Result;

use super::{Maildir, filename, layout};
use crate::body::Body;
use crate::destroy;
use crate::format::{BodyStore, NewBody, found};

impl Maildir {
    /// Atomically replaces a message's file with one in the current encoding. Its name and date stay.
    pub fn reencode(&self, mailbox: MailboxId, base: &str, body: &Body, new: NewBody) -> Result<()> {
        // A sweep removes this name after a crash, because it is not in the form of a staged message.
        let temporary = self.root.join("tmp").join(format!("{}.{}.converting", new.unix_us, new.epoch));
        let replaced = self.write_body(&temporary, body, body.file().metadata()?.modified).and_then(|()| {
            let path = self.find(mailbox, base)?;
            self.fs.rename(&temporary, &path)?;
            self.fs.sync_dir(path.parent().unwrap_or(&self.root))
        });
        if replaced.is_err() {
            drop(self.fs.unlink_auxiliary(&temporary));
        }
        replaced
    }

    /// Opens a message in a Maildir that no longer follows moves, so that any mailbox can have its file.
    pub(in crate::format) fn open_anywhere(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        let error = match self.open(mailbox, base) {
            Err(error) if error.is_not_found() => error,
            opened => return opened,
        };
        for (_, directory) in layout::scan(&*self.fs, self.tree())? {
            if let Some(path) = self.hold.find_in_mailbox(&directory, base)? {
                return self.body(self.fs.open(&path)?, base, None);
            }
        }
        Err(error)
    }

    /// Removes the files that Roost named up to `epoch`, those in `foreign`, and the mailboxes that are then empty.
    /// Returns the number of message files that remain.
    pub(in crate::format) fn remove_converted(&self, epoch: Epoch, foreign: &HashSet<&str>) -> Result<u64> {
        let is_converted = |base: &str| {
            filename::base_epoch(base).map_or(foreign.contains(base), |written| written <= epoch)
        };
        self.hold.sweep(i64::MAX, &is_converted)?;

        let mut directories = layout::scan(&*self.fs, self.tree())?;
        let mut remaining = 0;
        directories.sort_by_key(|(_, directory)| *directory == self.root);
        for (_, directory) in directories {
            let parts = ["tmp", "new", "cur"].map(|part| directory.join(part));
            for part in &parts {
                for name in crate::dovecot::names(&*self.fs, part)? {
                    if name.split(':').next().is_some_and(is_converted) {
                        found(destroy::unlink_released(&*self.fs, &part.join(name)))?;
                    } else if !part.ends_with("tmp") {
                        remaining += 1;
                    }
                }
                // A power cut must not bring files back into a directory that is no longer a mailbox.
                found(self.fs.sync_dir(part))?;
            }

            if remaining == 0 && parts.iter().all(|part| found(self.fs.remove_dir(part)).is_ok()) {
                crate::format::convert::remove_metadata(&*self.fs, &directory)?;
            }
        }
        Ok(remaining)
    }
}
