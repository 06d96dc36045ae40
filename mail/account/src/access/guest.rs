//! A user who accesses another account, and what that user sees of it.
//!
//! Invariants:
//! - A protocol works on filtered snapshots, so no command can reveal data that the guest may not see. If access to a
//!   mailbox is revoked, the mailbox appears deleted.
//! - Mailbox names are those that the guest's client uses, from `root` down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::name::SEPARATOR;
use model::rights::{AccessList, AclPrincipal, Right, Rights};
use model::{MailboxId, MailboxName};

use super::{InboxName, SeenFlag, SharedAccount, Sharing};
use crate::snapshot::metadata::Metadata;
use crate::snapshot::{MailboxEntry, MailboxView, Snapshot};

/// Why a guest accesses the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Client,
    /// A client that cannot name a mailbox unless it is listed, so reading needs the lookup right too.
    Browsing,
    /// The guest's Sieve script files a message, for which the post right is enough.
    Delivery,
}

pub struct Guest {
    pub(super) who: AclPrincipal,
    pub(super) purpose: Purpose,
    /// The name of the account's user.
    owner: Arc<str>,
    /// The prefix under which the guest sees this account's mailboxes, such as `shared/bob@example.org`.
    root: MailboxName,
    inbox: InboxName,
    pub(super) seen: SeenFlag,
    /// The rights that every user has, if this is a public namespace.
    pub(super) public_rights: Option<Rights>,
    /// Number of this account's subscriptions that name the guest's mailboxes.
    pub(super) announced: usize,
    subscribed: Arc<BTreeSet<MailboxName>>,
    /// Every mailbox by its name in the account, with the guest's rights on it, which are usually empty.
    known: BTreeMap<MailboxName, (MailboxId, Rights)>,
}

impl Guest {
    /// `subscribed` are the guest's subscriptions from `root` down. Call [`Self::restrict`] before any other method.
    pub fn new(
        sharing: &Sharing,
        who: AclPrincipal,
        purpose: Purpose,
        owner: &str,
        root: MailboxName,
        subscribed: BTreeSet<MailboxName>,
    ) -> Self {
        let namespace = sharing.namespace_of(owner);
        Self {
            who: who.visiting(owner),
            purpose,
            owner: owner.into(),
            root,
            inbox: namespace.map_or(sharing.inbox, |_| InboxName::Root),
            seen: namespace.map_or(sharing.seen, |namespace| namespace.seen),
            public_rights: namespace.map(|namespace| namespace.rights),
            announced: 0,
            subscribed: Arc::new(subscribed),
            known: BTreeMap::new(),
        }
    }

    /// Canonical name of the guest.
    pub fn user(&self) -> &str {
        &self.who.user
    }

    /// Whether the name is `root` or below it.
    pub fn contains(&self, name: &MailboxName) -> bool {
        name.is_below(&self.root) || *name == self.root
    }

    /// This account as the guest addresses it.
    pub fn host(&self) -> SharedAccount {
        SharedAccount { user: Arc::clone(&self.owner), root: Some(self.root.clone()) }
    }

    pub fn rights(&self, snapshot: &Snapshot, mailbox: MailboxId) -> Rights {
        rights_of(&self.who, snapshot, mailbox, self.public_rights)
    }

    /// Builds the snapshot that the guest may see, and refreshes the cached rights.
    pub fn restrict(&mut self, whole: &Snapshot) -> Arc<Snapshot> {
        let mut mailboxes: BTreeMap<MailboxName, MailboxEntry> = BTreeMap::new();
        let mut metadata = Vec::new();
        self.known.clear();

        for (local, view) in whole.mailboxes.views() {
            let rights = self.rights(whole, view.id);
            self.known.insert(local.clone(), (view.id, rights));
            let readable = rights.contains(Right::Read);
            let is_known = rights.contains(Right::Lookup) || (readable && self.purpose != Purpose::Browsing);
            if !is_known || self.is_bare_prefix(local, view) {
                continue;
            }
            let Some(name) = self.shown_name(local) else { continue };

            let parents = std::iter::successors(name.parent(), MailboxName::parent);
            for parent in parents.take_while(|parent| self.contains(parent)) {
                mailboxes.entry(parent).or_insert(MailboxEntry { view: None, special_use: None });
            }
            if readable {
                let values = whole.metadata.values(Some(view.id));
                let shared = values.filter(|(key, _)| key.is_shared());
                metadata.extend(shared.map(|(key, value)| (Some(view.id), key.clone(), Arc::clone(value))));
            }

            // Special use applies only to the mailbox's owner.
            let entry =
                MailboxEntry { view: readable.then(|| self.own_view(whole, view)), special_use: None };
            mailboxes.insert(name, entry);
        }

        let mut metadata: Metadata = metadata.into_iter().collect();
        metadata.thread_rule = whole.metadata.thread_rule;

        self.announced = whole.subscriptions.iter().filter(|name| self.is_guest_mailbox(name)).count();
        Arc::new(Snapshot {
            epoch: whole.epoch,
            lsn: whole.lsn,
            mailboxes: mailboxes.into_iter().collect(),
            subscriptions: Arc::clone(&self.subscribed),
            metadata: Arc::new(metadata),
            access: Arc::clone(&whole.access),
            last_own: whole.last_own,
            unadopted: whole.unadopted.clone(),
            ..Snapshot::blank(whole.account)
        })
    }

    /// The INBOX of a public namespace only holds the ACL of the top level, unless another server put mail there.
    /// UIDNEXT does not tell, because a restore raises it.
    fn is_bare_prefix(&self, local: &MailboxName, view: &MailboxView) -> bool {
        let had_mail = !view.is_empty() || view.vanished.chunks.iter().any(|chunk| !chunk.is_empty());
        self.public_rights.is_some() && local.is_inbox() && !had_mail
    }

    fn own_view(&self, whole: &Snapshot, view: &Arc<MailboxView>) -> Arc<MailboxView> {
        match self.seen {
            SeenFlag::Shared => Arc::clone(view),
            SeenFlag::Private => Arc::new(view.for_reader(whole.private_seen.of(view.id, &self.who.user))),
        }
    }

    /// Whether the name denotes one of the guest's mailboxes in this account's shared namespace.
    pub(super) fn is_guest_mailbox(&self, name: &MailboxName) -> bool {
        let prefix = self.root.parent();
        let rest =
            prefix.and_then(|prefix| name.as_str().strip_prefix(prefix.as_str())?.strip_prefix(SEPARATOR));
        let below = rest.and_then(|rest| rest.strip_prefix(&self.who.user));
        below.is_some_and(|below| {
            below.starts_with(SEPARATOR) || (below.is_empty() && self.inbox == InboxName::Root)
        })
    }

    /// The name under which the guest sees a mailbox of the account.
    pub fn shown_name(&self, local: &MailboxName) -> Option<MailboxName> {
        self.inbox.below(&self.root, local)
    }

    /// The mailbox's name within the account.
    pub fn local_name(&self, name: &MailboxName) -> Option<MailboxName> {
        if *name == self.root {
            return (self.inbox == InboxName::Root).then(MailboxName::inbox);
        }
        MailboxName::new(name.as_str().strip_prefix(self.root.as_str())?.strip_prefix(SEPARATOR)?).ok()
    }

    /// Returns the mailbox's ID and the guest's rights, if the guest has any.
    pub fn lookup(&self, name: &MailboxName) -> Option<(MailboxId, Rights)> {
        self.lookup_local(&self.local_name(name)?).filter(|(_, rights)| !rights.is_empty())
    }

    /// Rights are checked on the mailbox that the account will use for this spelling.
    pub(super) fn lookup_local(&self, local: &MailboxName) -> Option<(MailboxId, Rights)> {
        let spelled = local.spelling_in(&|name| self.known.contains_key(name), &|| self.known.keys());
        self.known.get(&spelled).copied()
    }
}

/// A user's rights on another account's mailbox. `public_rights` are those that a public namespace gives every user.
pub fn rights_of(
    who: &AclPrincipal,
    snapshot: &Snapshot,
    mailbox: MailboxId,
    public_rights: Option<Rights>,
) -> Rights {
    let list = snapshot.access.get(mailbox);
    let Some(common) = public_rights.filter(|rights| !rights.is_empty()) else {
        return list.map_or(Rights::NONE, |list| list.rights_of(who));
    };

    // Negative entries apply to these rights too.
    let entries = list.into_iter().flat_map(AccessList::iter).chain([("anyone", common)]);
    let list: AccessList = entries.map(|(identifier, rights)| (identifier, rights.to_string())).collect();
    list.rights_of(who)
}
