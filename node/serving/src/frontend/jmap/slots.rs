//! Limits how many requests and uploads one user has in progress, and the memory that their responses take.

use std::collections::HashMap;
use std::sync::Arc;

use jmap::limits::{
    CONCURRENT_REQUESTS_MAX, CONCURRENT_UPLOADS_MAX, RESPONSE_BYTES_MAX, SMALL_RESPONSE_BYTES,
};
use jmap::request::Problem;
use jmap::{Charge, ResponseMemory};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SlotKind {
    Request,
    Upload,
}

type SlotKey = (String, SlotKind);

#[derive(Clone, Default)]
pub(super) struct Slots(Arc<Mutex<HashMap<SlotKey, InProgress>>>);

struct InProgress {
    count: usize,
    responses: ResponseMemory,
    /// One permit for each byte.
    downloads: Arc<Semaphore>,
}

/// Frees its place when it is dropped.
pub(super) struct Slot {
    all: Slots,
    key: SlotKey,
    pub(super) response: Charge,
    downloads: Arc<Semaphore>,
    download: Option<OwnedSemaphorePermit>,
}

impl Slots {
    pub(super) fn take(&self, user: &str, kind: SlotKind) -> Result<Slot, Problem> {
        let (most, name) = match kind {
            SlotKind::Request => (CONCURRENT_REQUESTS_MAX, "maxConcurrentRequests"),
            SlotKind::Upload => (CONCURRENT_UPLOADS_MAX, "maxConcurrentUpload"),
        };
        let key = (user.to_owned(), kind);

        let mut all = self.0.lock();
        let taken = all.entry(key.clone()).or_insert_with(|| InProgress {
            count: 0,
            responses: ResponseMemory::default(),
            downloads: Arc::new(Semaphore::new(RESPONSE_BYTES_MAX)),
        });
        if taken.count >= most {
            return Err(Problem::Limit(name));
        }

        taken.count += 1;
        let downloads = Arc::clone(&taken.downloads);
        Ok(Slot { all: self.clone(), key, response: taken.responses.charge(), downloads, download: None })
    }
}

impl Slot {
    /// Returns a download's content if it fits beside the user's other downloads. Otherwise it drops the content and
    /// waits for room, so that the next call succeeds.
    pub(super) async fn admit(&mut self, content: Vec<u8>) -> Option<Vec<u8>> {
        if content.len() <= SMALL_RESPONSE_BYTES || self.download.is_some() {
            return Some(content);
        }

        let bytes = content.len().min(RESPONSE_BYTES_MAX) as u32;
        self.download = Arc::clone(&self.downloads).try_acquire_many_owned(bytes).ok();
        if self.download.is_some() {
            return Some(content);
        }

        drop(content);
        self.download = Arc::clone(&self.downloads).acquire_many_owned(bytes).await.ok();
        None
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        match all.get_mut(&self.key) {
            Some(taken) if taken.count > 1 => taken.count -= 1,
            Some(_) | None => drop(all.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_large_download_waits_only_for_those_of_its_user() {
        let slots = Slots::default();
        let slot = |user| slots.take(user, SlotKind::Request).unwrap();
        let admit = |slot: &mut Slot, bytes| slot.admit(vec![0; bytes]).now_or_never().flatten().is_some();
        let mut first = slot("ada");
        assert!(admit(&mut first, 2 * RESPONSE_BYTES_MAX));
        assert!(admit(&mut slot("ada"), SMALL_RESPONSE_BYTES));
        assert!(admit(&mut slot("eve"), RESPONSE_BYTES_MAX));

        let mut second = slot("ada");
        let mut waiting = Box::pin(second.admit(vec![0; RESPONSE_BYTES_MAX]));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert!(waiting.now_or_never() == Some(None));
        assert!(admit(&mut second, RESPONSE_BYTES_MAX));
    }
}
