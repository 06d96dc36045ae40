//! Certificates, keys and database credentials that only root may read.
//!
//! A node that starts as root reads them before it becomes `node.run_as`, and uses those copies where that user is denied. A renewal
//! of such a file takes effect at the next start.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Result, bail};
use config::Config;
use nfs_compat::{DiskFs, ErrorKind, Fs};

/// Certificate chains and keys are small.
const PEM_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct KeyFiles(HashMap<PathBuf, (Vec<u8>, SystemTime)>);

impl KeyFiles {
    /// Copies the configured files into memory. A file that cannot be read is reported when it is needed.
    pub fn copy(config: &Config) -> Self {
        let (tls, cluster, fs) = (&config.tls, &config.cluster.tls, DiskFs::new());
        // `cluster.tls.revoked` is left out, because an old copy of it would admit a revoked node.
        let single =
            [&tls.certificate, &tls.key, &cluster.ca, &cluster.certificate, &cluster.key].into_iter();
        let single = single.chain(config.replication.site.iter().map(|site| &site.ca)).flatten();
        let paths = single.chain(tls.sni.iter().flat_map(|sni| [&sni.certificate, &sni.key]));
        let copy = |path: &PathBuf| {
            Some((path.clone(), (fs.read(path, PEM_BYTES_MAX).ok()?, fs.metadata(path).ok()?.modified)))
        };
        Self(paths.chain(config.secret_files()).filter_map(copy).collect())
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
