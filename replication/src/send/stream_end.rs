//! The reasons for which a replication stream ends. The reason determines when the stream is restarted.
//!
//! Invariants:
//! - Only refusals park an account. A transient failure is not a refusal.

use account::Refused;
use rpc::replication::SiteCallError;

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

impl StreamEnd {
    pub(crate) fn into_message(self) -> String {
        match self {
            Self::Broken(why) | Self::NotYet(why) | Self::Refused(why) => why,
            Self::Idle | Self::NotOurs => "the account has moved to another node".into(),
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
