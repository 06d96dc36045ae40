//! The source of a migration: an IMAP server or a local store.

pub(crate) mod connection;
mod dovecot_home;
pub(crate) mod imap_server;
pub(crate) mod local_store;
pub(crate) mod roost_tree;
pub(crate) mod spool;
pub(crate) mod survey;
pub mod throttle;
pub(crate) mod tls;

use std::path::PathBuf;

use super::run::SyncError;
use crate::brain::views::{Identities, MessageIdentity};
use crate::listing::{SourceListing, SourceMailbox, SourceStatus};
use crate::run::SyncEnvironment;
use crate::sync_state::{SyncState, SyncedModSeq};
use connection::SourceEndpoint;
use imap_server::ImapSource;
use local_store::StoreSource;
use spool::{FetchedMessage, ImportSpool};
use survey::SourceSurvey;

#[derive(Clone)]
pub enum SourceSpec {
    Server(SourceEndpoint),
    /// A local store. `throttle` is the read rate limit in bytes per second.
    Store {
        path: PathBuf,
        throttle: Option<u64>,
    },
}

pub(crate) enum Source {
    Server(Box<ImapSource>),
    Store(StoreSource),
}

impl Source {
    pub(crate) fn new(origin: &SourceSpec, environment: &SyncEnvironment) -> Self {
        match origin {
            SourceSpec::Server(endpoint) => Self::Server(Box::new(ImapSource::new(endpoint.clone()))),
            SourceSpec::Store { path, throttle } => {
                Self::Store(StoreSource::new(environment.clone(), path.clone(), *throttle))
            }
        }
    }

    /// Lists the mailboxes with their status. `takes_undeclared` includes those outside every namespace of a
    /// server.
    pub(crate) async fn survey(&mut self, takes_undeclared: bool) -> Result<SourceSurvey, SyncError> {
        match self {
            Self::Server(server) => server.survey(takes_undeclared).await,
            Self::Store(store) => store.survey().await,
        }
    }

    /// Whether the mailbox is known to be unchanged since its last complete sync.
    pub(crate) fn is_unchanged(&self, mailbox: &SourceMailbox, sync_state: &SyncState) -> bool {
        match self {
            Self::Server(server) => server.is_unchanged(mailbox, sync_state),
            Self::Store(_) => false,
        }
    }

    /// The mod-sequence to save after a complete sync of a mailbox.
    pub(crate) fn synced_modseq(&self, status: &SourceStatus) -> Option<SyncedModSeq> {
        match self {
            Self::Server(server) => server.synced_modseq(status),
            Self::Store(_) => None,
        }
    }

    /// Lists the changes since the saved sync state. Lists all messages if there is no usable state or
    /// `whole` is set.
    pub(crate) async fn listing(
        &mut self,
        mailbox: &SourceMailbox,
        sync_state: &SyncState,
        whole: bool,
    ) -> Result<(SourceListing, SourceStatus), SyncError> {
        match self {
            Self::Server(server) => server.listing(mailbox, sync_state, whole).await,
            Self::Store(store) => store.listing(mailbox).await,
        }
    }

    /// Fetches the identity of each message in a mailbox.
    pub(crate) async fn identities(&mut self, mailbox: &SourceMailbox) -> Result<Identities, SyncError> {
        match self {
            Self::Server(server) => server.identities(mailbox).await,
            Self::Store(store) => {
                let messages = store.listing(mailbox).await?.0.messages.into_iter();
                Ok(messages
                    .filter_map(|one| Some((one.uid, MessageIdentity { facts: one.facts?, id: None })))
                    .collect())
            }
        }
    }

    /// Drops the UIDs of messages that the source says it no longer has.
    pub(crate) async fn retain_present(&mut self, mailbox: &SourceMailbox, uids: &mut Vec<u32>) {
        if let Self::Server(server) = self
            && !uids.is_empty()
        {
            match server.present(mailbox).await {
                Ok(present) => uids.retain(|uid| present.contains(uid)),
                Err(_) => server.disconnect(),
            }
        }
    }

    /// Fetches messages into the spool and returns them in UID order, with the source's error text if some
    /// failed. The `next` batch may be prefetched.
    pub(crate) async fn fetch(
        &mut self,
        mailbox: &SourceMailbox,
        uids: &[u32],
        next: &[u32],
        spooling: &ImportSpool,
    ) -> Result<(Vec<FetchedMessage>, Option<String>), SyncError> {
        match self {
            Self::Server(server) => server.fetch(mailbox, uids, next, spooling).await,
            Self::Store(store) => store.fetch(mailbox, uids, spooling).await,
        }
    }

    /// Drops the connection, if any. The next request reconnects.
    pub(crate) fn disconnect(&mut self) {
        if let Self::Server(server) = self {
            server.disconnect();
        }
    }

    /// Logs out of an IMAP source.
    pub(crate) async fn close(&mut self) {
        if let Self::Server(server) = self {
            server.log_out().await;
        }
    }
}
