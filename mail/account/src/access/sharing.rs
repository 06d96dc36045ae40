//! The namespaces under which users see other accounts (RFC 2342).

use std::sync::Arc;

use model::MailboxName;
use model::name::SEPARATOR;
use model::rights::Rights;

use crate::snapshot::Snapshot;

/// The site's settings for shared and public mailboxes.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    /// The parent of all other users' mailboxes, such as `shared`. `None` if users cannot share.
    pub prefix: Option<MailboxName>,
    /// Accounts that every user's LIST queries.
    pub public: Vec<String>,
    pub seen: SeenFlag,
    pub inbox: InboxName,
    pub namespaces: Vec<PublicNamespace>,
}

/// Whose `\Seen` a guest reads and changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SeenFlag {
    /// That of the message, which is also the owner's.
    #[default]
    Shared,
    /// The guest's own ([`crate::snapshot::private_seen`]).
    Private,
}

/// The name of another account's INBOX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InboxName {
    /// `shared/OWNER/INBOX`
    #[default]
    Explicit,
    /// `shared/OWNER`
    Root,
}

/// Mailboxes that belong to no user. They are stored in an account of their own.
#[derive(Clone, Debug)]
pub struct PublicNamespace {
    pub prefix: MailboxName,
    /// The name of that account.
    pub user: Arc<str>,
    /// The rights that every user has on all its mailboxes.
    pub rights: Rights,
    pub seen: SeenFlag,
}

/// An account as another user addresses it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedAccount {
    pub user: Arc<str>,
    /// The prefix of the account's mailboxes. `None` for a guest's own account, whose names have no prefix.
    pub root: Option<MailboxName>,
}

impl SharedAccount {
    /// Whether the name is this account's prefix or below it.
    pub fn contains(&self, name: &MailboxName) -> bool {
        self.root.as_ref().is_some_and(|root| name == root || name.is_below(root))
    }
}

impl PublicNamespace {
    pub fn account(&self) -> SharedAccount {
        SharedAccount { user: Arc::clone(&self.user), root: Some(self.prefix.clone()) }
    }
}

impl Sharing {
    /// The account that a name leads to, unless that is the user's own.
    pub fn account_of(&self, name: &MailboxName) -> Option<SharedAccount> {
        let mut public = self.namespaces.iter().map(PublicNamespace::account);
        public.find(|account| account.contains(name)).or_else(|| {
            let prefix = self.prefix.as_ref().filter(|prefix| name.is_below(prefix))?;
            let mut levels = std::iter::successors(Some(name.clone()), MailboxName::parent);
            let root = levels.find(|level| level.parent().as_ref() == Some(prefix))?;
            Some(SharedAccount { user: root.leaf().into(), root: Some(root) })
        })
    }

    /// Like [`Self::account_of`], for the user of `own`. A personal mailbox with the name of a prefix takes precedence.
    pub fn account_for(&self, own: &Snapshot, name: &MailboxName) -> Option<SharedAccount> {
        let account = self.account_of(name)?;
        let prefix = MailboxName::new(name.levels().next()?).ok()?;
        own.by_name(&prefix).is_none().then_some(account)
    }

    /// The usual name of another user's INBOX, if `name` is its other one. Dovecot takes both, and stores the long one.
    pub fn short_inbox_name(&self, name: &MailboxName) -> Option<MailboxName> {
        let root = name.parent().filter(|_| self.inbox == InboxName::Root && name.leaf() == "INBOX")?;
        (root.parent().is_some() && root.parent() == self.prefix).then_some(root)
    }

    /// Whether a personal mailbox of this name would hide those of other accounts.
    pub fn reserves(&self, name: &MailboxName) -> bool {
        self.prefix.as_ref() == Some(name) || self.account_of(name).is_some()
    }

    /// The public namespace that is stored in this account.
    pub fn namespace_of(&self, user: &str) -> Option<&PublicNamespace> {
        self.namespaces.iter().find(|namespace| *namespace.user == *user)
    }

    /// The prefix under which others see a user's mailboxes. `None` for the account of a public namespace.
    pub fn root_of(&self, user: &str) -> Option<MailboxName> {
        let prefix = self.prefix.as_ref().filter(|_| self.namespace_of(user).is_none())?;
        MailboxName::new(&format!("{prefix}{SEPARATOR}{user}")).ok()
    }
}

impl InboxName {
    /// The name under which a guest sees a mailbox of the account at `root`. `None` if that is too long.
    pub fn below(self, root: &MailboxName, mailbox: &MailboxName) -> Option<MailboxName> {
        if self == Self::Root && mailbox.is_inbox() {
            return Some(root.clone());
        }
        MailboxName::new(&format!("{root}{SEPARATOR}{mailbox}")).ok()
    }
}
