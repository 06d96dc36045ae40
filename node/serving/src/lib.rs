//! Serves mail clients and MTAs, and moves their accounts between nodes.
//!
//! Each session is an async task that connects a state machine to a socket and a clock ([`frontend::connection`]).

pub mod deliverer;
pub mod delivery;
pub mod frontend;
pub mod rebalance;
pub mod relay;
pub mod services;

use roost_accounts::{accounts, budgets, cluster, integrations, pool, telemetry, time, volume};
