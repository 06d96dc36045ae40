//! J6 across owners: once one owner has served a record, no other owner serves an older state. This holds
//! because an owner stops serving reads when its lease expires (L-LE1). `reads_go_forward` checks the order
//! of successive snapshots.
//!
//! J6 allows one exception. The clock of a suspended machine stops. After resuming, the node serves
//! reads for the rest of its lease, or until it learns that its session has ended.

/// `seen` is the last LSN served before this read, and `shown` is the LSN of this read. `was_suspended` is
/// true if the owner's machine was suspended since its last lease renewal.
pub fn check(seen: u64, shown: u64, was_suspended: bool) -> Result<(), String> {
    if shown < seen && !was_suspended {
        return Err(format!("J6: a fenced owner serves record {shown} after record {seen} was served"));
    }
    Ok(())
}
