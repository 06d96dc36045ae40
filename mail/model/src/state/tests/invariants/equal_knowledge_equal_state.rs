//! I7: sites that have received the same operations have the same state, whichever arrived last, and whether
//! they arrived individually or in a state merge.

use crate::state::tests::exhaustive::{Case, memory};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    if case.otherwise.is_empty() {
        return Ok(());
    }
    let known = memory(case.state);
    match case.otherwise.iter().find(|(_, state)| memory(state) != known) {
        Some((way, _)) => Err(format!("who comes to it by {way} knows something else")),
        None => Ok(()),
    }
}
