//! Refuses an account whose journal shows that the coordination state has gone back to an older copy (L-RS2).
//!
//! A node normally refuses such state at its start. This check is for a copy from the last seconds before a crash, and for
//! changes by releases that leave no marks on the volume. An owner would discard the commits after the old witness, and
//! reuse their UIDs.
//!
//! Invariants:
//! - Only the account is refused. Its journal may have come from elsewhere, or be writable by its user.
//! - An owner that was fenced while it opened can find the same signs. The caller must rule that out.

use journal::{SegmentName, find_later_commit};

use crate::api::fencing::{Volume, Witnessed};
use crate::owner::open::OpenError;
use crate::owner::setup::Setup;

/// Fails if there was a commit after the witness. On a private volume that is normal (L-CM4).
pub(crate) fn check_witness(setup: &Setup, witness: Option<&Witnessed>) -> Result<(), OpenError> {
    // A service that has gone back was started again, and has granted a new epoch since.
    let is_own = witness.is_some_and(|witness| witness.epoch == setup.fencing.epoch);
    if is_own || setup.fencing.volume == Volume::Private {
        return Ok(());
    }

    let mark = witness.map(Witnessed::mark);
    let journal = setup.home.journal();
    match find_later_commit(&*setup.fs, &journal, setup.account, mark.as_ref(), setup.fencing.epoch) {
        Ok(None) => Ok(()),
        Ok(Some(segment)) => Err(OpenError::OldState(journal.join(segment.to_string()))),
        // The committed part is read next, and its faults are reported.
        Err(error) => {
            tracing::debug!(account = %setup.account, %error, "cannot read the journal beyond its commit point");
            Ok(())
        }
    }
}

/// Fails if the `newest` segment has an epoch that the service has yet to grant. It would hide this owner's segments.
pub(crate) fn check_epoch(setup: &Setup, newest: Option<SegmentName>) -> Result<(), OpenError> {
    let epoch = setup.fencing.epoch;
    match newest.filter(|newest| newest.epoch.incarnation() == epoch.incarnation() && newest.epoch > epoch) {
        Some(segment) => Err(OpenError::OldState(setup.home.journal().join(segment.to_string()))),
        None => Ok(()),
    }
}
