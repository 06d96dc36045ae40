//! Virtual mailboxes: the messages of other mailboxes that match a search, under UIDs of their own.
//!
//! A virtual mailbox is derived from snapshots when a session asks for it, so deliveries do not pay for it.
//! Only its UID map is stored (see `uid_map`). Each site has its own map and UIDVALIDITY.
//!
//! Invariants:
//! - A UID is durable before a client sees it, and is never given to another message.
//! - Each change has a higher mod-sequence than any that the mailbox has shown, also after a reload.

mod refresh;
mod requests;
mod uid_map;

use std::path::PathBuf;
use std::sync::Arc;

use model::{MailboxId, MailboxName, SiteId, SpecialUse, Uid, UidValidity, wildcard};
use nfs_compat::Fs;
use parking_lot::{Mutex, RwLock};

use crate::api::MailboxRef;
use crate::api::now::Now;
use crate::reader::query::Query;
use crate::reader::{ReadError, Reader};
use crate::snapshot::origins::{OriginMailbox, OriginRow, Origins};
use crate::snapshot::{MailboxEntry, MailboxKind, MailboxView, Snapshot};
use refresh::LoadedMailbox;
pub use uid_map::discard_map;

pub struct VirtualDefinition {
    pub name: MailboxName,
    /// Patterns of source names, or special uses such as `\Trash`. A leading `-` excludes.
    pub mailboxes: Vec<String>,
    /// The search as the operator wrote it. If it or `mailboxes` changes, so does the UIDVALIDITY.
    pub search: String,
    /// Builds the query for a time in UNIX seconds.
    pub query: Box<dyn Fn(i64) -> Query + Send + Sync>,
    pub special_use: Option<SpecialUse>,
}

impl VirtualDefinition {
    fn includes(&self, name: &MailboxName, special_use: Option<SpecialUse>) -> bool {
        let matches = |pattern: &str| {
            wildcard::matches(pattern, name.as_str())
                || (name.is_inbox() && pattern.eq_ignore_ascii_case("INBOX"))
                || special_use.is_some_and(|purpose| pattern.eq_ignore_ascii_case(purpose.as_str()))
        };
        self.mailboxes.iter().any(|pattern| matches(pattern))
            && !self.mailboxes.iter().filter_map(|pattern| pattern.strip_prefix('-')).any(matches)
    }
}

/// What a refresh needs from the node.
pub struct RefreshContext<'a> {
    pub fs: &'a dyn Fs,
    /// The directory of the account's UID maps.
    pub directory: PathBuf,
    pub site: SiteId,
    pub now: Now,
    pub reader: Reader,
    pub snapshot: Arc<Snapshot>,
    /// Whether to drop the messages that no longer match. Otherwise a message would leave an "Unread" mailbox
    /// while it is being read.
    pub drops_unmatched: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum VirtualError {
    #[error(transparent)]
    File(#[from] nfs_compat::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot encode the UID map: {0}")]
    Encoding(#[from] bincode::Error),
    #[error("the virtual mailbox has used all UIDs")]
    NoUids,
}

/// One virtual mailbox of one account.
pub struct VirtualMailbox {
    pub definition: Arc<VirtualDefinition>,
    pub id: MailboxId,
    /// Locked during a refresh, which does I/O.
    loaded: Mutex<Option<Box<LoadedMailbox>>>,
    published: RwLock<Option<Arc<MailboxView>>>,
    origins: Arc<Origins>,
}

impl VirtualMailbox {
    pub fn new(definition: Arc<VirtualDefinition>) -> Self {
        let hash = blake3::derive_key("roost virtual mailbox", definition.name.as_str().as_bytes());
        Self {
            definition,
            id: MailboxId::from_bytes(std::array::from_fn(|at| hash[at])),
            loaded: Mutex::default(),
            published: RwLock::default(),
            origins: Arc::default(),
        }
    }

    /// The view after the last refresh.
    pub fn view(&self) -> Option<Arc<MailboxView>> {
        self.published.read().clone()
    }

    /// The real mailbox and UID of a message.
    pub fn origin(&self, uid: Uid) -> Option<(MailboxRef, Uid)> {
        let (OriginMailbox { id, uid_validity }, uid) = self.origins.of(uid)?;
        Some((MailboxRef { mailbox: id, uid_validity: Some(uid_validity) }, uid))
    }

    /// A stored mailbox of the same name takes precedence, so that no mail is hidden.
    pub fn is_shadowed(&self, snapshot: &Snapshot) -> bool {
        snapshot.by_name(&self.definition.name).is_some_and(|entry| entry.view.is_some())
    }

    /// Adds the mailbox and its parents to a snapshot.
    pub fn add_to(&self, snapshot: &mut Snapshot) {
        if self.is_shadowed(snapshot) {
            return;
        }

        let VirtualDefinition { name, special_use, .. } = &*self.definition;
        let unloaded = || {
            UidValidity::new(1).map(|validity| {
                Arc::new(MailboxView {
                    kind: MailboxKind::Unloaded,
                    ..MailboxView::empty(self.id, validity, 0)
                })
            })
        };
        snapshot.mailboxes.set(
            name.clone(),
            Some(MailboxEntry { view: self.view().or_else(unloaded), special_use: *special_use }),
        );

        for parent in std::iter::successors(name.parent(), MailboxName::parent) {
            if !snapshot.mailboxes.contains_key(&parent) {
                snapshot.mailboxes.set(parent, Some(MailboxEntry { view: None, special_use: None }));
            }
        }
    }

    /// Whether [`Self::refresh`] can be skipped. Does not block.
    pub fn is_current(&self, snapshot: &Arc<Snapshot>, now: Now) -> bool {
        let query = &self.definition.query;
        self.loaded
            .try_lock()
            .is_some_and(|slot| slot.as_ref().is_some_and(|loaded| loaded.is_current(snapshot)))
            && query(now.unix_s()) == query(0)
    }

    /// Loads the mailbox if needed, and brings it up to date. Blocking.
    pub fn refresh(&self, context: &RefreshContext<'_>) -> Result<(), VirtualError> {
        let mut slot = self.loaded.lock();
        // After an error, the next refresh starts from the stored map.
        let known = slot.take().filter(|loaded| loaded.epoch == context.snapshot.epoch);
        let mut loaded = known.map_or_else(|| LoadedMailbox::load(self, context), Ok)?;
        loaded.refresh(&self.definition, context)?;

        let sources = loaded.map.head.sources.iter();
        let sources =
            sources.map(|source| OriginMailbox { id: source.id, uid_validity: source.uid_validity });
        let rows = loaded.map.rows.iter();
        let rows = rows.map(|row| OriginRow { uid: row.uid, source: row.source, source_uid: row.source_uid });
        self.origins.update(loaded.view.uid_validity, sources.collect(), rows);

        *self.published.write() = Some(Arc::clone(&loaded.view));
        *slot = Some(loaded);
        Ok(())
    }

    /// Makes the next refresh start from the stored map. Waits for a running one.
    pub fn forget_map(&self) {
        *self.loaded.lock() = None;
    }

    /// Frees the memory, unless a refresh is running. No session may be using the mailbox.
    pub fn unload(&self) {
        if let Some(mut loaded) = self.loaded.try_lock() {
            *loaded = None;
            *self.published.write() = None;
            self.origins.clear();
        }
    }
}
