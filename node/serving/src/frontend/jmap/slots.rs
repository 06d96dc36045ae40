//! Limits how many requests and uploads one user has in progress.

use std::collections::HashMap;
use std::sync::Arc;

use jmap::limits::{CONCURRENT_REQUESTS_MAX, CONCURRENT_UPLOADS_MAX};
use jmap::request::Problem;
use parking_lot::Mutex;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SlotKind {
    Request,
    Upload,
}

type SlotKey = (String, SlotKind);

#[derive(Clone, Default)]
pub(super) struct Slots(Arc<Mutex<HashMap<SlotKey, usize>>>);

/// Frees its place when it is dropped.
pub(super) struct Slot {
    all: Slots,
    key: SlotKey,
}

impl Slots {
    pub(super) fn take(&self, user: &str, kind: SlotKind) -> Result<Slot, Problem> {
        let (most, name) = match kind {
            SlotKind::Request => (CONCURRENT_REQUESTS_MAX, "maxConcurrentRequests"),
            SlotKind::Upload => (CONCURRENT_UPLOADS_MAX, "maxConcurrentUpload"),
        };
        let key = (user.to_owned(), kind);

        let mut all = self.0.lock();
        let taken = all.entry(key.clone()).or_default();
        if *taken >= most {
            return Err(Problem::Limit(name));
        }
        *taken += 1;
        Ok(Slot { all: self.clone(), key })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if let Some((key, taken @ 2..)) = all.remove_entry(&self.key) {
            all.insert(key, taken - 1);
        }
    }
}
