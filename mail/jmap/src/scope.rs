//! What one user may see of an account at one moment.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::access::Guest;
use account::snapshot::change_log::{ChangeLog, Row, Subject, TreeNode};
use account::{MailboxView, Snapshot};
use model::rights::{Right, Rights};
use model::{MailboxId, MailboxName};

use crate::{Error, ErrorKind, Result};

pub(crate) struct Scope {
    pub(crate) whole: Arc<Snapshot>,
    pub(crate) log: Arc<ChangeLog>,
    pub(crate) guest: Option<GuestScope>,
    pub(crate) generation: u64,
}

pub(crate) struct GuestScope {
    pub(crate) guest: Guest,
    /// The guest's snapshot, whose mailboxes have the guest's names.
    pub(crate) seen: Arc<Snapshot>,
    /// The mailboxes that the guest may know of, and their ancestors.
    listed: BTreeSet<MailboxId>,
    /// Changes with the guest's rights.
    digest: String,
}

impl Scope {
    pub(crate) fn new(whole: Arc<Snapshot>, guest: Option<Guest>, generation: u64) -> Result<Self> {
        let log = whole.changes.clone();
        let log = log.ok_or_else(|| ErrorKind::ServerUnavailable.because("the account is being replaced"))?;
        let guest = guest.map(|guest| GuestScope::new(guest, &whole, &log));
        Ok(Self { whole, log, guest, generation })
    }

    /// A mailbox whose messages the user may read.
    pub(crate) fn view(&self, mailbox: MailboxId) -> Option<&Arc<MailboxView>> {
        self.readable().by_id(mailbox)?.1.view.as_ref()
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = &Arc<MailboxView>> {
        self.readable().mailboxes.views().map(|(_, view)| view)
    }

    pub(crate) fn readable(&self) -> &Snapshot {
        self.guest.as_ref().map_or(&self.whole, |guest| &guest.seen)
    }

    pub(crate) fn node(&self, mailbox: MailboxId) -> Option<&TreeNode> {
        self.log
            .tree
            .get(&mailbox)
            .filter(|_| self.guest.as_ref().is_none_or(|guest| guest.listed.contains(&mailbox)))
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (MailboxId, &TreeNode)> {
        self.log.tree.keys().filter_map(|id| Some((*id, self.node(*id)?)))
    }

    pub(crate) fn rights(&self, mailbox: MailboxId) -> Rights {
        self.guest.as_ref().map_or(Rights::ALL, |guest| guest.guest.rights(&self.whole, mailbox))
    }

    pub(crate) fn require(&self, mailbox: MailboxId, rights: &[Right]) -> Result<()> {
        let held = self.rights(mailbox);
        if rights.iter().all(|right| held.contains(*right)) { Ok(()) } else { Err(Error::no_right()) }
    }

    /// The name by which the user's requests refer to a mailbox of the account.
    pub(crate) fn request_name(&self, name: &MailboxName) -> Result<MailboxName> {
        let Some(guest) = &self.guest else { return Ok(name.clone()) };
        guest.guest.shown_name(name).ok_or_else(|| Error::invalid_property("name", "the name is too long"))
    }

    /// Whether the user may learn of this change.
    pub(crate) fn shows(&self, row: &Row) -> bool {
        match row.subject {
            _ if self.guest.is_none() => true,
            Subject::Message { mailbox, .. } => mailbox.is_some_and(|mailbox| self.view(mailbox).is_some()),
            Subject::Mailbox(mailbox) => self.node(mailbox).is_some(),
        }
    }

    /// Empty for the account's own user.
    pub(crate) fn rights_digest(&self) -> &str {
        self.guest.as_ref().map_or("", |guest| &guest.digest)
    }
}

impl GuestScope {
    fn new(mut guest: Guest, whole: &Snapshot, log: &ChangeLog) -> Self {
        let seen = guest.restrict(whole);
        let mut listed = BTreeSet::new();
        let mut hasher = blake3::Hasher::new();
        for (id, node) in log.tree.iter() {
            let rights = guest.rights(whole, *id);
            let is_only_listed =
                node.exists && rights.contains(Right::Lookup) && !rights.contains(Right::Read);
            if is_only_listed || seen.by_id(*id).is_some() {
                listed.extend(std::iter::successors(Some(*id), |id| log.tree.get(id)?.parent));
                hasher.update(id.as_bytes()).update(rights.to_string().as_bytes());
            }
        }

        for id in &listed {
            hasher.update(id.as_bytes());
        }
        Self { guest, seen, listed, digest: hasher.finalize().to_hex()[..16].to_owned() }
    }
}
