//! One part of [`Format`](super::Format). Stores, moves, reads and removes message bodies.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use model::{EntryId, Epoch, Keyword, MailboxId, SystemFlags};
use nfs_compat::Result;

use super::found;
use crate::body::Body;
use crate::spool::Spooled;

pub trait BodyStore {
    /// Returns the base for a new message whose body will arrive later.
    fn base(&self, new: NewBody) -> Arc<str>;

    /// True if each new message gets its own file, which can be hard-linked from the spool. Knowing this
    /// early lets the caller sync many spool files at once.
    fn links_files(&self) -> bool {
        true
    }

    /// Closes the files that are kept open for the next read or write.
    fn close_files(&self) {}

    /// Stages a body for `mailbox` under `base`.
    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()>;

    /// Stages the body of a new message for `mailbox` and returns its base.
    fn stage_new(&self, mailbox: MailboxId, new: NewBody, source: Source<'_>) -> Result<Arc<str>>;

    /// Stages all the bodies and returns their bases, or stages none.
    fn stage_all(&self, mailbox: MailboxId, bodies: &[(NewBody, Source<'_>)]) -> Result<Vec<Arc<str>>> {
        stage_each(self, mailbox, bodies)
    }

    /// Makes the staged names of these mailboxes durable.
    fn sync_staged(&self, mailboxes: &[MailboxId]) -> Result<()>;

    /// Discards a body that was staged but not journaled.
    fn unstage(&self, mailbox: MailboxId, base: &str);

    /// Moves a body to its public name from one of the `from` mailboxes, the staging area or the hold. Does
    /// not sync, because recovery repeats the call.
    fn place(
        &self,
        mailbox: MailboxId,
        base: &str,
        from: &[MailboxId],
        flags: Flags<'_>,
        now_unix_s: i64,
    ) -> Result<()>;

    /// Makes the results of `place` durable in these mailboxes. Until then, a crash can undo the moves.
    fn sync_placed(&self, mailboxes: &[MailboxId]) -> Result<()>;

    /// Moves a body from its mailbox into the hold.
    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()>;

    /// Removes a damaged body, so that an intact one can be staged under the same base.
    fn discard(&self, _mailbox: MailboxId, _base: &str) -> Result<()> {
        Ok(())
    }

    /// Unlinks files that fail `is_live` and are either staged or have been in the hold since before
    /// `before_unix_s`. An earlier owner's staged files must be as old, and other programs' get an extra 36 hours.
    /// Files from an epoch later than `own` are kept, because only their owner knows whether they are live.
    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64>;

    /// Like [`sweep`](Self::sweep), but only for the hold. It looks into no mailbox.
    fn sweep_hold(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64>;

    /// Reclaims the space of removed messages in shared files. `all` returns the bases of all live messages,
    /// and is called only if a purge is worthwhile. Messages removed after `before_unix_s` are kept.
    fn purge(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// Restores the body of a removed message. Returns true if the body exists and is safe from a stale owner
    /// that may still be purging it.
    fn restore_body(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        found(self.open(mailbox, base))
    }

    /// Searches for a body with this content id that is not at the position in its base. Returns true if it
    /// was found and can now be opened.
    fn salvage(&self, _base: &str, _content: model::ContentId) -> Result<bool> {
        Ok(false)
    }

    /// Closes files cached for readers, because they may have been removed or replaced.
    fn close_read_files(&self) {}

    /// Opens a message's bytes, wherever they are now.
    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body>;

    /// Like [`open`](Self::open), but takes the size and wire size from the journal, so the format need not
    /// measure them.
    fn open_sized(&self, mailbox: MailboxId, base: &str, _sizes: (u64, u64)) -> Result<Body> {
        self.open(mailbox, base)
    }

    /// True if the mailbox has a staged or placed body with this base.
    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool>;

    /// Returns the subset of `bases` that is in the hold.
    fn in_hold(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>>;
}

/// Stages the bodies one after the other.
pub(super) fn stage_each(
    store: &(impl BodyStore + ?Sized),
    mailbox: MailboxId,
    bodies: &[(NewBody, Source<'_>)],
) -> Result<Vec<Arc<str>>> {
    all_or_none(store, mailbox, |bases| {
        for (new, source) in bodies {
            bases.push(store.stage_new(mailbox, *new, *source)?);
        }
        Ok(())
    })
}

/// Returns the bases that `stage` has staged. If it fails, they are discarded.
pub(super) fn all_or_none(
    store: &(impl BodyStore + ?Sized),
    mailbox: MailboxId,
    stage: impl FnOnce(&mut Vec<Arc<str>>) -> Result<()>,
) -> Result<Vec<Arc<str>>> {
    let mut bases = Vec::new();
    if let Err(error) = stage(&mut bases) {
        for base in &bases {
            store.unstage(mailbox, base);
        }
        return Err(error);
    }
    Ok(bases)
}

/// The inputs for generating a new message's base.
#[derive(Clone, Copy, Debug)]
pub struct NewBody {
    /// Makes the base unique.
    pub entry: EntryId,
    pub epoch: Epoch,
    /// The arrival time. It makes names readable and sortable, and gives the age of a staged file.
    pub unix_us: u64,
    pub size: u64,
    pub wire_size: u64,
}

/// The flags to encode in a file name.
#[derive(Clone, Copy, Debug)]
pub struct Flags<'a> {
    pub system: SystemFlags,
    pub keywords: &'a [Keyword],
    /// True if no client has seen the message, so it belongs in Maildir's `new`.
    pub fresh: bool,
}

/// Where staged bytes come from.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// A message from outside the store, to be copied. `date` is its internal date.
    Body { body: &'a Body, date: i64 },
    /// A new message, which is linked, written from memory or copied into a shared file. `date` is its
    /// internal date in UNIX seconds, and defaults to the arrival time.
    Spooled { message: &'a Spooled, date: Option<i64> },
    /// A synced file on the same volume, to be linked.
    File(&'a Path),
    /// Another message in the account, to be linked.
    Message { mailbox: MailboxId, base: &'a str },
}
