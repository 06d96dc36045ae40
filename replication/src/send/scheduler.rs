//! Schedules traffic to a peer site so that large transfers do not delay small ones.
//!
//! Invariants:
//! - At most [`LARGE_MAX`] large batches are in flight to a peer, and the others queue. Even if the peer
//!   stalls on them, the connection's window has space for every account's small changes.
//! - Single changes and small messages never wait for a permit or the rate limit. Their bytes are deducted
//!   from the bandwidth available to other traffic.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{BandwidthLimiter, time};

/// A stream can have 1 MiB in flight and a connection 16 MiB, so large batches use at most half of the
/// window.
const LARGE_MAX: usize = 8;
/// A batch with more message bytes than this is large.
const LARGE_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Small or urgent batches, which are sent at once.
    Fresh,
    /// Batches with more than [`LARGE_BYTES`] bytes of messages.
    Bulk,
    /// State comparison, for changes that are no longer in a journal.
    Compare,
}

impl TrafficClass {
    pub(crate) const ALL: [Self; 3] = [Self::Fresh, Self::Bulk, Self::Compare];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Fresh => "fresh",
            Self::Bulk => "bulk",
            Self::Compare => "compare",
        }
    }
}

/// Permission to send one batch. It is dropped when the batch is acknowledged.
pub(crate) struct SendPermit {
    pub(crate) class: TrafficClass,
    _permit: Option<OwnedSemaphorePermit>,
}

impl SendPermit {
    pub(crate) const FRESH: Self = Self { class: TrafficClass::Fresh, _permit: None };
}

pub(crate) struct SendScheduler {
    large: Arc<Semaphore>,
    /// The limiters count time from here, so that setting the wall clock back cannot stall replication.
    started: Instant,
    all: Mutex<BandwidthLimiter>,
    compare: Mutex<BandwidthLimiter>,
}

impl SendScheduler {
    pub(crate) fn new() -> Self {
        Self {
            large: Arc::new(Semaphore::new(LARGE_MAX)),
            started: time::now(),
            all: Mutex::default(),
            compare: Mutex::default(),
        }
    }

    /// Sets the limits for all traffic and for comparisons, in bytes per second. 0 means unlimited.
    pub(crate) fn set_limits(&self, all: u64, compare: u64) {
        self.all.lock().set_rate(all);
        self.compare.lock().set_rate(compare);
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.all.lock().is_limited()
    }

    /// Acquires a permit for a batch of `octets` bytes.
    ///
    /// If the caller has batches in flight (`has_some`), returns `None` instead of waiting. The caller must
    /// then read their receipts first, because other streams may be waiting for its permits.
    pub(crate) async fn acquire(&self, octets: u64, has_some: bool) -> Option<SendPermit> {
        if octets <= LARGE_BYTES {
            return Some(SendPermit::FRESH);
        }
        let large = Arc::clone(&self.large);
        // The semaphore is never closed.
        let permit =
            if has_some { large.try_acquire_owned().ok()? } else { large.acquire_owned().await.ok()? };
        Some(SendPermit { class: TrafficClass::Bulk, _permit: Some(permit) })
    }

    /// Acquires a permit for a state comparison.
    pub(crate) async fn acquire_compare(&self) -> SendPermit {
        let permit = Arc::clone(&self.large).acquire_owned().await.ok();
        SendPermit { class: TrafficClass::Compare, _permit: permit }
    }

    /// Waits until the rate limits allow `octets` bytes to be sent.
    pub(crate) async fn throttle(&self, class: TrafficClass, octets: usize) {
        let elapsed = time::now().saturating_duration_since(self.started);
        let now_us = elapsed.as_micros().try_into().unwrap_or(u64::MAX);
        let octets = octets as u64;
        let wait = self.all.lock().spend(now_us, octets);
        let wait = match class {
            TrafficClass::Fresh => return,
            TrafficClass::Bulk => wait,
            TrafficClass::Compare => wait.max(self.compare.lock().spend(now_us, octets)),
        };
        if wait > Duration::ZERO {
            tokio::time::sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn large_batches_queue_and_small_batches_never_wait() {
        let flow = SendScheduler::new();
        let mut turns = Vec::new();
        for _ in 0..LARGE_MAX {
            turns.push(flow.acquire(LARGE_BYTES + 1, false).await.unwrap());
        }
        assert!(
            flow.acquire(LARGE_BYTES + 1, true).now_or_never().unwrap().is_none(),
            "it hears of what it sent first"
        );
        let mut next = std::pin::pin!(flow.acquire(LARGE_BYTES + 1, false));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(
            flow.acquire(LARGE_BYTES, false).now_or_never().unwrap().unwrap().class,
            TrafficClass::Fresh
        );
        turns.pop();
        assert_eq!(next.await.unwrap().class, TrafficClass::Bulk);
    }
}
