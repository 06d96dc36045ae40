//! The production [`Fs`], for a local disk or a conforming NFS mount.
//!
//! Invariants:
//! - All access to stored files through `std::fs` goes through this module.
//! - A descriptor is never used again after a failed sync (L-FS2). The kernel may have dropped the pages that
//!   it could not write, and a second sync would succeed without them.
//! - A lost NFS reply does not turn a success into a failure ([`retransmit`], L-FS1). The check revalidates the
//!   new name with the server, because this host may have cached it as missing for up to a minute.
//! - `EINTR` is retried here. After `ESTALE`, a call is retried by path up to [`STALE_TRIES`] times (L-FS1).
#![expect(clippy::disallowed_methods, reason = "this module wraps the operating system's file calls")]

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt, DirEntryExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, FallocateFlags, fallocate};
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::statfs::{self, FsType, NFS_SUPER_MAGIC};
use nix::sys::time::TimeSpec;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

use crate::cached_stat::{self, FileIdentity, NfsVolumes};
use crate::group_commit::{GroupCommit, RoundTimeouts};
use crate::identity;
use crate::retransmit::{self, HasErrno as _};
use crate::{DirEntry, EntryKind, Error, ErrorKind, File, Fs, Inodes, Metadata, Result, Space};

/// Number of retries by path after `ESTALE` (L-FS1).
pub const STALE_TRIES: u32 = 3;

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
const GROUP_BITS: u32 = 0o2070;
const SET_UID_BIT: u32 = 0o4000;

/// An [`Fs`] backed by the operating system.
#[derive(Clone, Default)]
pub struct DiskFs {
    nfs: NfsVolumes,
    grouped: Option<Arc<GroupCommitScope>>,
}

/// The directory tree and device whose files take part in group commit.
struct GroupCommitScope {
    below: PathBuf,
    device: u64,
    together: GroupCommit,
}

impl GroupCommitScope {
    /// Checks the device too, because another filesystem can be mounted or symlinked under the root.
    fn covers(&self, path: &Path, file: &fs::File) -> bool {
        path.starts_with(&self.below) && file.metadata().is_ok_and(|found| found.dev() == self.device)
    }
}

impl DiskFs {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a `DiskFs` that uses group commit for files under `root` when many are synced at once.
    ///
    /// Returns `None` where that is not known to be safe: on filesystems other than ext4, and before Linux
    /// 5.17, whose `syncfs` did not report all failures.
    pub fn with_group_commit(root: &Path) -> Result<Option<Self>> {
        let failed = |error| Error::new("open directory", root, error);
        // `syncfs` on this descriptor reports every write failure since it was opened.
        let volume = fs::File::open(root).map_err(failed)?;
        let kind = statfs::fstatfs(&volume).map_err(|error| failed(error.into()))?.filesystem_type();
        let release = read_table(Path::new("/proc/sys/kernel/osrelease"), 256).unwrap_or_default();
        if kind != statfs::EXT4_SUPER_MAGIC || !syncfs_reports_errors(&release) {
            return Ok(None);
        }

        let device = volume.metadata().map_err(failed)?.dev();
        // Without a journal, ext4's `syncfs` writes inodes after flushing the disk cache. An `fsync` of any
        // file flushes the cache again.
        let whole = move || {
            rustix::fs::syncfs(&volume)?;
            volume.sync_all()?;
            // If the filesystem has become read-only, both calls succeed without writing anything.
            let is_read_only =
                rustix::fs::fstatvfs(&volume)?.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
            if is_read_only { Err(Errno::EROFS.into()) } else { Ok(()) }
        };

        let together = GroupCommit::start(whole, RoundTimeouts::default()).map_err(failed)?;
        let grouped = Some(Arc::new(GroupCommitScope { below: root.to_owned(), device, together }));
        Ok(Some(Self { grouped, ..Self::default() }))
    }

    fn filesystem_of(&self, directory: &Path) -> Result<FsType> {
        with_retries(|| self.nfs.filesystem_of(directory))
            .map_err(|error| Error::new("look up directory", directory, error))
    }

    /// Reading old mail would otherwise write each file's inode. Only the file's owner may leave the access time alone.
    fn open_existing(&self, path: &Path, access: OFlags) -> Result<Box<dyn File>> {
        match self.open_with("open", path, access | OFlags::NOATIME) {
            Err(error) if error.source.is(Errno::EPERM) => self.open_with("open", path, access),
            opened => opened,
        }
    }

    fn open_with(&self, operation: &'static str, path: &Path, flags: OFlags) -> Result<Box<dyn File>> {
        let file = with_retries(|| open(path, flags)).map_err(|error| Error::new(operation, path, error))?;
        Ok(Box::new(DiskFile {
            path: path.to_owned(),
            file,
            grouped: self.grouped.clone(),
            is_grouped: OnceLock::new(),
            times_set: AtomicBool::new(false),
            poisoned: AtomicBool::new(false),
        }))
    }
}

/// In a user's own home, a path can be a FIFO, or a link to one of this process's descriptors in `/proc`.
fn open(path: &Path, flags: OFlags) -> io::Result<fs::File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::from_raw_mode(FILE_MODE) } else { Mode::empty() };
    let flags = flags | OFlags::CLOEXEC;
    let opened = if identity::is_assumed() {
        let flags = flags | OFlags::NONBLOCK | OFlags::NOCTTY;
        rustix::fs::openat2(CWD, path, flags, mode, ResolveFlags::NO_MAGICLINKS)
    } else {
        rustix::fs::open(path, flags, mode)
    };
    Ok(opened?.into())
}

/// `release` is the kernel version as `uname -r` prints it.
fn syncfs_reports_errors(release: &str) -> bool {
    let mut numbers =
        release.split(|letter: char| !letter.is_ascii_digit()).map(|number| number.parse::<u32>().ok());
    numbers.next().flatten().zip(numbers.next().flatten()) >= Some((5, 17))
}

/// True if syncing a file on this kind of filesystem also makes its new directory entry durable.
///
/// POSIX does not guarantee this, but ext4 and XFS do it by design, and `jepsen/tests/suite/power.rs` tests
/// both with power cuts. The ext2 driver, deprecated in Linux 6.9, reports the same magic number as ext4 but
/// lacks the guarantee.
fn fsync_persists_name(kind: FsType) -> bool {
    static HAS_EXT2: LazyLock<bool> = LazyLock::new(|| {
        read_table(Path::new("/proc/self/mounts"), 1 << 20).map_or(true, |mounts| mounts.contains(" ext2 "))
    });
    kind == statfs::EXT4_SUPER_MAGIC && !*HAS_EXT2 || kind == statfs::XFS_SUPER_MAGIC
}

impl Fs for DiskFs {
    fn open(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_existing(path, OFlags::RDONLY)
    }

    fn open_write(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_existing(path, OFlags::RDWR)
    }

    // A lost reply to an exclusive create is indistinguishable from an existing name: both give `Exists`. The
    // caller uses unique names, so it picks another. NFS 4.1 sessions prevent the problem.
    fn create(&self, path: &Path) -> Result<Box<dyn File>> {
        self.open_with("create", path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
    }

    fn link(&self, from: &Path, to: &Path) -> Result<()> {
        let linked = retransmit::linked(with_retries(|| fs::hard_link(from, to)), || same_file(from, to));
        linked.map_err(|error| Error::new("link", to, error))
    }

    fn symlink(&self, target: &Path, link: &Path) -> Result<()> {
        std::os::unix::fs::symlink(target, link).map_err(|error| Error::new("link", link, error))
    }

    fn read_link(&self, link: &Path) -> Result<PathBuf> {
        with_retries(|| fs::read_link(link)).map_err(|error| Error::new("read the link", link, error))
    }

    fn copy_permissions(&self, from: &Path, to: &Path) -> Result<()> {
        let wanted = fs::metadata(from).map_err(|error| Error::new("look up", from, error))?;
        let found = fs::metadata(to).map_err(|error| Error::new("look up", to, error))?;

        let mut mode = wanted.mode();
        if found.gid() != wanted.gid() && std::os::unix::fs::chown(to, None, Some(wanted.gid())).is_err() {
            mode &= !GROUP_BITS;
        }
        if found.uid() != wanted.uid() {
            mode &= !SET_UID_BIT;
        }
        if mode == found.mode() {
            return Ok(());
        }
        fs::set_permissions(to, fs::Permissions::from_mode(mode))
            .map_err(|error| Error::new("set the mode of", to, error))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let before = identity(from);
        let renamed =
            retransmit::renamed(with_retries(|| fs::rename(from, to)), before, || fresh_identity(to));
        // Either path may be at fault. The source path identifies the file.
        renamed.map_err(|error| Error::new("rename", from, error))
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        let before = identity(path);
        retransmit::removed(with_retries(|| fs::remove_file(path)), before.is_some())
            .map_err(|error| Error::new("remove", path, error))
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        with_retries(|| DirBuilder::new().mode(DIRECTORY_MODE).create(path))
            .map_err(|error| Error::new("create directory", path, error))
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        let before = identity(path);
        retransmit::removed(with_retries(|| fs::remove_dir(path)), before.is_some())
            .map_err(|error| Error::new("remove directory", path, error))
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<DirEntry>> {
        with_retries(|| list(path)).map_err(|error| Error::new("list", path, error))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        if self.filesystem_of(path)? == NFS_SUPER_MAGIC {
            return Ok(());
        }
        let directory = with_retries(|| open(path, OFlags::RDONLY))
            .map_err(|error| Error::new("open directory", path, error))?;
        let synced = match self.grouped.as_deref().filter(|scope| scope.covers(path, &directory)) {
            Some(scope) => scope.together.sync(|| directory.sync_all()),
            None => directory.sync_all(),
        };
        synced.map_err(|error| Error::new("sync directory", path, error))
    }

    fn sync_new(&self, file: &dyn File) -> Result<()> {
        file.sync()?;
        let Some(directory) = file.path().parent() else { return Ok(()) };
        let kind = self.filesystem_of(directory)?;
        if kind == NFS_SUPER_MAGIC || fsync_persists_name(kind) {
            return Ok(());
        }
        self.sync_dir(directory)
    }

    fn sync_linked(&self, file: &dyn File, name: &Path) -> Result<()> {
        let directory = name.parent().unwrap_or(name);
        if !fsync_persists_name(self.filesystem_of(directory)?) {
            return file.sync().and_then(|()| self.sync_dir(directory));
        }
        // `fdatasync` would not persist the link, so use `fsync`. A new descriptor is safe, because the
        // kernel reports an earlier write failure to the first sync, regardless of when the file was opened.
        let linked =
            with_retries(|| open(name, OFlags::RDONLY)).map_err(|error| Error::new("open", name, error))?;
        linked.sync_all().map_err(|error| Error::new("sync", name, error))
    }

    fn metadata(&self, path: &Path) -> Result<Metadata> {
        with_retries(|| fs::metadata(path).map(|found| metadata(&found)))
            .map_err(|error| Error::new("look up", path, error))
    }

    fn fresh_dir_metadata(&self, path: &Path) -> Result<Metadata> {
        // An NFS client always revalidates a directory on `open`. `stat` may use cached attributes.
        // Without the flag, it first tries to open an uncached directory as a file, which costs a request.
        with_retries(|| {
            open(path, OFlags::RDONLY | OFlags::DIRECTORY)?.metadata().map(|found| metadata(&found))
        })
        .map_err(|error| Error::new("look up directory", path, error))
    }

    fn space(&self, path: &Path) -> Result<Space> {
        let volume = with_retries(|| nix::sys::statvfs::statvfs(path).map_err(io::Error::from))
            .map_err(|error| Error::new("measure the volume of", path, error))?;
        let unit = volume.fragment_size();
        // Filesystems without a limit report 0 or -1 free inodes. One that really has none shows that at a write.
        let inodes = Inodes { available: volume.files_available(), total: volume.files() };
        Ok(Space {
            inodes: (1..=inodes.total).contains(&inodes.available).then_some(inodes),
            available_bytes: volume.blocks_available().saturating_mul(unit),
            total_bytes: volume.blocks().saturating_mul(unit),
        })
    }

    fn set_modified(&self, path: &Path, to: SystemTime) -> Result<()> {
        // Use the path, because on NFS opening and closing the file would be extra requests.
        let read = TimeSpec::UTIME_OMIT;
        let modified = time_spec(to);
        let set = || utimensat(AT_FDCWD, path, &read, &modified, UtimensatFlags::FollowSymlink);
        with_retries(|| set().map_err(io::Error::from))
            .map_err(|error| Error::new("set the time of", path, error))
    }

    fn revalidate(&self, path: &Path) -> Result<()> {
        crate::revalidation::revalidate(path)
    }
}

/// An open descriptor.
struct DiskFile {
    path: PathBuf,
    file: fs::File,
    grouped: Option<Arc<GroupCommitScope>>,
    /// True if the file takes part in group commit. Determined at its first sync.
    is_grouped: OnceLock<bool>,
    /// True if timestamps were set since the last sync. `fdatasync` does not cover them.
    times_set: AtomicBool,
    /// True once a sync has failed (L-FS2).
    poisoned: AtomicBool,
}

impl DiskFile {
    fn check_poison(&self, operation: &'static str) -> Result<()> {
        if self.poisoned.load(Ordering::Acquire) {
            return Err(poisoned(operation, &self.path));
        }
        Ok(())
    }

    /// The group commit that covers this file, if any.
    fn group_commit(&self) -> Option<&GroupCommit> {
        let scope = self.grouped.as_deref()?;
        self.is_grouped.get_or_init(|| scope.covers(&self.path, &self.file)).then_some(&scope.together)
    }

    fn error(&self, operation: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::new(operation, &self.path, error)
    }
}

impl File for DiskFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        self.check_poison("read")?;
        retry_eintr(|| self.file.read_at(buffer, offset)).map_err(self.error("read"))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.check_poison("write")?;
        self.file.write_all_at(bytes, offset).map_err(self.error("write"))
    }

    fn try_lock_shared(&self) -> bool {
        use rustix::fs::{FlockOperation::NonBlockingLockShared, fcntl_lock, flock};
        use rustix::io::Errno;
        // Other errors mean that the file system has no locks.
        [fcntl_lock(&self.file, NonBlockingLockShared), flock(&self.file, NonBlockingLockShared)]
            .iter()
            .all(|locked| !matches!(*locked, Err(Errno::AGAIN | Errno::ACCESS)))
    }

    fn begin_sync(&self) {
        // `POSIX_FADV_DONTNEED` starts writing dirty pages at once, and leaves them cached because they are
        // not clean yet.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn sync(&self) -> Result<()> {
        self.check_poison("sync")?;
        let times_set = self.times_set.swap(false, Ordering::AcqRel);
        let own = || if times_set { self.file.sync_all() } else { self.file.sync_data() };
        let result = match self.group_commit() {
            Some(together) => together.sync(own),
            None => own(),
        };
        result.map_err(|error| {
            self.poisoned.store(true, Ordering::Release);
            Error::new("sync", &self.path, error)
        })
    }

    fn allocate(&self, length: u64) -> Result<()> {
        self.check_poison("allocate")?;
        let Some(length) = i64::try_from(length).ok().filter(|length| *length > 0) else {
            return Ok(());
        };
        loop {
            return match fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, length) {
                Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(()),
                Err(Errno::EINTR) => continue,
                Err(error) => Err(Error::new("allocate", &self.path, error.into())),
            };
        }
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.file.metadata().map(|found| found.blocks() * 512).map_err(self.error("look up"))
    }

    fn set_modified(&self, to: SystemTime) -> Result<()> {
        self.check_poison("set the time of")?;
        self.times_set.store(true, Ordering::Release);
        self.file.set_modified(to).map_err(self.error("set the time of"))
    }

    fn metadata(&self) -> Result<Metadata> {
        self.check_poison("look up")?;
        self.file.metadata().map(|found| metadata(&found)).map_err(self.error("look up"))
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

/// The error of every call on a descriptor after its sync failed (L-FS2).
pub(crate) fn poisoned(operation: &'static str, path: &Path) -> Error {
    Error {
        kind: ErrorKind::Poisoned,
        operation,
        path: path.to_owned(),
        source: io::Error::other("an earlier sync of this descriptor failed"),
    }
}

/// Opens the file that a [`DirectoryLock`](crate::lock::DirectoryLock) locks, creating it if it is missing.
pub(crate) fn open_lock_file(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Resolves symbolic links in a path.
pub(crate) fn real_path(path: &Path) -> Result<PathBuf> {
    fs::canonicalize(path).map_err(|error| Error::new("follow", path, error))
}

/// Reads up to `limit` bytes of a system table. Files in `/proc` report no length, so this reads until EOF.
pub fn read_table(path: &Path, limit: u64) -> Result<String> {
    let failed = |error| Error::new("read", path, error);
    let mut bytes = Vec::new();
    fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)).map_err(failed)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn list(path: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if is_silly(&entry.file_name()) {
            continue;
        }
        let kind = match entry.file_type() {
            Ok(kind) => entry_kind(kind),
            // The entry was removed during the listing.
            Err(error) if error.is(Errno::ENOENT) => continue,
            Err(_) => EntryKind::Other,
        };
        entries.push(DirEntry { name: entry.file_name(), kind, inode: entry.ino() });
    }
    Ok(entries)
}

/// True for an NFS "silly rename": the temporary name of a file that was removed while a process had it open.
pub(crate) fn is_silly(name: &OsStr) -> bool {
    let digits = name.as_encoded_bytes().strip_prefix(b".nfs");
    digits.is_some_and(|digits| digits.len() >= 16 && digits.iter().all(u8::is_ascii_hexdigit))
}

fn entry_kind(kind: fs::FileType) -> EntryKind {
    if kind.is_file() {
        EntryKind::File
    } else if kind.is_dir() {
        EntryKind::Directory
    } else {
        EntryKind::Other
    }
}

fn metadata(found: &fs::Metadata) -> Metadata {
    Metadata {
        kind: entry_kind(found.file_type()),
        length: found.len(),
        modified: found.modified().unwrap_or(UNIX_EPOCH),
        changed: changed(found),
        inode: found.ino(),
        links: found.nlink(),
    }
}

fn changed(found: &fs::Metadata) -> SystemTime {
    let whole = found.ctime();
    let rest = found.ctime_nsec();
    let whole = UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(whole).unwrap_or(0)));
    whole.map_or(UNIX_EPOCH, |whole| whole + Duration::from_nanos(u64::try_from(rest).unwrap_or(0)))
}

/// For a time before 1970, the seconds are negative and the nanoseconds remain positive.
fn time_spec(time: SystemTime) -> TimeSpec {
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => TimeSpec::from_duration(since),
        Err(before) => {
            let whole = before.duration().as_secs() + u64::from(before.duration().subsec_nanos() > 0);
            let rest = Duration::from_secs(whole) - before.duration();
            let seconds = i64::try_from(whole).map_or(i64::MIN, |whole| -whole);
            TimeSpec::new(seconds, i64::from(rest.subsec_nanos()))
        }
    }
}

/// The identity of the file at `path`, or `None` if the lookup fails.
fn identity(path: &Path) -> Option<FileIdentity> {
    with_retries(|| cached_stat::identity(path)).ok()
}

/// Like `identity`, but revalidates first to bypass a cached negative lookup.
fn fresh_identity(path: &Path) -> Option<FileIdentity> {
    if let Err(error) = crate::revalidation::revalidate(path) {
        tracing::debug!(%error, "cannot revalidate a path; using the cached lookup");
    }
    identity(path)
}

fn same_file(one: &Path, other: &Path) -> bool {
    identity(one).is_some_and(|found| fresh_identity(other) == Some(found))
}

fn retry_eintr<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Retries `call` after `EINTR`, and up to `STALE_TRIES` times after `ESTALE`.
fn with_retries<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut tries = 0;
    loop {
        match retry_eintr(&mut call) {
            Err(error) if error.is(Errno::ESTALE) && tries < STALE_TRIES => tries += 1,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn reading_a_file_leaves_its_access_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "mail").unwrap();
        file.as_file().set_times(fs::FileTimes::new().set_accessed(UNIX_EPOCH)).unwrap();
        assert_eq!(DiskFs::new().read(file.path(), 10).unwrap(), b"mail");
        assert_eq!(fs::metadata(&file).unwrap().accessed().unwrap(), UNIX_EPOCH);
    }

    #[test]
    fn estale_is_retried_three_times_and_then_returned() {
        let mut calls = 0;
        let stale = || io::Error::from_raw_os_error(Errno::ESTALE as i32);
        let result: io::Result<()> = with_retries(|| {
            calls += 1;
            Err(stale())
        });
        assert!(result.unwrap_err().is(Errno::ESTALE));
        assert_eq!(calls, 1 + STALE_TRIES);
        let mut calls = 0;
        let result = with_retries(|| {
            calls += 1;
            if calls < 3 { Err(stale()) } else { Ok(calls) }
        });
        assert_eq!(result.unwrap(), 3);
    }

    #[test]
    fn new_files_and_directories_are_private_to_their_owner() {
        let directory = tempfile::tempdir().unwrap();
        let (made, file) = (directory.path().join("d"), directory.path().join("d/f"));
        DiskFs::new().create_dir(&made).unwrap();
        drop(DiskFs::new().create(&file).unwrap());
        assert_eq!(fs::metadata(&made).unwrap().permissions().mode() & 0o777, DIRECTORY_MODE);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, FILE_MODE);
    }

    #[test]
    fn a_directory_exists_below_one_that_cannot_be_synced() {
        assert!(DiskFs::new().sync_dir(Path::new("/proc")).is_err(), "like the directory of an automounter");
        DiskFs::new().create_dir_all(Path::new("/proc/fs")).unwrap();
    }

    #[test]
    fn allocation_leaves_the_length_alone() {
        let directory = tempfile::tempdir().unwrap();
        let file = DiskFs::new().create(&directory.path().join("f")).unwrap();
        file.write_at(b"abc", 0).unwrap();
        file.allocate(65_536).unwrap();
        file.sync().unwrap();
        assert_eq!(file.metadata().unwrap().length, 3);
        assert!(file.stored_bytes().unwrap() >= 65_536);
    }

    #[test]
    fn set_modified_works_before_and_after_1970() {
        let directory = tempfile::tempdir().unwrap();
        let (path, fs) = (directory.path().join("f"), DiskFs::new());
        drop(fs.create(&path).unwrap());
        let ago = Duration::from_millis(86_400_250);
        for time in [UNIX_EPOCH + ago, UNIX_EPOCH - ago] {
            fs.set_modified(&path, time).unwrap();
            assert_eq!(fs.metadata(&path).unwrap().modified, time);
        }
    }

    #[test]
    fn group_commit_requires_ext4_and_a_syncfs_that_reports_errors() {
        assert!(["5.17.0", "6.1.0-18-amd64", "10.0"].into_iter().all(syncfs_reports_errors));
        assert!(!["5.14.0-427.el9.x86_64", "4.19.0", "6", ""].into_iter().any(syncfs_reports_errors));
        assert!(DiskFs::with_group_commit(Path::new("/proc")).unwrap().is_none());
    }

    #[test]
    fn the_volume_has_a_size() {
        let directory = tempfile::tempdir().unwrap();
        let space = DiskFs::new().space(directory.path()).unwrap();
        assert!(space.total_bytes > 0 && space.available_bytes <= space.total_bytes);
    }
}
