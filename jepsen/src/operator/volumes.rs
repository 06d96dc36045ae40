//! The mounts over which a site spreads its homes with `--volumes`.
//!
//! Each further volume is a directory that is mounted on itself, so no file can be renamed or linked into it. A failed
//! run thus keeps its files at the paths that the logs name.
//!
//! Invariants:
//! - The volumes are mounted from a site's start until it is stopped or destroyed. The operator then copies, replaces
//!   and empties them as plain directories.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::site::create_empty;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Volume {
    /// The one with `mail.root`.
    Root,
    Second,
    Third,
}

impl Volume {
    pub(super) const ALL: [Self; 3] = [Self::Root, Self::Second, Self::Third];
    pub(super) const FURTHER: [Self; 2] = [Self::Second, Self::Third];

    pub(super) fn path(self, site_dir: &Path) -> PathBuf {
        site_dir.join(match self {
            Self::Root => "mail",
            Self::Second => "mail2",
            Self::Third => "mail3",
        })
    }
}

/// A directory that is mounted on itself, or from another that stands for its disk. Dropping it leaves the plain directory.
pub(super) struct Mount {
    pub(super) point: PathBuf,
    /// Where the files are once the mount has been away.
    disk: Option<PathBuf>,
}

impl Mount {
    pub(super) fn new(point: PathBuf) -> Result<Self> {
        bind(&point, &point)?;
        Ok(Self { point, disk: None })
    }

    /// Moves a plain directory's files to `disk`, on the same mount. It is away until it is brought back.
    pub(super) fn on_disk(point: PathBuf, disk: PathBuf) -> Result<Self> {
        move_to_disk(&point, &disk)?;
        Ok(Self { point, disk: Some(disk) })
    }

    /// Leaves an empty mount point, in which the nodes may write.
    pub(super) fn take_away(&mut self) -> Result<()> {
        umount2(&self.point, MntFlags::MNT_DETACH)?;
        if self.disk.is_none() {
            let disk = self.point.with_added_extension("disk");
            move_to_disk(&self.point, &disk)?;
            self.disk = Some(disk);
        }
        Ok(())
    }

    /// Fails if the mount would hide something.
    pub(super) fn bring_back(&self) -> Result<()> {
        let hidden = entries(&self.point);
        ensure!(hidden.is_empty(), "mounted: a node has written {hidden:?} while the mount was away");
        bind(self.disk.as_ref().context("the mount was not away")?, &self.point)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ends_with_the_namespace = umount2(&self.point, MntFlags::MNT_DETACH);
        if let Some(disk) = &self.disk
            && exchange(&self.point, disk).is_ok()
        {
            let _stays_if_it_has_files = fs::remove_dir(disk);
        }
    }
}

pub(super) fn bind(source: &Path, point: &Path) -> Result<()> {
    mount(Some(source), point, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("cannot mount {}", point.display()))
}

fn move_to_disk(point: &Path, disk: &Path) -> Result<()> {
    create_empty(disk)?;
    Ok(exchange(point, disk)?)
}

/// A running node never finds either name missing.
fn exchange(one: &Path, other: &Path) -> nix::Result<()> {
    renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE)
}

/// A directory that does not exist has none.
pub(super) fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
