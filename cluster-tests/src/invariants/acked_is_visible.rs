//! I1, J2: a message that was acknowledged or visible stays until its removal is requested.

use std::collections::BTreeSet;

use crate::oracle::{FlatSnapshot, Oracle};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    let visible: BTreeSet<_> = shown.messages.iter().map(|(_, message)| message.entry).collect();
    for (entry, known) in &oracle.entries {
        if !known.is_gone && !known.may_go && !visible.contains(entry) {
            let number = oracle.tokens.get(&known.content).map_or(0, |token| token.number);
            return Err(format!(
                "message {number} (UID {}) disappeared without a removal request",
                known.uid
            ));
        }
    }
    Ok(())
}
