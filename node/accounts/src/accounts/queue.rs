//! The work that waits for an account's next batch, and whether the account takes more.
//!
//! Invariant: an account that is closed never takes work again. Its next use gets a new handle.

use std::sync::Arc;

use account::owner::admin::verify::BodyVerifier;
use account::{Request, Snapshot};
use tokio::sync::oneshot;

use super::error::AccountError;
use super::registry::watchlist::Quiet;
use super::{ReplySender, accept_loss};
use crate::pool::Urgency;

/// In the order in which a handle's life ends. Only a pause can be undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Active,
    /// The last batch has dropped the owner, because the account was unused.
    Idle,
    /// For a handover. Work is queued, but does not start.
    Paused,
    /// For the node's stop, or on the way to one of the next phases.
    Closed,
    /// A deletion or a rename works on its files.
    Retiring,
    /// It has moved to another node, or its retirement is over.
    Left,
}

#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: Vec<(Request, ReplySender)>,
    /// Callers waiting for the account to open.
    pub(super) opening: Vec<oneshot::Sender<Result<Arc<Snapshot>, AccountError>>>,
    pub(super) verifying: Vec<oneshot::Sender<BodyVerifier>>,
    pub(super) loss_requests: Vec<accept_loss::LossRequest>,
    pub(super) tick: bool,
    /// Open the account even though no request needs it.
    pub(super) reopen: bool,
    pub(super) close: Option<oneshot::Sender<()>>,
    /// A request to pause for a handover. Signalled once the work in progress has finished.
    pub(super) hold: Option<oneshot::Sender<()>>,
    /// True while the account is in the pool's queue or running.
    pub(super) scheduled: bool,
    /// The urgency with which the account is in the pool's queue.
    pub(super) queued_as: Option<Urgency>,
    /// The highest urgency of the work above.
    pub(super) urgency: Urgency,
    pub(super) quiet: Option<Quiet>,
    phase: Phase,
}

impl Queue {
    /// The number of callers that wait for the owner.
    pub(super) fn requests(&self) -> usize {
        self.waiting.len() + self.opening.len()
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn is_closed(&self) -> bool {
        self.phase >= Phase::Closed
    }

    /// A closed account still runs what was queued before, in order to refuse it.
    pub(super) fn may_start_batch(&self) -> bool {
        !matches!(self.phase, Phase::Paused | Phase::Left)
    }

    /// Does nothing if the account is past that phase.
    pub(super) fn advance(&mut self, to: Phase) {
        self.phase = self.phase.max(to);
    }

    /// Returns to [`Phase::Active`], if the account is in the phase `from`.
    pub(super) fn resume(&mut self, from: Phase) {
        debug_assert!(from < Phase::Closed);
        if self.phase == from {
            self.phase = Phase::Active;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_handover_does_not_reopen_a_closed_account() {
        let mut queue = Queue::default();
        queue.advance(Phase::Paused);
        assert!(!queue.may_start_batch() && !queue.is_closed());
        queue.resume(Phase::Paused);
        assert!(queue.may_start_batch());

        queue.advance(Phase::Retiring);
        queue.advance(Phase::Paused);
        queue.resume(Phase::Paused);
        assert_eq!(queue.phase(), Phase::Retiring);
    }
}
