//! Keeps the roster on the mail volume, as [`SignedVersions`] in `ROOT/.roost/roster`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use config::{Config, ReplicationSite};
use nfs_compat::Fs;
use parking_lot::RwLock;
use rpc::pki::CertificateAndKey;
use tokio::sync::watch;

use super::{Member, Roster, RosterRefusal};
use crate::signed_versions::{SignedVersions, Versioned};
use crate::volume;

impl Versioned for Roster {
    const LABEL: &str = "";

    fn version(&self) -> u64 {
        self.version
    }
}

pub fn directory(root: &Path) -> PathBuf {
    volume::directory(root).join("roster")
}

/// This node's view of the roster.
pub struct RosterStore {
    versions: Option<SignedVersions>,
    /// The configuration at the node's start, without the roster.
    pub file: Config,
    /// The same, with what reloads have applied.
    applied: RwLock<Arc<Config>>,
    /// `None` for a node that cannot invite. It ignores the roster.
    pub ca: Option<CertificateAndKey>,
    current: watch::Sender<Option<Arc<Roster>>>,
}

impl RosterStore {
    /// Blocking.
    pub fn open(fs: Arc<dyn Fs>, file: Config, ca: Option<CertificateAndKey>) -> Result<Self> {
        let versions = ca.as_ref().map(|ca| SignedVersions::new(fs, directory(&file.mail.root), &ca.key));
        let applied = Arc::new(file.clone()).into();
        let store = Self { versions, file, applied, ca, current: watch::Sender::new(None) };
        store.refresh()?;
        Ok(store)
    }

    pub fn current(&self) -> Option<Arc<Roster>> {
        self.current.borrow().clone()
    }

    pub fn changes(&self) -> watch::Receiver<Option<Arc<Roster>>> {
        self.current.subscribe()
    }

    /// The configuration in effect, without the roster.
    pub fn applied(&self) -> Arc<Config> {
        Arc::clone(&self.applied.read())
    }

    pub fn set_applied(&self, config: Config) {
        *self.applied.write() = Arc::new(config);
    }

    /// The configuration in effect, with the present members and peer sites.
    pub fn config(&self) -> Config {
        let applied = self.applied();
        self.current().map_or_else(|| Config::clone(&applied), |roster| roster.complete(&applied))
    }

    pub fn peer_sites(&self) -> Vec<ReplicationSite> {
        self.config().replication.site.0
    }

    /// The roster, or the one that the site would begin with.
    pub fn current_or_first(&self) -> Roster {
        let configured = || {
            let file = self.applied();
            let members = Roster::of_members(file.cluster.member.iter().map(Member::from).collect());
            let with_own = members.complete(&file).cluster.member;
            Roster::of_members(with_own.iter().map(Member::from).collect())
        };
        self.current().map_or_else(configured, Arc::unwrap_or_clone)
    }

    /// Reads any newer version. Blocking.
    pub fn refresh(&self) -> Result<()> {
        let Some(versions) = &self.versions else { return Ok(()) };

        let known = self.current().map(|roster| roster.version);
        let newest = versions.newest(known)?;
        if newest > known.unwrap_or(0) {
            self.remember(versions.read(newest)?);
        }
        Ok(())
    }

    /// Publishes the result of `edit`, which runs again if another node was faster. Blocking.
    pub fn change<T>(
        &self,
        edit: impl Fn(&mut Roster) -> Result<T, RosterRefusal>,
    ) -> Result<T, RosterRefusal> {
        let unavailable = |error: anyhow::Error| RosterRefusal::Unavailable(format!("{error:#}"));
        loop {
            self.refresh().map_err(unavailable)?;
            let before = self.current_or_first();
            let mut roster = before.clone();
            let outcome = edit(&mut roster)?;
            if roster == before && before.version > 0 {
                return Ok(outcome);
            }

            roster.version = before.version + 1;
            if self.publish(&roster).map_err(unavailable)? {
                self.remember(roster);
                return Ok(outcome);
            }
        }
    }

    fn remember(&self, roster: Roster) {
        self.current.send_if_modified(|current| {
            let is_newer = current.as_ref().is_none_or(|current| current.version < roster.version);
            if is_newer {
                *current = Some(Arc::new(roster));
            }
            is_newer
        });
    }

    /// Returns false if the version exists.
    fn publish(&self, roster: &Roster) -> Result<bool> {
        self.versions.as_ref().context("this node does not have the key of the site's CA")?.publish(roster)
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::DiskFs;

    use super::*;

    fn open(root: &Path, key: &str) -> Result<RosterStore> {
        let mut file = Config::default();
        file.mail.root = root.to_owned();
        let ca = CertificateAndKey { certificate: String::new(), key: key.to_owned() };
        RosterStore::open(Arc::new(DiskFs::new()), file, Some(ca))
    }

    #[test]
    fn nodes_that_change_the_roster_at_once_lose_no_change() {
        let root = tempfile::tempdir().unwrap();
        let admit = || {
            let store = open(root.path(), "key").unwrap();
            (0..10).map(|_| store.change(|roster| roster.admit_edge(0)).unwrap()).collect::<Vec<_>>()
        };

        let mut ids: Vec<u8> = std::thread::scope(|scope| {
            [(); 3].map(|()| scope.spawn(admit)).into_iter().flat_map(|node| node.join().unwrap()).collect()
        });
        ids.sort_unstable();
        assert_eq!(ids, (1..=30).collect::<Vec<_>>());
    }

    #[test]
    fn a_version_that_was_written_without_the_key_is_refused() {
        let root = tempfile::tempdir().unwrap();
        open(root.path(), "another key").unwrap().change(|roster| roster.admit_edge(0)).unwrap();

        let refused = open(root.path(), "key").err().unwrap();
        assert!(refused.to_string().contains("another CA"), "{refused}");
    }
}
