//! Keeps the roster on the mail volume, where all full nodes see it and where it outlives their state directories.
//!
//! Each version is a file `ROOT/.roost/roster/N`: a line with an HMAC, then JSON. Creating the next file is the
//! compare-and-swap.
//!
//! Invariant: the HMAC is keyed with the CA's key, so that access to the file server alone admits no machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use config::{Config, ReplicationSite};
use hmac::{Hmac, KeyInit, Mac};
use nfs_compat::{Fs, publish_new};
use rpc::pki::CertificateAndKey;
use sha2::Sha256;
use tokio::sync::watch;

use super::{Member, Roster, RosterRefusal};
use crate::volume;

const BYTES_MAX: u64 = 1 << 20;

pub fn directory(root: &Path) -> PathBuf {
    volume::directory(root).join("roster")
}

/// This node's view of the roster.
pub struct RosterStore {
    fs: Arc<dyn Fs>,
    /// The configuration as it was written, without the roster.
    pub file: Config,
    /// `None` for a node that cannot invite. It ignores the roster.
    pub ca: Option<CertificateAndKey>,
    current: watch::Sender<Option<Arc<Roster>>>,
}

impl RosterStore {
    /// Blocking.
    pub fn open(fs: Arc<dyn Fs>, file: Config, ca: Option<CertificateAndKey>) -> Result<Self> {
        let store = Self { fs, file, ca, current: watch::Sender::new(None) };
        store.refresh()?;
        Ok(store)
    }

    pub fn current(&self) -> Option<Arc<Roster>> {
        self.current.borrow().clone()
    }

    pub fn changes(&self) -> watch::Receiver<Option<Arc<Roster>>> {
        self.current.subscribe()
    }

    /// The configuration with the present members and peer sites.
    pub fn config(&self) -> Config {
        self.current().map_or_else(|| self.file.clone(), |roster| roster.complete(&self.file))
    }

    pub fn peer_sites(&self) -> Vec<ReplicationSite> {
        self.config().replication.site.0
    }

    /// The roster, or the one that the site would begin with.
    pub fn current_or_first(&self) -> Roster {
        let configured = || {
            let members = Roster::of_members(self.file.cluster.member.iter().map(Member::from).collect());
            let with_own = members.complete(&self.file).cluster.member;
            Roster::of_members(with_own.iter().map(Member::from).collect())
        };
        self.current().map_or_else(configured, Arc::unwrap_or_clone)
    }

    /// Reads any newer version. Blocking.
    pub fn refresh(&self) -> Result<()> {
        if self.ca.is_none() {
            return Ok(());
        }

        let known = self.current().map(|roster| roster.version);
        let mut newest = known.map_or_else(|| self.highest_listed(), Ok)?;
        loop {
            let next = self.path(newest + 1);
            if !self.fs.revalidate(&next).and_then(|()| self.fs.exists(&next)).or_else(absent)? {
                break;
            }
            newest += 1;
        }

        if newest > known.unwrap_or(0) {
            self.remember(self.read(newest)?);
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

    fn path(&self, version: u64) -> PathBuf {
        directory(&self.file.mail.root).join(version.to_string())
    }

    fn highest_listed(&self) -> Result<u64> {
        let entries = self.fs.read_dir(&directory(&self.file.mail.root)).or_else(absent)?;
        Ok(entries
            .iter()
            .filter_map(|entry| entry.name.to_str()?.parse::<u32>().ok())
            .max()
            .unwrap_or(0)
            .into())
    }

    fn mac(&self, json: &str) -> Result<Hmac<Sha256>> {
        let ca = self.ca.as_ref().context("this node does not have the key of the site's CA")?;
        let key: String = ca.key.split_whitespace().collect();
        let mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).map_err(|error| anyhow!("{error}"))?;
        Ok(mac.chain_update(json))
    }

    fn read(&self, version: u64) -> Result<Roster> {
        let path = self.path(version);
        let text = String::from_utf8_lossy(&self.fs.read(&path, BYTES_MAX)?).into_owned();
        let (tag, json) = text.split_once('\n').unwrap_or_default();

        let is_authentic = self.mac(json)?.verify_slice(&hex::decode(tag).unwrap_or_default()).is_ok();
        let roster = serde_json::from_str(json)
            .ok()
            .filter(|roster: &Roster| is_authentic && roster.version == version);
        roster.with_context(|| {
            format!(
                "{} is damaged, or was written with the key of another CA. Give this node the site's \
                 cluster.tls.ca_key, or remove that file to go back to the version before it",
                path.display()
            )
        })
    }

    /// Returns false if the version exists.
    fn publish(&self, roster: &Roster) -> Result<bool> {
        let json = serde_json::to_string_pretty(roster)?;
        let text = format!("{}\n{json}", hex::encode(self.mac(&json)?.finalize().into_bytes()));

        let directory = directory(&self.file.mail.root);
        self.fs.create_dir_all(&directory)?;
        match publish_new(&*self.fs, &directory, &roster.version.to_string(), text.as_bytes()) {
            Err(error) if error.is_exists() => Ok(false),
            published => Ok(published.map(|()| true)?),
        }
    }
}

fn absent<T: Default>(error: nfs_compat::Error) -> nfs_compat::Result<T> {
    if error.is_not_found() { Ok(T::default()) } else { Err(error) }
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
