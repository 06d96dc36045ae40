//! J2 for flags: a flag changes only on request.
//!
//! `promised_is_shown` checks that an acknowledged change took effect. Together the two checks show that it
//! persists.

use crate::oracle::{FlatSnapshot, Oracle, flags_of};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    for (_, message) in &shown.messages {
        let Some(known) = oracle.entries.get(&message.entry).filter(|known| !known.is_wild) else { continue };
        let flags = flags_of(message);
        for flag in flags.symmetric_difference(&known.flags) {
            let change = (flag.clone(), flags.contains(flag));
            if !known.may_change.contains(&change) {
                let number = oracle.tokens.get(&known.content).map_or(0, |token| token.number);
                let verb = if change.1 { "got" } else { "lost" };
                return Err(format!(
                    "message {number} (UID {}) {verb} {flag} without a request",
                    message.uid
                ));
            }
        }
    }
    Ok(())
}
