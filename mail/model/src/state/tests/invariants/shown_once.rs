//! I2: a message is in at most one mailbox, and delivering an operation again changes nothing.

use std::collections::BTreeSet;

use crate::state::Applied;
use crate::state::tests::exhaustive::{Case, full_digest};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let mut shown = BTreeSet::new();
    for (mailbox, _) in case.state.mailboxes() {
        if let Some((entry, ..)) = case.state.entries_in(mailbox).find(|(entry, ..)| !shown.insert(*entry)) {
            return Err(format!("message {entry} is in two mailboxes"));
        }
    }
    let mut again = case.state.clone();
    for at in 0..case.history.issued.len() {
        if case.history.deliver(&mut again, at) != Applied::Known {
            return Err(format!("operation {at} is taken for a new one when it comes again"));
        }
    }
    // This comparison costs as much as all other checks together, so only some cases run it.
    if case.otherwise.len() > 1 && full_digest(&again) != full_digest(case.state) {
        return Err("what came again changed something".to_owned());
    }
    Ok(())
}
