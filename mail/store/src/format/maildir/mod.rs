//! The Maildir++ store, compatible with Dovecot. Other programs can keep delivering into `new` and renaming
//! files in `cur`.
//!
//! Invariants:
//! - Roost stages a message in `tmp` under its final base, and renames it into `new` or `cur` after the
//!   append is journaled. Other programs therefore never see an uncommitted message.
//! - A generated base contains the entry id and epoch, so two owners never write the same file (L-FN1).
//! - A file is unlinked only from the hold (L-UN), or from `tmp` if it was never committed. The owner must be
//!   certain that the file is not live, even if its own view is stale. The one exception is a damaged body
//!   for which an intact replacement has arrived.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::{Epoch, Keyword, MailboxId, MailboxName, NameError};
use nfs_compat::{Fs, Result, publish};
use parking_lot::Mutex;

use super::across_volumes::{crosses_volumes, rename_or_copy};
use super::convert::StoreType;
use super::hold::Hold;
use super::{
    BodyStore, Examined, ExternalChanges, Flags, Format, FoundMailbox, JournalLossRecovery, LegacyLists,
    LegacySource, LegacyStatus, MailboxDirectories, NewBody, Observed, ObservedFile, OwnFlagsCheck, Source,
    missing,
};
use crate::body::Body;
use crate::destroy;
use crate::dovecot::{self, LegacyAcl};
use crate::paths::Home;
use crate::transform::Encoding;
use directories::RootListing;
use mailbox::{Mailbox, MaildirEntry};

mod convert;
mod copies;
mod directories;
mod encoded;
pub(crate) mod filename;
pub(crate) mod keywords;
pub(crate) mod layout;
pub(crate) mod lists;
mod mailbox;
mod name_escape;
mod name_lookup;
mod placement;
mod repair;
mod saved_times;
mod staging;

pub use filename::{arrival_order, base_epoch, named_size, named_wire_size};
pub use layout::{
    EditedAclFile, ID_FILE, Tree, linked_inbox, path as directory_of, possible_paths as directories_of,
    read_id, usable_path as usable_directory_of,
};
pub use lists::UidlistLine;
pub use name_escape::NameEscape;
pub use saved_times::{DirectoryTimes, RootTime};

/// Attempts to find a file that is being renamed concurrently before it is considered missing. Dovecot uses
/// the same limit.
const TRIES: u32 = 10;
/// Stands for the mailbox of a removed message. A real mailbox would be listed before each look into the hold.
pub const HOLD: MailboxId = MailboxId::from_bytes([0; MailboxId::BYTES]);
/// Other programs' files in `tmp` are kept for this long.
const FOREIGN_STAGE: Duration = Duration::from_secs(36 * 60 * 60);

/// The Maildir of one account.
pub struct Maildir {
    escape: NameEscape,
    fs: Arc<dyn Fs>,
    root: PathBuf,
    hold: Hold,
    encoding: Encoding,
    mailboxes: Mutex<HashMap<MailboxId, Arc<Mutex<Mailbox>>>>,
    /// The cached mailbox listing. `None` after Roost changes a mailbox directory.
    found: Mutex<Option<RootListing>>,
    /// The mailboxes as last reconciled. `None` initially and after a failure.
    reconciled: Mutex<Option<HashMap<MailboxId, MailboxName>>>,
    /// The names that the filesystem was found to reserve, with the directories that are used instead.
    reserved: Mutex<HashMap<MailboxName, PathBuf>>,
    /// The mailboxes whose directories could not be created when they were last reconciled.
    uncreated: Mutex<HashSet<MailboxId>>,
    /// Mailboxes that we are changing ([`ExternalChanges::end_changes`]).
    changing: Mutex<HashSet<MailboxId>>,
    /// Mailboxes with unsynced links in `tmp`.
    linked: Mutex<HashSet<MailboxId>>,
    /// Keywords in the journal's order ([`ExternalChanges::set_keyword_order`]).
    keywords: Mutex<Arc<[Keyword]>>,
}

impl Maildir {
    pub fn new(fs: Arc<dyn Fs>, home: &Home) -> Self {
        Self {
            root: home.maildir().to_owned(),
            escape: home.storage.name_escape,
            hold: Hold::new(Arc::clone(&fs), home.hold()),
            fs,
            mailboxes: Mutex::default(),
            found: Mutex::default(),
            reconciled: Mutex::default(),
            reserved: Mutex::default(),
            uncreated: Mutex::default(),
            changing: Mutex::default(),
            linked: Mutex::default(),
            keywords: Mutex::new(Arc::from([])),
            encoding: home.storage.encoding.clone(),
        }
    }

    fn tree(&self) -> Tree<'_> {
        Tree { root: &self.root, escape: self.escape }
    }

    /// Returns the cached mailbox, or searches the directories for its id.
    fn mailbox(&self, id: MailboxId) -> Result<Arc<Mutex<Mailbox>>> {
        if let Some(mailbox) = self.mailboxes.lock().get(&id) {
            return Ok(Arc::clone(mailbox));
        }

        // The others are cached too, or a reader of all mailboxes would search once for each.
        let mut failure = None;
        for (name, directory) in layout::scan(&*self.fs, self.tree())? {
            match layout::read_id(&*self.fs, &directory) {
                Ok(Some(found)) => {
                    let mailbox = || Arc::new(Mutex::new(Mailbox::new(name, directory)));
                    self.mailboxes.lock().entry(found).or_insert_with(mailbox);
                }
                Ok(None) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        let found = self.mailboxes.lock().get(&id).cloned();
        found.ok_or_else(|| {
            failure.unwrap_or_else(|| missing("find mailbox", &self.root.join(id.to_string())))
        })
    }

    fn remember(&self, id: MailboxId, name: MailboxName, directory: PathBuf) -> Arc<Mutex<Mailbox>> {
        let mut mailboxes = self.mailboxes.lock();
        if let Some(known) = mailboxes.get(&id)
            && known.lock().directory == directory
        {
            return Arc::clone(known);
        }
        // The mailbox is not cached, or its directory was renamed.
        let mailbox = Arc::new(Mutex::new(Mailbox::new(name, directory)));
        mailboxes.insert(id, Arc::clone(&mailbox));
        mailbox
    }

    /// Moves all files from `from` to `to`, skipping names that already exist.
    fn move_files(&self, from: &Path, to: &Path) -> Result<()> {
        let entries = match self.fs.read_dir(from) {
            Err(error) if error.is_not_found() => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let to = to.join(&entry.name);
            if !self.fs.exists(&to)? {
                self.fs.rename(&from.join(&entry.name), &to)?;
            }
        }
        Ok(())
    }

    /// Renames the file at `at` to the name in `mailbox` that matches its flags.
    fn rename_into_place(
        &self,
        mailbox: &mut Mailbox,
        base: &str,
        (at, old): (&Path, &str),
        flags: Flags<'_>,
        now: SystemTime,
    ) -> Result<()> {
        let directory = mailbox.directory.clone();
        mailbox.keywords.load(&*self.fs, &directory)?;
        mailbox.keywords.assign_in_order(&self.keywords.lock());
        let letters = mailbox.keywords.letters(&*self.fs, &directory, flags.keywords)?;

        let bare = flags.system == model::SystemFlags::NONE && letters.is_empty() && old.is_empty();
        let fresh = flags.fresh && bare;
        let suffix = if fresh { String::new() } else { filename::suffix(old, flags.system, &letters) };
        let suffix: Arc<str> = suffix.into();
        let place = MaildirEntry { fresh, suffix: Arc::clone(&suffix), known: Some(suffix) };

        let to = mailbox.path_at(base, &place);
        if at != to {
            mailbox.begin_change(&*self.fs, &[at, &to], now);
            match self.fs.rename(at, &to) {
                // It returns from the hold. Other programs must not see the copy before it is whole.
                Err(error) if crosses_volumes(&error) => {
                    rename_or_copy(&*self.fs, at, &mailbox.tmp(base))?;
                    self.fs.rename(&mailbox.tmp(base), &to)?;
                }
                renamed => renamed?,
            }
        }
        mailbox.files.insert(base.into(), place);
        Ok(())
    }

    /// Finds the current path and suffix of `base` in `new`, `cur` or `tmp`.
    fn locate(&self, mailbox: &mut Mailbox, base: &str) -> Result<(PathBuf, Arc<str>)> {
        mailbox.guess(&*self.fs, base)?;
        for attempt in 0..TRIES {
            if let Some(place) = mailbox.files.get(base) {
                let path = mailbox.path_at(base, place);
                if self.fs.exists(&path)? {
                    return Ok((path, Arc::clone(&place.suffix)));
                }
            } else if attempt > 0 {
                break;
            }

            let staged = mailbox.tmp(base);
            if attempt == 0 && self.fs.exists(&staged)? {
                return Ok((staged, "".into()));
            }
            mailbox.relist(&*self.fs)?;
        }
        Err(missing("find message", &mailbox.directory.join("cur").join(base)))
    }

    /// Returns the cached path and suffix without asking the file server, or locates the file if it is not
    /// cached. If the path is stale, call [`relist`](Mailbox::relist) and retry.
    fn expected_path(&self, mailbox: &mut Mailbox, base: &str) -> Result<(PathBuf, Arc<str>)> {
        match mailbox.files.get(base) {
            Some(place) => Ok((mailbox.path_at(base, place), Arc::clone(&place.suffix))),
            None => self.locate(mailbox, base),
        }
    }

    /// Finds a body that is not in its mailbox. Searches the hold, then other mailboxes, where a crash may
    /// have left it. Other mailboxes are searched only for Roost's bases, because a foreign base may not be
    /// unique.
    fn find_misplaced(&self, base: &str) -> Result<(PathBuf, Arc<str>)> {
        let held = self.hold.find(base);
        match &held {
            Err(error) if error.is_not_found() && filename::read_own(base).is_some() => {}
            Err(_) | Ok(_) => return Ok((held?, "".into())),
        }
        for directory in self.all_directories()? {
            if let Some(path) = self.hold.find_in_mailbox(&directory, base)? {
                let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
                let suffix = name.and_then(|name| name.strip_prefix(base).map(Arc::from));
                return Ok((path, suffix.unwrap_or_else(|| "".into())));
            }
        }
        Ok((held?, "".into()))
    }

    /// Unlinks temporary list and id files that a crash left behind.
    fn sweep_unpublished(&self, directory: &Path, before: Option<SystemTime>) -> Result<u64> {
        let mut removed = 0;
        for entry in self.fs.read_dir(directory)? {
            if !entry.name.to_str().is_some_and(publish::is_temporary) {
                continue;
            }
            let path = directory.join(&entry.name);
            let modified = self.fs.metadata(&path).map(|metadata| metadata.modified);
            if modified.is_ok_and(|modified| before.is_some_and(|before| modified < before)) {
                removed += u64::from(self.fs.unlink_auxiliary(&path).is_ok());
            }
        }
        Ok(removed)
    }
}

impl MailboxDirectories for Maildir {
    fn mailboxes(&self, now_unix_us: u64) -> Result<Arc<[FoundMailbox]>> {
        self.list_root(SystemTime::UNIX_EPOCH + Duration::from_micros(now_unix_us))
    }

    fn unmapped_directories(&self) -> Result<Vec<PathBuf>> {
        layout::unmapped_directories(&*self.fs, self.tree())
    }

    fn check_name(&self, name: &MailboxName) -> Result<(), NameError> {
        layout::directory_name(&self.escape.stored(name)).map(|_| ())
    }

    fn reconcile_mailboxes(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        self.reconcile(wanted, is_gone, now_unix_s)
    }

    fn reconcile_changed(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
        made: &mut Vec<MailboxId>,
    ) -> Result<bool> {
        self.reconcile_moved(moved, is_gone, now_unix_s, made)
    }

    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()> {
        *self.found.lock() = None;
        let directory = layout::create(&*self.fs, self.tree(), found, id, layout::path(self.tree(), found))?;
        self.remember(id, found.clone(), directory);
        Ok(())
    }
}

impl BodyStore for Maildir {
    fn base(&self, new: NewBody) -> Arc<str> {
        filename::own_base(new).into()
    }

    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()> {
        let to = self.mailbox(mailbox)?.lock().tmp(base);
        self.linked.lock().insert(mailbox);

        match source {
            Source::Spooled { message, date } => match self.fs.link(message.durable_path()?, &to) {
                Err(error) if error.needs_copy() => message.copy(&*self.fs, &to, date.map(unix_time)),
                Err(error) => Err(error),
                Ok(()) => date.map_or(Ok(()), |date| self.fs.set_modified(&to, unix_time(date))),
            },
            Source::Body { body, date } => self.write_body(&to, body, unix_time(date)),
            Source::File(path) => nfs_compat::link_or_copy(&*self.fs, path, &to),
            Source::Message { mailbox, base } => {
                self.with_body_path(mailbox, base, |from| nfs_compat::link_or_copy(&*self.fs, from, &to))
            }
        }
    }

    fn stage_new(&self, mailbox: MailboxId, new: NewBody, source: Source<'_>) -> Result<Arc<str>> {
        self.stage_all(mailbox, &[(new, source)]).map(|_| self.base(new))
    }

    fn stage_all(&self, mailbox: MailboxId, bodies: &[(NewBody, Source<'_>)]) -> Result<Vec<Arc<str>>> {
        self.stage_together(mailbox, bodies)
    }

    fn sync_staged(&self, mailboxes: &[MailboxId]) -> Result<()> {
        for id in mailboxes.iter().filter(|id| self.linked.lock().contains(id)) {
            let stage = self.mailbox(*id)?.lock().directory.join("tmp");
            self.fs.sync_dir(&stage)?;
            self.linked.lock().remove(id);
        }
        Ok(())
    }

    fn unstage(&self, mailbox: MailboxId, base: &str) {
        if let Ok(mailbox) = self.mailbox(mailbox)
            && let Err(error) = destroy::unlink_released(&*self.fs, &mailbox.lock().tmp(base))
            && !error.is_not_found()
        {
            tracing::debug!(%error, "cannot remove a staged file; it stays until the next sweep");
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
        self.place_file(mailbox, base, from, flags, unix_time(now_unix_s))
    }

    fn sync_placed(&self, mailboxes: &[MailboxId]) -> Result<()> {
        for id in mailboxes {
            let directory = self.mailbox(*id)?.lock().directory.clone();
            for part in ["new", "cur"] {
                self.fs.sync_dir(&directory.join(part))?;
            }
        }
        Ok(())
    }

    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        let found = self.mailbox(mailbox)?;
        self.changing.lock().insert(mailbox);
        let mut mailbox = found.lock();

        for _ in 0..TRIES {
            let (path, _) = self.expected_path(&mut mailbox, base)?;
            mailbox.begin_change(&*self.fs, &[&path], unix_time(now_unix_s));
            match self.hold.move_in(&path, base, now_unix_s) {
                Err(error) if error.is_not_found() => mailbox.relist(&*self.fs)?,
                taken => {
                    taken?;
                    mailbox.files.remove(base);
                    return Ok(());
                }
            }
        }
        Err(missing("find message", Path::new(base)))
    }

    fn discard(&self, mailbox: MailboxId, base: &str) -> Result<()> {
        let found = self.mailbox(mailbox)?;
        self.changing.lock().insert(mailbox);
        let mut mailbox = found.lock();
        mailbox.relist(&*self.fs)?;
        let Some(place) = mailbox.files.remove(base) else { return Ok(()) };
        super::found(destroy::unlink_released(&*self.fs, &mailbox.path_at(base, &place))).map(drop)
    }

    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        let mut removed = self.sweep_hold(before_unix_s, own, is_live)?;
        // The root's mtime does not show that an id was overwritten.
        *self.found.lock() = None;

        let foreign_before = unix_time(before_unix_s).checked_sub(FOREIGN_STAGE);
        for (_, directory) in layout::scan(&*self.fs, self.tree())? {
            removed += self.sweep_unpublished(&directory, foreign_before)?;
            let stage = directory.join("tmp");
            let entries = match layout::files(&*self.fs, &stage) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };

            for entry in entries {
                let path = stage.join(&entry.name);
                let name = entry.name.to_string_lossy();
                let stale = match filename::read_own(&name) {
                    Some((_, epoch)) if epoch < own && may_be_open(&name, before_unix_s) => false,
                    Some(_) => may_go(&name, own, is_live),
                    None => match self.fs.metadata(&path) {
                        Ok(metadata) => foreign_before.is_some_and(|before| metadata.modified < before),
                        Err(_) => false,
                    },
                };
                if stale && destroy::unlink_released(&*self.fs, &path).is_ok() {
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    fn sweep_hold(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        self.hold.sweep(before_unix_s, &|base| may_go(base, own, is_live))
    }

    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        self.body(self.with_body_path(mailbox, base, |path| self.fs.open(path))?, base, None)
    }

    fn open_sized(&self, mailbox: MailboxId, base: &str, sizes: (u64, u64)) -> Result<Body> {
        self.body(self.with_body_path(mailbox, base, |path| self.fs.open(path))?, base, Some(sizes))
    }

    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        let mailbox = self.mailbox(mailbox)?;
        match self.locate(&mut mailbox.lock(), base) {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn in_hold(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>> {
        self.hold.find_all(bases)
    }
}

impl ExternalChanges for Maildir {
    fn write_flags(
        &self,
        mailbox: MailboxId,
        base: &str,
        flags: Flags<'_>,
        ours: OwnFlagsCheck<'_>,
        now_unix_s: i64,
    ) -> Result<bool> {
        let found = self.mailbox(mailbox)?;
        self.changing.lock().insert(mailbox);
        let mut mailbox = found.lock();

        for _ in 0..TRIES {
            let (path, suffix) = self.expected_path(&mut mailbox, base)?;
            if let Some(untold) = mailbox.unreported_suffix(base) {
                let directory = mailbox.directory.clone();
                mailbox.keywords.load(&*self.fs, &directory)?;
                mailbox.keywords.assign_in_order(&self.keywords.lock());
                let (system, keywords) = filename::flags(&untold, &mailbox.keywords);
                if !ours(system, keywords) {
                    // The name may have been guessed without a listing, so force a scan.
                    mailbox.scanned = None;
                    return Ok(false);
                }
            }

            match self.rename_into_place(&mut mailbox, base, (&path, &suffix), flags, unix_time(now_unix_s)) {
                Err(error) if error.is_not_found() => mailbox.relist(&*self.fs)?,
                outcome => return outcome.map(|()| true),
            }
        }
        Err(missing("rename message", Path::new(base)))
    }

    fn end_changes(&self) {
        for id in std::mem::take(&mut *self.changing.lock()) {
            let mailbox = self.mailboxes.lock().get(&id).cloned();
            if let Some(mailbox) = mailbox {
                mailbox.lock().end_change(&*self.fs);
            }
        }
    }

    fn observe(&self, mailbox: MailboxId, now_unix_us: u64, thorough: bool) -> Result<Option<Observed>> {
        let mailbox = self.mailbox(mailbox)?;
        let mut mailbox = mailbox.lock();
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(now_unix_us);
        let Some(error) = mailbox.scan(&*self.fs, now, thorough)? else { return Ok(None) };

        let healed = repair::repair_names(&*self.fs, &self.hold, &mut mailbox, error, now_unix_us);
        if healed.is_err() {
            // The results go unreported, so force another scan.
            mailbox.scanned = None;
        }
        let healed = healed?;

        mailbox.keywords.assign_in_order(&self.keywords.lock());
        let keywords = mailbox.keywords.clone();
        let mut observed = Observed { files: Vec::with_capacity(mailbox.files.len()), healed };
        for (base, place) in &mut mailbox.files {
            let (system, named) = filename::flags(&place.suffix, &keywords);
            let changed_from = place
                .known
                .replace(Arc::clone(&place.suffix))
                .filter(|known| *known != place.suffix)
                .map(|known| filename::flags(&known, &keywords));
            let base = Arc::clone(base);
            observed.files.push(ObservedFile {
                base,
                flags: system,
                keywords: named,
                changed_from,
                fresh: place.fresh,
            });
        }
        Ok(Some(observed))
    }

    fn observe_again(&self, mailbox: MailboxId) {
        if let Ok(mailbox) = self.mailbox(mailbox) {
            mailbox.lock().scanned = None;
        }
    }

    fn list(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        let mailbox = self.mailbox(mailbox)?;
        let mailbox = mailbox.lock();
        mailbox.bases(&*self.fs)
    }

    fn list_uncached(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.mailbox(mailbox)?.lock().bump_mtimes(&*self.fs)?;
        self.list(mailbox)
    }

    fn set_keyword_order(&self, keywords: Vec<Keyword>) {
        *self.keywords.lock() = keywords.into();
    }

    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined> {
        // Search only this mailbox. The listing may predate a move by Roost, and a moved file is not a new
        // message.
        let mailbox = self.mailbox(mailbox)?;
        let expected = self.expected_path(&mut mailbox.lock(), base)?.0;
        let file = match self.fs.open(&expected) {
            Err(error) if error.is_not_found() => {
                let found = self.locate(&mut mailbox.lock(), base)?.0;
                self.fs.open(&found)?
            }
            file => file?,
        };

        self.examine_file(file, base)
    }

    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()> {
        let stored: Vec<_> = names.iter().map(|name| self.escape.stored(name)).collect();
        lists::write_subscriptions(&*self.fs, &self.root, ".", &stored)
    }
}

impl LegacySource for Maildir {
    fn legacy_lists(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        let directory = self.found_directory(mailbox)?;
        let name = directory.join(lists::UIDLIST).display().to_string();
        Ok(lists::read_uidlist(&*self.fs, &directory, &name)?.into())
    }

    fn legacy_numbers(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        Ok(lists::read_uidlist_start(&*self.fs, &self.found_directory(mailbox)?)?.into())
    }

    fn legacy_metadata(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        let directory = self.found_directory(mailbox)?;
        let below = directory.strip_prefix(&self.root).unwrap_or(&directory).display().to_string();
        dovecot::lists::of_maildir(&*self.fs, &self.root, below, mailbox)
    }

    fn legacy_status(&self, mailbox: &MailboxName) -> Result<Option<LegacyStatus>> {
        dovecot::lists::status(&*self.fs, &self.found_directory(mailbox)?)
    }

    fn legacy_subscriptions(&self) -> Result<Vec<MailboxName>> {
        let exists =
            |name: &MailboxName| matches!(self.fs.exists(&layout::path(self.tree(), name)), Ok(true));
        let stored = lists::read_subscriptions(&*self.fs, &self.root, '.', &exists)?;
        Ok(stored.into_iter().map(|name| self.escape.shown(name)).collect())
    }

    fn legacy_acl(&self, mailbox: &MailboxName) -> Result<LegacyAcl> {
        LegacyAcl::of_directory(&*self.fs, &self.found_directory(mailbox)?)
    }
}

impl JournalLossRecovery for Maildir {
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        let mailbox = self.mailbox(mailbox)?;
        let stage = mailbox.lock().directory.join("tmp");
        let mut staged = Vec::new();
        for entry in layout::files(&*self.fs, &stage)? {
            let name = entry.name.to_string_lossy();
            if filename::read_own(&name).is_some() && self.is_complete(&stage.join(&entry.name), &name)? {
                staged.push(name.into());
            }
        }
        Ok(staged)
    }
}

impl Format for Maildir {
    fn store_type(&self) -> StoreType {
        StoreType::Maildir
    }

    fn maildir(&self) -> Option<&Maildir> {
        Some(self)
    }
}

impl Maildir {
    /// Calls `act` with the body's path, and retries if the file is renamed concurrently. Tries the cached or
    /// guessed paths first, without a lookup.
    fn with_body_path<T>(&self, id: MailboxId, base: &str, act: impl Fn(&Path) -> Result<T>) -> Result<T> {
        let known = self.mailboxes.lock().get(&id).cloned();
        let expected = known.map_or_else(Vec::new, |mailbox| {
            let mailbox = mailbox.lock();
            match mailbox.files.get(base) {
                Some(place) => vec![mailbox.path_at(base, place)],
                None => mailbox.guesses().map(|place| mailbox.path_at(base, &place)).collect(),
            }
        });
        for path in expected.into_iter().map(Ok).chain((0..TRIES).map(|_| self.find(id, base))) {
            match act(&path?) {
                Err(error) if error.is_not_found() => {}
                outcome => return outcome,
            }
        }
        Err(missing("find message", Path::new(base)))
    }

    /// Finds a body's current path for a reader.
    fn find(&self, id: MailboxId, base: &str) -> Result<PathBuf> {
        if id == HOLD {
            return self.find_misplaced(base).map(|(path, _)| path);
        }

        let in_mailbox = self.mailbox(id).and_then(|mailbox| {
            let mut mailbox = mailbox.lock();
            if mailbox.count() == 0 && mailbox.scanned.is_none() {
                mailbox.relist(&*self.fs)?;
            }
            self.locate(&mut mailbox, base).map(|(path, _)| path)
        });
        match in_mailbox {
            // The body was retired, or moved by a stale owner.
            Err(error) if error.is_not_found() => self.find_misplaced(base).map(|(path, _)| path),
            found => found,
        }
    }
}

/// Whether the owner of epoch `own` knows that the file is not needed.
fn may_go(base: &str, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> bool {
    filename::read_own(base).is_none_or(|(_, epoch)| epoch <= own) && !is_live(base)
}

/// Whether the host that staged this file may still have it open.
///
/// If that host has lost power, the file server keeps its locks for about a minute. GlusterFS makes an unlink wait for
/// them, and does not resume it when it drops them. The call then blocks the directory, and so every delivery.
fn may_be_open(base: &str, before_unix_s: i64) -> bool {
    let (staged_unix_s, ..) = filename::arrival_order(base);
    i64::try_from(staged_unix_s).is_ok_and(|staged| staged >= before_unix_s)
}

pub(crate) fn unix_time(seconds: i64) -> SystemTime {
    let distance = Duration::from_secs(seconds.unsigned_abs());
    let time = if seconds >= 0 {
        SystemTime::UNIX_EPOCH.checked_add(distance)
    } else {
        SystemTime::UNIX_EPOCH.checked_sub(distance)
    };
    time.unwrap_or(SystemTime::UNIX_EPOCH)
}

pub(crate) fn unix_seconds(time: SystemTime) -> i64 {
    match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_secs()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_secs()).map_or(i64::MIN, |seconds| -seconds),
    }
}

#[cfg(test)]
mod tests;
