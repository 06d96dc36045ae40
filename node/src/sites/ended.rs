//! The reasons for which a replication stream ends. The reason determines when the stream is restarted.
//!
//! Invariants:
//! - Only refusals park an account. A transient failure is not a refusal.

use account::Refused;
use rpc::replication::Broken;

/// Why a stream ended.
pub(super) enum Ended {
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

impl Ended {
    pub(super) fn into_words(self) -> String {
        match self {
            Self::Broken(why) | Self::NotYet(why) | Self::Refused(why) => why,
            Self::Idle | Self::NotOurs => "the account has moved to another node".into(),
        }
    }
}

impl From<Broken> for Ended {
    fn from(broken: Broken) -> Self {
        Self::Broken(broken.0)
    }
}

impl From<Refused> for Ended {
    fn from(refused: Refused) -> Self {
        let why = refused.to_string();
        if matches!(refused, Refused::Deposed) {
            Self::NotOurs
        } else if refused.passes() {
            Self::NotYet(why)
        } else {
            Self::Refused(why)
        }
    }
}
