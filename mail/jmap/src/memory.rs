//! Accounts for the memory of responses, for each request and for all that a user has in progress.
//!
//! Invariant: a small response is never refused because of the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::{RESPONSE_BYTES_MAX, SMALL_RESPONSE_BYTES};
use crate::{ErrorKind, Result};

/// What concurrent responses take together.
#[derive(Clone, Default)]
pub struct ResponseMemory(Arc<AtomicUsize>);

/// One response's part, which is free again when this is dropped.
#[derive(Default)]
pub struct Charge {
    all: ResponseMemory,
    bytes: AtomicUsize,
}

impl ResponseMemory {
    pub fn charge(&self) -> Charge {
        Charge { all: self.clone(), bytes: AtomicUsize::new(0) }
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Fails if the other responses leave no room for this much more.
    pub(crate) fn check_room(&self, more: usize) -> Result<()> {
        let others = self.all.0.load(Ordering::Relaxed).saturating_sub(self.bytes());
        let own = self.bytes() + more;
        if own.min(others) > SMALL_RESPONSE_BYTES && own + others > RESPONSE_BYTES_MAX {
            return Err(
                ErrorKind::ServerUnavailable.because("other large responses are in progress; try again")
            );
        }
        Ok(())
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.all.0.fetch_add(bytes, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds `bytes`, and fails if that exceeds a limit. `advice` says how to make the response smaller.
    pub(crate) fn spend(&self, bytes: usize, advice: &str) -> Result<()> {
        self.add(bytes);
        if self.bytes() > RESPONSE_BYTES_MAX {
            return Err(ErrorKind::RequestTooLarge.because(advice));
        }
        self.check_room(0)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.all.0.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_responses_share_the_limit_and_small_ones_always_fit() {
        let memory = ResponseMemory::default();
        let refusal = |bytes| memory.charge().spend(bytes, "").err().map(|error| error.kind);
        let held = memory.charge();
        held.spend(RESPONSE_BYTES_MAX, "").unwrap();

        assert_eq!(refusal(SMALL_RESPONSE_BYTES), None);
        assert_eq!(refusal(SMALL_RESPONSE_BYTES + 1), Some(ErrorKind::ServerUnavailable));

        drop(held);
        assert_eq!(refusal(RESPONSE_BYTES_MAX), None);
        assert_eq!(refusal(RESPONSE_BYTES_MAX + 1), Some(ErrorKind::RequestTooLarge));
    }
}
