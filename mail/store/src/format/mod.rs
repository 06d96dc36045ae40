//! The `Format` trait: the operations on message bodies that every store format provides.
//!
//! A mailbox is identified by its id. Its directory holds the id in a small file, so a crash between
//! journaling a rename and renaming the directory is repaired at the next open. A message body is identified
//! by its `base`: a format-specific name that is unique in the account and never changes.
//!
//! The life cycle of a body:
//!
//! 1. [`stage`](Format::stage) stores it under a name that readers ignore (Maildir's `tmp`), and
//!    [`sync_staged`](Format::sync_staged) makes that name durable. Nothing refers to it yet.
//! 2. The owner journals the append. The message now exists.
//! 3. [`place`](Format::place) gives the body its public name. After a crash, the call is repeated at open
//!    and searches every location that the body could have reached.
//! 4. [`write_flags`](Format::write_flags) lazily copies flags from the journal to where other programs read
//!    them.
//! 5. [`retire`](Format::retire) moves the body into the hold, where snapshots can still read it.
//!    [`sweep`](Format::sweep) unlinks it at least five minutes later (L-UN).
//!
//! Methods take `&self`, because one owner writes while many readers open messages.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{EntryId, Epoch, Keyword, MailboxId, MailboxName, NameError, SystemFlags};
use nfs_compat::{Error, Fs, Result};

use crate::body::Body;
use crate::dovecot::{LegacyAcl, LegacyStore, MaildirQuota, StoreKind};
use crate::heal::Healed;
use crate::paths::Home;
use crate::spool::{Measure, Spooled};
use adopted::AdoptedStore;
use dbox::{Dbox, DboxKind, Origin};

pub mod adopted;
pub mod dbox;
mod hold;
pub mod maildir;

pub use dbox::CommittedOps;

/// The on-disk storage of one account's message bodies.
pub trait Format: Send + Sync {
    /// The mailboxes on disk, including those of other programs. If two calls return the same allocation, nothing changed in between.
    fn mailboxes(&self, now_unix_us: u64) -> Result<Arc<[FoundMailbox]>>;

    /// Returns directories that hold mail but do not map to a valid mailbox name.
    fn unmapped_directories(&self) -> Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Checks that the format can represent this mailbox name.
    fn check_name(&self, name: &MailboxName) -> Result<(), NameError>;

    /// Creates and renames directories to match `wanted`, and moves those of deleted mailboxes into the hold.
    /// A directory with a missing or unknown id is left alone, because a later owner may have created it.
    ///
    /// Returns the mailboxes that got a new directory, which therefore lacks any messages they had before.
    fn reconcile_mailboxes(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>>;

    /// Like [`reconcile_mailboxes`](Format::reconcile_mailboxes), but only for the mailboxes in `moved`. A name of `None` means that
    /// the mailbox was deleted. Adds mailboxes that got a new directory to `made`.
    ///
    /// Returns false if the store has changed since it was last reconciled. The caller must then reconcile
    /// all mailboxes.
    fn reconcile_changed(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
        made: &mut Vec<MailboxId>,
    ) -> Result<bool>;

    /// Writes `id` into a mailbox directory that has none ([`FoundMailbox::id`]), and creates any missing
    /// subdirectories.
    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()>;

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

    /// Makes the staged names of these mailboxes durable.
    fn sync_staged(&self, mailboxes: &[MailboxId]) -> Result<()>;

    /// Returns the bases of complete bodies that Roost staged in this mailbox. Used after journal loss. The
    /// owner decides which of them the journal refers to.
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Makes a staged body that has no journal record visible to the next [`observe`](Format::observe).
    fn expose_staged(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        let flags = Flags { system: SystemFlags::NONE, keywords: &[], fresh: true };
        self.place(mailbox, base, &[], flags, now_unix_s)
    }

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

    /// Writes `flags` into the file name. Returns false and leaves the name alone if `ours` rejects its
    /// current flags. Another program has then changed them, which the next [`observe`](Format::observe)
    /// reports.
    fn write_flags(
        &self,
        mailbox: MailboxId,
        base: &str,
        flags: Flags<'_>,
        ours: OwnFlagsCheck<'_>,
        now_unix_s: i64,
    ) -> Result<bool>;

    /// Moves a body from its mailbox into the hold.
    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()>;

    /// Removes a damaged body, so that an intact one can be staged under the same base.
    fn discard(&self, _mailbox: MailboxId, _base: &str) -> Result<()> {
        Ok(())
    }

    /// Marks the end of a series of moves and renames. Omitting the call only makes the next
    /// [`observe`](Format::observe) do more work.
    fn end_changes(&self);

    /// Unlinks files that fail `is_live` and are either staged or have been in the hold since before
    /// `before_unix_s`. Other programs' staged files get an extra 36 hours. Files from an epoch later than
    /// `own` are kept, because only their owner knows whether they are live.
    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64>;

    /// Reclaims the space of removed messages in shared files. `all` returns the bases of all live messages,
    /// and is called only if a purge is worthwhile. Messages removed after `before_unix_s` are kept.
    fn purge(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// Reclaims the space of removed messages in the legacy store. The previous server cannot use that store
    /// afterwards.
    fn purge_legacy(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// Records a removed body for [`purge_legacy`](Format::purge_legacy). An earlier owner retired it, or was
    /// about to, and may not have recorded that.
    fn record_retired(&self, _base: &str, _now_unix_s: i64) {}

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

    /// Like [`open`](Format::open), but takes the size and wire size from the journal, so the format need not
    /// measure them.
    fn open_sized(&self, mailbox: MailboxId, base: &str, _sizes: (u64, u64)) -> Result<Body> {
        self.open(mailbox, base)
    }

    /// Scans a mailbox for changes by other programs. Returns `None` if nothing can have changed since the
    /// last scan. `thorough` scans even if Roost's own changes explain the directory mtimes.
    fn observe(&self, mailbox: MailboxId, now_unix_us: u64, thorough: bool) -> Result<Option<Observed>>;

    /// Forces the next scan to report the mailbox, because the last result could not be applied.
    fn observe_again(&self, _mailbox: MailboxId) {}

    /// Returns the bases of all messages on disk, without updating the scan state.
    fn list(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Lists the bases on disk, bypassing this host's directory cache.
    fn list_uncached(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// True if the mailbox has a staged or placed body with this base.
    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool>;

    /// Returns the subset of `bases` that is in the hold.
    fn in_hold(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>>;

    /// Supplies all keywords in journal order. Letters are assigned in that order, so even a stale owner
    /// never gives a letter a second meaning.
    fn set_keyword_order(&self, keywords: Vec<Keyword>);

    /// Reads a file that another program added, and returns its size, wire size, content id and date.
    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined>;

    /// Writes the metadata files that other programs read: `dovecot-uidlist` and `dovecot-keywords`.
    fn write_lists(&self, mailbox: MailboxId, lists: &MailboxLists) -> Result<()>;

    /// Writes the subscription list.
    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()>;

    /// Reads the previous server's UID list. Damaged lines are skipped and reported.
    fn legacy_lists(&self, mailbox: &MailboxName) -> Result<LegacyLists>;

    /// Reads the previous server's UID list and its indexes. This is slower than reading only the list, and
    /// is used for adoption.
    fn legacy_metadata(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.legacy_lists(mailbox)
    }

    /// Reads a mailbox's status from the previous server's index, if there is one.
    fn legacy_status(&self, _mailbox: &MailboxName) -> Result<Option<LegacyStatus>> {
        Ok(None)
    }

    /// Reads the quota limits that the previous server stored with the mail.
    fn legacy_quota(&self) -> Result<Option<MaildirQuota>> {
        Ok(None)
    }

    fn legacy_subscriptions(&self) -> Result<Vec<MailboxName>>;

    /// Reads the previous server's ACL for a mailbox.
    fn legacy_acl(&self, _mailbox: &MailboxName) -> Result<LegacyAcl> {
        Ok(LegacyAcl::default())
    }

    /// Called when there is no journal. Returns true if the store has data from a lost one, which
    /// [`mailboxes`](Format::mailboxes) and [`observe`](Format::observe) then report.
    fn outlives_journal(&self, now_unix_us: u64) -> Result<bool> {
        Ok(self.mailboxes(now_unix_us)?.iter().any(|found| found.id.is_some()))
    }

    /// Durably records that part of the journal is lost, for formats in which a scan does not reveal
    /// unjournaled messages. Until [`end_search`](Format::end_search), every open searches for them and
    /// purging is disabled.
    fn begin_search(&self) -> Result<()> {
        Ok(())
    }

    /// True if any owner began a search that has not ended.
    fn is_search_pending(&self) -> Result<bool> {
        Ok(false)
    }

    /// Scans the whole store. [`mailboxes`](Format::mailboxes) and [`staged`](Format::staged) then report the
    /// messages that match `is_lost`.
    fn search(&self, _is_lost: &dyn Fn(&str) -> bool) -> Result<()> {
        Ok(())
    }

    /// Ends the search after its results are journaled. If `is_whole` is false or files were unreadable, the
    /// search stays pending for up to a week.
    fn end_search(&self, _is_whole: bool, _now_unix_s: i64) -> Result<()> {
        Ok(())
    }

    /// Records which operations are committed, so that uncommitted bodies in shared files are not recovered
    /// after journal loss. A new owner calls this before it stores anything.
    ///
    /// `None` means that no marker is needed. `begins` is true if the journal cannot vouch for the work of
    /// earlier owners.
    fn write_commit_marker(&self, _counted: Option<&dyn Fn() -> CommittedOps>, _begins: bool) -> Result<()> {
        Ok(())
    }

    /// Reads the legacy store whose messages are served in place, if there is one.
    fn legacy_store(&self) -> Result<Option<LegacyStore>> {
        Ok(None)
    }

    /// Records that the legacy store is adopted, before clients are served. From then on,
    /// [`outlives_journal`](Format::outlives_journal) is true even if no new mail arrives.
    fn mark_adopted(&self) -> Result<()> {
        Ok(())
    }

    /// Downcasts for operations that only mdbox and sdbox support ([`dbox::altmove`]).
    fn into_dbox(self: Arc<Self>) -> Option<Arc<Dbox>> {
        None
    }

    /// Downcasts for operations that only Maildir needs.
    fn maildir(&self) -> Option<&maildir::Maildir> {
        None
    }

    /// True if directory listings include this base. Bodies in a legacy store are not listed, and no other
    /// program removes them.
    fn is_listed(&self, _base: &str) -> bool {
        true
    }
}

/// Opens an account's store in its existing format, or in format `new` if it has no mail yet. `epoch` is the
/// owner's epoch.
pub fn of_account(fs: &Arc<dyn Fs>, home: &Home, new: StoreKind, epoch: Epoch) -> Result<Arc<dyn Format>> {
    let (kind, origin) = kind_of(fs, home)?.unwrap_or((new, Origin::Ours));
    let dbox = |files| Arc::new(Dbox::new(Arc::clone(fs), home, (files, origin), epoch));
    Ok(match kind {
        StoreKind::Maildir => Arc::new(AdoptedStore::new(Arc::clone(fs), home)),
        StoreKind::Mdbox => dbox(DboxKind::OfMany),
        StoreKind::Sdbox => dbox(DboxKind::OfOne),
    })
}

/// Detects the format of a home. A Maildir takes precedence over any other store, because earlier releases
/// created one next to every adopted store.
fn kind_of(fs: &Arc<dyn Fs>, home: &Home) -> Result<Option<(StoreKind, Origin)>> {
    if home.has_maildir() {
        return Ok(Some((StoreKind::Maildir, Origin::Ours)));
    }
    // These directories decide the format, even if the legacy store has changed since adoption.
    for (files, kind) in [(DboxKind::OfMany, StoreKind::Mdbox), (DboxKind::OfOne, StoreKind::Sdbox)] {
        if fs.exists(&home.home().join(files.directory(Origin::Adopted)))? {
            return Ok(Some((kind, Origin::Adopted)));
        }
    }
    let former = || {
        let kind =
            AdoptedStore::new(Arc::clone(fs), home).location()?.map_or(StoreKind::Maildir, |at| at.kind);
        Ok(Some((kind, Origin::Adopted)))
    };
    if home.configured_store().is_some() {
        return former();
    }
    for (name, kind) in
        [("mdbox", StoreKind::Mdbox), ("sdbox", StoreKind::Sdbox), ("mail", StoreKind::Maildir)]
    {
        let root = home.home().join(name);
        if fs.exists(&root)? {
            let is_former = fs.exists(&root.join("mailboxes"))?
                || fs.exists(&root.join("storage/dovecot.map.index"))?
                || fs.exists(&root.join("storage/dovecot.map.index.log"))?;
            return if is_former { former() } else { Ok(Some((kind, Origin::Ours))) };
        }
    }
    // A legacy store directly in the home directory is read in place.
    if fs.exists(&home.home().join("mailboxes"))? { former() } else { Ok(None) }
}

/// The inputs for generating a new message's base.
#[derive(Clone, Copy, Debug)]
pub struct NewBody {
    /// Makes the base unique.
    pub entry: EntryId,
    pub epoch: Epoch,
    /// The arrival time. It only makes names readable and sortable.
    pub unix_us: u64,
    pub size: u64,
    pub wire_size: u64,
}

/// Returns true if Roost may have written these flags into a file name.
pub type OwnFlagsCheck<'a> = &'a dyn Fn(SystemFlags, Vec<Keyword>) -> bool;

/// The flags to encode in a file name.
#[derive(Clone, Copy, Debug)]
pub struct Flags<'a> {
    pub system: SystemFlags,
    pub keywords: &'a [Keyword],
    /// True if no client has seen the message, so it belongs in Maildir's `new`.
    pub fresh: bool,
}

/// Where staged bytes come from.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A new message, which is linked, written from memory or copied into a shared file. `date` is its
    /// internal date in UNIX seconds, and defaults to the arrival time.
    Spooled { message: &'a Spooled, date: Option<i64> },
    /// A synced file on the same volume, to be linked.
    File(&'a Path),
    /// Another message in the account, to be linked.
    Message { mailbox: MailboxId, base: &'a str },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundMailbox {
    /// The name derived from the directory.
    pub name: MailboxName,
    /// The id stored in the directory, or `None` if another program created it.
    pub id: Option<MailboxId>,
}

/// The result of scanning one mailbox on disk.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub files: Vec<ObservedFile>,
    /// Repairs made during the scan, for duplicate or invalid file names.
    pub healed: Vec<Healed>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedFile {
    pub base: Arc<str>,
    pub flags: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The flags that Roost last wrote or saw, if another program has changed them. `None` if the file is
    /// unchanged or new.
    pub changed_from: Option<(SystemFlags, Vec<Keyword>)>,
    /// True if the file is in `new`.
    pub fresh: bool,
}

/// The measurements of a fully read message file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    pub size: u64,
    pub wire_size: u64,
    pub content: model::ContentId,
    pub internal_date: i64,
}

/// The contents to write to `dovecot-uidlist`.
#[derive(Clone, Debug)]
pub struct MailboxLists {
    pub uid_validity: u32,
    pub uid_next: u32,
    /// The mailbox's GUID from the previous server, or else its id.
    pub guid: MailboxId,
    /// Ascending by UID.
    pub lines: Vec<maildir::UidlistLine>,
}

/// The previous server's metadata for one mailbox.
#[derive(Clone, Debug, Default)]
pub struct LegacyLists {
    pub uid_validity: Option<u32>,
    pub uid_next: Option<u32>,
    pub guid: Option<[u8; 16]>,
    /// UID, base, stored POP3 UIDL; ascending by UID.
    pub uids: Vec<(u32, Arc<str>, Option<Arc<str>>)>,
    /// Per-message state by base, if more is known than the file names show.
    pub marks: Vec<(Arc<str>, LegacyMessageState)>,
    /// Lines that could not be read: `file:line: what`.
    pub damage: Vec<String>,
}

/// The latest mailbox status that the previous server's clients can have seen.
#[derive(Clone, Copy, Debug)]
pub struct LegacyStatus {
    pub highest_modseq: u64,
    /// The message count, or `None` if the index is incomplete.
    pub messages: Option<usize>,
}

/// The previous server's state for a message, apart from its UID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyMessageState {
    pub system: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The legacy GUID. Copies that the previous server replicated have the same GUID.
    pub guid: Option<Arc<str>>,
    pub save_date: Option<i64>,
    pub pop3_order: Option<u32>,
    /// Set only if the index is complete and matches the files.
    pub modseq: Option<u64>,
    /// True if no client has seen the message, whether its file is in `new` or `cur`.
    pub is_recent: bool,
    /// True if the previous server had logged an expunge but not yet removed the file.
    pub is_expunged: bool,
}

/// Generates a base and stages a new message under it. Removes any partial body on failure.
fn stage_named(
    format: &dyn Format,
    mailbox: MailboxId,
    new: NewBody,
    stage: impl FnOnce(&str) -> Result<()>,
) -> Result<Arc<str>> {
    let base = format.base(new);
    match stage(&base) {
        Ok(()) => Ok(base),
        // This call did not create the existing file, so it must not remove it.
        Err(error) if error.is_exists() => Err(error),
        Err(error) => {
            format.unstage(mailbox, &base);
            Err(error)
        }
    }
}

fn missing(operation: &'static str, path: &Path) -> Error {
    /// The value is the same on every Linux architecture.
    const ENOENT: i32 = 2;
    Error::new(operation, path, std::io::Error::from_raw_os_error(ENOENT))
}

/// Maps success to true and a not-found error to false.
fn found<T>(looked: Result<T>) -> Result<bool> {
    match looked {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// The magic of Dovecot's mail_crypt plugin. Roost does not have the keys.
const ENCRYPTED: &[u8] = b"CRYPTED\x03\x07";

/// Reads a whole message to compute its sizes and content id.
fn examine(body: &Body, internal_date: i64) -> Result<Examined> {
    const READ_BYTES: u64 = 1 << 20;
    let mut measure = Measure::default();
    let length = body.size()?.clamp(1, READ_BYTES);
    let mut octets = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    let mut offset = 0;
    loop {
        match body.read_at(&mut octets, offset)? {
            0 => break,
            count => {
                let read = octets.get(..count).unwrap_or_default();
                if offset == 0 && read.starts_with(ENCRYPTED) {
                    let what = "it is encrypted by mail_crypt: decrypt the store with the previous \
                         server first";
                    let source = std::io::Error::new(std::io::ErrorKind::Unsupported, what);
                    return Err(Error::new("read message", body.file().path(), source));
                }
                measure.feed(read);
                offset += count as u64;
            }
        }
    }
    let (size, wire_size, content) = measure.finish();
    Ok(Examined { size, wire_size, content, internal_date })
}
