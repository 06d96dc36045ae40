//! What every store format can do with message bytes.
//!
//! A mailbox is known by its id; on disk it carries the id in a small file of its own, so that a crash between a
//! rename's record and the directory's rename heals at the next open. A message is known by its `base`: the format's
//! own name for its bytes, unique in the account, fixed for life.
//!
//! The life of a message's bytes:
//!
//! 1. [`stage`](Format::stage): under a name that no reader of the store looks at (Maildir's `tmp`), and
//!    [`sync_staged`](Format::sync_staged): that name is durable. Nothing refers to it yet.
//! 2. The owner journals the append. From here the message exists.
//! 3. [`place`](Format::place): under its public name. A crash before it is healed by calling it again at open: it
//!    looks for the base in every place it can have got to.
//! 4. [`write_flags`](Format::write_flags), lazily: what neighbours read of the flags follows the journal.
//! 5. [`retire`](Format::retire): out of the mailbox into the hold, where snapshots still read it; unlinked by
//!    [`sweep`](Format::sweep) five minutes later at the earliest (L-UN).
//!
//! Methods take `&self`: one owner writes, many readers open.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::{EntryId, Epoch, Keyword, MailboxId, MailboxName, NameError, SystemFlags};
use nfs_compat::{Error, Fs, Result};

use crate::body::Body;
use crate::dovecot::{FormerAccess, FormerStore, Kind, MaildirQuota};
use crate::healed::Healed;
use crate::paths::Home;
use crate::spool::{Measure, Spooled};

pub mod dbox;
mod hold;
pub mod inherited;
pub mod maildir;

pub use dbox::Counted;
use dbox::{Dbox, Files, Origin};
use inherited::Inherited;

/// How an account's message bytes lie on disk.
pub trait Format: Send + Sync {
    /// The mailboxes on disk, including those of other programs. If two calls return the same allocation, nothing changed in between.
    fn mailboxes(&self, now_unix_us: u64) -> Result<Arc<[FoundMailbox]>>;

    /// Directories that hold mail, and whose names lead to no mailbox.
    fn unnamed(&self) -> Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Whether the format can hold this name.
    fn check_name(&self, name: &MailboxName) -> Result<(), NameError>;

    /// Makes the directories agree with these mailboxes: creates, renames, and moves into the hold those that carry
    /// the id of a mailbox which is known to be gone. Directories without an id, or with one that the owner has never
    /// heard of, are left alone: somebody who came later may have made them. Returns the mailboxes for which it made one: what they had
    /// before is not in it.
    fn arrange(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>>;

    /// Like [`arrange`](Format::arrange), for these mailboxes only. A name of `None` means that the mailbox is gone. Adds the
    /// mailboxes for which it made a directory to `made`. Returns false if the store is not as it was last arranged: the caller
    /// must then arrange all mailboxes.
    fn rearrange(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
        made: &mut Vec<MailboxId>,
    ) -> Result<bool>;

    /// Writes the id into a mailbox directory that had none ([`FoundMailbox::id`]), and makes whatever part of it is missing.
    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()>;

    /// The base of a new message whose bytes come later.
    fn base(&self, new: New) -> Arc<str>;

    /// Whether a new message gets a file of its own. Who knows it early lets many be synced at a time, and linked.
    fn links(&self) -> bool {
        true
    }

    /// Closes the files that are kept open for the next read or write.
    fn close_files(&self) {}

    /// Puts bytes on stage for `mailbox` under `base`.
    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()>;

    /// Puts the bytes of a new message on stage for `mailbox`, and names them.
    fn stage_new(&self, mailbox: MailboxId, new: New, source: Source<'_>) -> Result<Arc<str>>;

    /// Makes the staged names of these mailboxes durable.
    fn sync_staged(&self, mailboxes: &[MailboxId]) -> Result<()>;

    /// Bases of ours that are on stage in this mailbox, with all their bytes. After a loss: whether a record names them is
    /// the owner's to know.
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// What is on stage and no record names is to be found by the next [`observe`](Format::observe).
    fn take_off_stage(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        let flags = Flags { system: SystemFlags::NONE, keywords: &[], fresh: true };
        self.place(mailbox, base, &[], flags, now_unix_s)
    }

    /// Takes back what was staged and not journaled.
    fn unstage(&self, mailbox: MailboxId, base: &str);

    /// Moves bytes from wherever they are (one of `from`, stage, the hold) to where readers look. No sync: see above.
    fn place(
        &self,
        mailbox: MailboxId,
        base: &str,
        from: &[MailboxId],
        flags: Flags<'_>,
        now_unix_s: i64,
    ) -> Result<()>;

    /// Makes the public names that `place` gave in these mailboxes durable. Until then a crash can put bytes back to
    /// where they were before.
    fn sync_placed(&self, mailboxes: &[MailboxId]) -> Result<()>;

    /// Makes the public name show these flags. False: it shows others that are not `ours`. They are somebody's change, which the next
    /// [`observe`](Format::observe) tells of, and stay until then.
    fn write_flags(
        &self,
        mailbox: MailboxId,
        base: &str,
        flags: Flags<'_>,
        ours: IsOurs<'_>,
        now_unix_s: i64,
    ) -> Result<bool>;

    /// Takes the bytes out of the mailbox into the hold.
    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()>;

    /// Bytes that are not those of their message make room for others of the same base, which are about to be staged.
    fn discard(&self, _mailbox: MailboxId, _base: &str) -> Result<()> {
        Ok(())
    }

    /// Nothing is placed, retired or renamed for now. Whoever does not say so after doing it only makes the next
    /// [`observe`](Format::observe) look more closely.
    fn end_changes(&self);

    /// Unlinks what is no message (`is_live`) and has been in the hold since before `before_unix_s`, or on stage, where
    /// other programs' files have 36 hours longer. Bytes of an epoch later than `own` are left alone: whether they are a
    /// message only their owner knows.
    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64>;

    /// Gives back the room that removed messages take in files which they share with others. `all` tells the bases of all messages
    /// that there are, and is asked only if there is much to give back. What left after `before_unix_s` stays.
    fn purge(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// The same in the files that a former server left, which cannot go back to them afterwards.
    fn purge_former(&self, _before_unix_s: i64, _all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(0)
    }

    /// An earlier owner has retired these bytes, or was about to, and may not have come to note it for [`purge_former`](Format::purge_former).
    fn note_departed(&self, _base: &str, _now_unix_s: i64) {}

    /// A message that was removed is one again. Whether its bytes are there, and stay: an owner that was deposed can still be
    /// at taking away what was removed.
    fn bring_back(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        found(self.open(mailbox, base))
    }

    /// Looks for bytes with this content that are not where their base says. Whether they were found, and can be opened from now on.
    fn salvage(&self, _base: &str, _content: model::ContentId) -> Result<bool> {
        Ok(false)
    }

    /// Closes what is kept open for the next reader: a file may have been removed, or another put in its place.
    fn let_go(&self) {}

    /// Opens a message's bytes, wherever they are now.
    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body>;

    /// Like [`open`](Format::open), given the size and wire size that the journal has. The format need not measure them.
    fn open_sized(&self, mailbox: MailboxId, base: &str, _sizes: (u64, u64)) -> Result<Body> {
        self.open(mailbox, base)
    }

    /// Looks at a mailbox as other programs may have left it. `None`: nothing can have changed since the last look.
    /// `thorough` looks even if the directories' times say that only our own changes happened.
    fn observe(&self, mailbox: MailboxId, now_unix_us: u64, thorough: bool) -> Result<Option<Observed>>;

    /// What was observed last could not be taken in: it is told again, whether or not anything has changed.
    fn observe_again(&self, _mailbox: MailboxId) {}

    /// Bases of all messages on disk, without taking note of them.
    fn list(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// The same, past all that this host remembers of the directories.
    fn list_anew(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Whether the mailbox has bytes under this base, on stage or where readers look.
    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool>;

    /// Those of these bases under which bytes lie in the hold.
    fn held(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>>;

    /// Every keyword that the journal has named, in its order. From here on letters are given out in that order, so that
    /// owners of one account, however late, never give one letter two meanings.
    fn know_keywords(&self, keywords: Vec<Keyword>);

    /// Reads a file that appeared without us: its size, wire size, content and date.
    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined>;

    /// Writes what neighbours read beside the messages: `dovecot-uidlist`, `dovecot-keywords`.
    fn write_lists(&self, mailbox: MailboxId, lists: &Lists) -> Result<()>;

    /// Writes the subscription list.
    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()>;

    /// What a former server knew: UIDVALIDITY, UIDs, keywords. Damage is skipped and told.
    fn former_lists(&self, mailbox: &MailboxName) -> Result<FormerLists>;

    /// The same with all that its indexes had, which takes longer: for a mailbox that is taken over.
    fn former_knowledge(&self, mailbox: &MailboxName) -> Result<FormerLists> {
        self.former_lists(mailbox)
    }

    /// What its index says of a mailbox as a whole, if it has one.
    fn former_status(&self, _mailbox: &MailboxName) -> Result<Option<FormerStatus>> {
        Ok(None)
    }

    /// The limits that it kept with the mail.
    fn former_quota(&self) -> Result<Option<MaildirQuota>> {
        Ok(None)
    }

    fn former_subscriptions(&self) -> Result<Vec<MailboxName>>;

    /// Whom it let into a mailbox.
    fn former_access(&self, _mailbox: &MailboxName) -> Result<FormerAccess> {
        Ok(FormerAccess::default())
    }

    /// The journal is gone. Whether there are messages that it had: then [`mailboxes`](Format::mailboxes) and
    /// [`observe`](Format::observe) tell of them.
    fn outlives_journal(&self, now_unix_us: u64) -> Result<bool> {
        Ok(self.mailboxes(now_unix_us)?.iter().any(|found| found.id.is_some()))
    }

    /// A part of the journal is lost, and messages may be that no record names. Notes it durably, where such messages do not show by
    /// themselves: until [`end_search`](Format::end_search) they are searched for at each opening, and no room is given back.
    fn begin_search(&self) -> Result<()> {
        Ok(())
    }

    /// Whether a search was begun and not ended, by whoever had the account.
    fn is_searched(&self) -> Result<bool> {
        Ok(false)
    }

    /// Goes through all there is. [`mailboxes`](Format::mailboxes) and [`staged`](Format::staged) tell of what is lost.
    fn search(&self, _is_lost: &dyn Fn(&str) -> bool) -> Result<()> {
        Ok(())
    }

    /// What was found is in the journal; all of it, if `is_whole`. What cannot be read is searched for again, for a week.
    fn end_search(&self, _is_whole: bool, _now_unix_s: i64) -> Result<()> {
        Ok(())
    }

    /// An owner has begun, and stored nothing yet. Where what never counted lies among the messages, it is not to be found after a loss.
    /// `None`: that is not worth a note. `begins`: the journal cannot vouch for what earlier owners did.
    fn note_counted(&self, _counted: Option<&dyn Fn() -> Counted>, _begins: bool) -> Result<()> {
        Ok(())
    }

    /// All that another server left whose messages are read where they lie.
    fn former_store(&self) -> Result<Option<FormerStore>> {
        Ok(None)
    }

    /// That store is taken over, and clients are about to be served: from now on the account [outlives its
    /// journal](Format::outlives_journal), also if it gets no new mail.
    fn note_inherited(&self) -> Result<()> {
        Ok(())
    }

    /// For what only an mdbox or sdbox can do ([`dbox::altmove`]).
    fn into_dbox(self: Arc<Self>) -> Option<Arc<Dbox>> {
        None
    }

    /// For what only a Maildir needs.
    fn maildir(&self) -> Option<&maildir::Maildir> {
        None
    }

    /// Whether listings show the bytes of this base. Those of a former store they do not, and no other program removes them.
    fn is_listed(&self, _base: &str) -> bool {
        true
    }
}

/// The format of an account: the one that it is in already, and `new` for one that has no mail yet. `epoch`: of its owner.
pub fn of_account(fs: &Arc<dyn Fs>, home: &Home, new: Kind, epoch: Epoch) -> Result<Arc<dyn Format>> {
    let (kind, origin) = kind_of(fs, home)?.unwrap_or((new, Origin::Ours));
    let dbox = |files| Arc::new(Dbox::new(Arc::clone(fs), home, (files, origin), epoch));
    Ok(match kind {
        Kind::Maildir => Arc::new(Inherited::new(Arc::clone(fs), home)),
        Kind::Mdbox => dbox(Files::OfMany),
        Kind::Sdbox => dbox(Files::OfOne),
    })
}

/// What the home has. Where there is a Maildir new mail comes into it, whatever lies beside it: earlier releases made one for every
/// store that they took over.
fn kind_of(fs: &Arc<dyn Fs>, home: &Home) -> Result<Option<(Kind, Origin)>> {
    if home.has_maildir() {
        return Ok(Some((Kind::Maildir, Origin::Ours)));
    }
    // Whatever has become of the former store since.
    for (files, kind) in [(Files::OfMany, Kind::Mdbox), (Files::OfOne, Kind::Sdbox)] {
        if fs.exists(&home.home().join(files.directory(Origin::Adopted)))? {
            return Ok(Some((kind, Origin::Adopted)));
        }
    }
    let former = || {
        let kind = Inherited::new(Arc::clone(fs), home).location()?.map_or(Kind::Maildir, |at| at.kind);
        Ok(Some((kind, Origin::Adopted)))
    };
    if home.stated().is_some() {
        return former();
    }
    for (name, kind) in [("mdbox", Kind::Mdbox), ("sdbox", Kind::Sdbox), ("mail", Kind::Maildir)] {
        let root = home.home().join(name);
        if fs.exists(&root)? {
            let is_former = fs.exists(&root.join("mailboxes"))?
                || fs.exists(&root.join("storage/dovecot.map.index"))?
                || fs.exists(&root.join("storage/dovecot.map.index.log"))?;
            return if is_former { former() } else { Ok(Some((kind, Origin::Ours))) };
        }
    }
    // What a former server had in the home itself is read there.
    if fs.exists(&home.home().join("mailboxes"))? { former() } else { Ok(None) }
}

/// A message that gets a base.
#[derive(Clone, Copy, Debug)]
pub struct New {
    /// Makes the base unique.
    pub entry: EntryId,
    pub epoch: Epoch,
    /// When it comes. It only makes names readable and ordered.
    pub unix_us: u64,
    pub size: u64,
    pub wire_size: u64,
}

/// Whether a public name that shows these flags may be as we left it.
pub type IsOurs<'a> = &'a dyn Fn(SystemFlags, Vec<Keyword>) -> bool;

/// Flags as a public name shows them.
#[derive(Clone, Copy, Debug)]
pub struct Flags<'a> {
    pub system: SystemFlags,
    pub keywords: &'a [Keyword],
    /// A message that no client has been shown lies in Maildir's `new`.
    pub fresh: bool,
}

/// Where staged bytes come from.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A new message: linked, written from memory, or copied into a file with others. It shows the internal date `date`, in UNIX seconds, or when it
    /// came.
    Spooled { message: &'a Spooled, date: Option<i64> },
    /// A file on the same volume that is synced: linked.
    File(&'a Path),
    /// Another message of the account: linked.
    Message { mailbox: MailboxId, base: &'a str },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundMailbox {
    /// The name that its directory has.
    pub name: MailboxName,
    /// The id that it carries; `None` if another program made it.
    pub id: Option<MailboxId>,
}

/// All messages of one mailbox, as they lie on disk.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub files: Vec<ObservedFile>,
    /// Two names for one message, files with broken names: what was found and what was done.
    pub healed: Vec<Healed>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedFile {
    pub base: Arc<str>,
    pub flags: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// What we last wrote or saw of the same file, if that differs: somebody else changed it. `None` if it is as known, or was never seen.
    pub changed_from: Option<(SystemFlags, Vec<Keyword>)>,
    /// Whether it lies where no reader has looked yet (`new`).
    pub fresh: bool,
}

/// A file read whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    pub size: u64,
    pub wire_size: u64,
    pub content: model::ContentId,
    pub internal_date: i64,
}

/// What stands in `dovecot-uidlist` and `dovecot-keywords`.
#[derive(Clone, Debug)]
pub struct Lists {
    pub uid_validity: u32,
    pub uid_next: u32,
    /// The mailbox's GUID at the former server, or else its id.
    pub guid: MailboxId,
    /// Ascending by UID.
    pub lines: Vec<maildir::Line>,
}

/// What a former server left about a mailbox.
#[derive(Clone, Debug, Default)]
pub struct FormerLists {
    pub uid_validity: Option<u32>,
    pub uid_next: Option<u32>,
    pub guid: Option<[u8; 16]>,
    /// UID, base, stored POP3 UIDL; ascending by UID.
    pub uids: Vec<(u32, Arc<str>, Option<Arc<str>>)>,
    /// Flags of messages, where more than their files' names is known.
    pub marks: Vec<(Arc<str>, Marks)>,
    /// Lines that could not be read: `file:line: what`.
    pub damage: Vec<String>,
}

/// What a former server's clients can have been told of a mailbox last.
#[derive(Clone, Copy, Debug)]
pub struct FormerStatus {
    pub highest_modseq: u64,
    /// `None`: it is not known which messages it had then.
    pub messages: Option<usize>,
}

/// What a former server had of a message beside its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    pub system: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The message's GUID there, which a copy that it replicated has, too.
    pub guid: Option<Arc<str>>,
    pub save_date: Option<i64>,
    pub pop3_order: Option<u32>,
    /// If the index has all of the mailbox as its files are.
    pub modseq: Option<u64>,
    /// No client was shown it, wherever its file lies.
    pub is_recent: bool,
    /// The former server had logged its expunge, and not yet removed its file.
    pub is_expunged: bool,
}

/// Names a new message, and has it staged under that base: whole, or not at all.
fn stage_named(
    format: &dyn Format,
    mailbox: MailboxId,
    new: New,
    stage: impl FnOnce(&str) -> Result<()>,
) -> Result<Arc<str>> {
    let base = format.base(new);
    match stage(&base) {
        Ok(()) => Ok(base),
        // Those are another's.
        Err(error) if error.is_exists() => Err(error),
        Err(error) => {
            format.unstage(mailbox, &base);
            Err(error)
        }
    }
}

fn missing(operation: &'static str, path: &Path) -> Error {
    /// The same number on every Linux.
    const ENOENT: i32 = 2;
    Error::new(operation, path, std::io::Error::from_raw_os_error(ENOENT))
}

/// Whether something is where it was looked for.
fn found<T>(looked: Result<T>) -> Result<bool> {
    match looked {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// What Dovecot's plugin mail_crypt writes before a message. Nobody here has its keys.
const ENCRYPTED: &[u8] = b"CRYPTED\x03\x07";

/// Reads a message whole, which came at `internal_date`.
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
                    let what =
                        "it is encrypted by mail_crypt: have the former server decrypt the store first";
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

/// A poisoned lock only says that a thread died; what it guards is looked at again anyway.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
