//! The contract between a test and `cargo xtask ci` or `cargo xtask soak`: seeds, sizes, skips, ports and
//! time limits. It also has the raw protocol client that the server tests share.
//!
//! The runner starts every test in a process of its own and controls it through the environment variables that are
//! named here. Without these variables, as under `cargo test`, a test runs as it does in the gate.
//! The product does not depend on this crate.

pub mod databases;
mod line_client;
mod ports;
mod seeds;
mod size;
mod skip;
pub mod storage;
mod time_limit;

pub use line_client::LineClient;
pub use ports::reserve_port;
pub use seeds::{FAILED_SEED, SEED_VARIABLE, Seeds, seed, seeds};
pub use size::{SOAK_MINUTES, SOAK_VARIABLE, size};
pub use skip::{REQUIRE_VARIABLE, SKIPPED, is_required, skip, skip_unsupported};
pub use time_limit::{MEASURED, TIME_LIMITS_VARIABLE, time_limit};

/// Reads a number from the environment. A value that is not a number stops the test.
fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.trim().parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}
