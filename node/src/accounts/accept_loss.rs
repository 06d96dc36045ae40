//! Lets the operator inspect or accept data loss in an account whose committed changes are missing from the
//! volume.
//!
//! Invariants:
//! - A normal open is tried first. If it succeeds, nothing is missing and no loss is accepted.
//! - A loss is not accepted while this host may still have a stale view of the volume.

use std::time::Duration;

use account::Owner;
use account::owner::recovery::accept_loss::{LossReport, open_after_restore};
use store::volume_io::NotRun;
use tokio::sync::oneshot;

use super::{Account, now};
use crate::accounts::error::AccountError;
use crate::time;

/// The operation that the operator requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossAction {
    /// Report what is missing.
    Report,
    /// Accept the loss and open the account.
    Accept,
    /// Continue after the whole site was restored from a backup, even though nothing appears to be missing.
    Restored,
}

pub struct LossRequest {
    wanted: LossAction,
    reply: oneshot::Sender<Result<Option<LossStatus>, AccountError>>,
}

/// The data that an account is missing.
#[derive(Clone, Debug)]
pub struct LossStatus {
    pub missing: LossReport,
    /// The time left until the data is declared lost.
    pub retry_time_left: Option<Duration>,
    /// True if the loss has been accepted.
    pub accepted: bool,
}

impl Account {
    /// Reports the account's missing data, or `None` if there is none. Accepts the loss if requested and the
    /// retry period has ended.
    pub async fn losses(&self, wanted: LossAction) -> Result<Option<LossStatus>, AccountError> {
        if self.shared.monitor.is_suspended() {
            return Err(NotRun::Suspended.into());
        }
        let (sender, receiver) = oneshot::channel();
        self.schedule(|queue| queue.loss_requests.push(LossRequest { wanted, reply: sender }));
        receiver.await.unwrap_or(Err(AccountError::MovedOrStopping))
    }

    /// Executes a loss request on the worker thread. Returns the owner to keep.
    pub(super) fn handle_loss_request(
        &self,
        owner: Option<Box<Owner>>,
        request: LossRequest,
    ) -> Option<Box<Owner>> {
        let opened = owner.map_or_else(|| self.open_owner().ok().flatten(), Some);
        let (owner, result) = match opened {
            Some(owner) if request.wanted == LossAction::Restored => match self.reopen_after_restore(owner) {
                Ok(owner) => (Some(owner), Ok(None)),
                Err(why) => (None, Err(why)),
            },
            Some(owner) => (Some(owner), Ok(None)),
            None => match self.inspect_or_accept_loss(request.wanted == LossAction::Accept) {
                Ok((owner, status)) => {
                    let is_lacking = request.wanted == LossAction::Restored && status.is_some();
                    (owner, if is_lacking { Err(AccountError::LossNotAccepted) } else { Ok(status) })
                }
                Err(why) => (None, Err(why)),
            },
        };
        // The caller may have stopped waiting.
        let _ = request.reply.send(result);
        owner
    }

    fn reopen_after_restore(&self, owner: Box<Owner>) -> Result<Box<Owner>, AccountError> {
        let began = time::now();
        self.close_owner(Some(owner));
        let setup = self.setup()?;
        let epoch = setup.fencing.epoch;
        let owner = open_after_restore(setup, now())?;
        Ok(self.activate(owner, epoch, began))
    }

    fn inspect_or_accept_loss(
        &self,
        accept: bool,
    ) -> Result<(Option<Box<Owner>>, Option<LossStatus>), AccountError> {
        let began = time::now();
        let setup = self.setup()?;
        let Some(missing) = LossReport::assess(&setup)? else {
            return Ok((None, None));
        };

        let retry_time_left = self.opening.time_left();
        let mut status = LossStatus { missing, retry_time_left, accepted: false };
        if !accept || retry_time_left.is_some() {
            return Ok((None, Some(status)));
        }

        let epoch = setup.fencing.epoch;
        let owner = status.missing.clone().accept(setup, now())?;
        self.opening.reset(&self.shared.metrics);

        let LossReport { witness, proven_lsn, .. } = &status.missing;
        tracing::warn!(
            user = %self.user,
            account = %self.id,
            witnessed = witness.map(|witness| witness.lsn),
            proven = proven_lsn,
            "the operator accepted the loss: the account continues with the remaining data"
        );

        status.accepted = true;
        Ok((Some(self.activate(owner, epoch, began)), Some(status)))
    }
}
