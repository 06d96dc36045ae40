//! J6: a later owner never serves an older state than an earlier owner did.

use crate::oracle::{FlatSnapshot, Oracle};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    let (before, now) = (oracle.lsn, shown.snapshot.lsn);
    if now < before {
        Err(format!("the snapshot ends at record {now}, but record {before} was already served"))
    } else {
        Ok(())
    }
}
