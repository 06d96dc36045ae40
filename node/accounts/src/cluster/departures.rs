//! The buckets that this node is handing over, and the notices that tell their sessions to move.
//!
//! New sessions and deliveries wait here until a handover has finished, and then go to the new owner.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use model::AccountId;
use tokio::sync::{mpsc, watch};

use crate::time;

/// A session whose client has not finished sending its command by this time ends with BYE.
pub const CLIENTS_WAIT: Duration = Duration::from_millis(1200);
/// Maximum concurrent handovers.
pub const CONCURRENT_MAX: usize = 64;

/// Whether a handover moved the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverOutcome {
    Left,
    Cancelled,
}

/// Notifies a session that its account is being handed over.
#[derive(Clone, Debug)]
pub struct HandoverNotice {
    /// The handover waits until every session has dropped this sender at the end of its command.
    pub busy: Option<mpsc::Sender<Infallible>>,
    pub outcome: watch::Receiver<Option<HandoverOutcome>>,
    pub clients_until: Instant,
}

impl HandoverNotice {
    /// A notice for an account that has already moved. Nothing waits for the session.
    pub fn already_moved() -> Self {
        let (_, outcome) = watch::channel(Some(HandoverOutcome::Left));
        Self { busy: None, outcome, clients_until: time::now() + CLIENTS_WAIT }
    }

    /// The deadline for the client to finish sending its command.
    pub fn clients_until(&self) -> Instant {
        self.clients_until
    }

    /// False for a session that joined the account after the handover had begun.
    pub fn waits_for_session(&self) -> bool {
        self.busy.is_some()
    }

    /// Whether the handover has been cancelled.
    pub fn is_cancelled(&self) -> bool {
        *self.outcome.borrow() == Some(HandoverOutcome::Cancelled)
    }

    /// Signals that the session is at a command boundary, and waits for the outcome.
    pub async fn wait_for_outcome(self) -> HandoverOutcome {
        let Self { busy, mut outcome, .. } = self;
        drop(busy);
        let known = outcome.wait_for(Option::is_some).await.map(|outcome| *outcome);
        // A closed channel means that the handover task is gone, which ends the attempt.
        known.ok().flatten().unwrap_or(HandoverOutcome::Cancelled)
    }
}

/// The buckets that are being handed over. Check this before starting work for an account.
pub struct Departures {
    pub moving: watch::Sender<BTreeSet<u16>>,
    /// True during shutdown, when a request for a bucket triggers its handover.
    pub all: watch::Sender<bool>,
}

impl Default for Departures {
    fn default() -> Self {
        Self { moving: watch::Sender::default(), all: watch::Sender::new(false) }
    }
}

impl Departures {
    pub fn is_leaving(&self, bucket: u16) -> bool {
        self.moving.borrow().contains(&bucket)
    }

    /// Waits until the bucket is not being handed over. The bucket map then shows its owner.
    pub async fn wait_for_handover(&self, bucket: u16) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.moving.subscribe().wait_for(|moving| !moving.contains(&bucket)).await;
    }

    pub fn begin(&self, bucket: u16) -> bool {
        let has_room = |moving: &BTreeSet<u16>| moving.len() < CONCURRENT_MAX;
        self.moving.send_if_modified(|moving| has_room(moving) && moving.insert(bucket))
    }

    /// Marks idle buckets as leaving and returns those that were not already marked. They have no work to
    /// wait for, so the concurrency limit does not apply.
    pub fn begin_unused(&self, buckets: &[u16]) -> BTreeSet<u16> {
        let mut begun = BTreeSet::new();
        self.moving.send_modify(|moving| {
            begun.extend(buckets.iter().copied().filter(|bucket| moving.insert(*bucket)));
        });
        begun
    }

    pub fn end_unused(&self, buckets: &BTreeSet<u16>) {
        self.moving.send_modify(|moving| moving.retain(|bucket| !buckets.contains(bucket)));
    }

    pub fn end(&self, bucket: u16) {
        self.moving.send_modify(|moving| {
            moving.remove(&bucket);
        });
    }
}

/// The lowest account id in `bucket`, for ownership lookups. All accounts in a bucket have the same owner.
pub fn any_account(bucket: u16) -> AccountId {
    let mut bytes = [0; AccountId::BYTES];
    bytes[..2].copy_from_slice(&bucket.to_be_bytes());
    AccountId::from_bytes(bytes)
}

/// Why a bucket was not handed over.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    #[error("this node does not support handovers")]
    Unsupported,
    #[error("client commands are still running")]
    CommandsRunning,
    #[error("account changes are still in progress")]
    ChangesInProgress,
    #[error("an account is waiting for its last changes to appear on the volume")]
    StaleView,
    #[error(transparent)]
    Grant(#[from] locking::GrantError),
}
