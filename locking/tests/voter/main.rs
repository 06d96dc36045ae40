//! One voter: its state machine, its storage and its service. `tests/site` runs several voters together.

mod local_copy;
mod raft_store;
mod service;
mod state_exploration;
mod state_rules;
mod state_sharing;
