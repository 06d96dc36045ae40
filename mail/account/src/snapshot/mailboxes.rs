//! The mailboxes of a [`Snapshot`](super::Snapshot), by name and by id.
//!
//! The maps are persistent: a copy takes constant time, and a change copies only the path to one entry.

use std::ops::Deref;
use std::sync::Arc;

use model::{MailboxId, MailboxName};
use rpds::RedBlackTreeMapSync;

use super::{MailboxEntry, MailboxView};

type ByName = RedBlackTreeMapSync<MailboxName, MailboxEntry>;

/// Reads like a map from names to entries, in the order of the names.
#[derive(Clone, Debug, Default)]
pub struct Mailboxes {
    by_name: ByName,
    by_id: RedBlackTreeMapSync<MailboxId, MailboxName>,
}

/// One mailbox in two snapshots, with its name in each. It is missing from at most one of them.
pub struct MailboxChange<'a> {
    pub old: Option<(&'a MailboxName, &'a Arc<MailboxView>)>,
    pub new: Option<(&'a MailboxName, &'a Arc<MailboxView>)>,
}

impl Mailboxes {
    /// The mailboxes without the implicit parents.
    pub fn views(&self) -> impl Iterator<Item = (&MailboxName, &Arc<MailboxView>)> {
        self.by_name.iter().filter_map(|(name, entry)| Some((name, entry.view.as_ref()?)))
    }

    /// The mailboxes that were deleted, then those that were created, renamed or changed.
    pub fn changes_since<'a>(&'a self, old: &'a Self) -> Vec<MailboxChange<'a>> {
        let mut changes = Vec::new();
        let mut before = old.views().peekable();
        if !self.by_id.ptr_eq(&old.by_id) {
            changes.extend(
                old.views()
                    .filter(|(_, view)| !self.by_id.contains_key(&view.id))
                    .map(|old| MailboxChange { old: Some(old), new: None }),
            );
        }

        for (name, view) in self.views() {
            while before.next_if(|(earlier, _)| *earlier < name).is_some() {}
            if before.next_if(|(same, was)| Arc::ptr_eq(was, view) && *same == name).is_none() {
                let old = old.by_id(view.id).and_then(|(name, entry)| Some((name, entry.view.as_ref()?)));
                changes.push(MailboxChange { old, new: Some((name, view)) });
            }
        }
        changes
    }

    pub fn len(&self) -> usize {
        self.by_name.size()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn by_id(&self, id: MailboxId) -> Option<(&MailboxName, &MailboxEntry)> {
        self.by_name.get_key_value(self.by_id.get(&id)?)
    }

    /// The name as the account spells it.
    pub fn spelling(&self, name: &MailboxName) -> MailboxName {
        name.spelling_in(&|name| self.by_name.contains_key(name), &|| self.by_name.keys())
    }

    pub fn has_children(&self, name: &MailboxName) -> bool {
        let mut later = self.by_name.range(name.first_below()..);
        later.next().is_some_and(|(other, _)| other.is_below(name))
    }

    /// Replaces the entry of a name, or removes it.
    pub(crate) fn set(&mut self, name: MailboxName, entry: Option<MailboxEntry>) {
        let id_of = |entry: &MailboxEntry| entry.view.as_ref().map(|view| view.id);
        let old = self.by_name.get(&name).and_then(id_of);
        let new = entry.as_ref().and_then(id_of);
        if old != new {
            // A renamed mailbox may be set under its new name first.
            if let Some(old) = old.filter(|old| self.by_id.get(old) == Some(&name)) {
                self.by_id.remove_mut(&old);
            }
            if let Some(new) = new {
                self.by_id.insert_mut(new, name.clone());
            }
        }

        match entry {
            Some(entry) => self.by_name.insert_mut(name, entry),
            None => _ = self.by_name.remove_mut(&name),
        }
    }
}

impl Deref for Mailboxes {
    type Target = ByName;

    fn deref(&self) -> &ByName {
        &self.by_name
    }
}

impl<'a> IntoIterator for &'a Mailboxes {
    type Item = (&'a MailboxName, &'a MailboxEntry);
    type IntoIter = <&'a ByName as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.by_name.iter()
    }
}

impl FromIterator<(MailboxName, MailboxEntry)> for Mailboxes {
    fn from_iter<I: IntoIterator<Item = (MailboxName, MailboxEntry)>>(entries: I) -> Self {
        let mut mailboxes = Self::default();
        for (name, entry) in entries {
            mailboxes.set(name, Some(entry));
        }
        mailboxes
    }
}
