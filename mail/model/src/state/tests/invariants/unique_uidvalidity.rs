//! I5: a name and a UIDVALIDITY together identify one mailbox, at all sites and at all times. A mailbox's
//! UIDVALIDITY never decreases.
//!
//! The UIDVALIDITY of a *name* can decrease, when an older mailbox is renamed to a name that a newer one had.

use crate::state::tests::exhaustive::{Case, ObservedMailbox};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    // Only claims assign names.
    if case.history.issued.last().is_some_and(|issued| issued.record.op.claim().is_none()) {
        return Ok(());
    }
    let everything = case.history.everything();
    let now = case.history.names(everything).to_vec();
    for seen in case.history.closed().to_vec() {
        for before in case.history.names(seen) {
            let is_other = |now: &&ObservedMailbox| {
                (&now.name, now.uid_validity) == (&before.name, before.uid_validity) && now.id != before.id
            };
            if now.iter().any(|now| is_other(&now)) {
                return Err(format!("{} names two mailboxes under one UIDVALIDITY", before.name));
            }
            if now.iter().any(|now| now.id == before.id && now.uid_validity < before.uid_validity) {
                return Err(format!("the UIDVALIDITY of {} falls", before.name));
            }
        }
    }
    Ok(())
}
