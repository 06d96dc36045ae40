//! Moves a message's file into its mailbox, from `tmp`, an earlier mailbox or the hold.
//!
//! The owner eventually gives up on a file that is not found. That error therefore never comes from the name
//! cache alone, and never stands for another I/O error.

use std::time::SystemTime;

use model::MailboxId;
use nfs_compat::{IfPresent as _, Result};
use parking_lot::Mutex;

use super::mailbox::Mailbox;
use super::{Maildir, filename};
use crate::format::{Flags, found};

impl Maildir {
    /// Implements [`BodyStore::place`](crate::format::BodyStore::place). Locks one mailbox at a time.
    pub(super) fn place_file(
        &self,
        mailbox: MailboxId,
        base: &str,
        from: &[MailboxId],
        flags: Flags<'_>,
        now: SystemTime,
    ) -> Result<()> {
        let target = self.mailbox(mailbox)?;
        self.changing.lock().extend(from.iter().chain([&mailbox]));

        let is_there = !from.is_empty() && filename::read_own(base).is_some() && {
            // A new owner replays its predecessor's moves. One listing of the target avoids a listing per
            // message.
            let mut target = target.lock();
            if target.files.is_empty() && target.scanned.is_none() {
                target.relist(&*self.fs)?;
            }
            target.files.contains_key(base)
        };

        let mut unchecked = Vec::new();
        for from in from.iter().filter(|from| !is_there && **from != mailbox) {
            // The source mailbox may have been deleted, in which case its directory is in the hold.
            let Some(source) = self.mailbox(*from).if_present()? else { continue };
            if !self.is_expected_in(&mut source.lock(), base)? {
                unchecked.push(source);
            } else if self.move_between(&source, &target, base, flags, now)? {
                return Ok(());
            }
        }

        if self.place_within(&mut target.lock(), base, flags, now)? {
            return Ok(());
        }
        for source in unchecked {
            if self.move_between(&source, &target, base, flags, now)? {
                return Ok(());
            }
        }

        let (path, suffix) = self.find_misplaced(base)?;
        self.rename_into_place(&mut target.lock(), base, (&path, &suffix), flags, now)
    }

    /// Whether the mailbox's name cache has `base`. Fills a cache that is empty or was evicted.
    fn is_expected_in(&self, mailbox: &mut Mailbox, base: &str) -> Result<bool> {
        let is_unknown = mailbox.unlisted.is_some() || mailbox.files.is_empty() && mailbox.scanned.is_none();
        if is_unknown && !mailbox.guess(&*self.fs, base)? {
            mailbox.relist(&*self.fs)?;
        }
        Ok(mailbox.files.contains_key(base))
    }

    /// Moves the file from `source` to `target`. Returns false if `source` does not have it.
    fn move_between(
        &self,
        source: &Mutex<Mailbox>,
        target: &Mutex<Mailbox>,
        base: &str,
        flags: Flags<'_>,
        now: SystemTime,
    ) -> Result<bool> {
        let Some((path, suffix)) = self.locate(&mut source.lock(), base).if_present()? else {
            return Ok(false);
        };
        source.lock().begin_change(&*self.fs, &[&path], now);
        self.rename_into_place(&mut target.lock(), base, (&path, &suffix), flags, now)?;
        source.lock().files.remove(base);
        Ok(true)
    }

    /// Gives the file its final name. Returns false if it is not in the mailbox's `tmp`, `new` or `cur`.
    fn place_within(
        &self,
        mailbox: &mut Mailbox,
        base: &str,
        flags: Flags<'_>,
        now: SystemTime,
    ) -> Result<bool> {
        if !mailbox.files.contains_key(base) {
            // The file is usually still in `tmp`.
            let staged = mailbox.tmp(base);
            if found(self.rename_into_place(mailbox, base, (&staged, ""), flags, now))? {
                return Ok(true);
            }
        }
        let Some((path, suffix)) = self.locate(mailbox, base).if_present()? else { return Ok(false) };
        self.rename_into_place(mailbox, base, (&path, &suffix), flags, now)?;
        Ok(true)
    }
}
