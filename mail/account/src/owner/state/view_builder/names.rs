//! The mailbox tree of an account, indexed by name and by id, and updated one mailbox at a time.
//!
//! [`view::mailboxes`] defines the names, and walks all mailboxes to find them. Usually each mailbox simply has the name that it
//! claims, and a change affects only its subtree and its ancestors. Concurrent changes at two sites can make names clash or
//! parents form a cycle. While that lasts, every change computes all names again.
//!
//! Invariants
//! - After [`MailboxIndex::update`], the index equals [`view::mailboxes`].

use std::collections::{BTreeMap, BTreeSet};

use model::name::{NAME_LEVELS_MAX, SEPARATOR};
use model::state::Mailbox;
use model::{AccountState, MailboxId, MailboxName, SpecialUse, view};

/// An entry in the mailbox hierarchy, as LIST shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NamedMailbox {
    pub(crate) id: MailboxId,
    /// False if the name is only a parent of other mailboxes.
    pub(crate) exists: bool,
    pub(crate) special_use: Option<SpecialUse>,
}

pub(crate) struct MailboxIndex {
    inbox: MailboxId,
    by_name: BTreeMap<MailboxName, NamedMailbox>,
    by_id: BTreeMap<MailboxId, MailboxName>,
    /// The number of names whose mailbox exists.
    existing: usize,
    /// True if every mailbox has the name that it claims.
    is_regular: bool,
    /// Mailboxes that records have changed since the last update.
    stale: BTreeSet<MailboxId>,
    /// Names that were added, removed or changed since the last snapshot.
    pub(super) changed: BTreeSet<MailboxName>,
    /// Mailboxes whose name may have changed since the store's directories were last updated.
    pub(super) moved: BTreeSet<MailboxId>,
}

impl MailboxIndex {
    pub(super) fn new(inbox: MailboxId) -> Self {
        Self {
            inbox,
            by_name: BTreeMap::default(),
            by_id: BTreeMap::default(),
            existing: 0,
            is_regular: false,
            stale: [inbox].into(),
            changed: BTreeSet::default(),
            moved: BTreeSet::default(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MailboxName, &NamedMailbox)> {
        self.by_name.iter()
    }

    pub(crate) fn get(&self, name: &MailboxName) -> Option<NamedMailbox> {
        self.by_name.get(name).copied()
    }

    /// The name as the account spells it.
    pub(crate) fn spelling(&self, name: &MailboxName) -> MailboxName {
        name.spelling_in(&|name| self.by_name.contains_key(name), &|| self.by_name.keys())
    }

    /// The name of a mailbox that exists.
    pub(crate) fn name_of(&self, id: MailboxId) -> Option<&MailboxName> {
        self.by_id.get(&id).filter(|name| self.get(name).is_some_and(|named| named.exists))
    }

    /// The number of mailboxes that exist.
    pub(crate) fn existing(&self) -> usize {
        self.existing
    }

    /// The names below this one, at any depth.
    pub(crate) fn below(&self, name: &MailboxName) -> impl Iterator<Item = &MailboxName> {
        let later = self.by_name.range(name.first_below()..);
        later.map(|(other, _)| other).take_while(move |other| other.is_below(name))
    }

    pub(super) fn invalidate(&mut self, ids: &[MailboxId]) {
        self.stale.extend(ids);
    }

    pub(super) fn update(&mut self, state: &AccountState) {
        if self.stale.is_empty() {
            return;
        }

        let stale = std::mem::take(&mut self.stale);
        if !(self.is_regular && self.update_some(state, stale)) {
            self.clear();
            self.is_regular = self.add_all(state, state.mailboxes().map(|(id, _)| id).chain([self.inbox]));
        }
        if !self.is_regular {
            self.clear();
            for (name, named) in from_view(state) {
                self.insert(name, named);
            }
        }

        #[cfg(test)]
        if self.by_name.len() < super::CHECKED_MAILBOXES_MAX {
            assert_eq!(self.by_name, from_view(state).collect());
        }
    }

    /// Returns false if some mailbox cannot have the name that it claims.
    fn update_some(&mut self, state: &AccountState, stale: BTreeSet<MailboxId>) -> bool {
        let mut unplaced = Vec::new();
        for id in stale {
            match self.by_id.get(&id).cloned() {
                Some(name) if self.is_in_place(state, id, &name) => {
                    self.insert(name, self.describe(state, id))
                }
                Some(name) => unplaced.extend(self.remove_subtree(state, name)),
                None => unplaced.push(id),
            }
        }
        self.add_all(state, unplaced.into_iter())
    }

    fn is_in_place(&self, state: &AccountState, id: MailboxId, name: &MailboxName) -> bool {
        self.is_selectable(state, id) && self.claimed_name(state, id).as_ref() == Some(name)
    }

    /// Also removes the ancestors that were shown only for this name. Returns the mailboxes of the subtree.
    fn remove_subtree(&mut self, state: &AccountState, name: MailboxName) -> Vec<MailboxId> {
        let subtree: Vec<_> = self.below(&name).chain([&name]).cloned().collect();
        let removed = subtree.iter().filter_map(|name| self.remove(name)).collect();
        for parent in std::iter::successors(name.parent(), MailboxName::parent) {
            let is_selectable = self.get(&parent).is_some_and(|named| self.is_selectable(state, named.id));
            if is_selectable || self.below(&parent).next().is_some() {
                break;
            }
            self.remove(&parent);
        }
        removed
    }

    /// Returns false if one of them cannot have the name that it claims.
    fn add_all(&mut self, state: &AccountState, mut ids: impl Iterator<Item = MailboxId>) -> bool {
        ids.all(|id| !self.is_selectable(state, id) || self.add(state, id, NAME_LEVELS_MAX).is_some())
    }

    /// Adds a mailbox and its ancestors. `levels` bounds the recursion, because parents can form a cycle.
    fn add(&mut self, state: &AccountState, id: MailboxId, levels: usize) -> Option<()> {
        if self.by_id.contains_key(&id) {
            return Some(());
        }
        let parent = state.mailbox(id).and_then(Mailbox::name).and_then(|claim| claim.path.parent);
        if id != self.inbox
            && let Some(parent) = parent
        {
            self.add(state, parent, levels.checked_sub(1)?)?;
        }
        let name = self.claimed_name(state, id).filter(|name| !self.by_name.contains_key(name))?;
        self.insert(name, self.describe(state, id));
        Some(())
    }

    /// The parent's indexed name followed by the claimed level, if that is a valid name.
    fn claimed_name(&self, state: &AccountState, id: MailboxId) -> Option<MailboxName> {
        if id == self.inbox {
            return Some(MailboxName::inbox());
        }
        let path = &state.mailbox(id)?.name()?.path;
        let name = match path.parent {
            _ if path.level.contains(SEPARATOR) => return None,
            Some(parent) => format!("{}{SEPARATOR}{}", self.by_id.get(&parent)?, path.level),
            None => path.level.clone(),
        };
        MailboxName::new(&name).ok()
    }

    /// Whether a mailbox is shown for its own sake, and not only as a parent (V4).
    fn is_selectable(&self, state: &AccountState, id: MailboxId) -> bool {
        id == self.inbox
            || state.mailbox(id).is_some_and(|mailbox| mailbox.is_live() || state.has_entries(id))
    }

    fn describe(&self, state: &AccountState, id: MailboxId) -> NamedMailbox {
        let mailbox = if self.is_selectable(state, id) { state.mailbox(id) } else { None };
        let exists = mailbox.and_then(Mailbox::uid_validity).is_some();
        NamedMailbox { id, exists, special_use: mailbox.and_then(Mailbox::special_use) }
    }

    fn insert(&mut self, name: MailboxName, named: NamedMailbox) {
        self.remove(&name);
        self.existing += usize::from(named.exists);
        self.changed.insert(name.clone());
        self.moved.insert(named.id);
        self.by_id.insert(named.id, name.clone());
        self.by_name.insert(name, named);
    }

    fn remove(&mut self, name: &MailboxName) -> Option<MailboxId> {
        let named = self.by_name.remove(name)?;
        self.existing -= usize::from(named.exists);
        self.changed.insert(name.clone());
        self.moved.insert(named.id);
        self.by_id.remove(&named.id);
        Some(named.id)
    }

    fn clear(&mut self) {
        self.changed.extend(std::mem::take(&mut self.by_name).into_keys());
        self.moved.extend(std::mem::take(&mut self.by_id).into_keys());
        self.existing = 0;
    }
}

fn from_view(state: &AccountState) -> impl Iterator<Item = (MailboxName, NamedMailbox)> {
    view::mailboxes(state).into_iter().map(|shown| {
        let exists = shown.selectable && shown.uid_validity.is_some();
        (shown.name, NamedMailbox { id: shown.id, exists, special_use: shown.special_use })
    })
}
