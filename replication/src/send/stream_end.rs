//! The reasons for which a replication stream ends. The reason determines when the stream is restarted.
//!
//! Invariants:
//! - Only refusals park an account. A transient failure is not a refusal.

use account::Refused;
use rpc::replication::SiteCallError;

use crate::error::ReplicationError;

/// Why a stream ended.
pub(crate) enum StreamEnd {
    /// There was nothing to send for a while.
    Idle,
    /// The peer is unreachable or the connection broke. The stream restarts as soon as the peer is up.
    Broken(String),
    /// A transient failure at either site, which needs no intervention.
    NotYet(String),
    /// The peer refused the account, or a local error occurred that is not transient.
    Refused(String),
    /// Another node owns the account and replicates it.
    NotOurs,
}

impl From<StreamEnd> for ReplicationError {
    fn from(end: StreamEnd) -> Self {
        match end {
            StreamEnd::Broken(why) | StreamEnd::NotYet(why) | StreamEnd::Refused(why) => Self::Peer(why),
            StreamEnd::Idle | StreamEnd::NotOurs => Self::Moved,
        }
    }
}

impl From<SiteCallError> for StreamEnd {
    fn from(broken: SiteCallError) -> Self {
        Self::Broken(broken.0)
    }
}

impl From<Refused> for StreamEnd {
    fn from(refused: Refused) -> Self {
        let why = refused.to_string();
        if matches!(refused, Refused::NotOwner) {
            Self::NotOurs
        } else if refused.is_retryable() {
            Self::NotYet(why)
        } else {
            Self::Refused(why)
        }
    }
}
