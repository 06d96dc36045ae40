//! J1: in each epoch, at most one session has witnesses accepted for the bucket, and epochs strictly
//! increase.
//!
//! In the service's order of decisions, no epoch follows a greater one and no epoch is granted twice.

use locking::SessionId;
use model::Epoch;

/// A decision of the coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The bucket was granted to a session that did not hold it before.
    Granted(Epoch, SessionId),
    Accepted(Epoch),
}

pub fn check(decisions: &[Decision]) -> Result<(), String> {
    let mut newest: Option<(Epoch, SessionId)> = None;
    for decision in decisions {
        match (*decision, newest) {
            (Decision::Granted(epoch, session), Some((held, holder)))
                if epoch < held || (epoch == held && session != holder) =>
            {
                return Err(format!("J1: epoch {epoch} was granted to session {session} after epoch {held}"));
            }
            (Decision::Granted(epoch, session), _) => newest = Some((epoch, session)),
            (Decision::Accepted(epoch), Some((held, _))) if epoch == held => {}
            (Decision::Accepted(epoch), _) => {
                return Err(format!("J1: a witness was accepted for epoch {epoch}, which is not current"));
            }
        }
    }
    Ok(())
}
