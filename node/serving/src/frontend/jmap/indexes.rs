//! Keeps the indexes of the accounts that have used JMAP lately. One that is dropped is built again on demand.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jmap::Cache;
use model::AccountId;
use parking_lot::Mutex;

use crate::time;

const UNUSED_MAX: Duration = Duration::from_mins(30);
/// About a gigabyte.
const EMAILS_MAX: usize = 2_000_000;

#[derive(Default)]
pub(super) struct Indexes(Mutex<HashMap<AccountId, Kept>>);

struct Kept {
    cache: Arc<Cache>,
    used: Instant,
}

impl Indexes {
    pub(super) fn of(&self, account: AccountId) -> Arc<Cache> {
        let used = time::now();
        let mut all = self.0.lock();
        let kept = all.entry(account).or_insert_with(|| Kept { cache: Arc::default(), used });
        kept.used = used;
        Arc::clone(&kept.cache)
    }

    /// Keeps the most recently used ones. One that is in use stays, because it also orders the account's writers.
    pub(super) fn sweep(&self) {
        let mut all = self.0.lock();
        let mut by_use: Vec<(AccountId, Kept)> = all.drain().collect();
        by_use.sort_unstable_by_key(|(_, kept)| std::cmp::Reverse(kept.used));

        let mut emails = 0;
        all.extend(by_use.extract_if(.., |(_, kept)| {
            emails += kept.cache.emails();
            Arc::strong_count(&kept.cache) > 1 || (emails <= EMAILS_MAX && kept.used.elapsed() < UNUSED_MAX)
        }));
        drop(all);

        // Freeing a large index takes a while.
        if !by_use.is_empty() {
            tokio::task::spawn_blocking(move || drop(by_use));
        }
    }
}
