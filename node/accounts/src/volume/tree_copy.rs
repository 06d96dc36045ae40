//! Copies a home or a store to another volume while it is in use. All functions block.
//!
//! Each pass makes the copy equal to what it finds. A pass over an unchanged tree lists no directory, looks at no message
//! file and makes its other calls in parallel, so the last one can run while the account is paused.
//!
//! Invariants:
//! - After a pass, each file of the copy is durable, and has been read back from the volume and compared.
//! - A pass during which nothing writes leaves an exact copy. For that, a message that was being written in one pass must
//!   be complete before the next begins.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nfs_compat::{DirEntry, EntryKind, Error, File, Fs, IfPresent as _, Metadata, Result};
use store::destroy::{DELETED_PREFIX, remove_staged, stays_behind};

use crate::time;

/// A user who owns the home could otherwise exhaust the stack.
const DEPTH_MAX: usize = 128;
/// A chunk of zeros becomes a hole.
const CHUNK_BYTES: usize = 64 << 10;
/// What the shortest file takes on a disk.
const BLOCK_BYTES: u64 = 4096;
/// The files that are written before the first of them is synced.
const UNSYNCED_MAX: usize = 32;
/// Two changes within this time can have one modification time.
const TICK: Duration = Duration::from_secs(1);
/// The calls of a survey that are under way at once. Each mostly waits for a file server.
const SURVEY_THREADS: usize = 32;
/// Fewer calls are not worth a thread.
const SURVEY_CALLS_MIN: usize = 64;

/// Is told of the bytes that are copied. It may wait, or end the pass.
pub type Meter<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

pub struct TreeCopy {
    fs: Arc<dyn Fs>,
    pub from: PathBuf,
    /// Where the copy will be used.
    pub to: PathBuf,
    /// Where it is until then.
    pub staging: PathBuf,
    top: Directory,
    /// A name in the copy for each file. Another name for that file, as after a change of flags, becomes a link.
    by_stamp: HashMap<Stamp, PathBuf>,
    unsynced: Vec<Written>,
    /// They are removed at the end of the pass, when no link needs them any more.
    obsolete: Vec<(PathBuf, Copied)>,
    changed_directories: HashSet<PathBuf>,
    /// What this pass has found at its start.
    surveyed: HashMap<PathBuf, Metadata>,
}

#[derive(Default)]
struct Directory {
    /// Its stamp, and when that was first seen. The time alone is not enough: a move gives two directories the same, and
    /// one can then take the other's name.
    seen: Option<(Stamp, Instant)>,
    /// True if any change of its entries will give it another time.
    is_settled: bool,
    entries: HashMap<OsString, Copied>,
    /// The entries that can change without the directory: all but the final files.
    changeable: Vec<DirEntry>,
}

impl Directory {
    /// Adds the changeable entries at all depths.
    fn collect_changeable(&self, path: &Path, found: &mut Vec<(PathBuf, EntryKind)>) {
        for entry in self.changeable.iter().filter(|entry| entry.kind != EntryKind::Other) {
            let path = path.join(&entry.name);
            if let Some(Copied::Directory(inner)) = self.entries.get(&entry.name) {
                inner.collect_changeable(&path, found);
            }
            found.push((path, entry.kind));
        }
    }
}

enum Copied {
    Directory(Box<Directory>),
    Link(PathBuf),
    /// The stamp is `None` if the file was so new that it could change and keep it.
    File {
        listed_inode: u64,
        stamp: Option<Stamp>,
    },
    /// A complete message, which can only be renamed, replaced or removed.
    Final {
        listed_inode: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Stamp {
    inode: u64,
    length: u64,
    modified: SystemTime,
}

struct Written {
    file: Box<dyn File>,
    hash: blake3::Hash,
}

/// What the files of a directory are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    Messages,
    Any,
}

/// The room that a tree needs.
#[derive(Clone, Copy, Default)]
pub struct TreeSize {
    pub bytes: u64,
    pub files: u64,
}

impl TreeSize {
    /// Counts what [`walk`] has found. `linked` has the inodes with several names that were counted before.
    pub fn add(&mut self, found: Option<Metadata>, linked: &mut HashSet<u64>) {
        self.files += 1;
        if let Some(found) = found.filter(|found| found.kind == EntryKind::File)
            && (found.links == 1 || linked.insert(found.inode))
        {
            self.bytes += found.length.next_multiple_of(BLOCK_BYTES);
        }
    }
}

impl TreeCopy {
    /// `staging` must be an empty directory.
    pub fn new(fs: Arc<dyn Fs>, from: PathBuf, to: PathBuf, staging: PathBuf) -> Self {
        Self {
            fs,
            from,
            to,
            staging,
            top: Directory::default(),
            by_stamp: HashMap::new(),
            unsynced: Vec::new(),
            obsolete: Vec::new(),
            changed_directories: HashSet::new(),
            surveyed: HashMap::new(),
        }
    }

    /// After an error, the copy can only be discarded.
    pub fn pass(&mut self, meter: Meter<'_>) -> Result<()> {
        self.surveyed = self.survey();
        let mut top = std::mem::take(&mut self.top);
        self.copy_directory(Path::new(""), &mut top, Contents::Any, meter)?;
        self.top = top;
        self.sync_files()?;

        for (path, copied) in std::mem::take(&mut self.obsolete) {
            self.remove(&path, &copied)?;
        }
        for directory in self.changed_directories.drain() {
            self.fs.sync_dir(&directory)?;
        }
        Ok(())
    }

    /// Reads the metadata of all that may have changed. The pass repeats a call that has failed here.
    fn survey(&self) -> HashMap<PathBuf, Metadata> {
        let mut known = Vec::new();
        self.top.collect_changeable(&self.from, &mut known);
        if known.len() <= SURVEY_CALLS_MIN {
            return HashMap::new();
        }

        let fs = &*self.fs;
        let read = |part: &[(PathBuf, EntryKind)]| -> Vec<(PathBuf, Metadata)> {
            part.iter()
                .filter_map(|(path, kind)| Some((path.clone(), metadata(fs, path, *kind).ok()?)))
                .collect()
        };
        std::thread::scope(|scope| {
            let parts = known.chunks(known.len().div_ceil(SURVEY_THREADS).max(SURVEY_CALLS_MIN));
            let start = |part| std::thread::Builder::new().spawn_scoped(scope, move || read(part)).ok();
            let threads: Vec<_> = parts.filter_map(start).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).flatten().collect()
        })
    }

    fn stamp_of(&mut self, source: &Path, kind: EntryKind) -> Result<Option<Stamp>> {
        let found = self.surveyed.remove(source).map_or_else(|| metadata(&*self.fs, source, kind), Ok);
        Ok(found.if_present()?.map(|Metadata { inode, length, modified, .. }| Stamp {
            inode,
            length,
            modified,
        }))
    }

    fn copy_directory(
        &mut self,
        below: &Path,
        known: &mut Directory,
        contents: Contents,
        meter: Meter<'_>,
    ) -> Result<()> {
        let source = self.from.join(below);
        meter(0).map_err(|why| Error::new("copy", &source, why))?;
        if below.components().count() > DEPTH_MAX {
            return Err(Error::new("copy", &source, io::Error::other("it is nested too deeply")));
        }

        // The next pass finds that the parent has lost it.
        let Some(stamp) = self.stamp_of(&source, EntryKind::Directory)? else { return Ok(()) };
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::MoveSkipsDirectory)
            && below.ends_with(".Skipped/cur")
        {
            return Ok(());
        }

        let since = known.seen.filter(|(before, _)| *before == stamp).map(|(_, since)| since);
        let is_unchanged = known.is_settled && since.is_some();
        known.is_settled = since.is_some_and(|since| since.elapsed() > TICK);
        known.seen = Some((stamp, since.unwrap_or_else(time::now)));

        let mut listed = std::mem::take(&mut known.changeable);
        let mut before = HashMap::new();
        if !is_unchanged {
            listed = list_in(&*self.fs, &self.from, &source)?;
            before = std::mem::replace(&mut known.entries, HashMap::with_capacity(listed.len()));
        }

        let is_maildir = contents == Contents::Any
            && ["cur", "new"].iter().all(|name| listed.iter().any(|entry| entry.name == *name));
        for entry in listed {
            // A listing can name a file twice while the directory changes.
            let copied = match before.remove(&entry.name).or_else(|| known.entries.remove(&entry.name)) {
                Some(Copied::Final { listed_inode }) if listed_inode == entry.inode => {
                    Some(Copied::Final { listed_inode })
                }
                earlier => {
                    let path = below.join(&entry.name);
                    let has_messages = contents == Contents::Messages
                        || (is_maildir && (entry.name == "cur" || entry.name == "new"))
                        || path.ends_with(".roost/hold")
                        || is_sdbox_file(&entry.name);
                    let inner = if has_messages { Contents::Messages } else { Contents::Any };
                    self.copy_entry(&path, &entry, earlier, inner, meter)?
                }
            };

            known.is_settled &= copied.is_some();
            let Some(copied) = copied else { continue };
            if !matches!(copied, Copied::Final { .. }) {
                known.changeable.push(entry.clone());
            }
            known.entries.insert(entry.name, copied);
        }

        let target = self.staging.join(below);
        self.obsolete.extend(before.into_iter().map(|(name, copied)| (target.join(name), copied)));
        Ok(())
    }

    /// Returns `None` if the entry has gone since it was listed.
    fn copy_entry(
        &mut self,
        below: &Path,
        entry: &DirEntry,
        earlier: Option<Copied>,
        contents: Contents,
        meter: Meter<'_>,
    ) -> Result<Option<Copied>> {
        let target = self.staging.join(below);
        match entry.kind {
            EntryKind::File => self.update_file(below, entry.inode, earlier, contents, meter),
            EntryKind::Directory => {
                let mut directory = if let Some(Copied::Directory(directory)) = earlier {
                    directory
                } else {
                    self.make_way(&target, earlier)?;
                    self.fs.create_dir(&target)?;
                    self.fs.copy_permissions(&self.from.join(below), &target).if_present()?;
                    Box::default()
                };
                self.copy_directory(below, &mut directory, contents, meter)?;
                Ok(Some(Copied::Directory(directory)))
            }
            EntryKind::Other => {
                let text = self.fs.read_link(&self.from.join(below)).if_present()?;
                if !matches!(&earlier, Some(Copied::Link(before)) if Some(before) == text.as_ref()) {
                    self.make_way(&target, earlier)?;
                    if let Some(text) = &text {
                        self.fs.symlink(&self.link_after_move(below, text), &target)?;
                    }
                }
                Ok(text.map(Copied::Link))
            }
        }
    }

    /// A link leads to the same file afterwards, whether that moves along or not.
    fn link_after_move(&self, link: &Path, text: &Path) -> PathBuf {
        if let Ok(inside) = text.strip_prefix(&self.from) {
            return self.to.join(inside);
        }

        let ups = text.components().take_while(|part| *part == Component::ParentDir).count();
        let source = self.from.join(link);
        match source.ancestors().nth(ups + 1) {
            Some(outside) if ups >= link.components().count() => {
                outside.iter().chain(text.iter().skip(ups)).collect()
            }
            Some(_) | None => text.to_owned(),
        }
    }

    fn update_file(
        &mut self,
        below: &Path,
        listed_inode: u64,
        earlier: Option<Copied>,
        contents: Contents,
        meter: Meter<'_>,
    ) -> Result<Option<Copied>> {
        let source = self.from.join(below);
        let target = self.staging.join(below);
        let Some(stamp) = self.stamp_of(&source, EntryKind::File)? else {
            self.obsolete.extend(earlier.map(|copied| (target, copied)));
            return Ok(None);
        };
        let now = UNIX_EPOCH + Duration::from_micros(time::unix_us());
        let is_new = contents == Contents::Any
            && now.duration_since(stamp.modified).unwrap_or_else(|ahead| ahead.duration()) < TICK;

        let was_listed =
            matches!(earlier, Some(Copied::File { listed_inode: before, .. }) if before == listed_inode);
        if !matches!(earlier, Some(Copied::File { stamp: Some(before), .. }) if before == stamp) {
            self.make_way(&target, earlier)?;
            let Some(file) = self.fs.open(&source).if_present()? else { return Ok(None) };
            if !self.link_known(&*file, stamp, &target)? {
                self.copy_file(&*file, stamp, &target, meter)?;
            }
            self.by_stamp.insert(stamp, target);
        }

        Ok(Some(if was_listed && contents == Contents::Messages {
            Copied::Final { listed_inode }
        } else {
            Copied::File { listed_inode, stamp: (!is_new).then_some(stamp) }
        }))
    }

    /// Returns false if the file has to be copied. The bytes are compared, because a new file can get an old inode.
    fn link_known(&self, source: &dyn File, stamp: Stamp, target: &Path) -> Result<bool> {
        let Some(known) = self.by_stamp.get(&stamp).filter(|_| stamp.length > 0) else { return Ok(false) };
        let Some(copy) = self.fs.open(known).if_present()? else { return Ok(false) };
        if hash_of(source)? != hash_of(&*copy)? {
            return Ok(false);
        }

        match self.fs.link(known, target) {
            Err(error) if error.needs_copy() => Ok(false),
            linked => linked.map(|()| true),
        }
    }

    fn copy_file(&mut self, source: &dyn File, stamp: Stamp, target: &Path, meter: Meter<'_>) -> Result<()> {
        let file = self.fs.create_unique(target)?;
        let hash = read_chunks(source, &mut |chunk, offset| {
            let is_last = offset + chunk.len() as u64 >= stamp.length;
            if is_last || chunk.iter().any(|byte| *byte != 0) {
                file.write_at(chunk, offset)?;
            }
            meter((chunk.len() as u64).next_multiple_of(BLOCK_BYTES))
                .map_err(|why| Error::new("copy", source.path(), why))
        })?;

        self.fs.copy_permissions(source.path(), target).if_present()?;
        file.set_modified(stamp.modified)?;
        file.begin_sync();
        self.unsynced.push(Written { file, hash });
        if self.unsynced.len() >= UNSYNCED_MAX { self.sync_files() } else { Ok(()) }
    }

    fn sync_files(&mut self) -> Result<()> {
        for Written { file, hash } in self.unsynced.drain(..) {
            file.sync()?;
            self.fs.revalidate(file.path())?;
            if hash_of(&*file)? != hash {
                let why = io::Error::other("the copy differs from the original: check the volume");
                return Err(Error::new("verify", file.path(), why));
            }
        }
        Ok(())
    }

    fn make_way(&mut self, target: &Path, earlier: Option<Copied>) -> Result<()> {
        self.changed_directories.extend(target.parent().map(Path::to_owned));
        earlier.map_or(Ok(()), |copied| self.remove(target, &copied))
    }

    fn remove(&mut self, path: &Path, copied: &Copied) -> Result<()> {
        self.changed_directories.extend(path.parent().map(Path::to_owned));
        let kind =
            if matches!(copied, Copied::Directory(_)) { EntryKind::Directory } else { EntryKind::File };
        remove_staged(&*self.fs, path, kind)
    }
}

fn metadata(fs: &dyn Fs, path: &Path, kind: EntryKind) -> Result<Metadata> {
    if kind == EntryKind::Directory { fs.fresh_dir_metadata(path) } else { fs.metadata(path) }
}

fn is_sdbox_file(name: &OsStr) -> bool {
    name.to_str().and_then(|name| name.strip_prefix("u.")).is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Lists the top of a place, without what stays when it moves. A missing directory is empty.
pub fn list(fs: &dyn Fs, place: &Path) -> Result<Vec<DirEntry>> {
    list_in(fs, place, place)
}

/// Something can stay at the top of a place, and in a home that lies in it.
fn list_in(fs: &dyn Fs, place: &Path, directory: &Path) -> Result<Vec<DirEntry>> {
    let mut entries = list_all(fs, directory)?;
    if directory == place || entries.iter().any(|entry| entry.name == ".roost") {
        entries.retain(|entry| !stays_behind(&entry.name));
    }
    Ok(entries)
}

/// Whether the place is a directory with something that [`list`] leaves out.
pub fn has_what_stays(fs: &dyn Fs, place: &Path) -> Result<bool> {
    let is_directory = fs.metadata(place).is_ok_and(|found| found.kind == EntryKind::Directory);
    Ok(is_directory && list_all(fs, place)?.iter().any(|entry| stays_behind(&entry.name)))
}

fn list_all(fs: &dyn Fs, directory: &Path) -> Result<Vec<DirEntry>> {
    Ok(fs.read_dir(directory).if_present()?.unwrap_or_default())
}

/// Visits all that moves with a place. A symbolic link or a special file has no metadata.
pub fn walk(
    fs: &dyn Fs,
    place: &Path,
    visit: &mut dyn FnMut(&Path, Option<Metadata>) -> Result<()>,
) -> Result<()> {
    let mut directories = vec![place.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in list_in(fs, place, &directory)? {
            let path = directory.join(entry.name);
            if entry.kind == EntryKind::Other {
                visit(&path, None)?;
            } else if let Some(found) = fs.metadata(&path).if_present()? {
                visit(&path, Some(found))?;
            }

            if entry.kind == EntryKind::Directory {
                directories.push(path);
            }
        }
    }
    Ok(())
}

/// Fails if the tree has a special file, or another home than `home`.
pub fn measure(fs: &dyn Fs, directory: &Path, home: &Path) -> Result<TreeSize> {
    let mut size = TreeSize::default();
    let mut linked = HashSet::new();
    walk(fs, directory, &mut |path, found| {
        let refused = |why| Err(Error::new("copy", path, io::Error::other(why)));
        let is_set_aside = || {
            path.iter().any(|level| {
                ["..roost-", "roost-unused-", DELETED_PREFIX]
                    .iter()
                    .any(|start| level.to_string_lossy().starts_with(start))
            })
        };
        match found {
            None if fs.read_link(path).if_present().is_err() => {
                return refused("it is a special file: remove it");
            }
            Some(_) if path.ends_with(".roost") && path.parent() != Some(home) && !is_set_aside() => {
                return refused("it belongs to another account");
            }
            Some(_) | None => size.add(found, &mut linked),
        }
        Ok(())
    })?;
    Ok(size)
}

fn hash_of(file: &dyn File) -> Result<blake3::Hash> {
    read_chunks(file, &mut |_, _| Ok(()))
}

/// Passes each chunk with its offset, and returns the hash of all.
fn read_chunks(file: &dyn File, take: &mut dyn FnMut(&[u8], u64) -> Result<()>) -> Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let length = file.read_at(&mut buffer, hasher.count())?;
        if length == 0 {
            return Ok(hasher.finalize());
        }
        take(&buffer[..length], hasher.count())?;
        hasher.update(&buffer[..length]);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nfs_compat::DiskFs;

    use super::*;

    struct Trees {
        _directory: tempfile::TempDir,
        top: PathBuf,
        copy: TreeCopy,
    }

    impl Trees {
        fn new(script: &str) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let top = directory.path().join("..roost-move-1/files");
            Command::new("mkdir").arg("-p").arg(&top).status().unwrap();
            let [from, to] = ["from", "other/to"].map(|name| top.join(name));
            let copy = TreeCopy::new(Arc::new(DiskFs::new()), from, to.clone(), to);
            let trees = Self { _directory: directory, top, copy };
            trees.shell(&format!("mkdir -p from/cur from/new other/to; cd from; {script}"));
            trees
        }

        #[track_caller]
        fn shell(&self, script: &str) {
            let output = Command::new("sh").args(["-ec", script]).current_dir(&self.top).output().unwrap();
            assert!(output.status.success(), "{script}: {output:?}");
        }

        /// Returns the bytes that were copied.
        #[track_caller]
        fn pass(&mut self) -> u64 {
            let mut total = 0;
            let mut meter = |bytes| {
                total += bytes;
                Ok(())
            };
            self.copy.pass(&mut meter).unwrap();
            self.shell("diff -r from other/to");
            total
        }
    }

    #[test]
    fn each_pass_follows_all_kinds_of_change() {
        let mut trees = Trees::new("echo 1 > new/a; echo 2 > cur/b; echo 3 > log; mkdir d; echo 4 > d/e");
        trees.pass();
        for change in [
            "true",
            "echo 5 > log",
            "echo 6 >> log; mv new/a cur/a:2,S",
            "echo 7 > t; touch -r cur/b t; mv t cur/b",
            "mv d f; echo 8 > d",
            "rm -r f cur/b d; mkdir d",
        ] {
            trees.shell(&format!("cd from; {change}"));
            trees.pass();
        }
    }

    #[test]
    fn a_directory_that_takes_the_name_and_the_time_of_another_is_copied() {
        let mut trees = Trees::new(
            "mkdir -p .Old/cur .Old/new .New/cur .New/new; echo 1 > .New/cur/a; touch -d 2001-01-01 .Old/cur .New/cur",
        );
        trees.pass();
        trees.pass();
        let Some(Copied::Directory(old)) = trees.copy.top.entries.get_mut(OsStr::new(".Old")) else {
            panic!()
        };
        let Some(Copied::Directory(cur)) = old.entries.get_mut(OsStr::new("cur")) else { panic!() };
        cur.is_settled = true;

        trees.shell("cd from; mv .Old ../deleted; mv .New .Old");
        trees.pass();
    }

    #[test]
    fn a_pass_over_many_settled_folders_follows_each_change() {
        fn age(directory: &mut Directory) {
            directory.seen = directory.seen.map(|(stamp, since)| (stamp, since - 2 * TICK));
            for copied in directory.entries.values_mut() {
                if let Copied::Directory(inner) = copied {
                    age(inner);
                }
            }
        }

        let mut trees = Trees::new(
            "for f in $(seq 40); do mkdir -p .$f/cur .$f/new; echo $f | tee .$f/id > .$f/cur/m; done
             find . -exec touch -d 2001-01-01 {} +",
        );
        trees.pass();
        age(&mut trees.copy.top);
        trees.pass();
        assert!(trees.copy.top.is_settled && trees.copy.survey().len() > SURVEY_CALLS_MIN);

        for change in
            ["echo x >> .1/id", "echo y > .2/new/n", "mv .3/cur/m .4/cur/m:2,S", "mv .5 ../gone; mv .6 .5"]
        {
            trees.shell(&format!("cd from; {change}"));
            trees.pass();
        }
    }

    #[test]
    fn a_renamed_or_linked_message_is_copied_once() {
        let mut trees = Trees::new("echo 1 > new/a; ln new/a cur/b");
        assert_eq!(trees.pass(), BLOCK_BYTES);
        trees.shell("mv from/new/a from/cur/a:2,S");
        assert_eq!(trees.pass(), 0);
    }

    #[test]
    fn modes_times_holes_and_the_targets_of_links_stay() {
        let mut trees = Trees::new(
            "truncate -s 8M holes; echo 1 > f; chmod 751 f; touch -d 2001-01-01 f; echo 2 > ../outside
             ln -s ../f cur/near; ln -s $PWD/f absolute; ln -s ../../outside cur/far",
        );
        trees.pass();
        trees.shell(
            "test $(stat -c %a.%Y from/f) = $(stat -c %a.%Y other/to/f); rm -r from; cd other/to
             test $(stat -c %b holes) -lt 1000; cat cur/near absolute cur/far",
        );
    }
}
