//! The lowest of the node's crates: open accounts, and what they need of the volume, the cluster and the machine.
//!
//! Blocking code (account owners and stores) runs on the threads of [`pool`].

pub mod accounts;
pub mod budgets;
pub mod cluster;
pub mod integrations;
pub mod pool;
pub mod sandbox;
#[cfg(feature = "seeded-bugs")]
pub mod seeded_bugs;
pub mod telemetry;
pub mod time;
pub mod volume;
