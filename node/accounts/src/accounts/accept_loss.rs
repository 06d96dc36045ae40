//! Lets the operator inspect or accept data loss in an account whose committed changes are missing from the
//! volume.
//!
//! Invariants:
//! - No loss is accepted for an account that opens normally.
//! - A restored or copied account that is closed skips its UIDs before it takes in any mail.
//! - A loss is not accepted while this host may still have a stale view of the volume.

use std::time::Duration;

use account::owner::recovery::accept_loss::{
    LossReport, goes_beyond_witness, open_after_copy, open_after_restore,
};
use account::{OpenError, Owner, Setup};
use model::Uid;
use tokio::sync::oneshot;

use super::{Account, now};
use crate::accounts::error::AccountError;
use crate::time;
use crate::volume::restored::RestoreCause;

/// The operation that the operator requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossAction {
    /// Report what is missing.
    Report,
    /// Accept the loss and open the account.
    Accept,
    /// Open the account, for a peer site to send what is missing.
    Refill,
    /// Continue after a restore from a backup, whether or not anything appears to be missing.
    Restored,
    /// Continue in files that have come back after a deletion, and may lack UIDs that were given out.
    Returned,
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
}

impl Account {
    /// Reports the account's missing data, or `None` if there is none. Accepts the loss if requested and the
    /// retry period has ended.
    pub async fn losses(&self, wanted: LossAction) -> Result<Option<LossStatus>, AccountError> {
        if let Some(obstacle) = self.obstacle() {
            return Err(obstacle.into());
        }
        let (sender, receiver) = oneshot::channel();
        self.schedule(|queue| queue.loss_requests.push(LossRequest { wanted, reply: sender }));
        receiver.await.unwrap_or(Err(AccountError::MovedOrStopping))
    }

    /// The time until missing changes count as lost. `None` if the account is not waiting for any.
    pub fn retry_time_left(&self) -> Option<Duration> {
        self.opening.time_left()
    }

    /// Executes a loss request on the worker thread. Returns the owner to keep.
    pub(super) fn handle_loss_request(
        &self,
        mut owner: Option<Box<Owner>>,
        request: LossRequest,
    ) -> Option<Box<Owner>> {
        let result = self.act_on_loss(&mut owner, request.wanted);
        // The caller may have stopped waiting.
        let _ = request.reply.send(result);
        owner
    }

    fn act_on_loss(
        &self,
        owner: &mut Option<Box<Owner>>,
        wanted: LossAction,
    ) -> Result<Option<LossStatus>, AccountError> {
        if wanted == LossAction::Restored {
            self.close_owner(owner.take());
            *owner = Some(self.open_restored()?);
        }
        if wanted == LossAction::Returned {
            self.close_owner(owner.take());
            *owner = Some(self.recover_with(|setup| open_after_copy(setup, now()))?);
        }
        if owner.is_some() {
            return Ok(None);
        }

        let Some(status) = self.assess_loss()? else { return Ok(None) };
        if status.retry_time_left.is_none() {
            let missing = status.missing.clone();
            match wanted {
                LossAction::Report | LossAction::Restored | LossAction::Returned => {}
                LossAction::Accept => *owner = Some(self.accept_loss(missing)?),
                LossAction::Refill => {
                    self.rollback_check.restart();
                    *owner = Some(self.recover_with(|setup| missing.refill(setup, now()))?);
                }
            }
        }
        Ok(Some(status))
    }

    /// Examines the closed account, and leaves it closed.
    fn assess_loss(&self) -> Result<Option<LossStatus>, AccountError> {
        let Some(missing) = LossReport::assess(&self.setup()?)? else { return Ok(None) };

        // The attempt revalidates this host's view, and starts the retry period.
        match self.open_intact() {
            Ok(owner) => {
                self.close_owner(Some(owner));
                Ok(None)
            }
            Err(error) if error.is_loss() || matches!(error, AccountError::StaleView) => {
                Ok(Some(LossStatus { missing, retry_time_left: self.retry_time_left() }))
            }
            Err(error) => Err(error),
        }
    }

    fn accept_loss(&self, missing: LossReport) -> Result<Box<Owner>, AccountError> {
        let witnessed = missing.witness.map(|witness| witness.lsn);
        let proven = missing.proven_lsn;
        let owner = self.recover_with(|setup| missing.accept(setup, now()))?;

        tracing::warn!(
            user = %self.user,
            account = %self.id,
            witnessed,
            proven,
            "the operator accepted the loss: the account continues with the remaining data"
        );
        Ok(owner)
    }

    /// Opens the account for the first time since the tree was marked. Only the operator's word accepts a known loss.
    pub(super) fn open_after(&self, causes: &[RestoreCause]) -> Result<Box<Owner>, AccountError> {
        let is_copied = causes.contains(&RestoreCause::CopiedTree);
        if is_copied {
            self.rollback_check.known.note_copy(self.shared.restored.copied_unix_ms);
        }
        if causes.contains(&RestoreCause::Declared) {
            return self.open_restored();
        }

        // A recovery would renumber the messages that a peer sends back.
        let is_alone = !self.shared.replicator.replicates(&self.names());
        let setup = self.setup()?;
        if !setup.home.has_journal(&*self.fs)? {
            if is_copied && is_alone {
                return self.open_unused();
            }
        } else if ((is_copied && is_alone) || goes_beyond_witness(&setup)?)
            && LossReport::assess(&setup)?.is_none()
        {
            return self.recover_with(|setup| open_after_copy(setup, now()));
        }

        if is_copied {
            self.discard_virtual_maps()?;
        }
        let owner = self.open_intact()?;
        self.finish_restore().inspect_err(|_| self.mark_closed())?;
        Ok(owner)
    }

    fn open_restored(&self) -> Result<Box<Owner>, AccountError> {
        // A home that the restored catalog lists may be on a volume that is not mounted.
        let is_listed = self.shared.directory.catalog.read().entry(&self.key).stored().is_some();
        if is_listed && self.is_home_removed()? {
            return self.open_unused();
        }

        match self.assess_loss()? {
            Some(LossStatus { retry_time_left: Some(_), .. }) => Err(AccountError::StaleView),
            Some(LossStatus { missing, .. }) => self.accept_loss(missing),
            None if self.find_home()?.has_journal(&*self.fs)? => {
                self.recover_with(|setup| open_after_restore(setup, now()))
            }
            None => self.open_unused(),
        }
    }

    /// Opens an account of which the backup has no journal. Fails if it has a witness.
    fn open_unused(&self) -> Result<Box<Owner>, AccountError> {
        let owner = self.open_intact()?;
        let snapshot = owner.snapshot();
        let mut views = snapshot.mailboxes.values().filter_map(|mailbox| mailbox.view.as_ref());

        // Another server's store keeps its UIDVALIDITY, and may have been adopted once before.
        if views.any(|view| view.uid_next > Uid::FIRST) {
            self.close_owner(Some(owner));
            return self.recover_with(|setup| open_after_restore(setup, now()));
        }
        self.finish_restore().inspect_err(|_| self.mark_closed())?;
        Ok(owner)
    }

    fn recover_with(
        &self,
        open: impl FnOnce(Setup) -> Result<Owner, OpenError>,
    ) -> Result<Box<Owner>, AccountError> {
        let began = time::now();
        let setup = self.setup()?;
        let epoch = setup.fencing.epoch;
        self.discard_virtual_maps()?;
        store::location::record(&*self.fs, &setup.home)?;

        let mut owner = open(setup)?;
        self.opening.reset(&self.shared.metrics);
        self.count_heals(&mut owner);

        // A home that was missing enters the catalog only now.
        self.record_moved_home(&self.find_home()?)?;
        self.finish_restore()?;
        Ok(self.activate(owner, epoch, began))
    }

    fn finish_restore(&self) -> Result<(), AccountError> {
        Ok(self.shared.restored.finish(&*self.shared.fs, self.id)?)
    }
}
