//! The source of a migration: an IMAP server or a local store.

pub(super) mod connection;
pub(super) mod imap_server;
pub(super) mod local_store;
pub(super) mod roost_tree;
pub(super) mod spool;
pub(super) mod survey;
pub(crate) mod throttle;
pub(super) mod tls;

use std::path::PathBuf;
use std::sync::Arc;

use dsync::brain::views::{Identities, MessageIdentity};
use dsync::listing::{SourceListing, SourceMailbox, SourceStatus};
use dsync::sync_state::{SyncState, SyncedModSeq};

use super::SyncError;
use super::source::connection::SourceEndpoint;
use super::source::imap_server::ImapSource;
use super::source::local_store::StoreSource;
use super::source::spool::{FetchedMessage, ImportSpool};
use super::source::survey::SourceSurvey;
use crate::frontend::backend::Services;
use nfs_compat::Fs;

#[derive(Clone)]
pub enum SourceSpec {
    Server(SourceEndpoint),
    /// A local store. `throttle` is the read rate limit in bytes per second.
    Store {
        path: PathBuf,
        throttle: Option<u64>,
    },
}

pub(super) enum Source {
    Server(Box<ImapSource>),
    Store(StoreSource),
}

impl Source {
    pub(super) fn new(origin: &SourceSpec, services: &Arc<Services>, fs: &Arc<dyn Fs>) -> Self {
        match origin {
            SourceSpec::Server(way) => Self::Server(Box::new(ImapSource::new(way.clone()))),
            SourceSpec::Store { path, throttle } => {
                Self::Store(StoreSource::new(Arc::clone(services), Arc::clone(fs), path.clone(), *throttle))
            }
        }
    }

    /// Lists the mailboxes with their status. `takes_undeclared` includes those outside every namespace of a
    /// server.
    pub(super) async fn survey(&mut self, takes_undeclared: bool) -> Result<SourceSurvey, SyncError> {
        match self {
            Self::Server(server) => server.survey(takes_undeclared).await,
            Self::Store(store) => store.survey().await,
        }
    }

    /// Whether the mailbox is known to be unchanged since its last complete sync.
    pub(super) fn is_unchanged(&self, mailbox: &SourceMailbox, memory: &SyncState) -> bool {
        match self {
            Self::Server(server) => server.is_unchanged(mailbox, memory),
            Self::Store(_) => false,
        }
    }

    /// The mod-sequence to save after a complete sync of a mailbox.
    pub(super) fn synced_modseq(&self, status: &SourceStatus) -> Option<SyncedModSeq> {
        match self {
            Self::Server(server) => server.synced_modseq(status),
            Self::Store(_) => None,
        }
    }

    /// Lists the changes since the saved sync state. Lists all messages if there is no usable state or
    /// `whole` is set.
    pub(super) async fn listing(
        &mut self,
        mailbox: &SourceMailbox,
        memory: &SyncState,
        whole: bool,
    ) -> Result<(SourceListing, SourceStatus), SyncError> {
        match self {
            Self::Server(server) => server.listing(mailbox, memory, whole).await,
            Self::Store(store) => store.listing(mailbox).await,
        }
    }

    /// Fetches the identity of each message in a mailbox.
    pub(super) async fn identities(&mut self, mailbox: &SourceMailbox) -> Result<Identities, SyncError> {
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
    pub(super) async fn retain_present(&mut self, mailbox: &SourceMailbox, uids: &mut Vec<u32>) {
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
    pub(super) async fn fetch(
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
    pub(super) fn disconnect(&mut self) {
        if let Self::Server(server) = self {
            server.disconnect();
        }
    }

    /// Logs out of an IMAP source.
    pub(super) async fn close(&mut self) {
        if let Self::Server(server) = self {
            server.log_out().await;
        }
    }
}
