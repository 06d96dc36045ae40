//! J8: a message file is unlinked only after its removal is witnessed.
//!
//! Neither the current owner nor a stale one may unlink any name of a visible message. `bytes_equal` checks
//! that visible messages are readable.

use crate::oracle::Oracle;

/// `base` is the base name of a file that an owner unlinked.
pub fn check(oracle: &Oracle, base: &str) -> Result<(), String> {
    let is_shown = |known: &&crate::oracle::TrackedEntry| !known.is_gone && *known.base == *base;
    match oracle.entries.values().find(is_shown) {
        Some(known) if !known.is_unreadable => {
            Err(format!("J8: {base} (UID {}) was unlinked, but its removal is not committed", known.uid))
        }
        Some(_) | None => Ok(()),
    }
}
