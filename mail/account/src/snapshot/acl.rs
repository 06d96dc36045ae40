//! The access control lists of an account's mailboxes, as readers see them (RFC 4314).

use model::rights::{AccessList, AclPrincipal, Right};
use model::{AccountState, MailboxId};
use rpds::RedBlackTreeMapSync;

/// A snapshot of the ACLs of all mailboxes that have one.
#[derive(Clone, Debug, Default)]
pub struct AccessLists(RedBlackTreeMapSync<MailboxId, AccessList>);

impl AccessLists {
    /// Reloads one mailbox's ACL from the state.
    pub(crate) fn update(&mut self, state: &AccountState, mailbox: MailboxId) {
        let list: AccessList = state.mailbox(mailbox).into_iter().flat_map(|known| known.acl()).collect();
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
