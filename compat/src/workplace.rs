//! The directory of a deployment.
//!
//! Some stored data names absolute paths, such as a home on another volume. Such data opens only at the path where it was
//! written, so its directory is mounted at that path, in a mount namespace that only this thread and its processes see.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

/// Released archives have this path in them, so it must not change.
const FIXED_PATH: &str = "/run/roost-compat";
const NONE: Option<&str> = None;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    Any,
    /// The same in every run. This needs the right to mount.
    Fixed,
}

/// Dropping it deletes the files.
pub(crate) struct Workplace {
    location: Location,
    files: TempDir,
}

impl Workplace {
    pub(crate) fn new(location: Location) -> Result<Self> {
        let files = tempfile::Builder::new().prefix("roost-compat-").tempdir()?;
        fs::set_permissions(&files, fs::Permissions::from_mode(0o755))?;

        if location == Location::Fixed {
            enter_mount_namespace()?;
            bind(files.path(), Path::new(FIXED_PATH))?;
        }
        Ok(Self { location, files })
    }

    pub(crate) fn path(&self) -> &Path {
        match self.location {
            Location::Any => self.files.path(),
            Location::Fixed => Path::new(FIXED_PATH),
        }
    }
}

impl Drop for Workplace {
    fn drop(&mut self) {
        if self.location == Location::Fixed {
            // This also ends the mounts below it.
            let _ = unmount(self.path());
        }
    }
}

/// Moves this thread into a mount namespace of its own.
pub(crate) fn enter_mount_namespace() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).context("cannot make mounts private")
}

/// Mounts `source` at `point`, and creates both if they are missing. Only for a [`Location::Fixed`].
pub(crate) fn bind(source: &Path, point: &Path) -> Result<()> {
    fs::create_dir_all(source)?;
    fs::create_dir_all(point)?;
    mount(Some(source), point, NONE, MsFlags::MS_BIND, NONE)
        .with_context(|| format!("cannot mount {}", point.display()))
}

pub(crate) fn unmount(point: &Path) -> Result<()> {
    umount2(point, MntFlags::MNT_DETACH).with_context(|| format!("cannot unmount {}", point.display()))
}
