//! The wire forms of Raft messages for which OpenRaft has none, or has changed its own. Release 0.5.0 reads them.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::{LogId, TypeConfig, Vote};

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteCall {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the election is part of a leadership transfer, so that the leader's lease does not prevent it.
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteCall {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteCall {
    /// A transfer counts as authorized by the leader that the recipient follows, whose vote is `followed`. That is
    /// safe because no read relies on a leader's lease (L-RS7).
    pub(crate) fn into_request(self, followed: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from: is_transfer.then_some(followed) }
    }
}

/// A follower's reply to an append.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    /// The follower has taken the entries up to this one. No release sends it.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendReply {
    /// The result for an append of the entries after `previous`, up to `last`. `None` if the reply does not fit it.
    pub(crate) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(taken) => Ok(taken),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::coding::encode;

    #[test]
    fn the_bytes_are_those_of_release_0_5_0() {
        let vote = Vote::new(7, 3);
        for from in [None, Some(Vote::new_committed(6, 1))] {
            let request = VoteRequest { vote, last_log_id: None, leadership_transfer_from: from };
            let released = (vote, None::<LogId>, from.is_some());
            assert_eq!(encode(&VoteCall::from(request)).unwrap(), encode(&released).unwrap());
        }

        assert_eq!(encode(&AppendReply::Success).unwrap(), encode(&0_u32).unwrap());
        assert_eq!(encode(&AppendReply::Conflict).unwrap(), encode(&2_u32).unwrap());
        assert_eq!(encode(&AppendReply::HigherVote(vote)).unwrap(), encode(&(3_u32, vote)).unwrap());
    }
}
