//! Upper bounds on elapsed time. They depend on the machine's load, so only the benchmark enforces them.

use std::time::Duration;

/// Set by `cargo xtask bench time-limits`, which runs one test at a time.
pub const TIME_LIMITS_VARIABLE: &str = "ROOST_TIME_LIMITS";
/// Starts the line that reports a measured time.
pub const MEASURED: &str = "MEASURED: ";

/// Reports how long an operation took.
///
/// # Panics
/// If the benchmark runs the test and `took` reaches `limit`.
#[track_caller]
pub fn time_limit(operation: &str, took: Duration, limit: Duration) {
    println!("{MEASURED}{operation}: {took:.2?} (limit {limit:?})");
    let is_enforced = std::env::var_os(TIME_LIMITS_VARIABLE).is_some();
    assert!(took < limit || !is_enforced, "{operation} took {took:?}; the limit is {limit:?}");
}
