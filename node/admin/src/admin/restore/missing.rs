//! Finds the mailboxes and messages of a backup that an account lacks. It compares ids, and reads no mail.
//!
//! A message is looked for by its entry, then by its content in its own mailbox, and last by its content anywhere.
//! Below `--into`, only the second counts.

use std::sync::Arc;

use account::{MailboxView, Snapshot};
use dsync::unmatched::{Search, Unmatched};
use model::{AccountState, ContentId, EntryId, MailboxId, MailboxName, Uid, wildcard};

use super::RestoreOptions;
use super::source::Source;
use crate::admin::AdminError;

/// A mailbox of the backup, and what the account lacks of it.
pub(super) struct MissingMail {
    pub(super) saved_name: MailboxName,
    pub(super) saved: Arc<MailboxView>,
    /// Where the mail goes.
    pub(super) name: MailboxName,
    pub(super) local: Option<MailboxId>,
    pub(super) messages: Vec<(Uid, ContentId)>,
    pub(super) elsewhere: u64,
}

impl MissingMail {
    /// A mailbox whose messages have all moved is not created again.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && (self.local.is_some() || !self.saved.is_empty())
    }
}

impl RestoreOptions {
    pub(super) fn selects(&self, name: &MailboxName) -> bool {
        self.mailbox.is_empty() || self.mailbox.iter().any(|pattern| self.matches(pattern, name))
    }

    pub(super) fn matches(&self, pattern: &str, name: &MailboxName) -> bool {
        let named = MailboxName::new(pattern).ok();
        let is_meant = |name: &str| {
            named.as_ref().is_some_and(|named| named.as_str() == name)
                || (!self.exact && wildcard::matches(pattern, name))
        };

        let name = name.as_str();
        is_meant(name) || (self.subfolders && name.match_indices('/').any(|(end, _)| is_meant(&name[..end])))
    }

    /// The selected mailbox that this one is below, if it is not selected itself.
    pub(super) fn selected_parent(&self, name: &str) -> Option<String> {
        let is_selected = |name: &str| MailboxName::new(name).is_ok_and(|name| self.selects(&name));
        let mut parents = name.match_indices('/').map(|(end, _)| &name[..end]);
        parents.find(|parent| !is_selected(name) && is_selected(parent)).map(str::to_owned)
    }
}

/// The result includes the mailboxes below the selected ones, so that they can be pointed out.
pub(super) fn find(
    source: &Source,
    state: &AccountState,
    snapshot: &Snapshot,
    options: &RestoreOptions,
) -> Result<Vec<MissingMail>, AdminError> {
    let saved = &source.snapshot.mailboxes;
    let parent = options.parent()?;
    let is_in_place = parent.is_none();
    let mut mailboxes = Vec::new();
    for (saved_name, view) in saved.views() {
        let name = match (&parent, snapshot.by_id(view.id)) {
            (Some(parent), _) => {
                MailboxName::new(&format!("{parent}/{saved_name}")).map_err(account::Refused::from)?
            }
            (None, Some((name, _))) if !options.deleted => name.clone(),
            (None, _) => saved_name.clone(),
        };
        let mut missing = MissingMail {
            saved_name: saved_name.clone(),
            saved: Arc::clone(view),
            local: snapshot.by_name(&name).and_then(|entry| Some(entry.view.as_ref()?.id)),
            name: snapshot.mailboxes.spelling(&name),
            messages: Vec::new(),
            elsewhere: 0,
        };

        for message in view.scan() {
            match state.place_of(message.entry) {
                Some(place) if is_in_place => {
                    missing.elsewhere += u64::from(Some(place.mailbox) != missing.local)
                }
                Some(_) | None => missing.messages.push((message.uid, message.content.id())),
            }
        }
        mailboxes.push(missing);
    }

    let mut unmatched =
        unmatched_entries(state, |entry| !is_in_place || source.state.place_of(entry).is_none());
    for MissingMail { messages, local, .. } in &mut mailboxes {
        if let Some(local) = *local {
            messages.retain(|(_, content)| !unmatched.take(content, Search::In(local)));
        }
    }

    mailboxes.retain(|missing| {
        options.selects(&missing.saved_name) || options.selected_parent(missing.saved_name.as_str()).is_some()
    });
    // The selected mailboxes have the first choice of the remaining messages.
    mailboxes.sort_by_key(|missing| !options.selects(&missing.saved_name));
    if is_in_place {
        for MissingMail { messages, elsewhere, .. } in &mut mailboxes {
            *elsewhere += messages
                .extract_if(.., |(_, content)| unmatched.take(content, Search::Everywhere))
                .count() as u64;
        }
    }
    Ok(mailboxes)
}

fn unmatched_entries(state: &AccountState, counts: impl Fn(EntryId) -> bool) -> Unmatched<ContentId> {
    let mut unmatched = Unmatched::default();
    for (entry, known) in state.entries().filter(|(entry, _)| counts(*entry)) {
        if let Some(place) = state.place_of(entry) {
            unmatched.add(known.header().content, place.mailbox);
        }
    }
    unmatched
}
