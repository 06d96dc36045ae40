//! Certificates, keys and database credentials that only root may read.
//!
//! A node that starts as root reads them before it becomes `node.run_as`, and uses those copies where that user is denied. A renewal
//! of such a file takes effect at the next start, and a reload says so.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Result, bail};
use config::Config;
use nfs_compat::{DiskFs, ErrorKind, Fs};

/// Certificate chains and keys are small.
const PEM_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct KeyFiles(HashMap<PathBuf, (Vec<u8>, SystemTime)>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StaleFile {
    Changed(PathBuf),
    /// The node cannot see whether the file has changed.
    Hidden(PathBuf),
}

impl StaleFile {
    pub fn path(&self) -> &Path {
        let (Self::Changed(path) | Self::Hidden(path)) = self;
        path
    }
}

impl std::fmt::Display for StaleFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self {
            Self::Changed(_) => "changed; takes effect when the node is restarted",
            Self::Hidden(_) => {
                "not reloaded, because node.run_as cannot read it; if it has changed, restart the node"
            }
        };
        write!(formatter, "{}: {what}", self.path().display())
    }
}

pub fn configured(config: &Config) -> BTreeSet<&PathBuf> {
    let tls = &config.tls;
    let cluster = &config.cluster.tls;
    // `cluster.tls.revoked` is left out, because an old copy of it would admit a revoked node.
    [&tls.certificate, &tls.key, &cluster.ca, &cluster.ca_key, &cluster.certificate, &cluster.key]
        .into_iter()
        .chain(config.replication.site.iter().map(|site| &site.ca))
        .flatten()
        .chain(tls.sni.iter().flat_map(|sni| [&sni.certificate, &sni.key]))
        .chain(config.secret_files())
        .collect()
}

impl KeyFiles {
    /// Copies the configured files into memory. A file that cannot be read is reported when it is needed.
    pub fn copy(config: &Config) -> Self {
        let fs = DiskFs::new();
        let copy = |path: &PathBuf| {
            Some((path.clone(), (fs.read(path, PEM_BYTES_MAX).ok()?, fs.metadata(path).ok()?.modified)))
        };
        Self(configured(config).into_iter().filter_map(copy).collect())
    }

    /// The files whose current contents a reload does not apply.
    pub fn stale(&self, config: &Config) -> Vec<StaleFile> {
        let fs = DiskFs::new();
        let mut stale = Vec::new();
        for path in configured(config) {
            let Some((bytes, modified)) = self.0.get(path) else { continue };
            let is_changed = match (fs.read(path, PEM_BYTES_MAX), fs.metadata(path)) {
                (Ok(current), _) => {
                    current != *bytes && config.secret_files_read_once().any(|once| once == path)
                }
                (Err(_), Ok(current)) => current.modified != *modified,
                (Err(_), Err(error)) if error.is_not_found() => true,
                (Err(_), Err(_)) => {
                    stale.push(StaleFile::Hidden(path.clone()));
                    continue;
                }
            };

            if is_changed {
                stale.push(StaleFile::Changed(path.clone()));
            }
        }
        stale
    }

    /// Reads a file, or its copy if this user is denied and the file is not known to have changed.
    pub fn read(&self, fs: &dyn Fs, path: &Path) -> Result<Vec<u8>> {
        let error = match fs.read(path, PEM_BYTES_MAX) {
            Err(error) if error.kind == ErrorKind::NotPermitted => error,
            read => return Ok(read?),
        };
        match self.0.get(path) {
            Some((bytes, modified)) if fs.metadata(path).ok().is_none_or(|now| now.modified == *modified) => {
                Ok(bytes.clone())
            }
            Some(_) => {
                bail!("{error}. It has changed: restart the node, or let the user of node.run_as read it")
            }
            None => bail!("{error}. Let the user that the node runs as read it"),
        }
    }

    /// Logs the files whose renewal needs a restart.
    pub fn log_unreadable(&self, fs: &dyn Fs) {
        for path in self.0.keys().filter(|path| fs.open(path).is_err()) {
            tracing::info!(file = %path.display(), "node.run_as cannot read this file, so its renewal needs a restart");
        }
    }
}
