//! Writes or links new messages into a mailbox's `tmp`.
//!
//! A message that is in memory is written there directly. Several are all written before the first is synced, so that
//! the disk can combine the work.

use std::sync::Arc;

use model::MailboxId;
use nfs_compat::{File, Result};

use super::{Maildir, unix_time};
use crate::format::body_store::all_or_none;
use crate::format::{BodyStore as _, NewBody, Source, stage_named};
use crate::spool::Spooled;

/// Each file that waits for its sync takes a descriptor.
const UNSYNCED_MAX: usize = 32;

impl Maildir {
    /// The bases must not be journaled yet, because a crash can leave the files incomplete.
    pub(super) fn stage_together(
        &self,
        mailbox: MailboxId,
        bodies: &[(NewBody, Source<'_>)],
    ) -> Result<Vec<Arc<str>>> {
        all_or_none(self, mailbox, |bases| {
            for some in bodies.chunks(UNSYNCED_MAX) {
                let mut unsynced = Vec::new();
                for (new, source) in some {
                    let stage = |base: &str| {
                        self.stage_unsynced(mailbox, base, *source).map(|file| unsynced.extend(file))
                    };
                    bases.push(stage_named(self, mailbox, *new, stage)?);
                }

                self.sync_written(mailbox, &unsynced)?;
            }
            Ok(())
        })
    }

    /// The names of several files are synced together, by `sync_staged`.
    fn sync_written(&self, mailbox: MailboxId, files: &[Box<dyn File>]) -> Result<()> {
        match files {
            [] => Ok(()),
            [file] => self.fs.sync_new(&**file),
            [_, later @ ..] => {
                for file in later {
                    file.begin_sync();
                }
                self.linked.lock().insert(mailbox);
                files.iter().try_for_each(|file| file.sync())
            }
        }
    }

    /// Returns the file if it is still to be synced.
    fn stage_unsynced(
        &self,
        mailbox: MailboxId,
        base: &str,
        source: Source<'_>,
    ) -> Result<Option<Box<dyn File>>> {
        let Source::Spooled { message, date } = source else {
            return self.stage(mailbox, base, source).map(|()| None);
        };
        let Some(octets) = message.stored_octets()? else {
            return self.link_new(mailbox, base, message, date).map(|()| None);
        };

        let path = self.mailbox(mailbox)?.lock().tmp(base);
        let file = self.fs.create_unique(&path)?;
        file.write_at(&octets, 0)?;
        if let Some(date) = date {
            file.set_modified(unix_time(date))?;
        }
        Ok(Some(file))
    }

    fn link_new(&self, mailbox: MailboxId, base: &str, message: &Spooled, date: Option<i64>) -> Result<()> {
        let path = self.mailbox(mailbox)?.lock().tmp(base);
        if !message.link(&*self.fs, &path, date.map(unix_time))? {
            self.linked.lock().insert(mailbox);
        }
        Ok(())
    }
}
