//! I5: a name and a UIDVALIDITY together always identify the same mailbox, and a mailbox's UIDVALIDITY never
//! decreases.

use crate::oracle::{FlatSnapshot, Oracle};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    for (name, entry) in &shown.snapshot.mailboxes {
        let Some(view) = &entry.view else { continue };
        let uid_validity = view.uid_validity.get();
        if oracle.names.get(&(name.clone(), uid_validity)).is_some_and(|id| *id != view.id) {
            return Err(format!("{name} with UIDVALIDITY {uid_validity} is now a different mailbox"));
        }
        if oracle.mailboxes.get(&view.id).is_some_and(|cached| cached.uid_validity > uid_validity) {
            return Err(format!("UIDVALIDITY of {name} fell to {uid_validity}"));
        }
    }
    Ok(())
}
