//! A deliberate bug for `jepsen bugs` to find, compiled only with the `seeded-bugs` feature. It treats a
//! single listing of a mailbox directory as complete (`trust-readdir` in `node::seeded`).

use std::sync::atomic::{AtomicBool, Ordering};

static LISTINGS: AtomicBool = AtomicBool::new(false);

/// Enables the bug for the rest of the process's lifetime.
pub fn trust_listings() {
    LISTINGS.store(true, Ordering::Relaxed);
}

pub fn trusts_listings() -> bool {
    LISTINGS.load(Ordering::Relaxed)
}
