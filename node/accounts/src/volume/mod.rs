//! The superblock of the mail tree. It names the site that the tree belongs to and the incarnation of the
//! site's coordination service.
//!
//! A service that is recreated after losing its `state_dir` takes a higher incarnation than any before. File
//! names derived from its epochs therefore cannot collide with existing ones (L-FN1).

pub mod account_fs;
pub mod ballast;
pub mod claim;
mod closer;
pub mod io_pool;
pub mod marks;
pub mod metered_fs;
pub mod monitor;
pub mod nfs_traffic;
pub mod nosync_fs;
pub mod restored;
pub mod startup_check;

use std::path::{Path, PathBuf};

use account::api::fencing::Volume;
use anyhow::{Context, Result, bail};
use nfs_compat::{Fs, publish};
use nix::sys::statfs::{self, FsType, statfs};
use serde::{Deserialize, Serialize};

const BYTES_MAX: u64 = 4096;

/// Filesystems that other machines can mount too. FUSE is included, because it can be backed by anything.
const SHARED: [FsType; 8] = [
    statfs::NFS_SUPER_MAGIC,
    statfs::SMB_SUPER_MAGIC,
    statfs::CODA_SUPER_MAGIC,
    statfs::AFS_SUPER_MAGIC,
    statfs::FUSE_SUPER_MAGIC,
    FsType(0xff53_4d42), // CIFS
    FsType(0x00c3_6400), // Ceph
    FsType(0x7461_636f), // OCFS2
];

/// The volume is private only if this node stays the site's sole member and the filesystem is local.
pub fn kind(config: &config::Config) -> Result<Volume> {
    let shared = config.is_cluster() || is_on_network(&config.mail.root)?;
    Ok(if shared { Volume::Shared } else { Volume::Private })
}

/// Whether other machines can mount the filesystem that holds `root`.
pub fn is_on_network(root: &Path) -> Result<bool> {
    let found = statfs(root)
        .with_context(|| format!("cannot determine the filesystem type of {}", root.display()))?;
    Ok(SHARED.contains(&found.filesystem_type()))
}

pub fn is_nfs(directory: &Path) -> Result<bool> {
    let found = statfs(directory)
        .with_context(|| format!("cannot determine the filesystem type of {}", directory.display()))?;
    Ok(found.filesystem_type() == statfs::NFS_SUPER_MAGIC)
}

/// The directory of the site's own files.
pub fn directory(root: &Path) -> PathBuf {
    root.join(".roost")
}

/// The contents of the TOML file `ROOT/.roost/volume`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    pub version: u32,
    pub site: String,
    pub incarnation: u32,
}

/// Reads the superblock; `None` on a tree that no node has served yet.
pub fn read(fs: &dyn Fs, root: &Path, site: &str) -> Result<Option<Superblock>> {
    let path = store::paths::superblock(root);
    let bytes = match fs.read(&path, BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(None),
        bytes => bytes?,
    };
    parse(&bytes, root, site).map(Some)
}

/// Parses a superblock and checks its version and site. Also a fuzz target.
pub fn parse(bytes: &[u8], root: &Path, site: &str) -> Result<Superblock> {
    let path = store::paths::superblock(root);
    let text = std::str::from_utf8(bytes).with_context(|| format!("{} is corrupt", path.display()))?;
    let block: Superblock = toml::from_str(text).with_context(|| {
        format!(
            "{} is corrupt: restore it from a backup; it names the site and its incarnation",
            path.display()
        )
    })?;

    if block.version != 1 {
        bail!(
            "{} was written by a newer version of roost ({}): run that, or a later one",
            path.display(),
            block.version
        );
    }
    if block.site != site {
        bail!(
            "{} belongs to site {}, and this node is of site {site}: check mail.root and cluster.site",
            root.display(),
            block.site
        );
    }
    Ok(block)
}

/// Durably writes the superblock. Call this before using any epoch of its incarnation.
pub fn write(fs: &dyn Fs, root: &Path, block: &Superblock) -> Result<()> {
    let directory = directory(root);
    fs.create_dir_all(&directory)?;
    publish::publish(fs, &directory, "volume", toml::to_string(block)?.as_bytes())?;
    Ok(())
}
