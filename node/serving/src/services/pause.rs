//! Pauses the sessions and accounts of a bucket, for a handover or for the move of a home.
//!
//! The caller first marks the bucket as leaving, so that new sessions and deliveries wait.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tokio::time::timeout_at;

use crate::accounts::Registry;
use crate::cluster::departures::{CLIENTS_WAIT, HandoverError, HandoverNotice, HandoverOutcome};
use crate::cluster::sessions::SessionTable;
use crate::time;

/// A pause is cancelled if the bucket is not quiescent within this time.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// A command that is still running after this time cancels the pause.
const SESSIONS_WAIT: Duration = Duration::from_millis(1700);
const _: () = assert!(
    CLIENTS_WAIT.as_millis() < SESSIONS_WAIT.as_millis()
        && SESSIONS_WAIT.as_millis() < HANDOVER_TIMEOUT.as_millis()
);

pub(crate) struct BucketPause {
    pub(crate) started: Instant,
    pub(crate) sessions: usize,
    bucket: u16,
    outcome: watch::Sender<Option<HandoverOutcome>>,
    /// Closes once every session has reached a command boundary or ended.
    arrived: mpsc::Receiver<Infallible>,
}

impl BucketPause {
    /// Tells the sessions to start no further command.
    pub(crate) fn begin(sessions: &SessionTable, bucket: u16) -> Self {
        let started = time::now();
        let outcome = watch::Sender::new(None);
        let (busy, arrived) = mpsc::channel(1);
        let notice = HandoverNotice {
            busy: Some(busy),
            outcome: outcome.subscribe(),
            clients_until: started + CLIENTS_WAIT,
        };
        Self { started, sessions: sessions.notify_handover(bucket, &notice), bucket, outcome, arrived }
    }

    /// Waits for the sessions, and then for the accounts. Returns how many of those are open.
    pub(crate) async fn quiesce(&mut self, registry: &Registry) -> Result<usize, HandoverError> {
        let arrived = timeout_at((self.started + SESSIONS_WAIT).into(), self.arrived.recv()).await;
        arrived.map_err(|_| HandoverError::CommandsRunning)?;

        let held =
            timeout_at((self.started + HANDOVER_TIMEOUT).into(), registry.pause_bucket(self.bucket)).await;
        held.map_err(|_| HandoverError::ChangesInProgress)
    }

    /// Lets the sessions go on, or find their account anew.
    pub(crate) fn end(self, outcome: HandoverOutcome) {
        self.outcome.send_replace(Some(outcome));
    }
}
