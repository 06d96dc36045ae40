//! Moves whole message files to the alternative storage and back. A move neither needs nor blocks the
//! account's owner.
//!
//! Invariants:
//! - A file is removed from a tier ([`super::tiers`]) only after a copy on a higher tier is durable and has
//!   been read back. Moving back also targets a higher tier and never reuses the old name (L-UN). Even a
//!   delayed move therefore never removes the last copy.
//! - In `storage`, an empty file replaces a moved one, so its number stays reserved regardless of the clock.
//! - Nothing is appended to a file that is being moved.
//! - Nothing is moved to an unmounted mount point, or to a directory with another store's mail.
//! - Another store's directory is left as it is. It may be in use, or hold the only copy of a message.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::ContentId;
use nfs_compat::{Error, File, Fs, IfPresent as _, Result, publish, publish_new};

use super::tiers::{ALTERNATIVE_FILE, NOTE_BYTES_MAX, StorageTier, StorageTiers};
use super::writer::temporary_name;
use super::{BaseTarget, Dbox};
use crate::destroy;
use crate::dovecot::BodyExtent;
use crate::dovecot::dbox::read_at;
use crate::format::{BodyStore as _, examine};
use crate::paths;

/// A marker file with identical contents in the store's root and in its directory on the alternative volume.
const MARK: &str = "mark";
/// Chunk size for copying and comparing. A chunk of zeros becomes a hole.
const PIECE_BYTES: usize = 64 << 10;

/// Which files move, and where.
#[derive(Clone, Debug)]
pub enum AltMoveDirection {
    /// Move files whose messages were all saved before this time to the account's home on the alternative
    /// volume.
    Out { home: PathBuf, before_unix_s: i64 },
    /// Move all files back from the alternative volume.
    Back,
}

/// The journal's data about a message.
#[derive(Clone, Debug)]
pub struct Message {
    pub base: Arc<str>,
    pub content: ContentId,
    pub save_date: i64,
}

/// The progress of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AltMoveProgress {
    pub files: u64,
    pub bytes: u64,
    /// Files that were not moved because a message in them fails its content check.
    pub damaged: Vec<PathBuf>,
}

/// A move in progress.
pub struct AltMove {
    dbox: Arc<Dbox>,
    is_out: bool,
    /// The store's directory on the destination volume.
    to: PathBuf,
    /// The remaining files, by number.
    files: BTreeMap<u32, FileToMove>,
    /// Tiers whose directories are known to be durable.
    made: BTreeSet<u32>,
    /// Distinguishes this move's temporary files from those of other moves.
    began_unix_us: u64,
    moved: AltMoveProgress,
}

/// A file to be moved.
#[derive(Default)]
struct FileToMove {
    /// The tiers on which the file name was seen, in ascending order.
    tiers: Vec<StorageTier>,
    /// The messages to verify.
    messages: Vec<(BodyExtent, ContentId)>,
    has_new_mail: bool,
}

impl AltMove {
    /// Selects the files to move. `messages` must have been written by this owner or an earlier one, so that
    /// no other owner is appending to their files.
    pub fn plan(
        dbox: Arc<Dbox>,
        direction: &AltMoveDirection,
        messages: impl Iterator<Item = Message>,
        now_unix_us: u64,
    ) -> Result<Self> {
        let (mut to, before_unix_s) = match direction {
            AltMoveDirection::Out { home, before_unix_s } => {
                (home.join(dbox.root.file_name().unwrap_or_default()), Some(*before_unix_s))
            }
            AltMoveDirection::Back => (dbox.root.clone(), None),
        };
        let is_out = before_unix_s.is_some();

        let mut files: BTreeMap<u32, FileToMove> = BTreeMap::new();
        let at_home: BTreeSet<_> =
            dbox.tiers.names(&StorageTier::below(&dbox.root, 0))?.into_iter().collect();
        for Message { base, content, save_date } in messages {
            if let BaseTarget::Written(number, reference) = dbox.resolve(&base) {
                let load = files.entry(number).or_default();
                // Skip verification for a message that is now read from a standalone file. Also skip it when
                // moving back, since leaving a damaged file behind would not help.
                if is_out && !at_home.contains(&Dbox::standalone_name(&base)) {
                    load.messages.push((reference.extent, content));
                }
                load.has_new_mail |= before_unix_s.is_some_and(|before| save_date >= before);
            }
        }
        files.retain(|_, load| !load.has_new_mail);

        if is_out && !files.is_empty() {
            to = dbox.register_alternative(&to, now_unix_us)?;
        }

        for tier in dbox.tiers.all()? {
            let names = dbox.tiers.names(&tier)?;
            dbox.remove_temporaries(&tier.directory, &names)?;
            for number in names.iter().filter_map(|name| dbox.number_of(name)) {
                // Files that contain only retained messages, which no mailbox shows, also move back.
                if !is_out || files.contains_key(&number) {
                    files.entry(number).or_default().tiers.push(tier.clone());
                }
            }
        }
        files.retain(|_, load| load.tiers.iter().any(|tier| tier.is_alternative() != is_out));

        Ok(Self {
            dbox,
            is_out,
            to,
            files,
            made: Default::default(),
            began_unix_us: now_unix_us,
            moved: Default::default(),
        })
    }

    /// Returns the number of files left to process.
    pub fn remaining(&self) -> u64 {
        self.files.len() as u64
    }

    pub fn moved(&self) -> &AltMoveProgress {
        &self.moved
    }

    /// Moves the next file, unless it is already at the destination. Blocks on both volumes.
    pub fn step(&mut self) -> Result<()> {
        let Some((number, load)) = self.files.pop_first() else { return Ok(()) };
        let dbox = Arc::clone(&self.dbox);
        let name = format!("{}{number}", dbox.prefix);
        dbox.writer.lock().close(number);

        let mut copies = Vec::new();
        let mut source = None;
        for tier in &load.tiers {
            let path = tier.directory.join(&name);
            dbox.fs.revalidate(&path)?;
            let Some(file) = dbox.tiers.open_non_empty(&path)? else { continue };
            copies.push(tier);
            if tier.is_alternative() != self.is_out {
                source = Some(file);
            }
        }
        let Some(source) = source else { return Ok(()) };
        let Some(last) = copies.last() else { return Ok(()) };

        // Redo any copy that an interrupted move left at the destination.
        let next = last.number.saturating_add(u32::from(last.is_alternative() != self.is_out));
        let target = StorageTier::below(&self.to, next);
        let Some(length) = self.copy_to_tier(&*source, &target, &name, &load)? else {
            self.moved.damaged.push(source.path().to_owned());
            return Ok(());
        };
        drop(source);

        for tier in copies.into_iter().filter(|tier| tier.number < target.number) {
            self.vacate(tier, &name)?;
        }

        // The old file's space is freed only when it is closed.
        dbox.close_read_files();
        self.moved.files += 1;
        self.moved.bytes += length;
        Ok(())
    }

    /// Makes a durable copy and returns its length. Returns `None` and leaves no copy if the file is damaged.
    fn copy_to_tier(
        &mut self,
        source: &dyn File,
        target: &StorageTier,
        name: &str,
        load: &FileToMove,
    ) -> Result<Option<u64>> {
        let fs = &*self.dbox.fs;
        if !self.made.contains(&target.number) {
            // Do not create parent directories, because the volume may have been unmounted since planning.
            match fs.create_dir(&target.directory) {
                Err(error) if !error.is_exists() => return Err(error),
                Ok(()) | Err(_) => fs.sync_dir(&self.to)?,
            }
            self.made.insert(target.number);
        }

        let temporary = self.temporary(target, name);
        let put = copy_and_check(&self.dbox, source, &temporary, load).and_then(|length| {
            if length.is_some() {
                fs.rename(&temporary, &target.directory.join(name))?;
                fs.sync_dir(&target.directory)?;
            }
            Ok(length)
        });
        if !matches!(put, Ok(Some(_))) {
            // If this fails, the file is removed under a later epoch.
            drop(fs.unlink_auxiliary(&temporary));
        }
        put
    }

    fn vacate(&self, tier: &StorageTier, name: &str) -> Result<()> {
        let fs = &self.dbox.fs;
        let path = tier.directory.join(name);
        if tier.number == 0 {
            let empty = self.temporary(tier, name);
            drop(fs.create_unique(&empty)?);
            if let Err(error) = fs.rename(&empty, &path) {
                drop(fs.unlink_auxiliary(&empty));
                return Err(error);
            }
        } else if let Err(error) = destroy::unlink_released(&**fs, &path)
            && !error.is_not_found()
        {
            return Err(error);
        }
        fs.sync_dir(&tier.directory)
    }

    fn temporary(&self, tier: &StorageTier, name: &str) -> PathBuf {
        let epoch = self.dbox.writer.lock().epoch();
        tier.directory.join(temporary_name(epoch, format_args!("{}.{name}", self.began_unix_us)))
    }
}

impl Dbox {
    /// Registers the store's directory on the alternative volume, and returns it. Idempotent.
    ///
    /// That is `usual`, unless another store has it: one from before a reset, or that of the name's former user.
    fn register_alternative(&self, usual: &Path, now_unix_us: u64) -> Result<PathBuf> {
        let note = self.root.join(ALTERNATIVE_FILE);
        let note = note.display();
        let refused = |what: String| Err(Error::new("move mail to", usual, io::Error::other(what)));
        match self.tiers.alternative()? {
            Some(known) if known == usual || known.with_extension("") == usual => {
                // An interrupted run may have written the note without making it durable.
                self.fs.sync_dir(&self.root)?;
                return Ok(known);
            }
            Some(known) => {
                let known = known.display();
                return refused(format!(
                    "the account's old mail goes to {known}: move that directory here, and write its new name into {note}"
                ));
            }
            None => {}
        }

        let own = self.ensure_marker(&self.root, format!("{now_unix_us}\n").as_bytes())?;
        let mut directory = usual.to_owned();
        let mut number = 1_u32;
        while !self.claim_directory(&directory, &own)? {
            tracing::warn!(
                directory = %directory.display(),
                "the alternative storage has the files of an earlier store; they stay, and mail moves to a new directory"
            );
            number += 1;
            directory = usual.to_owned();
            directory.as_mut_os_string().push(format!(".{number}"));
        }
        if self.has_mail_in(&directory)? {
            let directory = directory.display();
            return refused(format!("{directory} has mail of this account: write its name into {note}"));
        }

        self.fs.create_dir_all(&StorageTier::below(&directory, 1).directory)?;
        let line = [directory.as_os_str().as_bytes(), b"\n"].concat();
        publish_new(&*self.fs, &self.root, ALTERNATIVE_FILE, &line)?;
        Ok(directory)
    }

    /// Marks a directory as this store's. Returns false if it is another's.
    fn claim_directory(&self, directory: &Path, mark: &[u8]) -> Result<bool> {
        if self.has_mail_in(directory)? && !self.fs.exists(&directory.join(MARK))? {
            return Ok(false);
        }

        // Another store's tiers may be empty now, but its purge would treat our files there as its own.
        self.fs.create_dir_all(directory)?;
        Ok(self.ensure_marker(directory, mark)? == mark)
    }

    fn has_mail_in(&self, directory: &Path) -> Result<bool> {
        for tier in self.tiers.tiers_in(directory)? {
            if !self.tiers.names(&tier)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the marker file unless the directory has one. Returns the marker's actual contents.
    fn ensure_marker(&self, directory: &Path, mark: &[u8]) -> Result<Vec<u8>> {
        match publish_new(&*self.fs, directory, MARK, mark) {
            Err(error) if !error.is_exists() => Err(error),
            Ok(()) | Err(_) => {
                self.fs.sync_dir(directory)?;
                self.fs.revalidate(&directory.join(MARK))?;
                self.fs.read(&directory.join(MARK), NOTE_BYTES_MAX)
            }
        }
    }
}

/// The directory that the store at `root` has recorded on the alternative volume, if it has one.
pub fn recorded_alternative(fs: &Arc<dyn Fs>, root: &Path) -> Result<Option<PathBuf>> {
    StorageTiers::new(Arc::clone(fs), root.to_owned()).alternative()
}

/// Records that the directory on the alternative volume of the store at `root` has been renamed.
pub fn record_alternative(fs: &dyn Fs, root: &Path, directory: &Path) -> Result<()> {
    publish(fs, root, ALTERNATIVE_FILE, &[directory.as_os_str().as_bytes(), b"\n"].concat())
}

/// The marker that pairs a store with its directory on the alternative volume.
pub fn marker(fs: &dyn Fs, directory: &Path) -> Result<Option<Vec<u8>>> {
    fs.read(&directory.join(MARK), NOTE_BYTES_MAX).if_present()
}

/// What an alternative volume shows.
pub enum VolumeMark {
    Own,
    OtherSite(String),
    /// The site has used the volume, so this may be its bare mount point.
    Missing,
    Unused,
}

/// Changes nothing.
pub fn volume_mark(fs: &dyn Fs, root: &Path, alternative: &Path, site: &str) -> Result<VolumeMark> {
    Ok(match read_fresh(fs, &paths::alternative_mark(alternative))? {
        Some(whose) if whose == site.as_bytes() => VolumeMark::Own,
        Some(whose) => VolumeMark::OtherSite(String::from_utf8_lossy(&whose).into_owned()),
        None if was_used(fs, root, alternative)? => VolumeMark::Missing,
        None => VolumeMark::Unused,
    })
}

fn was_used(fs: &dyn Fs, root: &Path, alternative: &Path) -> Result<bool> {
    let used = read_fresh(fs, &paths::alternative_used(root))?;
    Ok(used.is_some_and(|used| used == alternative.as_os_str().as_bytes()))
}

fn read_fresh(fs: &dyn Fs, path: &Path) -> Result<Option<Vec<u8>>> {
    fs.revalidate(path).and_then(|()| fs.read(path, NOTE_BYTES_MAX)).if_present()
}

/// Checks that `alternative` is the mounted alternative volume for `root`, as opposed to its empty mount
/// point. On first use, trusts the operator and writes a marker on both volumes.
pub fn recognise_volume(fs: &dyn Fs, root: &Path, alternative: &Path, site: &str) -> Result<()> {
    let refused = |what: String| Err(Error::new("move mail to", alternative, io::Error::other(what)));
    let write = |path: &Path, text: &[u8]| {
        let directory = path.parent().unwrap_or(path);
        let name = path.file_name().unwrap_or_default();
        fs.create_dir_all(directory)?;
        publish(fs, directory, &name.to_string_lossy(), text)
    };

    let mark = paths::alternative_mark(alternative);
    let memory = paths::alternative_used(root);
    match volume_mark(fs, root, alternative, site)? {
        VolumeMark::Own => {}
        VolumeMark::OtherSite(whose) => {
            return refused(format!(
                "it belongs to site {whose}: give each site a mail.alternative of its own"
            ));
        }
        VolumeMark::Missing => {
            let mark = mark.display();
            let memory = memory.display();
            return refused(format!(
                "{mark} is missing: mount the volume. If it is a new one, remove {memory}"
            ));
        }
        VolumeMark::Unused if !fs.exists(alternative)? => {
            return refused(
                "there is no such directory: mount the volume, or create the directory".to_owned(),
            );
        }
        VolumeMark::Unused => write(&mark, site.as_bytes())?,
    }

    if was_used(fs, root, alternative)? { Ok(()) } else { write(&memory, alternative.as_os_str().as_bytes()) }
}

/// Copies a file, verifies the copy and returns its length. Returns `None` if the copy is exact but a message
/// does not match its content id in the journal.
fn copy_and_check(dbox: &Dbox, source: &dyn File, to: &Path, load: &FileToMove) -> Result<Option<u64>> {
    let fs = &*dbox.fs;
    let length = copy(source, &*fs.create_unique(to)?)?;

    // Read back from the volume, bypassing this host's cache.
    fs.revalidate(to)?;
    let copied: Arc<dyn File> = fs.open(to)?.into();
    for offset in (0..=length).step_by(PIECE_BYTES) {
        if read_at(source, offset, PIECE_BYTES)? != read_at(&*copied, offset, PIECE_BYTES)? {
            let what = "the copy differs from the file, so the original is kept: try again, and check the \
             volume if this recurs";
            return Err(Error::new("copy", source.path(), io::Error::other(what)));
        }
    }

    for (extent, content) in &load.messages {
        match dbox.decode(Arc::clone(&copied), extent.offset, extent, true).and_then(|body| examine(&body, 0))
        {
            Ok(found) if found.content == *content => {}
            Err(error) if super::is_unmounted(&error) || error.source.raw_os_error().is_some() => {
                return Err(error);
            }
            Ok(_) | Err(_) => return Ok(None),
        }
    }
    Ok(Some(length))
}

/// Copies a file, preserving the holes left by purges.
fn copy(from: &dyn File, to: &dyn File) -> Result<u64> {
    static HOLE: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
    let length = from.metadata()?.length;
    for offset in (0..length).step_by(PIECE_BYTES) {
        let piece = read_at(from, offset, PIECE_BYTES)?;
        if piece != HOLE || length - offset <= PIECE_BYTES as u64 {
            to.write_at(&piece, offset)?;
        }
    }
    to.sync()?;
    Ok(length)
}
