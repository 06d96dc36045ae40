//! Replication between sites: the wire encoding, resumable transfers, lag and backoff, bandwidth limits and
//! clock skew.
//!
//! Sockets belong to `rpc` and accounts to `account`; `node` connects them. The rules for merging concurrent
//! operations are defined only in `model`. This crate makes no decisions about mail.

pub mod ahead;
pub mod begun;
pub mod budget;
pub mod pace;
pub mod wire;

pub use ahead::Ahead;
pub use begun::Begun;
pub use budget::Budget;
pub use pace::{CatchUp, Pace};
