//! Who may do what in the mailboxes of an account (RFC 4314): the lists that its owner, and whoever he lets, write.
//!
//! Invariants
//! - A list belongs to a mailbox, whatever that is called; one that is made below another begins with that one's list.
//! - What two sites grant one name at the same time grants him no more than each of them did (row 33; `model::state`).
//! - Who asks is not looked at here: a session has done that (`session::imap::access`).

use std::collections::BTreeMap;

pub use model::rights::Change;
use model::rights::{AccessList, Right, Rights, Who};
use model::{AccountState, MailboxId, MailboxName, Op, Stamp};
use rpds::RedBlackTreeMapSync;
use store::dovecot::FormerAccess;

use crate::door::{Refused, Reply};
use crate::owner::Owner;
use crate::setup::Now;

/// Names in one mailbox's list. Who has more people than that has groups.
pub const IDENTIFIERS_MAX: usize = 1000;
/// Of one name.
pub const IDENTIFIER_BYTES_MAX: usize = 256;

/// A change of one name's rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// A user, `anyone`, `$group`; with `-` before it, of what is taken away.
    pub identifier: String,
    pub change: Change,
    pub rights: Rights,
}

/// Why a list was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantRefused {
    #[error(
        "{0:?} cannot stand in an access list: a name has 1 to {IDENTIFIER_BYTES_MAX} octets and no control characters"
    )]
    BadIdentifier(String),
    #[error("a mailbox has at most {IDENTIFIERS_MAX} names in its access list")]
    TooMany,
}

/// The lists of all mailboxes that have one, at one moment.
#[derive(Clone, Debug, Default)]
pub struct AccessLists(RedBlackTreeMapSync<MailboxId, AccessList>);

impl AccessLists {
    /// Reads the list of one mailbox again.
    pub(crate) fn update(&mut self, state: &AccountState, mailbox: MailboxId) {
        let list: AccessList = state.mailbox(mailbox).into_iter().flat_map(|known| known.acl()).collect();
        if list.is_empty() {
            self.0.remove_mut(&mailbox);
        } else {
            self.0.insert_mut(mailbox, list);
        }
    }

    /// `None`: the owner alone may do anything.
    pub fn get(&self, mailbox: MailboxId) -> Option<&AccessList> {
        self.0.get(&mailbox)
    }

    /// Whether a user who is in no group sees that there is such a mailbox.
    pub fn shows(&self, mailbox: MailboxId, user: &str) -> bool {
        let who = Who { user: user.to_owned(), groups: Vec::new() };
        self.get(mailbox).is_some_and(|list| list.rights_of(&who).contains(Right::Lookup))
    }
}

impl FromIterator<(MailboxId, AccessList)> for AccessLists {
    fn from_iter<I: IntoIterator<Item = (MailboxId, AccessList)>>(lists: I) -> Self {
        Self(lists.into_iter().filter(|(_, list)| !list.is_empty()).collect())
    }
}

impl Owner {
    /// All of it, or nothing.
    pub(crate) fn grant(&mut self, now: Now, name: &MailboxName, grants: &[Grant]) -> Result<Reply, Refused> {
        let mailbox = self.existing(name)?;
        // Whoever only wants to see what others did.
        if grants.is_empty() {
            return Ok(Reply::Done);
        }
        let mut known = self.granted(mailbox);
        let mut changed = BTreeMap::new();
        for Grant { identifier, change, rights } in grants {
            if !is_identifier(identifier) {
                return Err(Refused::Access(GrantRefused::BadIdentifier(identifier.clone())));
            }
            let before = known.get(identifier).copied().unwrap_or_default();
            let after = match change {
                Change::Replace => *rights,
                Change::Add => before | *rights,
                Change::Remove => before.without(*rights),
            };
            known.insert(identifier.clone(), after);
            changed.insert(identifier, after);
        }
        let grows = changed.values().any(|rights| !rights.is_empty());
        if grows && known.values().filter(|rights| !rights.is_empty()).count() > IDENTIFIERS_MAX {
            return Err(Refused::Access(GrantRefused::TooMany));
        }
        let stamp = self.stamp(now);
        for (identifier, rights) in changed {
            self.issue_rights(stamp, mailbox, identifier, rights);
        }
        Ok(Reply::Done)
    }

    /// A new mailbox is open to whom the one above it is: who shares a project shares what is filed below it.
    pub(crate) fn inherit_access(&mut self, stamp: Stamp, mailbox: MailboxId, name: &MailboxName) {
        let mut parents = std::iter::successors(name.parent(), MailboxName::parent);
        // What is only a name has no list of its own.
        let parent = parents.find_map(|parent| {
            self.image.building.named(&self.image.state, &parent).filter(|named| named.exists)
        });
        let Some(parent) = parent else { return };
        for (identifier, rights) in self.granted(parent.id) {
            self.issue_rights(stamp, mailbox, &identifier, rights);
        }
    }

    /// Whom another server let in.
    pub(crate) fn adopt_access(&mut self, now: Now, mailbox: MailboxId, former: &FormerAccess) {
        for damage in &former.damage {
            let (file, wrong) = damage.split_once(": ").unwrap_or(("", damage));
            self.left_out(file.as_ref(), wrong, "the rights that this list gave");
        }
        let list = former.list(&self.setup.user).into_iter();
        let list: Vec<_> = list.map(|(name, rights)| (name.to_string(), rights)).collect();
        let bad = list.iter().find(|(identifier, _)| !is_identifier(identifier));
        let bad = bad.map(|(identifier, _)| GrantRefused::BadIdentifier(identifier.clone()));
        // What is left out could be what takes rights away.
        if let Some(why) = bad.or_else(|| (list.len() > IDENTIFIERS_MAX).then_some(GrantRefused::TooMany)) {
            let (home, wrong) =
                (self.setup.home.clone(), format!("the access list of {}: {why}", self.called(mailbox)));
            return self.left_out(home.home(), wrong, "the rights that this list gave");
        }
        let stamp = self.stamp(now);
        for (identifier, rights) in list {
            self.issue_rights(stamp, mailbox, &identifier, rights);
        }
    }

    /// Whoever makes a mailbox of this name again decides anew who may see it.
    pub(crate) fn remove_access(&mut self, stamp: Stamp, mailbox: MailboxId) {
        for identifier in self.granted(mailbox).into_keys() {
            self.issue_rights(stamp, mailbox, &identifier, Rights::NONE);
        }
    }

    fn granted(&self, mailbox: MailboxId) -> BTreeMap<String, Rights> {
        let known = self.image.state.mailbox(mailbox);
        let list: AccessList = known.into_iter().flat_map(|known| known.acl()).collect();
        list.iter().map(|(identifier, rights)| (identifier.to_owned(), rights)).collect()
    }

    fn issue_rights(&mut self, stamp: Stamp, mailbox: MailboxId, identifier: &str, rights: Rights) {
        let known = self.image.state.mailbox(mailbox);
        let observed = known.map_or_else(Vec::new, |known| known.acl_observed(identifier));
        // What is not there leaves no trace of having been removed.
        if rights.is_empty() && observed.is_empty() {
            return;
        }
        let rights = (!rights.is_empty()).then(|| rights.to_string());
        self.issue(stamp, Op::Acl { mailbox, identifier: identifier.to_owned(), rights, observed });
    }
}

fn is_identifier(identifier: &str) -> bool {
    let name = identifier.strip_prefix('-').unwrap_or(identifier);
    !name.is_empty() && identifier.len() <= IDENTIFIER_BYTES_MAX && !name.chars().any(char::is_control)
}
