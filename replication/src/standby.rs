//! Standby mode: a site receives replication but serves no clients until an operator promotes it.
//!
//! `replication.standby` makes a site a standby. The marker file `ROOT/.roost/promoted` overrides that
//! setting for all of the site's nodes, including those that start later.
//!
//! Invariants:
//! - A node acts as a standby until it has seen the marker file.
//! - Promotion waits for nothing and changes no account. While its peers are unreachable, a site assigns UIDs
//!   from its own blocks (R-U3), so the peers may return at any time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use config::Config;
use jobs::{Job, Next, Trigger};
use nfs_compat::{Fs, Result, publish};
use store::volume_io::IoClass;
use tokio::sync::watch;

use crate::AUDIT;
use crate::host::Host;

/// Interval between checks of the marker file, which another node may have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const PROMOTED: &str = "promoted";
const PROMOTED_CONTENTS: &[u8] =
    b"`roost replication promote` made this file: the site serves though its configuration says standby.\n";
/// The reason given to sessions that are closed on demotion.
pub const DEMOTED: &str = "this site is a standby now";
const PROMOTION: &str = "this site is no longer a standby: log in again to make changes";

pub struct Standby {
    is_configured: bool,
    /// True if the standby allows read-only IMAP access.
    shows_mail: bool,
    directory: PathBuf,
    fs: Arc<dyn Fs>,
    promoted: watch::Sender<bool>,
}

impl Standby {
    pub fn new(config: &Config, fs: &Arc<dyn Fs>) -> Self {
        let superblock = store::paths::superblock(&config.mail.root);
        Self {
            is_configured: config.replication.standby,
            shows_mail: config.replication.standby_imap,
            directory: superblock.parent().map_or_else(|| config.mail.root.clone(), PathBuf::from),
            fs: Arc::clone(fs),
            promoted: watch::Sender::new(false),
        }
    }

    /// Whether the site can be promoted and demoted at all.
    pub fn is_configured(&self) -> bool {
        self.is_configured
    }

    /// The reason to give clients, if the site is currently a standby.
    pub fn reason(&self) -> Option<&'static str> {
        let stands_by = self.is_configured && !*self.promoted.borrow();
        stands_by
            .then_some("this site is a standby: use another site, or run `roost replication promote` here")
    }

    /// Why logins with this protocol are refused, if they are.
    pub fn refusal(&self, protocol: &str) -> Option<&'static str> {
        if self.shows_mail && protocol == "imap" { None } else { self.reason() }
    }

    /// Promotes or demotes the site. The change is durable on return. Blocking.
    pub fn promote(&self, promote: bool) -> Result<()> {
        if promote {
            publish::publish(&*self.fs, &self.directory, PROMOTED, PROMOTED_CONTENTS)?;
        } else {
            match self.fs.unlink_auxiliary(&self.directory.join(PROMOTED)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => self.fs.sync_dir(&self.directory)?,
            }
        }
        self.set_promoted(promote);
        Ok(())
    }

    /// Rereads the marker file. Blocking.
    fn refresh(&self) {
        let path = self.directory.join(PROMOTED);
        match self.fs.revalidate(&path).and_then(|()| self.fs.exists(&path)) {
            Ok(promoted) => self.set_promoted(promoted),
            Err(error) => {
                tracing::warn!(%error, "cannot check whether this standby is promoted; its role is unchanged")
            }
        }
    }

    fn set_promoted(&self, promoted: bool) {
        let changed = self.promoted.send_if_modified(|was| std::mem::replace(was, promoted) != promoted);
        match (changed, promoted) {
            (true, true) => {
                tracing::warn!(target: AUDIT, "this standby site is promoted: it serves users and takes mail")
            }
            (true, false) => {
                tracing::warn!(target: AUDIT, "this site is a standby again and stops serving users")
            }
            (false, _) => {}
        }
    }
}

/// Polls the marker file, and closes sessions when the site's role changes. A session's access mode is fixed at login.
pub struct WatchPromotion {
    host: Arc<dyn Host>,
    stood_by: bool,
}

impl WatchPromotion {
    pub fn new(host: Arc<dyn Host>) -> Self {
        Self { stood_by: host.standby().reason().is_some(), host }
    }
}

#[async_trait]
impl Job for WatchPromotion {
    fn name(&self) -> String {
        "look for the standby's promotion".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(POLL_INTERVAL).or_on(self.host.standby().promoted.subscribe())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let host = &self.host;
        let standby = Arc::clone(host.standby());
        let refreshed = host.volume().run(IoClass::Command, move || standby.refresh()).await;

        let stands_by = host.standby().reason().is_some();
        if stands_by && !(self.stood_by && host.standby().shows_mail) {
            host.disconnect_all(DEMOTED);
        } else if self.stood_by && !stands_by {
            host.disconnect_all(PROMOTION);
        }
        self.stood_by = stands_by;

        refreshed?;
        Ok(Next::OnTrigger)
    }
}
