//! Uses and builds the text indexes of this node's accounts.
//!
//! A search that has to scan many bodies starts the indexing of its account. The accounts take turns, a batch at a time
//! and at low priority, so a large one does not hold up the others. One that is stuck loses its turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use account::MailboxView;
use account::reader::query::Query;
use fts::{AccountIndex, Backlog, Engine, IndexError};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::accounts::Account;
use crate::time;
use crate::volume::io_pool::IoClass;

/// Scanning fewer messages than this costs less than indexing them.
const BACKLOG_MIN: usize = 32;
/// How long the search cluster is left alone after a failure, and an account after its indexing has failed.
const PAUSE: Duration = Duration::from_secs(30);

/// Extractors can make a batch slow.
const TURN_MAX: Duration = Duration::from_secs(10);

pub struct TextIndexer {
    engine: Box<dyn Engine>,
    turn: tokio::sync::Mutex<()>,
    runtime: Handle,
    paused_until: Mutex<Option<Instant>>,
}

impl TextIndexer {
    pub fn new(engine: Box<dyn Engine>) -> Self {
        Self { engine, turn: Default::default(), runtime: Handle::current(), paused_until: Mutex::default() }
    }

    async fn run<T: Send + 'static>(
        &self,
        account: &Arc<Account>,
        work: impl FnOnce(&Account) -> Result<T, IndexError> + Send + 'static,
    ) -> Result<T, IndexError> {
        let this = Arc::clone(account);
        let work = move || {
            let _only_writer = this.text.writer.lock();
            work(&this)
        };

        let _turn = self.turn.lock().await;
        account.run_io(IoClass::Background, work).await.unwrap_or(Err(IndexError::Interrupted))
    }
}

#[derive(Default)]
pub(in crate::accounts) struct AccountText {
    pub(in crate::accounts) index: Mutex<Option<Arc<AccountIndex>>>,
    pub(super) attachments: std::sync::OnceLock<Arc<super::attachment_texts::AttachmentCache>>,
    has_swept_attachments: AtomicBool,
    is_indexing: AtomicBool,
    /// A batch that has lost its turn may still be running.
    writer: Mutex<()>,
}

impl Account {
    /// Returns a query with the same matches that reads fewer messages. Blocking.
    pub fn narrow(self: &Arc<Self>, view: &Arc<MailboxView>, query: &Query) -> Option<Query> {
        if let Some((cache, snapshot)) = self.attachment_cache().zip(self.snapshot())
            && query.has_key(Query::is_text_key)
            && !self.text.has_swept_attachments.swap(true, Ordering::Relaxed)
        {
            cache.remove_unused(&snapshot);
        }

        let indexer = self.shared.indexer.as_ref().filter(|indexer| {
            query.has_key(Query::is_text_key)
                && indexer.paused_until.lock().is_none_or(|until| until <= time::now())
        })?;

        let narrowed = self.with_index(|index| index.narrow(view, query));
        let missing = match &narrowed {
            Ok((_, missing)) => *missing,
            Err(IndexError::Cluster(_)) => 0,
            Err(_) => view.len() as usize,
        };

        if missing >= BACKLOG_MIN
            && query.has_key(|key| matches!(key, Query::Body(_) | Query::Text(_)))
            && !self.text.is_indexing.swap(true, Ordering::AcqRel)
        {
            let this = Arc::clone(self);
            indexer.runtime.spawn(async move {
                if this.index_text().await.is_err() {
                    tokio::time::sleep(PAUSE).await;
                }
                this.text.is_indexing.store(false, Ordering::Release);
            });
        }

        let (query, missing) = narrowed.ok()?;
        if missing < view.len() as usize {
            self.shared.metrics.indexed_searches.inc();
        }
        Some(query)
    }

    /// Completes the account's index, and returns the finished backlog.
    pub async fn index_text(self: &Arc<Self>) -> Result<Backlog, IndexError> {
        match self.complete_index().await {
            Err(IndexError::Damaged(_) | IndexError::Incomplete | IndexError::Outdated) => {
                self.complete_index().await
            }
            done => done,
        }
    }

    async fn complete_index(self: &Arc<Self>) -> Result<Backlog, IndexError> {
        let (indexer, snapshot) =
            self.shared.indexer.as_ref().zip(self.snapshot()).ok_or(IndexError::Interrupted)?;
        // This keeps the account open.
        let _session = self.activity.join();

        let list =
            move |this: &Self| this.with_index(|index| index.check().map(|()| index.backlog(&snapshot)));
        let mut backlog = indexer.run(self, list).await?;
        while !backlog.is_empty() {
            backlog = indexer.run(self, move |this| this.index_batch(backlog)).await?;
        }

        *indexer.paused_until.lock() = None;
        Ok(backlog)
    }

    fn index_batch(&self, mut backlog: Backlog) -> Result<Backlog, IndexError> {
        let may_continue = || self.opened.reader.lock().is_some() && self.obstacle().is_none();
        let reader = self.reader().ok_or(IndexError::Interrupted)?;
        if !may_continue() {
            return Err(IndexError::Interrupted);
        }

        let before = backlog.indexed;
        let until = time::now() + TURN_MAX;
        let is_turn = || may_continue() && time::now() < until;
        self.with_index(|index| index.index_batch(&reader, &mut backlog, is_turn))?;
        self.shared.metrics.indexed_messages.inc_by((backlog.indexed - before) as u64);
        Ok(backlog)
    }

    /// Opens the index if needed. After an error it is opened again, or built again if it is damaged.
    fn with_index<T>(
        &self,
        work: impl FnOnce(&AccountIndex) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        let indexer = self.shared.indexer.as_ref().ok_or(IndexError::Interrupted)?;
        let known = self.text.index.lock().clone();
        let open = || {
            let extractors = self.shared.extractors.as_ref().map(|extractors| extractors.fingerprint);
            let index = Arc::new(AccountIndex::new(indexer.engine.open(self.id)?, extractors)?);
            Ok(Arc::clone(self.text.index.lock().get_or_insert(index)))
        };
        let outcome = known.map_or_else(open, Ok).and_then(|index| work(&index));
        outcome.inspect_err(|error| self.drop_failed_index(indexer, error))
    }

    fn drop_failed_index(&self, indexer: &TextIndexer, error: &IndexError) {
        tracing::warn!(user = self.user, %error, "cannot use the text index; searches read the messages instead");
        self.shared.metrics.index_errors.inc();
        *self.text.index.lock() = None;
        match error {
            IndexError::Damaged(_) | IndexError::Outdated => self.remove_text_index(),
            IndexError::Cluster(_) => *indexer.paused_until.lock() = Some(time::now() + PAUSE),
            IndexError::Incomplete | IndexError::Full | IndexError::File(_) | IndexError::Interrupted => {}
        }
    }

    /// The next search or `roost index text` builds it again. Blocking.
    pub(super) fn discard_text_index(&self) {
        let _only_writer = self.text.writer.lock();
        let mut index = self.text.index.lock();
        *index = None;
        self.remove_text_index();
    }

    pub(in crate::accounts) fn remove_text_index(&self) {
        if let Some(Err(error)) = self.shared.indexer.as_ref().map(|indexer| indexer.engine.remove(self.id)) {
            tracing::warn!(user = self.user, %error, "cannot remove the text index");
        }
    }
}
