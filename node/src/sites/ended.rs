//! Why an account's line to another site has ended, which decides when it is begun again.
//!
//! Invariants
//! - What passes by itself is not a refusal: an account is parked for refusals only.

use account::Refused;
use rpc::replication::Broken;

/// Why a line ended.
pub(super) enum Ended {
    /// There was nothing to send for a while.
    Idle,
    /// The site cannot be reached, or broke off: it is tried again as soon as it answers.
    Broken(String),
    /// It was reached, and cannot now, or we cannot: that passes by itself.
    NotYet(String),
    /// It was reached and said no, or we could not.
    Refused(String),
    /// Another node owns the account, and sends its news.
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
