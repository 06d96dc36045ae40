//! Explains to an operator why a message is visible or hidden.

use model::state::Entry;
use model::{EntryId, MailboxName, MessageId, Uid};

use crate::api::Reply;
use crate::api::admin::{ExplainTarget, Explanation, MessageVisibility};
use crate::owner::Owner;

impl Owner {
    pub(crate) fn explain(&mut self, wanted: &ExplainTarget) -> Reply {
        let entries = match wanted {
            ExplainTarget::Number { mailbox, uid } => self.entries_with_uid(mailbox, *uid),
            ExplainTarget::Id(id) => {
                let entry = EntryId::from_bytes(*id);
                let message = MessageId::from_bytes(*id);
                let state = &self.image.state;
                let is_it = |id: &EntryId, known: &Entry| *id == entry || known.header().message == message;
                state.entries().filter(|(id, known)| is_it(id, known)).map(|(id, _)| id).collect()
            }
        };
        Reply::Explained(entries.into_iter().filter_map(|entry| self.explain_one(entry)).collect())
    }

    /// The visible entry with this UID, or else the hidden entries that have it.
    fn entries_with_uid(&mut self, mailbox: &MailboxName, uid: Uid) -> Vec<EntryId> {
        let Some(id) = self.image.view_builder.named(&self.image.state, mailbox).map(|named| named.id) else {
            return Vec::new();
        };
        match self.image.view_builder.message(id, uid) {
            Some(message) => vec![message.entry],
            None => self.image.state.entries_with_uid(id, uid),
        }
    }

    fn explain_one(&mut self, entry: EntryId) -> Option<Explanation> {
        let state = self.image.state.explain(entry)?;
        let mailboxes: Vec<_> = state.tags.iter().map(|tag| tag.mailbox).collect();
        let mut names = Vec::new();
        for id in mailboxes {
            names.extend(self.image.view_builder.name_of(&self.image.state, id).map(|name| (id, name)));
        }

        let has_bytes = self.image.view_builder.pending.has_body(entry);
        let shown = match self.image.visible(entry) {
            Some((mailbox, message)) => {
                MessageVisibility::Yes { mailbox, uid: message.uid, modseq: message.modseq }
            }
            None if state.tags.is_empty() => MessageVisibility::Removed,
            None if state.tags.iter().all(|tag| tag.hidden) => MessageVisibility::MailboxDeleted,
            None => match self.image.state.shown_duplicate(entry) {
                Some(twin) => MessageVisibility::Duplicate(twin),
                None if !has_bytes => MessageVisibility::BodyPending,
                None if self.image.view_builder.pending.early.contains(&entry) => MessageVisibility::Early,
                None => MessageVisibility::UidPending,
            },
        };
        Some(Explanation { entry, state, names, has_bytes, shown })
    }
}
