//! Tests whether the object storage accepts writes. Requests cost money, so a test is made only for a verdict, and a
//! success is trusted for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use objects::SiteBucket;
use parking_lot::Mutex;

use crate::time;

/// A success counts for this long, unless another request fails.
const VALID_FOR: Duration = Duration::from_secs(30);
/// Takes the place of an account in the object's key.
const PREFIX: &str = "health";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum BucketState {
    NotConfigured,
    #[default]
    Unknown,
    WrittenAt(Instant),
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

fn test_write(site: &Arc<SiteBucket>, node: u8) -> BucketState {
    let bucket = site.of_account(PREFIX);
    let name = format!("node-{node}");
    if let Err(error) = bucket.put(&name, b"A test write.\n".to_vec()).and_then(|upload| upload()) {
        return BucketState::Failed(error.to_string());
    }

    if let Err(error) = bucket.delete(&[name]) {
        tracing::debug!(%error, "cannot delete the test object; the next test replaces it");
    }
    BucketState::WrittenAt(time::now())
}
