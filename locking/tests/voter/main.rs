//! One voter: its state machine, its storage and its service. `tests/site` runs several voters together.

mod raft_store;
mod service;
mod sled_cache;
mod state_exploration;
mod state_mirroring;
mod state_rules;
