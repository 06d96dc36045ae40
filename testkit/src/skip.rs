//! Reports a test that cannot run on this machine. The runner lists these tests with their reasons.

use std::io::Write as _;

/// If this is `require`, a missing tool fails the test. `.ci/run` sets it.
pub const REQUIRE_VARIABLE: &str = "ROOST_TESTS";
/// Starts the line that gives the reason for a skip.
pub const SKIPPED: &str = "SKIPPED: ";

/// Whether a missing tool is a failure.
pub fn is_required() -> bool {
    std::env::var(REQUIRE_VARIABLE).is_ok_and(|value| value == "require")
}

/// Reports that a test needs something that `cargo xtask packages` or a build provides.
///
/// # Panics
/// If `ROOST_TESTS=require`.
pub fn skip(reason: &str) {
    assert!(!is_required(), "{reason}, and {REQUIRE_VARIABLE}=require does not allow a skip");
    skip_unsupported(reason);
}

/// Reports that a test needs something that cannot be installed, such as the right to create namespaces.
pub fn skip_unsupported(reason: &str) {
    // `cargo test` would hide the output of `eprintln!`, because the test passes.
    let _ = std::io::stderr().write_all(format!("{SKIPPED}{reason}\n").as_bytes());
}
