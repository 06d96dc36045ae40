//! Tracks whether a site that began with an empty mail tree has received the accounts of its peers.
//!
//! Such a site cannot know what it lacks, so it asks. The marker file `ROOT/.roost/refilling` keeps the state for
//! all nodes and across restarts. An operator can end the wait by removing it.
//!
//! Nor can it know whether it is new or was reset, which decides whether clients have seen UIDs that it must skip. Its peers
//! tell it: each keeps a file `ROOT/.roost/known-SITE` once that site has been complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use config::Config;
use jobs::{Job, Next, Trigger};
use model::user_pattern::AccountNames;
use nfs_compat::{EntryKind, Fs, Result, publish};
use rpc::replication::SiteHeartbeat;
use store::volume_io::IoClass;

use crate::host::Host;
use crate::replicator::{PeerSite, Replicator};

const KNOWN_PREFIX: &str = "known-";
const MARKER: &str = "refilling";
const MARKER_CONTENTS: &[u8] =
    b"This site began empty, and its peers have not sent all their accounts yet.\n";
/// Longer than a peer takes to notice a restart, after which it discards this site's earlier acknowledgements.
const FIRST_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Marks a tree that is served for the first time, if it has peers and no homes. Blocking.
pub fn begin_if_empty(fs: &dyn Fs, config: &Config) -> Result<()> {
    if config.replication.site.0.is_empty() {
        return Ok(());
    }

    let has_homes = fs.read_dir(&config.mail.root)?.iter().any(|entry| {
        entry.kind != EntryKind::File
            && entry.name != "lost+found"
            && !entry.name.as_encoded_bytes().starts_with(b".")
    });
    if has_homes {
        return Ok(());
    }
    publish(fs, &config.mail.root.join(".roost"), MARKER, MARKER_CONTENTS)
}

impl Replicator {
    pub fn is_refilling(&self) -> bool {
        self.is_refilling.load(Ordering::Acquire)
    }

    /// Whether, during the refill, a peer may have this account, and none is up that could pass it on.
    pub fn refill_awaits_link(&self, names: &AccountNames) -> bool {
        let sources = || self.peers.iter().filter(|peer| peer.policy.accepts(names));
        self.is_refilling()
            && sources().all(|peer| !*peer.up.borrow())
            && sources().any(|peer| peer.has_addresses() && !peer.is_refilling.load(Ordering::Relaxed))
    }

    /// Gives the peers of a node that has just started the time to answer.
    pub async fn await_first_link(&self, names: &AccountNames) {
        while Duration::from_millis(self.now_ms()) < FIRST_WAIT && self.refill_awaits_link(names) {
            tokio::time::sleep(LINK_POLL_INTERVAL).await;
        }
    }

    /// When this node started, if it is refilling a site that has served before.
    pub fn reset_unix_ms(&self) -> Option<u64> {
        let was_reset = self.is_refilling() && self.was_reset.load(Ordering::Relaxed);
        was_reset.then(|| (crate::time::unix_us() / 1000).saturating_sub(self.now_ms()))
    }

    pub(crate) fn note_refill_state(&self, peer: &PeerSite, theirs: &SiteHeartbeat) {
        self.was_reset.fetch_or(theirs.knows_receiver && self.is_refilling(), Ordering::Relaxed);
        peer.is_refilling.store(theirs.is_refilling, Ordering::Relaxed);
        if !theirs.is_refilling {
            peer.is_known.send_if_modified(|is_known| !std::mem::replace(is_known, true));
        }
    }

    /// Blocking.
    pub(crate) fn has_known(&self, site: &str) -> Result<bool> {
        self.fs.exists(&self.directory.join(format!("{KNOWN_PREFIX}{site}")))
    }

    /// Reads the marker file. Blocking.
    pub fn load_refill_state(&self) -> Result<()> {
        let is_refilling = !self.peers.is_empty() && self.fs.exists(&self.directory.join(MARKER))?;
        self.is_refilling.store(is_refilling, Ordering::Release);
        Ok(())
    }

    /// Call this after all accounts of a backup have been restored. A peer that is up may have more, and ends the
    /// refill itself. Blocking.
    pub fn note_complete_restore(&self) -> Result<()> {
        if self.is_refilling() && !self.peers.iter().any(|peer| *peer.up.borrow()) {
            self.end_refill("its backup")?;
        }
        Ok(())
    }

    /// Blocking.
    fn end_refill(&self, source: &str) -> Result<()> {
        match self.fs.unlink_auxiliary(&self.directory.join(MARKER)) {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => self.fs.sync_dir(&self.directory)?,
        }

        self.is_refilling.store(false, Ordering::Release);
        tracing::info!("this site has received all accounts of {source}");
        Ok(())
    }

    async fn have_peers_sent_all(&self) -> bool {
        for peer in self.peers.iter().filter(|peer| peer.policy.accepts_any()) {
            if !*peer.up.borrow() {
                return false;
            }
            let channel = peer.any.borrow().clone();
            let answer = tokio::time::timeout(CALL_TIMEOUT, rpc::replication::has_sent_all(channel)).await;
            if answer != Ok(Ok(true)) {
                return false;
            }
        }
        true
    }
}

/// Records that a peer has been complete.
pub(crate) struct RememberPeer {
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) peer: Arc<PeerSite>,
}

#[async_trait]
impl Job for RememberPeer {
    fn name(&self) -> String {
        format!("remember site {}", self.peer.name)
    }

    fn trigger(&self) -> Trigger {
        Trigger::on(self.peer.is_known.subscribe())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if !*self.peer.is_known.borrow() {
            return Ok(Next::OnTrigger);
        }

        let replicator = Arc::clone(&self.replicator);
        let site = self.peer.name.clone();
        let record = move || {
            if replicator.has_known(&site)? {
                return Ok(());
            }
            publish(&*replicator.fs, &replicator.directory, &format!("{KNOWN_PREFIX}{site}"), b"")
        };
        self.host.volume().run(IoClass::Command, record).await??;
        Ok(Next::Never)
    }
}

/// Asks the peers until the refill is over.
pub(crate) struct WatchRefill {
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) host: Arc<dyn Host>,
}

#[async_trait]
impl Job for WatchRefill {
    fn name(&self) -> String {
        "follow the refill from the peer sites".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(POLL_INTERVAL).first_after(FIRST_WAIT)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if !self.replicator.is_refilling() {
            return Ok(Next::Never);
        }
        let is_complete = self.replicator.have_peers_sent_all().await;

        let replicator = Arc::clone(&self.replicator);
        let update = move || {
            if is_complete { replicator.end_refill("its peers") } else { replicator.load_refill_state() }
        };
        self.host.volume().run(IoClass::Command, update).await??;
        Ok(Next::OnTrigger)
    }
}
