//! What this node remembers of accounts that were here, in `state_dir/cache`: of each what was parsed out of its messages, and of a large one
//! its index in pages.
//!
//! Invariants
//! - What can be read again takes no room that the node's own state needs: a tenth of the disk at most, and nothing when less than a
//!   tenth is free.
//! - What an account left behind that moved away or was removed goes within [`UNUSED`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use account::field_cache::FieldCache;
use account::spilled::{SPILLED_MESSAGES_MIN, Spilling, Unreadable};
use model::AccountId;
use nfs_compat::{EntryKind, Fs, Space};
use store::index::spill::SpillFile;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, watch};

use crate::time;

/// Sessions that wait for the mail volume, for pages. Half of the threads that the runtime can spare: without any, the lease is not renewed.
const WAITING_MAX: usize = 256;
const EVERY: Duration = Duration::from_secs(3600);
const UNUSED: Duration = Duration::from_secs(30 * 24 * 3600);
/// Accounts that were opened since are likely still open.
const USED: Duration = Duration::from_secs(3600);
/// Of the disk.
const SHARE: u64 = 10;

struct Known {
    path: PathBuf,
    bytes: u64,
    /// When the account was last opened, or anything was remembered of it.
    used: SystemTime,
}

/// Looks once an hour until the node ends.
pub async fn keep_small(fs: Arc<dyn Fs>, directory: PathBuf, mut ended: watch::Receiver<bool>) {
    loop {
        let (fs, at) = (Arc::clone(&fs), directory.clone());
        let looked = tokio::task::spawn_blocking(move || look(&*fs, &at, now())).await;
        match looked {
            Ok(Ok(0)) => {}
            Ok(Ok(octets)) => tracing::info!(octets, "what was remembered of messages is forgotten"),
            Ok(Err(error)) => tracing::warn!(%error, "what is remembered of messages stays"),
            Err(error) => tracing::error!(%error, "looking after what is remembered of messages ended"),
        }
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            _ = ended.wait_for(|ended| *ended) => return,
        }
    }
}

/// For an account that is being opened.
pub fn of_account(fs: &Arc<dyn Fs>, directory: &Path, account: AccountId) -> (Arc<FieldCache>, Spilling) {
    let (fields, path) = (directory.join(format!("{account}.cache")), pages(directory, account));
    // They would only be forgotten too soon.
    [&fields, &path].into_iter().for_each(|path| drop(fs.set_modified(path, now())));
    let spilling = Spilling { fs: Arc::clone(fs), path, messages_min: SPILLED_MESSAGES_MIN, may_block };
    (Arc::new(FieldCache::new(Arc::clone(fs), fields)), spilling)
}

/// For an account that is deleted. A file that stays is never used again, and goes within [`UNUSED`].
pub fn remove(fs: &dyn Fs, directory: &Path, account: AccountId) {
    for path in [directory.join(format!("{account}.cache")), pages(directory, account)] {
        drop(fs.unlink(&path));
    }
}

/// The other sessions of this thread go on at another.
fn may_block(work: &mut dyn FnMut()) {
    static WAITING: Semaphore = Semaphore::const_new(WAITING_MAX);
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => {
            let Ok(_waits) = WAITING.try_acquire() else {
                tracing::error!(
                    "too many sessions wait for the mail volume, for pages of their accounts: one is ended"
                );
                std::panic::resume_unwind(Box::new(Unreadable))
            };
            tokio::task::block_in_place(work);
        }
        Ok(_) | Err(_) => work(),
    }
}

/// Most accounts have none.
pub fn forget_pages(fs: &dyn Fs, directory: &Path, account: AccountId) {
    SpillFile::spoil(fs, &pages(directory, account));
}

fn pages(directory: &Path, account: AccountId) -> PathBuf {
    directory.join(format!("{account}.pages"))
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time::unix_us())
}

fn look(fs: &dyn Fs, directory: &Path, now: SystemTime) -> nfs_compat::Result<u64> {
    let mut known = Vec::new();
    for entry in fs.read_dir(directory)?.into_iter().filter(|entry| entry.kind == EntryKind::File) {
        let path = directory.join(&entry.name);
        if let Ok(metadata) = fs.metadata(&path) {
            known.push(Known { path, bytes: metadata.length, used: metadata.modified });
        }
    }
    let mut octets = 0;
    for surplus in surplus(known, fs.space(directory)?, now) {
        fs.unlink(&surplus.path)?;
        octets += surplus.bytes;
    }
    Ok(octets)
}

/// What is to go.
fn surplus(mut known: Vec<Known>, space: Space, now: SystemTime) -> Vec<Known> {
    known.sort_by_key(|known| known.used);
    let mut bytes: u64 = known.iter().map(|known| known.bytes).sum();
    let mut free = space.available_bytes;
    let mut is_surplus = |known: &mut Known| {
        let since = now.duration_since(known.used).unwrap_or_default();
        let is_much = bytes > space.total_bytes / SHARE || free < space.total_bytes / SHARE;
        let goes = since > UNUSED || (is_much && since > USED);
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

    fn gone(files: &[(u64, Duration)], available_bytes: u64) -> Vec<u64> {
        let now = SystemTime::UNIX_EPOCH + NOW;
        let known =
            files.iter().map(|(bytes, ago)| Known { path: PathBuf::new(), bytes: *bytes, used: now - *ago });
        let space = Space { available_bytes, total_bytes: 1000 };
        surplus(known.collect(), space, now).iter().map(|known| known.bytes).collect()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sessions_that_wait_for_a_volume_that_hangs_never_take_all_threads() {
        let volume = Arc::new(std::sync::RwLock::new(()));
        let hangs = volume.write().unwrap();
        let mut sessions = tokio::task::JoinSet::new();
        for volume in vec![Arc::clone(&volume); WAITING_MAX + 1] {
            sessions.spawn(async move { may_block(&mut || drop(volume.read())) });
        }
        let first = tokio::time::timeout(Duration::from_secs(60), sessions.join_next());
        let first = tokio::task::block_in_place(|| Handle::current().block_on(first));
        drop(hangs);
        assert!(first.unwrap().unwrap().unwrap_err().into_panic().is::<Unreadable>());
        assert_eq!(sessions.join_all().await.len(), WAITING_MAX);
    }

    #[test]
    fn what_was_not_used_for_a_month_goes() {
        assert_eq!(gone(&[(1, 31 * DAY), (2, DAY), (3, 40 * DAY)], 900), [3, 1]);
    }

    #[test]
    fn what_was_used_longest_ago_goes_first_and_no_more_than_must() {
        assert_eq!(gone(&[(50, DAY), (40, 3 * DAY), (30, 2 * DAY)], 900), [40]);
        assert_eq!(gone(&[(10, DAY), (20, 3 * DAY), (30, 2 * DAY)], 60), [20, 30]);
    }

    #[test]
    fn accounts_that_are_in_use_keep_theirs() {
        assert_eq!(gone(&[(500, Duration::ZERO), (1, DAY)], 0), [1]);
    }
}
