//! The contract between a test and `cargo xtask ci` or `cargo xtask soak`: seeds, sizes, skips, ports and
//! time limits. It also has the harness that all server tests share: Roost's [sites](site), launchers for Dovecot
//! and databases, protocol clients, a proxy and a polling loop.
//!
//! The runner starts every test in a process of its own and controls it through the environment variables that are
//! named here. Without these variables, as under `cargo test`, a test runs as it does in the gate.
//! The product does not depend on this crate, and this crate depends on no product crate.

#![expect(clippy::disallowed_methods, reason = "a harness uses real sockets, files and clocks")]

pub mod http;
mod ports;
mod seeds;
mod size;
mod skip;
mod time_limit;
pub mod wait;

#[cfg(feature = "harness")]
pub mod client;
#[cfg(feature = "harness")]
pub mod databases;
#[cfg(feature = "harness")]
pub mod dovecot;
#[cfg(feature = "harness")]
pub mod fuzz;
#[cfg(feature = "harness")]
mod line_client;
#[cfg(feature = "harness")]
pub mod mail;
#[cfg(feature = "harness")]
pub mod process;
#[cfg(feature = "harness")]
pub mod program;
#[cfg(feature = "harness")]
pub mod proxy;
#[cfg(feature = "harness")]
pub mod roost;
#[cfg(feature = "harness")]
pub mod settle;
#[cfg(feature = "harness")]
pub mod site;
#[cfg(feature = "harness")]
pub mod socket;
#[cfg(feature = "harness")]
pub mod storage;

#[cfg(feature = "harness")]
pub use line_client::LineClient;
pub use ports::reserve_port;
pub use seeds::{FAILED_SEED, SEED_VARIABLE, Seeds, seed, seeds};
pub use size::{SOAK_VARIABLE, size};
pub use skip::{REQUIRE_VARIABLE, SKIPPED, is_required, skip, skip_unsupported};
pub use time_limit::{MEASURED, TIME_LIMITS_VARIABLE, time_limit};

/// Reads a number from the environment. A value that is not a number stops the test.
fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.trim().parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}
