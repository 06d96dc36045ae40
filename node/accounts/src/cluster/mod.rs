//! This node's view of its site: which node owns an account, and which sessions are connected.

pub mod at_owner;
pub mod departures;
pub mod ownership;
pub mod refusals;
pub mod router;
pub mod sessions;
