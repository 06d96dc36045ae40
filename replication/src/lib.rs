//! Replication between sites: the wire encoding, resumable transfers, lag and backoff, bandwidth limits and
//! clock skew.
//!
//! Sockets belong to `rpc` and accounts to `account`; `node` connects them. The rules for merging concurrent
//! operations are defined only in `model`. This crate makes no decisions about mail.

pub mod backoff;
pub mod clock_skew;
pub mod partial_bodies;
pub mod rate_limit;
pub mod wire;

pub use backoff::{CatchUp, StreamProgress};
pub use clock_skew::SkewEstimator;
pub use partial_bodies::PartialBodies;
pub use rate_limit::BandwidthLimiter;
