//! Mail that moves here from another server: the sockets, the spool and the account around what the room `dsync` decides.
//!
//! [`run`] looks first and acts then, so that a dry run is the first half of a real one. `carry` does what was decided, a part at a
//! time: each part is one change of the account, notes included.
//!
//! Invariants
//! - A run that broke off anywhere is gone on with by the next; nothing is left to be cleared away.
//! - While the other server can't be reached, or hangs up, it is tried again for some minutes. What had come stays.
//! - A mailbox that a run leaves out, for any reason, stays as it is here.
//! - Mail that the source lists and that does not arrive is named in the report as a trouble.

mod carry;
mod certificates;
mod connection;
mod former;
mod look;
mod ours;
pub(crate) mod pace;
mod server;
mod source;
mod spooling;
mod survey;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use account::Refused;
use dsync::Mode;
use dsync::report::Report;
use model::MailboxName;
use model::removals::is_mass_removal;
use tokio::sync::watch;

pub use certificates::Trust;
pub use connection::Way;
pub use source::Origin;

use crate::asking::Services;
use crate::registry::Account;
use crate::volume_threads::NotDone;
use nfs_compat::Fs;
use source::Source;
use spooling::Spooling;

/// Before the other server is tried again: twice as long each time, at most the last.
const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest wait that a throttling server can ask for. A longer one ends the run.
const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// Without anything coming over in between.
const ATTEMPTS: u32 = 8;

/// Why a run ended early. What was done until then stays.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// The connection, or the server at its end: it is tried again.
    #[error("{0}")]
    Lost(String),
    /// The server refuses commands until this time has passed: it is tried again then.
    #[error("{1}")]
    Throttled(Duration, String),
    /// Somebody has to change something.
    #[error("{0}")]
    Refused(String),
    /// One mailbox there cannot be read.
    #[error("{0}")]
    Mailbox(String),
    #[error(
        "{removals} of {messages} messages here would be removed: look at what `plan` says, and say it again with --yes"
    )]
    MassRemoval { removals: u64, messages: u64 },
    #[error("another sync of this account is running")]
    Busy,
    #[error(transparent)]
    Account(#[from] Refused),
    #[error(transparent)]
    Spool(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotDone(#[from] NotDone),
}

/// What is to be done for one user.
pub struct Job {
    pub mode: Mode,
    /// Only say what would be done.
    pub is_dry: bool,
    pub may_remove_many: bool,
    pub origin: Origin,
    /// What the source is remembered by.
    pub label: String,
    /// Patterns of mailboxes, as they are called there: only these, and none of those.
    pub only: Vec<String>,
    pub skipped: Vec<String>,
}

/// How far a run is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
    pub mailbox: String,
}

/// One user's run.
struct Run<'a> {
    job: &'a Job,
    account: &'a Account,
    source: Source,
    spooling: Spooling,
    progress: &'a watch::Sender<Progress>,
    /// Failures since something came over last.
    failures: u32,
    /// How often each message ended a connection: one that a server can't read must not hold up the others.
    fatal: BTreeMap<(String, u32), u32>,
    /// Below it users see each other's mailboxes.
    shared: Option<MailboxName>,
}

/// Looks at both sides, and makes this one what the job says. The account is this node's.
pub async fn run(
    job: &Job,
    account: &Account,
    services: Arc<Services>,
    fs: &Arc<dyn Fs>,
    progress: &watch::Sender<Progress>,
) -> Result<Report, Trouble> {
    let _alone = account.importing.try_lock().map_err(|_| Trouble::Busy)?;
    let mut run = Run {
        shared: services.sharing.clone(),
        job,
        account,
        source: Source::new(&job.origin, &services, fs),
        spooling: Spooling::new(services),
        progress,
        failures: 0,
        fatal: BTreeMap::new(),
    };
    let looked = loop {
        match run.look().await {
            Ok(looked) => break looked,
            Err(trouble) => run.wait_after(trouble).await?,
        }
    };
    let (removals, messages) = (looked.removals(), looked.messages);
    if !job.is_dry && !job.may_remove_many && is_mass_removal(removals, messages) {
        return Err(Trouble::MassRemoval { removals, messages });
    }
    let report = if job.is_dry { looked.report() } else { run.carry_out(looked).await? };
    run.source.leave().await;
    Ok(report)
}

impl Run<'_> {
    /// Waits before the source is asked again, if that can be of use.
    async fn wait_after(&mut self, trouble: Trouble) -> Result<(), Trouble> {
        let (Trouble::Lost(why) | Trouble::Throttled(_, why)) = &trouble else { return Err(trouble) };
        let backoff = if let Trouble::Throttled(backoff, _) = trouble { backoff } else { Duration::ZERO };
        self.source.hang_up();
        self.failures += 1;
        if self.failures >= ATTEMPTS || backoff > BACKOFF_MAX {
            return Err(trouble);
        }
        let wait = WAIT_MAX.min(WAIT_FIRST * 2u32.saturating_pow(self.failures - 1)).max(backoff);
        tracing::info!(user = %self.account.user, "dsync: asking again in {} s: {why}", wait.as_secs());
        tokio::time::sleep(wait).await;
        Ok(())
    }
}
