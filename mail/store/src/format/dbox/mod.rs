//! Roost's mdbox and sdbox stores. As in Dovecot, each body has a header before it and metadata after it.
//! mdbox puts many messages in each `storage/m.N`, and sdbox puts one in each `storage/u.N`. Flags and UIDs
//! are only in the journal.
//!
//! A base encodes the body's position, as it does for adopted messages ([`super::adopted`]), so there is no
//! map to maintain, sync or look up. A body that arrives after its journal record goes into a standalone
//! file, `alone-ENTRY`.
//!
//! An account adopted from Dovecot's mdbox or sdbox keeps these files in a separate directory, so that
//! neither server mistakes the other's files for its own. The old messages are read in place.
//!
//! Invariants:
//! - A body keeps its offset as long as a message references it. [`purge`] replaces other bodies with holes.
//! - A base names the file's original path. [`tiers`] finds its current tier.
//! - Copies share a body. Its metadata describes the first message.
//! - A restored message gets a standalone file, because a stale owner may still be purging the original
//!   ([`BodyStore::restore_body`]). Copies of it do not share its body.
//! - Files in a Maildir or legacy store are only read, except by [`purge_adopted`].

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use model::{Epoch, Keyword, MailboxId, MailboxName, NameError};
use nfs_compat::{ErrorKind, File, Fs, Result};
use parking_lot::Mutex;

use super::across_volumes::rename_or_copy;
use super::adopted::{AdoptedStore, HOME_PREFIX, Reference};
use super::body_store::all_or_none;
use super::convert::StoreType;
use super::hold::Hold;
use super::maildir::{lists, unix_seconds, unix_time};
use super::{
    BodyStore, Examined, ExternalChanges, Flags, Format, FoundMailbox, JournalLossRecovery, LegacyLists,
    LegacySource, MailboxDirectories, NewBody, Observed, OwnFlagsCheck, Source, examine, missing,
};
use crate::body::Body;
use crate::bucket::Bucket;
use crate::destroy;
use crate::dovecot::dbox::metadata;
use crate::dovecot::dbox::{HEADER_BYTES, read_at};
use crate::dovecot::{BodyExtent, LegacyStore, MaildirQuota};
use crate::paths::Home;
use crate::transform::{DecodedBody, Encoding};
use purge::PurgeTracker;
use purge_adopted::LegacyRemovals;
use rescan::RescanState;
use tiers::StorageTiers;
use writer::Writer;

pub mod altmove;
mod append;
mod commit_marker;
mod convert;
mod copy;
mod objects;
mod purge;
mod purge_adopted;
mod rescan;
mod salvage;
mod successors;
mod tiers;
mod writer;

pub use commit_marker::CommittedOps;
pub use objects::is_deleted_object;
pub use purge::{Freed, PurgeState};
pub use tiers::is_unmounted;
pub use writer::WriterState;

/// The directory of message files in the store's root.
const STORAGE: &str = "storage";
/// Name prefix of a standalone file, which holds one raw message. The entry id follows.
const STANDALONE_PREFIX: &str = "alone-";
/// Dovecot's `mdbox_rotate_size`. A message that is larger has a file to itself.
const FILE_BYTES_MAX: u64 = 10 << 20;
/// Upper bound on the size of a message's metadata block.
const METADATA_BYTES: usize = 16 << 10;

/// Whether a file holds many messages or one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DboxKind {
    /// mdbox
    OfMany,
    /// sdbox
    OfOne,
    /// Each message is a dbox file of its own in the bucket.
    Objects,
}

impl DboxKind {
    /// Returns the store's root, relative to the home.
    pub fn directory(self, origin: Origin) -> &'static str {
        match (self, origin) {
            (Self::OfMany, Origin::Ours) => "mdbox",
            (Self::OfOne, Origin::Ours) => "sdbox",
            (Self::OfMany, Origin::Adopted) => "mdbox.roost",
            (Self::OfOne, Origin::Adopted) => "sdbox.roost",
            (Self::Objects, Origin::Ours) => "objects",
            (Self::Objects, Origin::Adopted) => "objects.roost",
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
    adopted: AdoptedStore,
    encoding: Encoding,
    bucket: Option<Arc<dyn Bucket>>,
    generation: u64,
    uploads: Mutex<objects::PendingUploads>,
    /// Listed when an object is first missed.
    newest_objects: Mutex<Option<successors::NewestObjects>>,
    fs: Arc<dyn Fs>,
    root: PathBuf,
    /// The path prefix of Roost's own files in bases.
    storage: String,
    prefix: &'static str,
    files: DboxKind,
    origin: Origin,
    hold: Hold,
    tiers: StorageTiers,
    writer: Mutex<Writer>,
    names: Mutex<BTreeMap<MailboxId, MailboxName>>,
    /// `names` as [`MailboxDirectories::mailboxes`] last returned them; `None` after a change.
    listing: Mutex<Option<Arc<[FoundMailbox]>>>,
    /// True once `names` has been given all mailboxes.
    is_reconciled: AtomicBool,
    removed: Mutex<PurgeTracker<u32>>,
    left: Mutex<LegacyRemovals>,
    rescan_state: Mutex<RescanState>,
    /// The most recently read file, kept open because messages that arrived together tend to be read
    /// together.
    last: Mutex<Option<(PathBuf, Arc<dyn File>)>>,
    scanned: Mutex<Option<salvage::Scanned>>,
}

/// The location of a body, decoded from its base.
enum BaseTarget {
    /// In Roost's dbox file with this number.
    Written(u32, Reference),
    /// In an object that was created at this time.
    Object(u32, Reference),
    /// In a standalone file.
    Standalone,
    /// In the adopted legacy store.
    Legacy(Reference),
    Elsewhere,
}

impl Dbox {
    pub fn new(fs: Arc<dyn Fs>, home: &Home, (files, origin): (DboxKind, Origin), epoch: Epoch) -> Self {
        let (prefix, most) = match files {
            DboxKind::OfMany => ("m.", FILE_BYTES_MAX),
            DboxKind::OfOne => ("u.", 0),
            DboxKind::Objects => ("o.", 0),
        };
        let name = files.directory(origin);
        let storage = match origin {
            Origin::Ours => format!("{STORAGE}/"),
            Origin::Adopted => format!("{HOME_PREFIX}{name}/{STORAGE}/"),
        };
        let root = home.home().join(name);
        let writer = Writer::new(Arc::clone(&fs), root.join(STORAGE), (prefix, most), epoch);

        Self {
            adopted: AdoptedStore::new(Arc::clone(&fs), home),
            hold: Hold::new(Arc::clone(&fs), home.hold()),
            tiers: StorageTiers::new(Arc::clone(&fs), root.clone()),
            writer: Mutex::new(writer),
            encoding: home.storage.encoding.clone(),
            bucket: home.storage.bucket.clone(),
            generation: home.storage.generation,
            uploads: Mutex::default(),
            newest_objects: Mutex::default(),
            fs,
            root,
            storage,
            prefix,
            files,
            origin,
            names: Mutex::default(),
            listing: Mutex::default(),
            is_reconciled: AtomicBool::new(false),
            removed: Mutex::default(),
            left: Mutex::new(LegacyRemovals::new()),
            rescan_state: Mutex::default(),
            last: Mutex::default(),
            scanned: Mutex::default(),
        }
    }

    fn resolve(&self, base: &str) -> BaseTarget {
        let Some(reference) = Reference::of(base) else { return BaseTarget::Elsewhere };
        if let Some((_, created)) =
            reference.extent.file.strip_prefix(objects::PREFIX).and_then(objects::parse_name)
        {
            return BaseTarget::Object(created, reference);
        }
        match reference.extent.file.strip_prefix(&self.storage) {
            Some(name) if name.starts_with(STANDALONE_PREFIX) => BaseTarget::Standalone,
            Some(name) => match self.number_of(name) {
                Some(number) => BaseTarget::Written(number, reference),
                None => BaseTarget::Elsewhere,
            },
            None if self.origin == Origin::Adopted && !reference.extent.file.starts_with(HOME_PREFIX) => {
                BaseTarget::Legacy(reference)
            }
            None => BaseTarget::Elsewhere,
        }
    }

    /// Returns the original path of one of Roost's files.
    fn path_of(&self, extent: &BodyExtent) -> PathBuf {
        self.root.join(STORAGE).join(extent.file.strip_prefix(&self.storage).unwrap_or_default())
    }

    /// Parses the number from a message file's name.
    fn number_of(&self, name: &str) -> Option<u32> {
        name.strip_prefix(self.prefix)?.parse().ok()
    }

    /// Returns the name of the standalone file for `base`, whether or not it exists.
    pub(crate) fn standalone_name(base: &str) -> String {
        let entry = base.split(' ').nth(1).unwrap_or_default();
        format!("{STANDALONE_PREFIX}{entry}")
    }

    fn standalone_path(&self, base: &str) -> PathBuf {
        self.root.join(STORAGE).join(Self::standalone_name(base))
    }

    fn file(&self, path: &Path) -> Result<Arc<dyn File>> {
        if let Some((_, file)) = self.last.lock().as_ref().filter(|(is, _)| is == path) {
            return Ok(Arc::clone(file));
        }
        // Hold no lock while opening, because the alternative storage may hang.
        let file: Arc<dyn File> = self.tiers.open(path)?.into();
        let before = self.last.lock().replace((path.to_owned(), Arc::clone(&file)));
        drop(before);
        Ok(file)
    }

    /// Opens a body at its original offset. Returns a not-found error if its header is missing or the file
    /// ends inside it.
    fn open_record(&self, Reference { extent, is_wire }: &Reference) -> Result<Body> {
        let path = self.path_of(extent);
        let file = self.file(&path)?;
        let Some(at) = extent.offset.checked_sub(HEADER_BYTES) else {
            return Err(missing("find message", &path));
        };

        let (file, header) = match read_at(&*file, at, salvage::first_read_len(extent)) {
            // Another host has replaced the file with a purged version.
            Err(error) if error.kind == ErrorKind::Stale => {
                self.close_read_files();
                let file = self.file(&path)?;
                let header = read_at(&*file, at, salvage::first_read_len(extent))?;
                (file, header)
            }
            header => (file, header?),
        };

        let stored = salvage::check_complete(&*file, extent, header);
        if stored.is_err() {
            self.close_read_files();
        }
        let stored = stored?;

        let body = self.decode(file, extent.offset, extent, *is_wire)?;
        Ok(body.with_stored(if extent.stored == extent.plain { stored } else { None }))
    }

    /// Opens the body at `offset`. One that cannot be decoded counts as absent, so that a repaired copy is tried.
    fn decode(&self, file: Arc<dyn File>, offset: u64, extent: &BodyExtent, is_wire: bool) -> Result<Body> {
        match DecodedBody::of_range(file, (offset, extent.stored), extent.plain, &self.encoding) {
            Err(error) if error.source.kind() == std::io::ErrorKind::InvalidData => {
                Err(nfs_compat::Error { kind: ErrorKind::NotFound, ..error })
            }
            message => Ok(message?.into_body(is_wire, SystemTime::UNIX_EPOCH)),
        }
    }

    fn open_standalone(&self, base: &str) -> Result<Body> {
        let (size, is_wire) =
            Reference::of(base).map_or((0, false), |reference| (reference.extent.plain, reference.is_wire));
        let path = self.standalone_path(base);
        let file = match self.fs.open(&path) {
            Err(error) if error.is_not_found() => {
                self.fs.open(&self.hold.find(&Self::standalone_name(base))?)?
            }
            file => file?,
        };

        let metadata = file.metadata()?;
        if metadata.length == size {
            return Ok(Body::new(file, is_wire).with_size(size));
        }
        Ok(DecodedBody::of_range(file.into(), (0, metadata.length), size, &self.encoding)?
            .into_body(is_wire, metadata.modified))
    }

    /// Falls back to the standalone copy if the original body is missing or unreachable.
    fn or_standalone(&self, found: Result<Body>, base: &str) -> Result<Body> {
        match found {
            Err(error) if error.is_not_found() || is_unmounted(&error) => {
                self.open_standalone(base).map_err(|alone| if alone.is_not_found() { error } else { alone })
            }
            body => body,
        }
    }

    /// Reads the received date from the message's metadata.
    fn received(file: &dyn File, extent: &BodyExtent) -> Result<i64> {
        let behind = read_at(file, extent.offset.saturating_add(extent.stored), METADATA_BYTES)?;
        let read = behind.strip_prefix(metadata::MAGIC).map(|text| metadata::parse(text).0);
        Ok(read.and_then(|read| read.received).unwrap_or(0))
    }

    /// Links `from` as the standalone file for `base`. An existing file already has the same body.
    fn link_standalone(&self, from: &Path, base: &str) -> Result<()> {
        let to = self.standalone_path(base);
        let linked = match self.fs.link(from, &to) {
            Err(error) if error.is_not_found() => {
                self.fs.create_dir_all(&self.root.join(STORAGE))?;
                self.fs.link(from, &to)
            }
            linked => linked,
        };
        self.writer.lock().has_new_names = true;
        match linked {
            Err(error) if error.is_exists() => Ok(()),
            linked => linked,
        }
    }

    fn copy_spooled(&self, message: &crate::spool::Spooled, base: &str) -> Result<()> {
        let (temporary, file) = self.writer.lock().create(&self.root.join(STORAGE))?;
        drop(file);
        let copied = message.copy(&*self.fs, &temporary, None);
        let linked = copied.and_then(|()| self.link_standalone(&temporary, base));
        linked.and(self.fs.unlink_auxiliary(&temporary))
    }

    fn copy_standalone(&self, body: &Body, base: &str) -> Result<()> {
        let (temporary, file) = self.writer.lock().create(&self.root.join(STORAGE))?;
        let copied = self.encoding.write(body, &*file, 0).and_then(|_| file.sync());
        drop(file);
        let linked = copied.and_then(|()| self.link_standalone(&temporary, base));
        // The temporary name is no longer needed, whether or not the link succeeded.
        let removed = self.fs.unlink_auxiliary(&temporary);
        linked.and(removed)
    }

    /// Moves a standalone file back from the hold, if necessary.
    fn place_standalone(&self, base: &str) -> Result<()> {
        let path = self.standalone_path(base);
        if !self.fs.exists(&path)? {
            rename_or_copy(&*self.fs, &self.hold.find(&Self::standalone_name(base))?, &path)?;
            self.writer.lock().has_new_names = true;
        }
        Ok(())
    }
}

/// Builds the reference for a new message.
fn reference(file: String, (offset, stored): (u64, u64), new: &NewBody) -> Reference {
    let extent = BodyExtent {
        file: file.into(),
        is_alternative: false,
        offset,
        stored,
        plain: new.size,
        attachments: Vec::new(),
    };
    Reference { extent, is_wire: new.size == new.wire_size }
}

impl MailboxDirectories for Dbox {
    fn mailboxes(&self, _now_unix_us: u64) -> Result<Arc<[FoundMailbox]>> {
        let found =
            |(id, name): (&MailboxId, &MailboxName)| FoundMailbox { name: name.clone(), id: Some(*id) };
        let names = self.names.lock();
        let mut left = self.rescan_state.lock().mailboxes();
        left.retain(|left| left.id.is_none_or(|id| !names.contains_key(&id)));
        if left.is_empty() {
            return Ok(Arc::clone(
                self.listing.lock().get_or_insert_with(|| names.iter().map(found).collect()),
            ));
        }
        Ok(names.iter().map(found).chain(left).collect())
    }

    /// Accepts every name, because names are only in the journal. A site that uses Maildir substitutes a
    /// directory name if needed.
    fn check_name(&self, _name: &MailboxName) -> std::result::Result<(), NameError> {
        Ok(())
    }

    /// Mailboxes have no directories.
    fn reconcile_mailboxes(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        _is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        *self.names.lock() = wanted.iter().cloned().collect();
        *self.listing.lock() = None;
        self.is_reconciled.store(true, Ordering::Relaxed);
        self.removed.lock().begin(now_unix_s);
        self.left.lock().begin(now_unix_s);
        Ok(Vec::new())
    }

    fn reconcile_changed(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        _is_gone: &dyn Fn(MailboxId) -> bool,
        _now_unix_s: i64,
        _made: &mut Vec<MailboxId>,
    ) -> Result<bool> {
        let mut names = self.names.lock();
        if !self.is_reconciled.load(Ordering::Relaxed) {
            return Ok(false);
        }
        for (id, name) in moved {
            *self.listing.lock() = None;
            match name {
                Some(name) => names.insert(*id, name.clone()),
                None => names.remove(id),
            };
        }
        Ok(true)
    }

    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()> {
        let mut names = self.names.lock();
        names.insert(id, found.clone());
        *self.listing.lock() = None;
        self.rescan_state.lock().adopt(found, id, &names);
        Ok(())
    }
}

impl BodyStore for Dbox {
    /// New messages are copied into dbox files.
    fn links_files(&self) -> bool {
        false
    }

    fn close_files(&self) {
        self.close_read_files();
        self.writer.lock().release_file();
    }

    fn base(&self, new: NewBody) -> Arc<str> {
        reference(format!("{}{STANDALONE_PREFIX}{}", self.storage, new.entry), (0, new.size), &new)
            .base(new.entry)
    }

    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()> {
        if let BaseTarget::Elsewhere = self.resolve(base) {
            return self.adopted.stage(mailbox, base, source);
        }

        match source {
            Source::Spooled { message, date } => {
                match self.link_standalone(message.durable_path()?, base) {
                    Err(error) if error.needs_copy() => self.copy_spooled(message, base)?,
                    linked => linked?,
                }
                if let Some(date) = date {
                    self.fs.set_modified(&self.standalone_path(base), unix_time(date))?;
                }
                Ok(())
            }
            Source::Body { body, .. } => self.copy_standalone(body, base),
            Source::File(path) => self.link_standalone(path, base),
            Source::Message { mailbox, base: from } => self.copy_standalone(&self.open(mailbox, from)?, base),
        }
    }

    fn stage_new(&self, mailbox: MailboxId, new: NewBody, source: Source<'_>) -> Result<Arc<str>> {
        let restored = self.restored_among([source])?;
        self.share_or_append(mailbox, new, source, &restored)
    }

    fn stage_all(&self, mailbox: MailboxId, bodies: &[(NewBody, Source<'_>)]) -> Result<Vec<Arc<str>>> {
        let restored = self.restored_among(bodies.iter().map(|(_, source)| *source))?;
        all_or_none(self, mailbox, |bases| {
            for (new, source) in bodies {
                bases.push(self.share_or_append(mailbox, *new, *source, &restored)?);
            }
            Ok(())
        })
    }

    fn sync_staged(&self, _mailboxes: &[MailboxId]) -> Result<()> {
        self.uploads.lock().finish()?;
        self.writer.lock().sync()
    }

    /// Only a standalone file is removed. An appended body stays until it is purged.
    fn unstage(&self, _mailbox: MailboxId, base: &str) {
        if let BaseTarget::Standalone = self.resolve(base)
            && let Err(error) = destroy::unlink_released(&*self.fs, &self.standalone_path(base))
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
        match self.resolve(base) {
            BaseTarget::Written(..) | BaseTarget::Legacy(_) | BaseTarget::Object(..) => Ok(()),
            BaseTarget::Standalone => self.place_standalone(base),
            BaseTarget::Elsewhere => self.adopted.place(mailbox, base, from, flags, now_unix_s),
        }
    }

    fn sync_placed(&self, _mailboxes: &[MailboxId]) -> Result<()> {
        // Persist the removals now, because replay will not repeat them after a checkpoint.
        self.flush_removals();
        self.writer.lock().sync()
    }

    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        match self.resolve(base) {
            BaseTarget::Object(number, reference) | BaseTarget::Written(number, reference) => {
                self.removed.lock().record(now_unix_s, number, &reference.extent);
                Ok(())
            }
            BaseTarget::Standalone => {
                let name = Self::standalone_name(base);
                self.writer.lock().has_new_names = true;
                self.hold.move_in(&self.standalone_path(base), &name, now_unix_s)
            }
            BaseTarget::Legacy(reference) => {
                self.left.lock().record(now_unix_s, &reference.extent);
                Ok(())
            }
            BaseTarget::Elsewhere => self.adopted.retire(mailbox, base, now_unix_s),
        }
    }

    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        // The account is open, so the recovery results are no longer needed.
        self.rescan_state.lock().forget();
        self.removed.lock().lower_threshold();
        self.adopted.sweep(before_unix_s, own, is_live)
    }

    fn sweep_hold(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        self.adopted.sweep_hold(before_unix_s, own, is_live)
    }

    fn purge(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        self.flush_removals();
        self.reclaim(before_unix_s, all)
    }

    fn restore_body(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        let there = match self.resolve(base) {
            BaseTarget::Elsewhere => return self.adopted.restore_body(mailbox, base),
            BaseTarget::Standalone => self.place_standalone(base),
            BaseTarget::Written(..) | BaseTarget::Legacy(_) | BaseTarget::Object(..)
                if self.fs.exists(&self.standalone_path(base))? =>
            {
                Ok(())
            }
            BaseTarget::Legacy(_) => {
                self.adopted.open(mailbox, base).and_then(|body| self.copy_standalone(&body, base))
            }
            BaseTarget::Object(_, reference) => self
                .open_object(&reference, base, true)
                .and_then(|(body, _)| self.copy_standalone(&body, base)),
            BaseTarget::Written(_, reference) => {
                self.open_record(&reference).and_then(|body| self.copy_standalone(&body, base))
            }
        };
        match there {
            Err(error) if error.is_not_found() => Ok(false),
            there => {
                there?;
                self.writer.lock().sync()?;
                Ok(true)
            }
        }
    }

    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        match self.resolve(base) {
            BaseTarget::Written(_, reference) => self.or_standalone(self.open_record(&reference), base),
            BaseTarget::Legacy(_) => self.or_standalone(self.adopted.open(mailbox, base), base),
            BaseTarget::Object(_, reference) => {
                self.or_standalone(self.open_object(&reference, base, true).map(|(body, _)| body), base)
            }
            // The standalone files of all dbox formats have the same kind of base.
            BaseTarget::Standalone => match (self.open_standalone(base), &self.adopted.former) {
                (Err(error), Some(former)) if error.is_not_found() => former.open(mailbox, base),
                (opened, _) => opened,
            },
            BaseTarget::Elsewhere => self.adopted.open(mailbox, base),
        }
    }

    fn close_read_files(&self) {
        let last = self.last.lock().take();
        drop(last);
    }

    fn salvage(&self, base: &str, content: model::ContentId) -> Result<bool> {
        self.salvage_from_file(base, content)
    }

    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        super::found(self.open(mailbox, base))
    }

    fn in_hold(&self, _bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>> {
        Ok(HashSet::new())
    }
}

impl ExternalChanges for Dbox {
    fn write_flags(
        &self,
        _mailbox: MailboxId,
        _base: &str,
        _flags: Flags<'_>,
        _ours: OwnFlagsCheck<'_>,
        _now_unix_s: i64,
    ) -> Result<bool> {
        Ok(true)
    }

    fn end_changes(&self) {
        self.adopted.end_changes();
    }

    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined> {
        if let BaseTarget::Object(_, reference) = self.resolve(base) {
            return self.examine_object(&reference, base);
        }
        examine(&self.open(mailbox, base)?, self.stored_date(mailbox, base)?)
    }

    /// No other program writes to this store, so only messages found by recovery are reported.
    fn observe(&self, mailbox: MailboxId, _now_unix_us: u64, _thorough: bool) -> Result<Option<Observed>> {
        Ok(self.rescan_state.lock().observed(mailbox))
    }

    fn can_change(&self) -> bool {
        self.rescan_state.lock().has_results()
    }

    fn list(&self, _mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        Ok(Vec::new())
    }

    fn list_uncached(&self, _mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        Ok(Vec::new())
    }

    fn is_listed(&self, _base: &str) -> bool {
        false
    }

    fn set_keyword_order(&self, _keywords: Vec<Keyword>) {}

    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()> {
        self.fs.create_dir_all(&self.root)?;
        lists::write_subscriptions(&*self.fs, &self.root, "/", names)
    }
}

impl LegacySource for Dbox {
    fn purge_legacy(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        self.reclaim_legacy(before_unix_s, all)
    }

    fn record_retired(&self, base: &str, now_unix_s: i64) {
        if let BaseTarget::Legacy(reference) = self.resolve(base) {
            self.left.lock().record(now_unix_s, &reference.extent);
        }
    }

    fn legacy_store(&self) -> Result<Option<LegacyStore>> {
        if self.origin == Origin::Adopted { self.adopted.legacy_store() } else { Ok(None) }
    }

    fn legacy_quota(&self) -> Result<Option<MaildirQuota>> {
        if self.origin == Origin::Adopted { self.adopted.legacy_quota() } else { Ok(None) }
    }

    fn mark_adopted(&self) -> Result<()> {
        self.fs.create_dir_all(&self.root)
    }

    fn legacy_lists(&self, _mailbox: &MailboxName) -> Result<LegacyLists> {
        Ok(LegacyLists::default())
    }

    fn legacy_subscriptions(&self) -> Result<Vec<MailboxName>> {
        let exists = |name: &MailboxName| self.names.lock().values().any(|known| known == name);
        lists::read_subscriptions(&*self.fs, &self.root, '/', &exists)
    }
}

impl JournalLossRecovery for Dbox {
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.recovered_in(mailbox)
    }

    fn expose_staged(&self, mailbox: MailboxId, base: &str, _now_unix_s: i64) -> Result<()> {
        self.rescan_state.lock().show(mailbox, base.into());
        Ok(())
    }

    fn outlives_journal(&self, now_unix_us: u64) -> Result<bool> {
        // Copies and moves may have assigned UIDs under the previous server's UIDVALIDITY without creating a
        // file.
        let was_served = self.origin == Origin::Adopted && self.fs.exists(&self.root)?;
        Ok(self.rescan()? || was_served || self.adopted.outlives_journal(now_unix_us)?)
    }

    fn begin_search(&self) -> Result<()> {
        self.write_search_marker()
    }

    fn is_search_pending(&self) -> Result<bool> {
        self.has_search_marker()
    }

    fn search(&self, is_lost: &dyn Fn(&str) -> bool) -> Result<()> {
        self.rescan()?;
        self.rescan_state.lock().retain(is_lost);
        Ok(())
    }

    fn end_search(&self, is_whole: bool, now_unix_s: i64) -> Result<()> {
        self.clear_search_marker(is_whole, now_unix_s)
    }

    fn write_commit_marker(&self, counted: Option<&dyn Fn() -> CommittedOps>, begins: bool) -> Result<()> {
        self.update_marker(counted, begins)
    }
}

impl Format for Dbox {
    fn store_type(&self) -> StoreType {
        StoreType::Dbox(self.files, self.origin)
    }

    fn into_dbox(self: Arc<Self>) -> Option<Arc<Dbox>> {
        Some(self)
    }
}

impl Dbox {
    /// Determines a message's received date from the store.
    fn stored_date(&self, mailbox: MailboxId, base: &str) -> Result<i64> {
        match self.resolve(base) {
            BaseTarget::Written(_, reference) if self.open_record(&reference).is_ok() => {
                Self::received(&*self.file(&self.path_of(&reference.extent))?, &reference.extent)
            }
            BaseTarget::Object(created, _) => Ok(created.into()),
            // The caller gets the date from the legacy store's metadata.
            BaseTarget::Legacy(_) => Ok(0),
            BaseTarget::Written(..) | BaseTarget::Standalone | BaseTarget::Elsewhere => {
                Ok(unix_seconds(self.open(mailbox, base)?.file().metadata()?.modified))
            }
        }
    }
}

#[cfg(test)]
mod tests;
