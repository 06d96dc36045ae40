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

pub use ahead::SkewEstimator;
pub use begun::PartialBodies;
pub use budget::BandwidthLimiter;
pub use pace::{CatchUp, StreamProgress};
