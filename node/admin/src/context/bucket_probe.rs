//! Tests whether the object storage accepts writes, and whether this site has the claim to it. Requests cost money, so
//! a test is made only for a verdict, and a success is trusted for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use objects::SiteBucket;
use parking_lot::Mutex;
use site_claim::Claim;

use crate::time;

/// A success counts for this long, unless another request fails.
const VALID_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum BucketState {
    NotConfigured,
    #[default]
    Unknown,
    WrittenAt(Instant),
    /// It accepts writes, but the claim is foreign or missing.
    Unclaimed(Claim),
    Failed(String),
}

#[derive(Default)]
pub(super) struct BucketProbe {
    last: Arc<Mutex<BucketState>>,
    /// Held during a test.
    running: Arc<tokio::sync::Mutex<()>>,
}

impl BucketProbe {
    /// A test that takes longer than `wait` goes on, and a later call gets its result.
    pub(super) async fn state(
        &self,
        bucket: Option<&Arc<SiteBucket>>,
        node: u8,
        wait: Duration,
    ) -> BucketState {
        let Some(bucket) = bucket else { return BucketState::NotConfigured };
        let _ = tokio::time::timeout(wait, self.refresh(Arc::clone(bucket), node)).await;
        self.last.lock().clone()
    }

    async fn refresh(&self, bucket: Arc<SiteBucket>, node: u8) {
        let guard = Arc::clone(&self.running).lock_owned().await;
        let before = self.last.lock().clone();
        if let BucketState::WrittenAt(at) = before {
            if at.elapsed() < VALID_FOR && !bucket.is_failing() {
                return;
            }
            *self.last.lock() = BucketState::Unknown;
        }

        let last = Arc::clone(&self.last);
        let test = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            let state = test_write(&bucket, node);
            *last.lock() = state;
        });
        // After a panic, the state does not claim a success.
        let _ = test.await;
    }
}

fn test_write(site: &SiteBucket, node: u8) -> BucketState {
    if let Err(error) = site.test_write(node) {
        return BucketState::Failed(error.to_string());
    }
    match site.claim() {
        Ok(claim @ (Claim::Foreign | Claim::Missing)) => BucketState::Unclaimed(claim),
        // The renewal of the claim logs its failures.
        Ok(Claim::Own | Claim::Copy) | Err(_) => BucketState::WrittenAt(time::now()),
    }
}
