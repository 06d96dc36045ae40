//! The engine that replicates accounts between sites, in both directions.
//!
//! [`replicator`] tracks the peer sites. [`send`] runs one stream for each account and peer, [`receive`]
//! applies what arrives, and [`compare`] finds the differences when the journal no longer has them.
//! `exchange` replicates the account catalog. The engine reaches the node that it runs on only through the
//! traits in [`host`].
//!
//! Sockets belong to `rpc` and accounts to `account`. The rules for merging concurrent operations are defined
//! only in `model`, so this crate makes no decisions about mail.

pub mod agreement;
pub mod compare;
pub mod error;
pub mod evidence;
mod exchange;
mod guids;
pub mod host;
pub mod metrics;
pub mod peer;
pub mod receive;
pub mod recipients;
pub mod refill;
pub mod replicator;
pub mod send;
pub mod standby;
pub mod status;
mod survey;
mod time;
pub mod wire;

pub use exchange::CatalogAgreement;
pub use exchange::gate::CatalogPending;
pub use peer::clock_skew::SkewEstimator;
pub use receive::partial_bodies::PartialBodies;
pub use send::backoff::{CatchUp, StreamProgress};
pub use send::rate_limit::BandwidthLimiter;
pub use send::window::Lane;

/// Log target for audit events: changes of the serving site or UID home, and changes that were blocked or
/// approved. They are logged at every log level.
pub const AUDIT: &str = "audit";
