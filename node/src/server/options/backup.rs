//! Builds the access to `backup.to` from the configuration.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use backup::{Directory, FileTree, Repository, Reserve};
use config::{BackupDestination, Config};
use nfs_compat::{DiskFs, Fs as _, Space};
use objects::ObjectTree;
use site_claim::SiteClaim;
use store::transform::Encoding;

use crate::frontend::key_files::KeyFiles;
use crate::server::privileges::RunAs;
use crate::server::{Misconfigured, options, sockets};
use crate::services::backup::Backups;
use crate::services::backup::status::StatusFile;

/// Backups stop at most this far above the reserve, which leaves room for new mail.
const HEADROOM_BYTES_MAX: u64 = 1 << 30;

/// Does not touch the destination, so a node starts while that is down.
pub fn destination(config: &Config, keys: &KeyFiles) -> Result<Option<Arc<dyn FileTree>>> {
    Ok(match &config.backup.to {
        None => None,
        Some(BackupDestination::Directory(path)) => {
            let directory = Directory::new(Arc::new(DiskFs::new()), std::path::absolute(path)?);
            Some(Arc::new(directory.with_reserve(reserve(config))))
        }
        Some(BackupDestination::Bucket(url)) => {
            let connection = config.backup.connection(url, &config.mail.objects);
            let access = options::storage::access("backup", &connection, keys)?;
            let access = access.context("backup.to needs access_key and secret_key")?;
            Some(Arc::new(ObjectTree::new(&access).context("backup.to")?))
        }
    })
}

/// What a backup leaves free on a volume that also has `mail.root` or `node.state_dir`.
fn reserve(config: &Config) -> Reserve {
    let limits = options::limits(config);
    let neighbours = [config.mail.root.clone(), config.node.state_dir.clone()];
    Box::new(move |space| {
        // Subvolumes and datasets share their space, although each has a device number of its own.
        let is_same = |other: Space| {
            other.total_bytes == space.total_bytes || other.available_bytes == space.available_bytes
        };
        if !neighbours.iter().any(|path| DiskFs::new().space(path).is_ok_and(is_same)) {
            return 0;
        }

        let reserve_bytes = limits.reserve_bytes(space);
        reserve_bytes + (reserve_bytes / 2).min(HEADROOM_BYTES_MAX)
    })
}

/// Creates a new destination's directory before root is dropped. One that the site has used is left alone, because
/// its volume may hang or be unmounted.
pub fn prepare_directory(config: &Config, run_as: Option<RunAs>) {
    let Some(directory) = config.backup.directory() else { return };
    if StatusFile::new(config).update(|_| ()).has_used(config) {
        return;
    }

    let mut prepared = sockets::create_directory(directory, run_as).map(drop);
    if let Some(run_as) = run_as {
        prepared = prepared.and_then(|()| run_as.chown_if_new(directory));
    }
    if let Err(error) = prepared {
        tracing::warn!("cannot prepare backup.to; backups may fail: {error:#}");
    }
}

pub(crate) fn backups(
    config: &Config,
    keys: &KeyFiles,
    encoding: &Encoding,
    claim: Arc<SiteClaim>,
) -> Result<Backups> {
    Ok(Backups::new(config, destination(config, keys).map_err(Misconfigured::of)?, encoding.clone(), claim)?)
}

/// Opens the backups for reading, without a running node. An error is a [`backup::Error`], or else one of the
/// configuration. Blocking.
pub fn open_repository(config: &Config) -> Result<Repository> {
    let keys = KeyFiles::default();
    let tree = destination(config, &keys)?.context("backup.to is not set")?;
    Ok(Repository::open(tree, options::storage::encoding(config, &keys)?)?)
}
