//! Finds the mailboxes and messages of a backup that an account lacks. It compares ids, and reads no mail.
//!
//! A message is looked for by its entry, then by its content in its own mailbox, and last by its content anywhere.
//! Below `--into`, only the second counts.
//!
//! Invariant: a local message stands for at most one of the backup, so a removed copy is missing even if another remains.

use std::collections::HashMap;
use std::sync::Arc;

use account::{MailboxView, Snapshot};
use model::{AccountState, ContentId, EntryId, MailboxId, MailboxName, Uid, wildcard};

use super::RestoreOptions;
use super::source::Source;
use crate::admin::{AdminError, ErrorKind};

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
        self.mailbox.is_empty() || self.mailbox.iter().any(|pattern| matches(pattern, name))
    }
}

fn matches(pattern: &str, name: &MailboxName) -> bool {
    wildcard::matches(pattern, name.as_str()) || MailboxName::new(pattern).is_ok_and(|named| named == *name)
}

pub(super) fn find(
    source: &Source,
    state: &AccountState,
    snapshot: &Snapshot,
    options: &RestoreOptions,
) -> Result<Vec<MissingMail>, AdminError> {
    let saved = &source.snapshot.mailboxes;
    if !options.mailbox.is_empty() && !saved.views().any(|(name, _)| options.selects(name)) {
        let message = format!("the backup has no mailbox {}", options.mailbox.join(" or "));
        return Err(AdminError::new(ErrorKind::NotFound, message));
    }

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

    let mut unmatched = Unmatched::of(state, |entry| !is_in_place || source.state.place_of(entry).is_none());
    for MissingMail { messages, local, .. } in &mut mailboxes {
        messages.retain(|(_, content)| !unmatched.take(content, |mailbox| Some(mailbox) == *local));
    }

    mailboxes.retain(|missing| options.selects(&missing.saved_name));
    if is_in_place {
        for MissingMail { messages, elsewhere, .. } in &mut mailboxes {
            *elsewhere +=
                messages.extract_if(.., |(_, content)| unmatched.take(content, |_| true)).count() as u64;
        }
    }
    Ok(mailboxes)
}

/// The mailboxes of the local messages that stand for none of the backup yet.
struct Unmatched(HashMap<ContentId, Vec<MailboxId>>);

impl Unmatched {
    fn of(state: &AccountState, counts: impl Fn(EntryId) -> bool) -> Self {
        let mut holders: HashMap<_, Vec<_>> = HashMap::new();
        for (entry, known) in state.entries().filter(|(entry, _)| counts(*entry)) {
            if let Some(place) = state.place_of(entry) {
                holders.entry(known.header().content).or_default().push(place.mailbox);
            }
        }
        Self(holders)
    }

    fn take(&mut self, content: &ContentId, is_searched: impl Fn(MailboxId) -> bool) -> bool {
        let Some(holders) = self.0.get_mut(content) else { return false };
        let Some(at) = holders.iter().position(|mailbox| is_searched(*mailbox)) else { return false };
        holders.swap_remove(at);
        true
    }
}

/// The patterns of `--mailbox` that select nothing.
pub(super) fn unused_patterns<'a>(saved: &Snapshot, options: &'a RestoreOptions) -> Vec<&'a String> {
    options
        .mailbox
        .iter()
        .filter(|pattern| !saved.mailboxes.views().any(|(name, _)| matches(pattern, name)))
        .collect()
}
