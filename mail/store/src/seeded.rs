//! Deliberate bugs, compiled only with the `seeded-bugs` feature: `trust-readdir` and `rescan-sees-nothing`. The
//! node's `seeded_bugs` describes them.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

static LISTINGS: AtomicBool = AtomicBool::new(false);
static FOLDER: AtomicBool = AtomicBool::new(false);

/// Enables the bug for the rest of the process's lifetime.
pub fn trust_listings() {
    LISTINGS.store(true, Ordering::Relaxed);
}

pub fn trusts_listings() -> bool {
    LISTINGS.load(Ordering::Relaxed)
}

/// Enables the bug for the rest of the process's lifetime.
pub fn overlook_folder() {
    FOLDER.store(true, Ordering::Relaxed);
}

pub(crate) fn overlooks(directory: &Path) -> bool {
    FOLDER.load(Ordering::Relaxed) && directory.parent().is_some_and(|folder| folder.ends_with(".Skipped"))
}
