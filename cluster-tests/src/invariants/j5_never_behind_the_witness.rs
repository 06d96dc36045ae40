//! J5: an owner never serves a state that lacks a witnessed change, however stale its view of the volume is.

/// `witnessed` is the last LSN that the service had accepted when the owner took over.
pub fn check(witnessed: u64, shown: u64) -> Result<(), String> {
    if shown < witnessed {
        return Err(format!("J5: the owner serves up to record {shown}, but {witnessed} was witnessed"));
    }
    Ok(())
}
