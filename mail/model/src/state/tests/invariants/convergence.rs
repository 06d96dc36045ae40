//! I7: sites that have received the same operations have the same state, whichever arrived last, and whether
//! they arrived individually or in a state merge.

use crate::state::tests::exhaustive::{Case, full_digest};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    if case.otherwise.is_empty() {
        return Ok(());
    }
    let known = full_digest(case.state);
    match case.otherwise.iter().find(|(_, state)| full_digest(state) != known) {
        Some((way, _)) => Err(format!("who comes to it by {way} knows something else")),
        None => Ok(()),
    }
}
