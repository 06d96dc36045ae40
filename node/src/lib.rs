//! The command line, and the start and stop of each role. This is the highest of the node's crates.
//!
//! Each of them imports the modules of those below at its root, so a module has the same path in all of them.

mod arbiter;
pub mod cli;
mod edge;
pub mod process;
pub mod server;

#[cfg(feature = "seeded-bugs")]
use roost_accounts::seeded_bugs;
pub use roost_accounts::{accounts, budgets, cluster, integrations, pool, sandbox, telemetry, time, volume};
pub use roost_admin::{admin, context, roster, settings};
pub use roost_serving::{deliverer, delivery, frontend, rebalance, relay, services};
