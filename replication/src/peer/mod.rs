//! The state of a peer site that does not depend on one stream: heartbeat, clock skew and policy.

pub mod account_view;
pub(crate) mod clock;
pub mod clock_skew;
pub(crate) mod heartbeat;
pub(crate) mod lag;
pub(crate) mod list;
pub(crate) mod policy;
mod pulse;
pub(crate) mod restart_check;
pub(crate) mod stream_summary;
