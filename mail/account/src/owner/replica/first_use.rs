//! Defers INBOX and the configured mailboxes of a replicated account until the account is used at this site.
//!
//! Two sites that each create a mailbox give it two UIDVALIDITY values, and the greater one wins when they meet. A site therefore
//! creates nothing when it opens an account only to replicate it. Before the first use, the node fetches what the peer sites have,
//! asks for the missing mailboxes ([`SyncRequest::FirstUse`](crate::api::replication::SyncRequest::FirstUse)), and waits until the peers have those.
//!
//! Invariants
//! - Only replication and maintenance requests run on an account whose mailboxes are still deferred.
//! - A Maildir that holds mail or a UIDVALIDITY is adopted when the account is opened. Only the numbers of its empty
//!   mailboxes [are held back](super::first_merge).

use std::sync::Arc;

use model::SiteId;
use model::ids::SITES_MAX;
use store::format::FoundMailbox;
use store::format::maildir::directory_of;

use super::first_merge::Occasion;
use crate::api::now::Now;
use crate::api::{Refused, Request};
use crate::owner::Owner;
use crate::owner::setup::Setup;

/// When, and with which precedence, an owner creates INBOX and the configured mailboxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreationTiming {
    /// At the first use. `is_pending` is true if a mailbox was missing when the account was opened.
    Deferred { is_pending: bool },
    /// At once. `has_heard_peers` is true if this site has everything that every peer site had a moment ago.
    Now { has_heard_peers: bool },
}

impl CreationTiming {
    pub(crate) fn at_opening(setup: &Setup) -> Self {
        let is_peer = |site| site != setup.site && setup.sites.has(site);
        if (0..SITES_MAX).filter_map(SiteId::new).any(is_peer) {
            Self::Deferred { is_pending: false }
        } else {
            Self::Now { has_heard_peers: false }
        }
    }
}

impl Owner {
    /// Creates the mailboxes that were deferred and that no peer site has sent since.
    pub(crate) fn first_use(&mut self, now: Now, has_heard_peers: bool) -> Result<(), Refused> {
        if self.replication.creation != (CreationTiming::Deferred { is_pending: true }) {
            return Ok(());
        }
        self.replication.creation = CreationTiming::Now { has_heard_peers };
        let created = self.release_numbers(now, Occasion::FirstUse).and_then(|()| match self.discover(now) {
            Ok(true) => self.create_configured(now),
            Ok(false) | Err(_) => self.ensure_inbox(now),
        });
        created.inspect_err(|_| self.replication.creation = CreationTiming::Deferred { is_pending: true })
    }

    /// Creates the deferred mailboxes if a request needs them. This happens when the account was reopened
    /// during a session.
    pub(crate) fn prepare_for(&mut self, now: Now, batch: &[Request]) {
        if self.replication.creation == (CreationTiming::Deferred { is_pending: true })
            && self.is_healthy()
            && batch.iter().any(Request::uses_account)
        {
            if let Err(refused) = self.first_use(now, false) {
                self.log_failure("cannot create INBOX or a configured mailbox", &refused);
            }
            self.finish_batch(now, Vec::new());
        }
    }

    /// Leaves a missing mailbox to the first use. Returns false if it has to be created now.
    pub(crate) fn defer_creation(&mut self) -> bool {
        let CreationTiming::Deferred { is_pending } = &mut self.replication.creation else { return false };
        *is_pending = true;
        self.setup.rollback.require_agreement();
        true
    }

    /// Call it when the account is opened. An account that has lost its peers waits for nothing.
    pub(crate) fn defer_held_back_numbers(&mut self, now: Now) -> Result<(), Refused> {
        if !self.holds_back_numbers() || self.defer_creation() {
            return Ok(());
        }
        self.release_numbers(now, Occasion::FirstUse)
    }

    /// Whether the numbers of an empty mailbox that is adopted now can wait for the peer sites.
    pub(crate) fn may_hold_back_numbers(&self) -> bool {
        matches!(self.replication.creation, CreationTiming::Deferred { .. })
            && !self.recovery.lost_state
            && !self.has_peer_operations()
    }

    /// Leaves a home without any mail to the first use, including the empty Maildir that provisioning scripts make at every site.
    /// Returns false if the home has to be adopted now.
    pub(crate) fn defer_empty_home(&mut self, now: Now) -> bool {
        let is_empty = |found: Arc<[FoundMailbox]>| found.iter().all(|found| self.is_empty_directory(found));
        matches!(self.replication.creation, CreationTiming::Deferred { .. })
            && !self.recovery.lost_state
            && !self.has_inbox()
            && self.setup.format.mailboxes(now.unix_us).is_ok_and(is_empty)
            && self.defer_creation()
    }

    pub(crate) fn has_inbox(&self) -> bool {
        self.uid_validity(self.image.state.inbox()).is_ok()
    }

    pub(crate) fn has_no_files(&self, found: &FoundMailbox) -> bool {
        let directory = directory_of(self.setup.home.tree(), &found.name);
        let is_empty =
            |part| self.setup.fs.read_dir(&directory.join(part)).is_ok_and(|files| files.is_empty());
        ["new", "cur"].into_iter().all(is_empty)
    }

    /// Whether a Maildir folder has no messages, and no index or list from which a client could know a UIDVALIDITY.
    fn is_empty_directory(&self, found: &FoundMailbox) -> bool {
        let format = &self.setup.format;
        found.id.is_none()
            && self.has_no_files(found)
            && format.legacy_lists(&found.name).is_ok_and(|legacy| legacy.uid_validity.is_none())
            && format.legacy_metadata(&found.name).is_ok_and(|legacy| legacy.uid_validity.is_none())
    }
}
