//! Finds the bodies that a restore has to replace, without waiting for a client or a scan to miss them.

use std::collections::HashSet;

use model::EntryId;

use crate::reader::Reader;
use crate::reader::failures::is_damage;
use crate::snapshot::{MailboxView, MessageView};

impl Reader {
    /// Reads the wanted messages of a mailbox, and returns those whose bodies are missing or have changed. Blocking.
    pub fn find_damaged(
        &self,
        view: &MailboxView,
        is_wanted: impl Fn(&MessageView) -> bool,
    ) -> nfs_compat::Result<Vec<EntryId>> {
        let format = self.format();
        // List first, because searching a Maildir for an absent file is slow.
        let listed: HashSet<_> = match format.list(view.id) {
            Err(error) if error.is_not_found() => HashSet::new(),
            listed => listed?.into_iter().collect(),
        };

        let mut damaged = Vec::new();
        for message in view.scan().filter(is_wanted) {
            if format.is_listed(&message.base) && !listed.contains(&*message.base) {
                damaged.push(message.entry);
                continue;
            }
            match format.examine(view.id, &message.base) {
                Ok(found) if found.content == message.content.id() => {}
                Err(error) if !is_damage(&error) => return Err(error),
                Ok(_) | Err(_) => damaged.push(message.entry),
            }
        }
        Ok(damaged)
    }
}
