//! J2 for mailboxes: a mailbox is created, deleted or renamed, and a message is moved, only on request.

use crate::oracle::{FlatSnapshot, Oracle};

pub(super) fn check(oracle: &Oracle, shown: &FlatSnapshot<'_>) -> Result<(), String> {
    for (id, cached) in oracle.mailboxes.iter().filter(|(_, cached)| !cached.is_gone) {
        match shown.snapshot.by_id(*id) {
            None if !cached.may_go => {
                return Err(format!("mailbox {} disappeared without a request", cached.name));
            }
            Some((name, _)) if *name != cached.name && !cached.may_be_called.contains(name) => {
                return Err(format!("mailbox {} was renamed to {name} without a request", cached.name));
            }
            None | Some(_) => {}
        }
    }
    for (name, entry) in &shown.snapshot.mailboxes {
        let Some(view) = &entry.view else { continue };
        let is_new = !oracle.mailboxes.contains_key(&view.id);
        if is_new && oracle.last.is_some() && !oracle.creatable.contains(name) {
            return Err(format!("mailbox {name} appeared without a request"));
        }
        // A deleted mailbox that has children is recreated with the same id but a new UIDVALIDITY.
        let was = oracle.mailboxes.get(&view.id);
        if was.is_some_and(|was| was.is_gone && was.uid_validity == view.uid_validity.get()) {
            return Err(format!("deleted mailbox {name} reappeared"));
        }
    }
    for (mailbox, message) in &shown.messages {
        let known = oracle.entries.get(&message.entry).filter(|known| !known.may_move);
        if known.is_some_and(|known| known.mailbox != *mailbox || known.uid != message.uid) {
            return Err(format!("entry {} moved without a request", message.entry));
        }
    }
    Ok(())
}
