//! Where mail comes from: another server, or a store of one.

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
    /// `throttle`: octets a second.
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

    /// What mailboxes there are, and how each stands. `takes_undeclared`: including those outside every namespace of a server.
    pub(super) async fn survey(&mut self, takes_undeclared: bool) -> Result<Survey, Trouble> {
        match self {
            Self::Server(server) => server.survey(takes_undeclared).await,
            Self::Store(store) => store.survey().await,
        }
    }

    /// Whether nothing can have changed in a mailbox since it was dealt with.
    pub(super) fn is_settled(&self, mailbox: &Mailbox, memory: &Memory) -> bool {
        match self {
            Self::Server(server) => server.is_settled(mailbox, memory),
            Self::Store(_) => false,
        }
    }

    /// What is to be remembered of a mailbox of which all is dealt with.
    pub(super) fn settled(&self, status: &Status) -> Option<Settled> {
        match self {
            Self::Server(server) => server.settled(status),
            Self::Store(_) => None,
        }
    }

    /// What differs from what is remembered; all there is, if nothing is, or `whole` is wanted.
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

    /// What identifies each message of a mailbox.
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

    /// Brings messages into the spool, in the order of their UIDs; with what the source says if it does not give all of them.
    /// `next` are wanted after these.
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

    /// Forgets a connection that is of no use any more.
    pub(super) fn hang_up(&mut self) {
        if let Self::Server(server) = self {
            server.hang_up();
        }
    }

    /// Says goodbye.
    pub(super) async fn leave(&mut self) {
        if let Self::Server(server) = self {
            server.leave().await;
        }
    }
}
