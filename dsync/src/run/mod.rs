//! Runs a migration by connecting the sync algorithm to the source, the spool and the account.
//!
//! [`run`] plans first and then applies the plan, so a dry run is the first half of a real run. The plan is
//! applied in batches. Each batch is one account change that includes the updated sync state.
//!
//! Invariants:
//! - A run can be interrupted at any point. The next run resumes it, and no cleanup is needed.
//! - An unreachable or disconnected source is retried for a few minutes. Mail that was already imported is
//!   kept.
//! - A local mailbox is unchanged if the run skips it for any reason.
//! - The report has an error for all mail that the source lists but does not return.

mod apply;
mod plan;
mod restore;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use account::Refused;
use account::handle::AccountHandle;
use account::snapshot::uidl::UidlFormat;
use futures::future::BoxFuture;
use model::removals::is_mass_removal;
use model::{AccountId, MailboxName};
use nfs_compat::Fs;
use store::paths::StorageOptions;
use store::volume_io::{NotRun, VolumeIo};
use tokio::sync::watch;

use crate::DsyncMode;
use crate::report::Report;
use crate::source::Source;
use crate::source::spool::ImportSpool;

pub use crate::source::SourceSpec;
pub use crate::source::connection::SourceEndpoint;
pub use crate::source::tls::SourceTrust;
pub use restore::{ImportOptions, MailboxQuery, Restore};

/// The first retry delay. It doubles after each failure, up to `WAIT_MAX`.
const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest wait that a throttling server can ask for. A longer one ends the run.
const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// The run ends after this many consecutive failures without progress.
const ATTEMPTS: u32 = 8;

/// Why a run ended early. Completed work is kept.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The connection or the source server failed. The run retries.
    #[error("{0}")]
    Lost(String),
    /// The server is throttling this client. The run retries after the given delay.
    #[error("{1}")]
    Throttled(Duration, String),
    /// A permanent failure that the operator must fix.
    #[error("{0}")]
    Refused(String),
    /// One source mailbox cannot be read.
    #[error("{0}")]
    Mailbox(String),
    #[error(
        "this sync would delete {removals} of {messages} local messages. Review them with `roost \
         dsync plan`, then repeat the command with --yes"
    )]
    MassRemoval { removals: u64, messages: u64 },
    #[error("another sync of this account is running")]
    Busy,
    #[error(transparent)]
    Account(#[from] Refused),
    #[error(transparent)]
    Spool(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotDone(#[from] NotRun),
}

/// The parameters of one user's run.
pub struct SyncJob {
    pub mode: DsyncMode,
    /// Set if the run only adds what is missing.
    pub restore: Option<Restore>,
    /// True to report the plan without applying it.
    pub is_dry: bool,
    pub may_remove_many: bool,
    pub origin: SourceSpec,
    /// The key under which the source's sync state is stored. Message IDs derive from it, so each restore needs
    /// a new one.
    pub label: String,
    /// Patterns for source mailbox paths. If any are given, only matching mailboxes are synced. `skipped`
    /// takes precedence.
    pub only: Vec<String>,
    pub skipped: Vec<String>,
}

/// What a run needs from the node.
#[derive(Clone)]
pub struct SyncEnvironment {
    pub volume: Arc<dyn VolumeIo>,
    /// The filesystem on which a local source is read.
    pub fs: Arc<dyn Fs>,
    /// The keys and the bucket with which the home of a Roost account is read.
    pub storage: Arc<dyn Fn(AccountId) -> StorageOptions + Send + Sync>,
    /// The root of the local shared namespace. `None` if sharing is disabled.
    pub sharing: Option<MailboxName>,
    pub uidl_format: Arc<UidlFormat>,
    /// Converts the local time in an mbox `From` line to UNIX seconds.
    pub local_to_unix: fn(i64) -> i64,
}

/// The progress of a run, in messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncProgress {
    pub done: u64,
    pub total: u64,
    pub mailbox: String,
}

/// One user's run.
struct SyncRun<'a> {
    job: &'a SyncJob,
    account: &'a dyn AccountHandle,
    source: Source,
    spooling: ImportSpool,
    progress: &'a watch::Sender<SyncProgress>,
    /// Number of failures since the run last made progress.
    failures: u32,
    /// Lost connections by mailbox path and UID. A message that the server cannot read must not block the
    /// others.
    fatal: BTreeMap<(String, u32), u32>,
    /// The root of the local shared namespace.
    shared: Option<MailboxName>,
}

/// Plans the job and, unless it is a dry run, applies the plan. This node must own the account, and
/// the caller must not start two runs for one account at once.
pub fn run<'a>(
    job: &'a SyncJob,
    account: &'a dyn AccountHandle,
    environment: &'a SyncEnvironment,
    progress: &'a watch::Sender<SyncProgress>,
) -> BoxFuture<'a, Result<Report, SyncError>> {
    Box::pin(async move {
        let mut run = SyncRun {
            shared: environment.sharing.clone(),
            job,
            account,
            source: Source::new(&job.origin, environment),
            spooling: ImportSpool::new(Arc::clone(&environment.volume)),
            progress,
            failures: 0,
            fatal: BTreeMap::new(),
        };

        let planned = loop {
            let planned = match &job.restore {
                Some(restore) => run.plan_restore(restore, environment).await,
                None => run.plan().await,
            };
            match planned {
                Ok(planned) => break planned,
                Err(error) => run.back_off(error).await?,
            }
        };

        let removals = planned.removals();
        let messages = planned.messages;
        if !job.is_dry && !job.may_remove_many && is_mass_removal(removals, messages) {
            return Err(SyncError::MassRemoval { removals, messages });
        }

        let report = if job.is_dry { planned.report() } else { run.apply(planned).await? };
        run.source.close().await;
        Ok(report)
    })
}

impl SyncRun<'_> {
    /// Disconnects and waits before a retry. Returns the error if it is permanent or the retry limits are
    /// exceeded.
    async fn back_off(&mut self, error: SyncError) -> Result<(), SyncError> {
        let (SyncError::Lost(why) | SyncError::Throttled(_, why)) = &error else { return Err(error) };
        let backoff = if let SyncError::Throttled(backoff, _) = error { backoff } else { Duration::ZERO };
        self.source.disconnect();
        self.failures += 1;
        if self.failures >= ATTEMPTS || backoff > BACKOFF_MAX {
            return Err(error);
        }
        let wait = WAIT_MAX.min(WAIT_FIRST * 2u32.saturating_pow(self.failures - 1)).max(backoff);
        tracing::info!(user = %self.account.user(), "dsync: source request failed; retrying in {} s: {why}", wait.as_secs());
        tokio::time::sleep(wait).await;
        Ok(())
    }
}
