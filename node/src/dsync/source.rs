//! The source of a migration: an IMAP server or a local store.

use std::path::PathBuf;
use std::sync::Arc;

use dsync::brain::views::{Identities, Identity};
use dsync::memory::{Memory, Settled};
use dsync::source::{Listing, Mailbox, Status};

use super::Trouble;
use super::connection::Way;
use super::former::Former;
use super::server::Server;
use super::spooling::{Arrived, Spooling};
use super::survey::Survey;
use crate::asking::Services;
use nfs_compat::Fs;

#[derive(Clone)]
pub enum Origin {
    Server(Way),
    /// A local store. `throttle` is the read rate limit in bytes per second.
    Store {
        path: PathBuf,
        throttle: Option<u64>,
    },
}

pub(super) enum Source {
    Server(Box<Server>),
    Store(Former),
}

impl Source {
    pub(super) fn new(origin: &Origin, services: &Arc<Services>, fs: &Arc<dyn Fs>) -> Self {
        match origin {
            Origin::Server(way) => Self::Server(Box::new(Server::new(way.clone()))),
            Origin::Store { path, throttle } => {
                Self::Store(Former::new(Arc::clone(services), Arc::clone(fs), path.clone(), *throttle))
            }
        }
    }

    /// Lists the mailboxes with their status. `takes_undeclared` includes those outside every namespace of a
    /// server.
    pub(super) async fn survey(&mut self, takes_undeclared: bool) -> Result<Survey, Trouble> {
        match self {
            Self::Server(server) => server.survey(takes_undeclared).await,
            Self::Store(store) => store.survey().await,
        }
    }

    /// Whether the mailbox is known to be unchanged since its last complete sync.
    pub(super) fn is_settled(&self, mailbox: &Mailbox, memory: &Memory) -> bool {
        match self {
            Self::Server(server) => server.is_settled(mailbox, memory),
            Self::Store(_) => false,
        }
    }

    /// The mod-sequence to save after a complete sync of a mailbox.
    pub(super) fn settled(&self, status: &Status) -> Option<Settled> {
        match self {
            Self::Server(server) => server.settled(status),
            Self::Store(_) => None,
        }
    }

    /// Lists the changes since the saved sync state. Lists all messages if there is no usable state or
    /// `whole` is set.
    pub(super) async fn listing(
        &mut self,
        mailbox: &Mailbox,
        memory: &Memory,
        whole: bool,
    ) -> Result<(Listing, Status), Trouble> {
        match self {
            Self::Server(server) => server.listing(mailbox, memory, whole).await,
            Self::Store(store) => store.listing(mailbox).await,
        }
    }

    /// Fetches the identity of each message in a mailbox.
    pub(super) async fn identities(&mut self, mailbox: &Mailbox) -> Result<Identities, Trouble> {
        match self {
            Self::Server(server) => server.identities(mailbox).await,
            Self::Store(store) => {
                let messages = store.listing(mailbox).await?.0.messages.into_iter();
                Ok(messages
                    .filter_map(|one| Some((one.uid, Identity { facts: one.facts?, id: None })))
                    .collect())
            }
        }
    }

    /// Drops the UIDs of messages that the source says it no longer has.
    pub(super) async fn retain_present(&mut self, mailbox: &Mailbox, uids: &mut Vec<u32>) {
        if let Self::Server(server) = self
            && !uids.is_empty()
        {
            match server.present(mailbox).await {
                Ok(present) => uids.retain(|uid| present.contains(uid)),
                Err(_) => server.hang_up(),
            }
        }
    }

    /// Fetches messages into the spool and returns them in UID order, with the source's error text if some
    /// failed. The `next` batch may be prefetched.
    pub(super) async fn fetch(
        &mut self,
        mailbox: &Mailbox,
        uids: &[u32],
        next: &[u32],
        spooling: &Spooling,
    ) -> Result<(Vec<Arrived>, Option<String>), Trouble> {
        match self {
            Self::Server(server) => server.fetch(mailbox, uids, next, spooling).await,
            Self::Store(store) => store.fetch(mailbox, uids, spooling).await,
        }
    }

    /// Drops the connection, if any. The next request reconnects.
    pub(super) fn hang_up(&mut self) {
        if let Self::Server(server) = self {
            server.hang_up();
        }
    }

    /// Logs out of an IMAP source.
    pub(super) async fn leave(&mut self) {
        if let Self::Server(server) = self {
            server.leave().await;
        }
    }
}
