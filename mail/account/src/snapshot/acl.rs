//! The access control lists of an account's mailboxes, as readers see them (RFC 4314).

use std::collections::{BTreeMap, BTreeSet};

use model::rights::{AccessList, AclPrincipal, Right};
use model::{AccountState, MailboxId};
use rpds::RedBlackTreeMapSync;

use crate::snapshot::user_history::{UserHistory, shown_identifier};

/// A mailbox's ACL under its users' present names. A user who has entries under several names gets their union.
pub(crate) fn shown_list(state: &AccountState, users: &dyn UserHistory, mailbox: MailboxId) -> AccessList {
    let mut shown: BTreeMap<String, String> = BTreeMap::new();
    for (stored, letters) in state.mailbox(mailbox).into_iter().flat_map(|known| known.acl()) {
        if let Some(identifier) = shown_identifier(users, stored) {
            shown.entry(identifier).or_default().push_str(&letters);
        }
    }
    shown.iter().map(|(identifier, letters)| (identifier.as_str(), letters.clone())).collect()
}

/// A snapshot of the ACLs of all mailboxes that have one.
#[derive(Clone, Debug, Default)]
pub struct AccessLists(RedBlackTreeMapSync<MailboxId, AccessList>);

impl AccessLists {
    /// Reloads one mailbox's ACL from the state.
    pub(crate) fn update(&mut self, state: &AccountState, users: &dyn UserHistory, mailbox: MailboxId) {
        let list = shown_list(state, users, mailbox);
        if list.is_empty() {
            self.0.remove_mut(&mailbox);
        } else {
            self.0.insert_mut(mailbox, list);
        }
    }

    /// Returns `None` if the mailbox has no ACL, so that only the account's user has access.
    pub fn get(&self, mailbox: MailboxId) -> Option<&AccessList> {
        self.0.get(&mailbox)
    }

    /// The identifiers that have the lookup right on some mailbox, unless a negative entry takes it away.
    pub fn grantees(&self) -> BTreeSet<&str> {
        let entries = self.0.values().flat_map(AccessList::iter);
        let listing = entries
            .filter(|(identifier, rights)| !identifier.starts_with('-') && rights.contains(Right::Lookup));
        listing.map(|(identifier, _)| identifier).collect()
    }

    /// Whether the user has the lookup right on the mailbox, ignoring groups.
    pub fn is_visible_to(&self, mailbox: MailboxId, user: &str) -> bool {
        let who = AclPrincipal { user: user.to_owned(), groups: Vec::new() };
        self.get(mailbox).is_some_and(|list| list.rights_of(&who).contains(Right::Lookup))
    }
}

impl FromIterator<(MailboxId, AccessList)> for AccessLists {
    fn from_iter<I: IntoIterator<Item = (MailboxId, AccessList)>>(lists: I) -> Self {
        Self(lists.into_iter().filter(|(_, list)| !list.is_empty()).collect())
    }
}
