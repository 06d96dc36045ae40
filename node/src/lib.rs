//! The server and its command line: the code that owns sockets, threads and clocks.
//!
//! Blocking code (account owners and stores) runs on the threads of [`pool`]. Each session is an async task
//! that connects a state machine to a socket and a clock ([`frontend::connection`]).

pub mod accounts;
pub mod admin;
mod arbiter;
pub mod budgets;
pub mod cli;
pub mod cluster;
pub mod context;
pub mod deliverer;
pub mod delivery;
mod edge;
pub mod frontend;
pub mod integrations;
pub mod pool;
pub mod process;
pub mod rebalance;
pub mod roster;
pub mod sandbox;
#[cfg(feature = "seeded-bugs")]
pub mod seeded_bugs;
pub mod server;
pub mod services;
pub mod telemetry;
pub mod time;
pub mod volume;
