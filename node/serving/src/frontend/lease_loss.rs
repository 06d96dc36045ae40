//! Handles a client connection after its node has lost its lease. Depending on the lease state
//! ([`locking::lease_state`]), the session waits, becomes read-only, ends or resumes.
//!
//! Invariants:
//! - After the lease ends, data is sent only to a client that has been warned that it may be stale.
//! - State from one lease is never served under a later one. The session either ends, or resumes at the
//!   current owner as after a handover (L-CN3) and reports the differences to the client.

use std::time::Duration;

use bytes::Bytes;
use locking::LeaseState;
use session::{Input, Output};
use tokio::sync::watch;

use crate::cluster::departures::HandoverNotice;
use crate::cluster::router::{self, Router};
use crate::frontend::backend::OutputPermission;
use crate::frontend::connection::ClientConnection;
use crate::time;

/// Fallback interval between checks of the lease state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One connection's view of the node's lease state.
pub struct ConnectionLease {
    pub changes: Option<watch::Receiver<LeaseState>>,
    /// True if the client has been warned that data may be stale.
    warned: bool,
}

impl ConnectionLease {
    pub fn new(router: &Router) -> Self {
        Self { changes: router.lease_changes(), warned: false }
    }

    /// Resets the tracker for a resumed session.
    pub(crate) fn reset(&mut self) {
        self.warned = false;
        self.has_changed();
    }

    fn has_changed(&mut self) -> bool {
        let Some(changes) = &mut self.changes else { return false };
        let changed = changes.has_changed().unwrap_or(false);
        changes.mark_unchanged();
        changed
    }
}

impl ClientConnection {
    /// Waits until the lease state is decided and applies it to the session. Must run before any other work
    /// for the session.
    pub(crate) async fn apply_lease_state(&mut self) {
        while !self.moved && self.backend.output_permission() == OutputPermission::Later {
            self.wait_for_lease_change().await;
        }
        let changed = self.lease.has_changed();
        if self.moved || self.backend.joined.is_none() {
            return;
        }
        // Any change of the state implies that a lease has ended.
        self.backend.cut |= changed;
        match self.resuming.services.router.lease_state() {
            LeaseState::Probing | LeaseState::Returning => self.backend.cut = true,
            LeaseState::Frozen => self.freeze(),
            LeaseState::Held if self.backend.cut && self.handover.is_none() => {
                self.prepare_handover(HandoverNotice::already_moved())
            }
            LeaseState::Over if self.backend.cut => self.kick_moved(),
            LeaseState::Held | LeaseState::Over => {}
        }
    }

    fn freeze(&mut self) {
        self.backend.cut = true;
        if !std::mem::replace(&mut self.lease.warned, true) {
            self.session.handle(time::now(), Input::Frozen);
        }
    }

    /// Whether output that the session has already produced may be sent (L-LE1).
    pub(crate) async fn may_send(&mut self) -> bool {
        while !self.moved {
            match self.backend.output_permission() {
                OutputPermission::Yes => return true,
                OutputPermission::Marked if self.lease.warned => return true,
                OutputPermission::Later if self.lease.warned => self.wait_for_lease_change().await,
                // This output was requested after the warning, so send it and then end the session.
                OutputPermission::No if self.lease.warned => self.kick_moved(),
                OutputPermission::No => return self.has_missed_handover(),
                OutputPermission::Marked | OutputPermission::Later => return false,
            }
        }
        true
    }

    /// Whether the account began to move while this session was opening it. Such a session starts no command here. It
    /// only completes its login or resumption, from a state that was current after the client asked, and then follows.
    fn has_missed_handover(&self) -> bool {
        !self.backend.cut && self.handover.as_ref().is_some_and(|handover| !handover.waits_for_session())
    }

    async fn wait_for_lease_change(&mut self) {
        self.backend.cut = true;
        // The caller rechecks the state after a timeout too.
        let _ = tokio::time::timeout(POLL_INTERVAL, router::lease_changed(self.lease.changes.as_mut())).await;
    }

    /// Withdraws the staleness warning. Called at a command boundary before the session resumes.
    pub(crate) async fn end_read_only(&mut self) -> std::io::Result<()> {
        if !std::mem::take(&mut self.lease.warned) {
            return Ok(());
        }
        self.session.handle(time::now(), Input::Thawed);
        let mut pending: Vec<Bytes> = Vec::new();
        while let Some(Output::Send(bytes)) = self.session.poll() {
            pending.push(bytes);
        }
        self.write(&mut pending).await?;
        self.session.handle(time::now(), Input::Drained);
        Ok(())
    }
}
