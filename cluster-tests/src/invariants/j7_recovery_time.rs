//! J7: the account accepts a change within 15 seconds after the last fault ends.

const WITHIN_US: u64 = 15_000_000;

pub fn check(calm_since_us: u64, taken_us: u64) -> Result<(), String> {
    let waited_us = taken_us.saturating_sub(calm_since_us);
    if waited_us > WITHIN_US {
        return Err(format!("J7: the account has accepted no change for {waited_us} us"));
    }
    Ok(())
}
