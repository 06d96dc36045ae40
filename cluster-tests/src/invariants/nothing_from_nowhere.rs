//! I8, J4: a message appears only on request. It never appears after it was refused or expunged, or after a
//! later owner showed that it was not stored.

use crate::oracle::{FlatSnapshot, Oracle, StoreOutcome, flags_of};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    for (_, message) in &shown.messages {
        let Some(token) = oracle.tokens.get(&message.content.id()) else {
            return Err(format!("UID {} has content that was never sent", message.uid));
        };
        let number = token.number;
        match oracle.entries.get(&message.entry) {
            Some(known) if known.is_gone => {
                return Err(format!("removed message {number} reappeared as UID {}", message.uid));
            }
            Some(_) => continue,
            None => {}
        }
        if token.outcome == StoreOutcome::NotStored {
            return Err(format!("message {number} appears as UID {}: it was not stored", message.uid));
        }
        if message.wire_size != token.wire.len() as u64 {
            return Err(format!("message {number} shows a size of {}", message.wire_size));
        }
        let is_first = token.messages.is_empty() && token.copies == 0;
        if is_first && !token.by_neighbour {
            let flags = flags_of(message);
            if flags != token.flags {
                return Err(format!("message {number} begins with {flags:?}, not {:?}", token.flags));
            }
            if token.internal_date.is_some_and(|date| date != message.internal_date) {
                return Err(format!("message {number} has the wrong internal date"));
            }
        }
    }
    Ok(())
}
