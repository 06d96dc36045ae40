//! Roost's mdbox and sdbox stores. As in Dovecot, each body has a header before it and metadata after it.
//! mdbox puts many messages in each `storage/m.N`, and sdbox puts one in each `storage/u.N`. Flags and UIDs
//! are only in the journal.
//!
//! A base encodes the body's position, as it does for adopted messages ([`super::inherited`]), so there is no
//! map to maintain, sync or look up. A body that arrives after its journal record goes into a standalone
//! file, `alone-ENTRY`.
//!
//! An account adopted from Dovecot's mdbox or sdbox keeps these files in a separate directory, so that
//! neither server mistakes the other's files for its own. The old messages are read in place.
//!
//! Invariants:
//! - A body keeps its offset as long as a message references it. [`purge`] replaces other bodies with holes.
//! - A base names the file's original path. [`shelves`] finds its current tier.
//! - Copies share a body. Its metadata describes the first message.
//! - A restored message gets a standalone file, because a stale owner may still be purging the original
//!   ([`Format::bring_back`]). Copies of it do not share its body.
//! - Files in a Maildir or legacy store are only read, except by [`former`].

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use model::utf7::encode_utf7;
use model::{Epoch, Keyword, MailboxId, MailboxName, NameError};
use nfs_compat::{ErrorKind, File, Fs, Result};

use super::hold::Hold;
use super::inherited::{BESIDE, Inherited, Reference};
use super::maildir::{lists, unix_seconds, unix_time};
use super::{
    Examined, Flags, Format, FormerLists, FoundMailbox, IsOurs, Lists, New, Observed, Source, examine, lock,
    missing,
};
use crate::body::Body;
use crate::dovecot::dbox::metadata::{self, Metadata};
use crate::dovecot::dbox::{HEADER_BYTES, read_at};
use crate::dovecot::{FormerStore, MaildirQuota, Place, Plain, PlainFile};
use crate::paths::Home;

pub mod altmove;
mod counted;
mod former;
mod found;
mod purge;
mod salvage;
mod shelves;
mod writer;

pub use counted::Counted;
use former::Left;
use found::Found;
pub use purge::Freed;
use purge::Removed;
use shelves::Shelves;
pub use shelves::is_out_of_reach;
use writer::{Octets, Writer};

/// The directory of message files in the store's root.
const STORAGE: &str = "storage";
/// Name prefix of a standalone file, which holds one raw message. The entry id follows.
const ALONE: &str = "alone-";
/// Dovecot's `mdbox_rotate_size`. A message that is larger has a file to itself.
const FILE_BYTES_MAX: u64 = 10 << 20;
/// Upper bound on the size of a message's metadata block.
const METADATA_BYTES: usize = 16 << 10;

/// Whether a file holds many messages or one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// mdbox
    OfMany,
    /// sdbox
    OfOne,
}

impl Files {
    /// Returns the store's root, relative to the home.
    pub fn directory(self, origin: Origin) -> &'static str {
        match (self, origin) {
            (Self::OfMany, Origin::Ours) => "mdbox",
            (Self::OfOne, Origin::Ours) => "sdbox",
            (Self::OfMany, Origin::Adopted) => "mdbox.roost",
            (Self::OfOne, Origin::Adopted) => "sdbox.roost",
        }
    }
}

/// Whether Roost created the account's store or adopted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Ours,
    Adopted,
}

pub struct Dbox {
    beside: Inherited,
    fs: Arc<dyn Fs>,
    root: PathBuf,
    /// The path prefix of Roost's own files in bases.
    storage: String,
    prefix: &'static str,
    files: Files,
    origin: Origin,
    hold: Hold,
    shelves: Shelves,
    writer: Mutex<Writer>,
    names: Mutex<BTreeMap<MailboxId, MailboxName>>,
    /// `names` as [`Format::mailboxes`] last returned them; `None` after a change.
    listing: Mutex<Option<Arc<[FoundMailbox]>>>,
    /// True once `names` has been given all mailboxes.
    is_arranged: AtomicBool,
    removed: Mutex<Removed<u32>>,
    left: Mutex<Left>,
    found: Mutex<Found>,
    /// The most recently read file, kept open because messages that arrived together tend to be read
    /// together.
    last: Mutex<Option<(PathBuf, Arc<dyn File>)>>,
    scanned: Mutex<Option<salvage::Scanned>>,
}

/// The location of a body, decoded from its base.
enum At {
    /// In Roost's dbox file with this number.
    Written(u32, Reference),
    /// In a standalone file.
    Alone,
    /// In the adopted legacy store.
    Former(Reference),
    Elsewhere,
}

impl Dbox {
    pub fn new(fs: Arc<dyn Fs>, home: &Home, (files, origin): (Files, Origin), epoch: Epoch) -> Self {
        let (prefix, most) = match files {
            Files::OfMany => ("m.", FILE_BYTES_MAX),
            Files::OfOne => ("u.", 0),
        };
        let name = files.directory(origin);
        let storage = match origin {
            Origin::Ours => format!("{STORAGE}/"),
            Origin::Adopted => format!("{BESIDE}{name}/{STORAGE}/"),
        };
        let root = home.home().join(name);
        let writer = Writer::new(Arc::clone(&fs), root.join(STORAGE), (prefix, most), epoch);
        Self {
            beside: Inherited::new(Arc::clone(&fs), home),
            hold: Hold::new(Arc::clone(&fs), home.hold()),
            shelves: Shelves::new(Arc::clone(&fs), root.clone()),
            writer: Mutex::new(writer),
            fs,
            root,
            storage,
            prefix,
            files,
            origin,
            names: Mutex::default(),
            listing: Mutex::default(),
            is_arranged: AtomicBool::new(false),
            removed: Mutex::default(),
            left: Mutex::new(Left::new()),
            found: Mutex::default(),
            last: Mutex::default(),
            scanned: Mutex::default(),
        }
    }

    fn at(&self, base: &str) -> At {
        let Some(reference) = Reference::of(base) else { return At::Elsewhere };
        match reference.place.file.strip_prefix(&self.storage) {
            Some(name) if name.starts_with(ALONE) => At::Alone,
            Some(name) => match self.number_of(name) {
                Some(number) => At::Written(number, reference),
                None => At::Elsewhere,
            },
            None if self.origin == Origin::Adopted => At::Former(reference),
            None => At::Elsewhere,
        }
    }

    /// Returns the original path of one of Roost's files.
    fn path_of(&self, place: &Place) -> PathBuf {
        self.root.join(STORAGE).join(place.file.strip_prefix(&self.storage).unwrap_or_default())
    }

    /// Parses the number from a message file's name.
    fn number_of(&self, name: &str) -> Option<u32> {
        name.strip_prefix(self.prefix)?.parse().ok()
    }

    /// Returns the name of the standalone file for `base`, whether or not it exists.
    fn alone(base: &str) -> String {
        let entry = base.split(' ').nth(1).unwrap_or_default();
        format!("{ALONE}{entry}")
    }

    fn path_alone(&self, base: &str) -> PathBuf {
        self.root.join(STORAGE).join(Self::alone(base))
    }

    fn file(&self, path: &Path) -> Result<Arc<dyn File>> {
        if let Some((_, file)) = lock(&self.last).as_ref().filter(|(is, _)| is == path) {
            return Ok(Arc::clone(file));
        }
        // Hold no lock while opening, because the alternative storage may hang.
        let file: Arc<dyn File> = self.shelves.open(path)?.into();
        let before = lock(&self.last).replace((path.to_owned(), Arc::clone(&file)));
        drop(before);
        Ok(file)
    }

    /// Opens a body at its original offset. Returns a not-found error if its header is missing or the file
    /// ends inside it.
    fn written(&self, Reference { place, is_wire }: &Reference) -> Result<Body> {
        let path = self.path_of(place);
        let file = self.file(&path)?;
        let Some(at) = place.offset.checked_sub(HEADER_BYTES) else {
            return Err(missing("find message", &path));
        };
        let (file, header) = match read_at(&*file, at, salvage::beginning(place)) {
            // Another host has replaced the file with a purged version.
            Err(error) if error.kind == ErrorKind::Stale => {
                self.let_go();
                let file = self.file(&path)?;
                let header = read_at(&*file, at, salvage::beginning(place))?;
                (file, header)
            }
            header => (file, header?),
        };
        let stored = salvage::whole(&*file, place, header).inspect_err(|_| self.let_go())?;
        let plain = Plain::of_range(file, place.offset, place.stored);
        Ok(Body::new(Box::new(PlainFile::new(plain, path, SystemTime::UNIX_EPOCH)), *is_wire)
            .with_stored(stored))
    }

    fn open_alone(&self, base: &str) -> Result<Body> {
        let is_wire = Reference::of(base).is_some_and(|reference| reference.is_wire);
        let path = self.path_alone(base);
        let file = match self.fs.open(&path) {
            Err(error) if error.is_not_found() => self.fs.open(&self.hold.find(&Self::alone(base))?)?,
            file => file?,
        };
        Ok(Body::new(file, is_wire))
    }

    /// Falls back to the standalone copy if the original body is missing or unreachable.
    fn or_alone(&self, found: Result<Body>, base: &str) -> Result<Body> {
        match found {
            Err(error) if error.is_not_found() || is_out_of_reach(&error) => {
                self.open_alone(base).map_err(|alone| if alone.is_not_found() { error } else { alone })
            }
            body => body,
        }
    }

    /// Returns a reference that a copy of this message can share, if sharing is safe.
    fn shared(&self, mailbox: MailboxId, base: &str) -> Result<Option<Reference>> {
        Ok(match self.at(base) {
            // For a restored message, a stale owner may still be purging the original body, and may have
            // moved the standalone file into the hold.
            At::Written(..) | At::Former(_) if super::found(self.open_alone(base))? => None,
            At::Written(_, reference) => self.written(&reference).is_ok().then_some(reference),
            At::Former(reference) => self.beside.open(mailbox, base).is_ok().then_some(reference),
            At::Alone | At::Elsewhere => None,
        })
    }

    /// Reads the received date from the message's metadata.
    fn received(&self, place: &Place) -> Result<i64> {
        let file = self.file(&self.path_of(place))?;
        let behind = read_at(&*file, place.offset.saturating_add(place.stored), METADATA_BYTES)?;
        let read = behind.strip_prefix(metadata::MAGIC).map(|text| metadata::parse(text).0);
        Ok(read.and_then(|read| read.received).unwrap_or(0))
    }

    /// Links `from` as the standalone file for `base`. An existing file already has the same body.
    fn link_alone(&self, from: &Path, base: &str) -> Result<()> {
        let to = self.path_alone(base);
        let linked = match self.fs.link(from, &to) {
            Err(error) if error.is_not_found() => {
                self.fs.create_dir_all(&self.root.join(STORAGE))?;
                self.fs.link(from, &to)
            }
            linked => linked,
        };
        lock(&self.writer).has_new_names = true;
        match linked {
            Err(error) if error.is_exists() => Ok(()),
            linked => linked,
        }
    }

    fn copy_alone(&self, body: &Body, base: &str) -> Result<()> {
        let (temporary, file) = lock(&self.writer).create(&self.root.join(STORAGE))?;
        let copied = super::inherited::copy(body, &*file);
        drop(file);
        let linked = copied.and_then(|()| self.link_alone(&temporary, base));
        // The temporary name is no longer needed, whether or not the link succeeded.
        let removed = self.fs.unlink(&temporary);
        linked.and(removed)
    }

    fn metadata(&self, mailbox: MailboxId, new: &New, received: i64) -> Vec<u8> {
        let name = lock(&self.names).get(&mailbox).map(|name| {
            let levels: Vec<String> = name.levels().map(encode_utf7).collect();
            levels.join("/").into()
        });
        let metadata = Metadata {
            guid: Some(new.entry.to_string().into()),
            received: Some(received),
            wire_size: Some(new.wire_size),
            mailbox: name,
            mailbox_id: Some(mailbox),
            ..Metadata::default()
        };
        metadata.write()
    }

    /// Moves a standalone file back from the hold, if necessary.
    fn place_alone(&self, base: &str) -> Result<()> {
        let path = self.path_alone(base);
        if !self.fs.exists(&path)? {
            self.fs.rename(&self.hold.find(&Self::alone(base))?, &path)?;
            lock(&self.writer).has_new_names = true;
        }
        Ok(())
    }
}

/// Builds the reference for a new message.
fn reference(file: String, offset: u64, new: &New) -> Reference {
    let place = Place {
        file: file.into(),
        is_alternative: false,
        offset,
        stored: new.size,
        plain: new.size,
        attachments: Vec::new(),
    };
    Reference { place, is_wire: new.size == new.wire_size }
}

impl Format for Dbox {
    fn into_dbox(self: Arc<Self>) -> Option<Arc<Dbox>> {
        Some(self)
    }

    /// New messages are copied into dbox files.
    fn links(&self) -> bool {
        false
    }

    fn close_files(&self) {
        let last = lock(&self.last).take();
        drop(last);
        let mut writer = lock(&self.writer);
        if let Some(number) = writer.current() {
            writer.close(number);
        }
    }

    fn base(&self, new: New) -> Arc<str> {
        reference(format!("{}{ALONE}{}", self.storage, new.entry), 0, &new).base(new.entry)
    }

    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()> {
        if let At::Elsewhere = self.at(base) {
            return self.beside.stage(mailbox, base, source);
        }
        match source {
            Source::Spooled { message, date } => {
                self.link_alone(message.stable()?, base)?;
                date.map_or(Ok(()), |date| self.fs.set_modified(&self.path_alone(base), unix_time(date)))
            }
            Source::File(path) => self.link_alone(path, base),
            Source::Message { mailbox, base: from } => self.copy_alone(&self.open(mailbox, from)?, base),
        }
    }

    fn stage_new(&self, mailbox: MailboxId, new: New, source: Source<'_>) -> Result<Arc<str>> {
        let now_unix_s = i64::try_from(new.unix_us / 1_000_000).unwrap_or(i64::MAX);
        let (octets, received) = match source {
            Source::Spooled { message, date } => {
                (message.octets().map_or(Octets::Spooled(message), Octets::Held), date.unwrap_or(now_unix_s))
            }
            Source::File(path) => (Octets::Stored(Body::new(self.fs.open(path)?, true)), now_unix_s),
            Source::Message { mailbox, base } => {
                if let Some(reference) = self.shared(mailbox, base)? {
                    return Ok(reference.base(new.entry));
                }
                (Octets::Stored(self.open(mailbox, base)?), self.examined_date(mailbox, base)?)
            }
        };
        let metadata = self.metadata(mailbox, &new, received);
        let now_unix_s = u32::try_from(now_unix_s).unwrap_or(u32::MAX);
        let (number, offset) = lock(&self.writer).append(&octets, new.size, &metadata, now_unix_s)?;
        Ok(reference(format!("{}{}{number}", self.storage, self.prefix), offset, &new).base(new.entry))
    }

    fn sync_staged(&self, _mailboxes: &[MailboxId]) -> Result<()> {
        lock(&self.writer).sync()
    }

    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.left_in(mailbox)
    }

    fn take_off_stage(&self, mailbox: MailboxId, base: &str, _now_unix_s: i64) -> Result<()> {
        lock(&self.found).show(mailbox, base.into());
        Ok(())
    }

    /// Only a standalone file is removed. An appended body stays until it is purged.
    fn unstage(&self, _mailbox: MailboxId, base: &str) {
        if let At::Alone = self.at(base)
            && let Err(error) = self.fs.unlink(&self.path_alone(base))
            && !error.is_not_found()
        {
            tracing::debug!(%error, "cannot remove a staged file; it stays until the next purge");
        }
    }

    fn place(
        &self,
        mailbox: MailboxId,
        base: &str,
        from: &[MailboxId],
        flags: Flags<'_>,
        now_unix_s: i64,
    ) -> Result<()> {
        match self.at(base) {
            At::Written(..) | At::Former(_) => Ok(()),
            At::Alone => self.place_alone(base),
            At::Elsewhere => self.beside.place(mailbox, base, from, flags, now_unix_s),
        }
    }

    fn sync_placed(&self, _mailboxes: &[MailboxId]) -> Result<()> {
        // Persist the removals now, because replay will not repeat them after a checkpoint.
        self.list_left();
        lock(&self.writer).sync()
    }

    fn write_flags(
        &self,
        _mailbox: MailboxId,
        _base: &str,
        _flags: Flags<'_>,
        _ours: IsOurs<'_>,
        _now_unix_s: i64,
    ) -> Result<bool> {
        Ok(true)
    }

    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        match self.at(base) {
            At::Written(number, reference) => {
                lock(&self.removed).note(now_unix_s, number, &reference.place);
                Ok(())
            }
            At::Alone => {
                let name = Self::alone(base);
                lock(&self.writer).has_new_names = true;
                self.hold.take(&self.path_alone(base), &name, now_unix_s)
            }
            At::Former(reference) => {
                lock(&self.left).note(now_unix_s, &reference.place);
                Ok(())
            }
            At::Elsewhere => self.beside.retire(mailbox, base, now_unix_s),
        }
    }

    fn end_changes(&self) {
        self.beside.end_changes();
    }

    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        // The account is open, so the recovery results are no longer needed.
        lock(&self.found).forget();
        self.beside.sweep(before_unix_s, own, is_live)
    }

    fn purge(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        self.list_left();
        self.give_back(before_unix_s, all)
    }

    fn purge_former(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        self.give_back_former(before_unix_s, all)
    }

    fn note_departed(&self, base: &str, now_unix_s: i64) {
        if let At::Former(reference) = self.at(base) {
            lock(&self.left).note(now_unix_s, &reference.place);
        }
    }

    fn bring_back(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        let there = match self.at(base) {
            At::Elsewhere => return self.beside.bring_back(mailbox, base),
            At::Alone => self.place_alone(base),
            At::Written(..) | At::Former(_) if self.fs.exists(&self.path_alone(base))? => Ok(()),
            At::Former(_) => self.beside.open(mailbox, base).and_then(|body| self.copy_alone(&body, base)),
            At::Written(_, reference) => {
                self.written(&reference).and_then(|body| self.copy_alone(&body, base))
            }
        };
        match there {
            Err(error) if error.is_not_found() => Ok(false),
            there => {
                there?;
                lock(&self.writer).sync()?;
                Ok(true)
            }
        }
    }

    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        match self.at(base) {
            At::Written(_, reference) => self.or_alone(self.written(&reference), base),
            At::Former(_) => self.or_alone(self.beside.open(mailbox, base), base),
            At::Alone => self.open_alone(base),
            At::Elsewhere => self.beside.open(mailbox, base),
        }
    }

    fn let_go(&self) {
        let last = lock(&self.last).take();
        drop(last);
    }

    fn salvage(&self, base: &str, content: model::ContentId) -> Result<bool> {
        self.look_in_file(base, content)
    }

    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        super::found(self.open(mailbox, base))
    }

    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined> {
        examine(&self.open(mailbox, base)?, self.examined_date(mailbox, base)?)
    }

    fn mailboxes(&self, _now_unix_us: u64) -> Result<Arc<[FoundMailbox]>> {
        let found =
            |(id, name): (&MailboxId, &MailboxName)| FoundMailbox { name: name.clone(), id: Some(*id) };
        let names = lock(&self.names);
        let mut left = lock(&self.found).mailboxes();
        left.retain(|left| left.id.is_none_or(|id| !names.contains_key(&id)));
        if left.is_empty() {
            return Ok(Arc::clone(
                lock(&self.listing).get_or_insert_with(|| names.iter().map(found).collect()),
            ));
        }
        Ok(names.iter().map(found).chain(left).collect())
    }

    fn outlives_journal(&self, now_unix_us: u64) -> Result<bool> {
        // Copies and moves may have assigned UIDs under the previous server's UIDVALIDITY without creating a
        // file.
        let was_served = self.origin == Origin::Adopted && self.fs.exists(&self.root)?;
        Ok(self.look_for_all()? || was_served || self.beside.outlives_journal(now_unix_us)?)
    }

    fn former_store(&self) -> Result<Option<FormerStore>> {
        if self.origin == Origin::Adopted { self.beside.former_store() } else { Ok(None) }
    }

    fn former_quota(&self) -> Result<Option<MaildirQuota>> {
        if self.origin == Origin::Adopted { self.beside.former_quota() } else { Ok(None) }
    }

    fn note_inherited(&self) -> Result<()> {
        self.fs.create_dir_all(&self.root)
    }

    fn begin_search(&self) -> Result<()> {
        self.note_search()
    }

    fn is_searched(&self) -> Result<bool> {
        self.is_search_noted()
    }

    fn search(&self, is_lost: &dyn Fn(&str) -> bool) -> Result<()> {
        self.look_for_all()?;
        lock(&self.found).retain(is_lost);
        Ok(())
    }

    fn end_search(&self, is_whole: bool, now_unix_s: i64) -> Result<()> {
        self.forget_search(is_whole, now_unix_s)
    }

    fn note_counted(&self, counted: Option<&dyn Fn() -> Counted>, begins: bool) -> Result<()> {
        self.write_counted(counted, begins)
    }

    /// Accepts every name, because names are only in the journal. A site that uses Maildir substitutes a
    /// directory name if needed.
    fn check_name(&self, _name: &MailboxName) -> std::result::Result<(), NameError> {
        Ok(())
    }

    /// Mailboxes have no directories.
    fn arrange(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        _is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        *lock(&self.names) = wanted.iter().cloned().collect();
        *lock(&self.listing) = None;
        self.is_arranged.store(true, Ordering::Relaxed);
        lock(&self.removed).begin(now_unix_s);
        lock(&self.left).begin(now_unix_s);
        Ok(Vec::new())
    }

    fn rearrange(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        _is_gone: &dyn Fn(MailboxId) -> bool,
        _now_unix_s: i64,
        _made: &mut Vec<MailboxId>,
    ) -> Result<bool> {
        let mut names = lock(&self.names);
        if !self.is_arranged.load(Ordering::Relaxed) {
            return Ok(false);
        }
        for (id, name) in moved {
            *lock(&self.listing) = None;
            match name {
                Some(name) => names.insert(*id, name.clone()),
                None => names.remove(id),
            };
        }
        Ok(true)
    }

    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()> {
        let mut names = lock(&self.names);
        names.insert(id, found.clone());
        *lock(&self.listing) = None;
        lock(&self.found).adopt(found, id, &names);
        Ok(())
    }

    /// No other program writes to this store, so only messages found by recovery are reported.
    fn observe(&self, mailbox: MailboxId, _now_unix_us: u64, _thorough: bool) -> Result<Option<Observed>> {
        Ok(lock(&self.found).observed(mailbox))
    }

    fn list(&self, _mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        Ok(Vec::new())
    }

    fn list_anew(&self, _mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        Ok(Vec::new())
    }

    fn held(&self, _bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>> {
        Ok(HashSet::new())
    }

    fn is_listed(&self, _base: &str) -> bool {
        false
    }

    fn know_keywords(&self, _keywords: Vec<Keyword>) {}

    /// Does nothing. Other programs need Dovecot indexes, which are written on export
    /// ([`crate::dovecot::release`]).
    fn write_lists(&self, _mailbox: MailboxId, _lists: &Lists) -> Result<()> {
        Ok(())
    }

    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()> {
        self.fs.create_dir_all(&self.root)?;
        lists::write_subscriptions(&*self.fs, &self.root, "/", names)
    }

    fn former_lists(&self, _mailbox: &MailboxName) -> Result<FormerLists> {
        Ok(FormerLists::default())
    }

    fn former_subscriptions(&self) -> Result<Vec<MailboxName>> {
        let exists = |name: &MailboxName| lock(&self.names).values().any(|known| known == name);
        lists::read_subscriptions(&*self.fs, &self.root, '/', &exists)
    }
}

impl Dbox {
    /// Determines a message's received date from the store.
    fn examined_date(&self, mailbox: MailboxId, base: &str) -> Result<i64> {
        match self.at(base) {
            At::Written(_, reference) if self.written(&reference).is_ok() => self.received(&reference.place),
            // The caller gets the date from the legacy store's metadata.
            At::Former(_) => Ok(0),
            At::Written(..) | At::Alone | At::Elsewhere => {
                Ok(unix_seconds(self.open(mailbox, base)?.file().metadata()?.modified))
            }
        }
    }
}

#[cfg(test)]
mod tests;
