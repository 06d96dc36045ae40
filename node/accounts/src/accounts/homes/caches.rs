//! Per-account cache files in `state_dir/cache`: parsed message fields, the paged index, and a
//! directory with the text of attachments.
//!
//! Invariants:
//! - Caches can be rebuilt, so they must not take space that the node's own state needs. Idle ones are
//!   evicted when the caches exceed a tenth of the disk, or when less than a tenth is free.
//! - The files of a moved or deleted account are removed after [`UNUSED_MAX`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use account::owner::state::paging::{EVICTED_NAMES_MIN, PageUnreadable, PagingOptions, SPILLED_MESSAGES_MIN};
use account::reader::cache::FieldCache;
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use model::AccountId;
use nfs_compat::{EntryKind, Fs, Space};
use store::index::spill::SpillFile;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

use crate::time;

/// Maximum sessions that may block on the mail volume to load index pages. This is half of the runtime's
/// spare threads: if none were left, the lease could not be renewed.
const WAITING_MAX: usize = 256;
const TEXTS: &str = "texts";
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
const UNUSED_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// A file used this recently is never evicted, because its account is probably still open.
const RECENT_USE: Duration = Duration::from_secs(3600);
/// The disk size divided by this is both the cache limit and the minimum free space.
const DISK_DIVISOR: u64 = 10;

struct CacheFileUsage {
    path: PathBuf,
    bytes: u64,
    /// When the account was last opened or woken, or the file was last written.
    used: SystemTime,
}

/// Returns the cache directory, which is created if it is missing.
pub fn directory(fs: &dyn Fs, state_dir: &Path) -> nfs_compat::Result<PathBuf> {
    let directory = state_dir.join("cache");
    fs.create_dir_all(&directory)?;
    Ok(directory)
}

pub struct PruneCaches {
    pub fs: Arc<dyn Fs>,
    pub directory: PathBuf,
}

#[async_trait]
impl Job for PruneCaches {
    fn name(&self) -> String {
        "prune the account caches".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(PRUNE_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let fs = Arc::clone(&self.fs);
        let directory = self.directory.clone();
        let octets = tokio::task::spawn_blocking(move || prune(&*fs, &directory, now())).await??;
        if octets > 0 {
            tracing::info!(octets, "evicted account cache files");
        }
        Ok(Next::OnTrigger)
    }
}

/// Returns the field cache and paging settings for an account that is being opened.
pub fn of_account(
    fs: &Arc<dyn Fs>,
    cache_fs: &Arc<dyn Fs>,
    directory: &Path,
    account: AccountId,
) -> (Arc<FieldCache>, PagingOptions) {
    let path = pages(directory, account);
    mark_used(&**fs, directory, account);

    let paging = PagingOptions {
        fs: Arc::clone(fs),
        path,
        messages_min: SPILLED_MESSAGES_MIN,
        names_min: EVICTED_NAMES_MIN,
        may_block,
    };
    (Arc::new(FieldCache::new(Arc::clone(cache_fs), fields(directory, account))), paging)
}

/// Keeps the account's files from being pruned. A failure only causes early eviction.
pub fn mark_used(fs: &dyn Fs, directory: &Path, account: AccountId) {
    for path in [fields(directory, account), pages(directory, account), attachment_texts(directory, account)]
    {
        let _ = fs.set_modified(&path, now());
    }
}

/// Removes a deleted account's cache files. A leftover file is never used again and expires after [`UNUSED_MAX`].
pub fn remove(fs: &dyn Fs, directory: &Path, account: AccountId) {
    for path in [fields(directory, account), pages(directory, account), attachment_texts(directory, account)]
    {
        drop(remove_entry(fs, &path));
    }
}

/// Runs blocking work after moving this worker's other tasks to another thread.
fn may_block(work: &mut dyn FnMut()) {
    static WAITING: Semaphore = Semaphore::const_new(WAITING_MAX);
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => {
            let Ok(_waits) = WAITING.try_acquire() else {
                tracing::error!(
                    "too many sessions wait for the mail volume to load index pages; ending this one"
                );
                std::panic::resume_unwind(Box::new(PageUnreadable))
            };
            tokio::task::block_in_place(work);
        }
        Ok(_) | Err(_) => work(),
    }
}

/// Invalidates the account's page file. A small account has none.
pub fn invalidate_pages(fs: &dyn Fs, directory: &Path, account: AccountId) {
    SpillFile::invalidate(fs, &pages(directory, account));
}

fn fields(directory: &Path, account: AccountId) -> PathBuf {
    directory.join(format!("{account}.cache"))
}

fn pages(directory: &Path, account: AccountId) -> PathBuf {
    directory.join(format!("{account}.pages"))
}

pub fn attachment_texts(directory: &Path, account: AccountId) -> PathBuf {
    directory.join(format!("{account}.{TEXTS}"))
}

fn is_directory_of_texts(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == TEXTS)
}

fn remove_entry(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<()> {
    if is_directory_of_texts(path) {
        nfs_compat::remove_auxiliary_tree(fs, path)
    } else {
        fs.unlink_auxiliary(path)
    }
}

fn size_of_files(fs: &dyn Fs, directory: &Path) -> u64 {
    let entries = fs.read_dir(directory).unwrap_or_default();
    entries
        .iter()
        .filter_map(|entry| fs.metadata(&directory.join(&entry.name)).ok())
        .map(|file| file.length)
        .sum()
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time::unix_us())
}

fn prune(fs: &dyn Fs, directory: &Path, now: SystemTime) -> nfs_compat::Result<u64> {
    let mut known = Vec::new();
    for entry in fs.read_dir(directory)? {
        let path = directory.join(&entry.name);
        let has_texts = is_directory_of_texts(&path);
        if entry.kind != EntryKind::File && !has_texts {
            continue;
        }

        if let Ok(metadata) = fs.metadata(&path) {
            let bytes = if has_texts { size_of_files(fs, &path) } else { metadata.length };
            known.push(CacheFileUsage { path, bytes, used: metadata.modified });
        }
    }
    let mut octets = 0;
    for surplus in surplus(known, fs.space(directory)?, now) {
        remove_entry(fs, &surplus.path)?;
        octets += surplus.bytes;
    }
    Ok(octets)
}

/// Selects the files to evict, least recently used first.
fn surplus(mut known: Vec<CacheFileUsage>, space: Space, now: SystemTime) -> Vec<CacheFileUsage> {
    known.sort_by_key(|known| known.used);
    let mut bytes: u64 = known.iter().map(|known| known.bytes).sum();
    let mut free = space.available_bytes;

    let mut is_surplus = |known: &mut CacheFileUsage| {
        let since = now.duration_since(known.used).unwrap_or_default();
        let is_much = bytes > space.total_bytes / DISK_DIVISOR || free < space.total_bytes / DISK_DIVISOR;
        let goes = since > UNUSED_MAX || (is_much && since > RECENT_USE);
        if goes {
            bytes -= known.bytes;
            free += known.bytes;
        }
        goes
    };

    known.extract_if(.., |known| is_surplus(known)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn evicted(files: &[(u64, Duration)], available_bytes: u64) -> Vec<u64> {
        let now = SystemTime::UNIX_EPOCH + NOW;
        let known = files.iter().map(|(bytes, ago)| CacheFileUsage {
            path: PathBuf::new(),
            bytes: *bytes,
            used: now - *ago,
        });
        let space = Space { available_bytes, total_bytes: 1000, inodes: None };
        surplus(known.collect(), space, now).iter().map(|known| known.bytes).collect()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sessions_that_wait_for_a_volume_that_hangs_never_take_all_threads() {
        let volume = Arc::new(parking_lot::RwLock::new(()));
        let hangs = volume.write();
        let mut sessions = tokio::task::JoinSet::new();
        for volume in vec![Arc::clone(&volume); WAITING_MAX + 1] {
            sessions.spawn(async move { may_block(&mut || drop(volume.read())) });
        }
        let first = tokio::time::timeout(Duration::from_secs(60), sessions.join_next());
        let first = tokio::task::block_in_place(|| Handle::current().block_on(first));
        drop(hangs);
        assert!(first.unwrap().unwrap().unwrap_err().into_panic().is::<PageUnreadable>());
        assert_eq!(sessions.join_all().await.len(), WAITING_MAX);
    }

    #[test]
    fn files_unused_for_a_month_are_evicted() {
        assert_eq!(evicted(&[(1, 31 * DAY), (2, DAY), (3, 40 * DAY)], 900), [3, 1]);
    }

    #[test]
    fn eviction_starts_with_the_oldest_file_and_stops_at_the_limit() {
        assert_eq!(evicted(&[(50, DAY), (40, 3 * DAY), (30, 2 * DAY)], 900), [40]);
        assert_eq!(evicted(&[(10, DAY), (20, 3 * DAY), (30, 2 * DAY)], 60), [20, 30]);
    }

    #[test]
    fn recently_used_files_are_never_evicted() {
        assert_eq!(evicted(&[(500, Duration::ZERO), (1, DAY)], 0), [1]);
    }
}
