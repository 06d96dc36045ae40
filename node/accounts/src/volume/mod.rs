//! The superblock of the mail tree. It names the site that the tree belongs to and the incarnation of the
//! site's coordination service.
//!
//! A service that is recreated after losing its `state_dir` takes a higher incarnation than any before. File
//! names derived from its epochs therefore cannot collide with existing ones (L-FN1).

pub mod account_fs;
pub mod account_volumes;
mod ballast;
pub mod claim;
mod closer;
pub mod copies;
pub mod guarded_fs;
pub mod io_pool;
pub mod mail_volume;
pub mod marker;
pub mod marks;
pub mod metered_fs;
pub mod monitor;
pub mod nfs_traffic;
pub mod nosync_fs;
mod own_mounts;
pub mod prober;
pub mod restored;
pub mod site_volumes;
pub mod startup_check;
pub mod tree_copy;

use std::path::{Path, PathBuf};

use account::api::fencing::Volume;
use anyhow::{Context, Result, bail};
use nfs_compat::{Fs, IfPresent as _, publish};
use nix::sys::statfs::{self, FsType, statfs};
use serde::{Deserialize, Serialize};

const BYTES_MAX: u64 = 4096;

/// The filesystems that only this machine can mount. Any other counts as shared, which is slower but always safe.
const LOCAL: [FsType; 12] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::NILFS_SUPER_MAGIC,
    statfs::REISERFS_SUPER_MAGIC,
    statfs::OVERLAYFS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    FsType(0x5846_5342), // XFS
    FsType(0x2fc1_2fc1), // ZFS
    FsType(0x3153_464a), // JFS
    FsType(0xca45_1a4e), // bcachefs
    FsType(0x8584_58f6), // ramfs
];

/// The volume is private only if this node stays the site's sole member and the filesystem is local.
pub fn kind(config: &config::Config) -> Result<Volume> {
    let shared = config.is_cluster() || is_on_network(&config.mail.root)?;
    Ok(if shared { Volume::Shared } else { Volume::Private })
}

/// Whether other machines may be able to mount the filesystem that holds `root`.
pub fn is_on_network(root: &Path) -> Result<bool> {
    let found = statfs(root)
        .with_context(|| format!("cannot determine the filesystem type of {}", root.display()))?;
    Ok(!LOCAL.contains(&found.filesystem_type()))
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
    let Some(bytes) = fs.read(&path, BYTES_MAX).if_present()? else { return Ok(None) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filesystem_that_is_not_known_to_be_local_counts_as_shared() {
        assert!(is_on_network(Path::new("/proc")).unwrap());
    }
}
