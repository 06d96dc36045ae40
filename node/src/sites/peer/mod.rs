//! The state of a peer site that does not depend on one stream: heartbeat, clock skew and policy.

pub(super) mod account_view;
pub(super) mod ack_mode;
pub(super) mod clock;
pub(super) mod heartbeat;
pub(super) mod policy;
pub(super) mod restart_check;
