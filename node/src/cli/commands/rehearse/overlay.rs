//! Runs a program in a mount namespace of its own, where overlays in memory take its changes to the stores.
//!
//! Invariant: no mount is visible outside, and all end with the program.
#![expect(clippy::disallowed_methods, reason = "this module arranges mounts, and reads no mail")]

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown,
};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use nfs_compat::probe::Mount;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{setfsgid, setfsuid};
use serde::{Deserialize, Serialize};

use crate::server::rehearsal::Scratch;

/// If this is the program's first argument, it must pass the others to [`main`].
pub(crate) const ARGUMENT: &str = "overlay-helper";
const KERNEL_MOUNTS: [&str; 3] = ["/proc", "/sys", "/dev"];

#[derive(Serialize, Deserialize)]
pub(super) struct Overlays {
    pub(super) scratch: Scratch,
    /// Of a path that is no directory yet, the nearest directory above it counts.
    pub(super) paths: Vec<PathBuf>,
    pub(super) elsewhere: Elsewhere,
    /// A directory that the program finds empty.
    pub(super) hidden: Option<PathBuf>,
    /// How much the program may write to the overlays.
    pub(super) bytes_max: Option<u64>,
}

/// What the program may do outside the overlays.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Elsewhere {
    Read,
    Write,
}

/// A path as it was before any overlay.
struct Original {
    path: PathBuf,
    handle: File,
    metadata: Metadata,
}

impl Overlays {
    pub(super) fn command(&self, program: &Path) -> std::io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(ARGUMENT).arg(serde_json::to_string(self)?).arg(program);
        Ok(command)
    }

    fn enter(&self) -> Result<()> {
        let current = std::env::current_dir();
        unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
        change_mount(Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;

        let top = self.scratch.path();
        let mut mounts = mount_points()?;
        mounts.retain(|path| {
            !path.starts_with(top) && !KERNEL_MOUNTS.iter().any(|kernel| path.starts_with(kernel))
        });
        let lowers = self.lowers(&mounts);

        // An overlay hides the sockets below it, such as a database's.
        let is_covered = |path: &PathBuf| lowers.iter().any(|lower| path.starts_with(&lower.path));
        let sockets = socket_paths()?.into_iter().filter(is_covered).filter_map(Original::open);
        let mut uncovered: Vec<_> =
            sockets.filter(|socket| socket.metadata.file_type().is_socket()).collect();

        bind(top, top)?;
        let size = self.bytes_max.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
        let options = format!("mode=0711{size}");
        mount(Some("roost"), &self.scratch.memory(), Some("tmpfs"), MsFlags::empty(), Some(&*options))?;
        uncovered.extend(Original::open(top.to_owned()));

        if self.elsewhere == Elsewhere::Read {
            // A mount that another one hides cannot be reached, neither here nor by the program.
            for path in mounts.iter().filter(|path| path.exists()) {
                make_read_only(path).with_context(|| format!("cannot make {} read-only", path.display()))?;
            }
        }

        let memory = Original::open(self.scratch.memory()).context("cannot open the scratch directory")?;
        for (number, lower) in lowers.iter().enumerate() {
            let covered = lower.cover(&memory.location().join(number.to_string()));
            covered.with_context(|| format!("cannot mount an overlay on {}", lower.path.display()))?;
        }
        for original in &uncovered {
            bind(&original.location(), &original.path)?;
        }

        if let Some(hidden) = self.hidden.clone().and_then(Original::open) {
            let empty = self.scratch.memory().join("empty");
            hidden.create_alike(&empty)?;
            bind(&empty, &hidden.path)?;
        }
        // The old working directory may lie below an overlay.
        Ok(current.and_then(std::env::set_current_dir).or_else(|_| std::env::set_current_dir("/"))?)
    }

    /// The directories to cover, outer ones first.
    fn lowers(&self, mounts: &BTreeSet<PathBuf>) -> Vec<Original> {
        let nearest = |path: &PathBuf| path.ancestors().find(|above| above.is_dir())?.canonicalize().ok();
        let mut paths: BTreeSet<PathBuf> = self.paths.iter().filter_map(nearest).collect();
        paths.retain(|path| path.parent().is_some() && !path.starts_with(self.scratch.path()));

        let inner: Vec<_> =
            mounts.iter().filter(|mount| paths.iter().any(|path| mount.starts_with(path))).collect();
        paths.extend(inner.into_iter().cloned());

        let mut lowers: Vec<Original> = Vec::new();
        for found in paths.into_iter().filter_map(Original::open).filter(|found| found.metadata.is_dir()) {
            let outer = lowers.iter().rfind(|outer| found.path.starts_with(&outer.path));
            if mounts.contains(&found.path)
                || outer.is_none_or(|outer| outer.metadata.uid() != found.metadata.uid())
            {
                lowers.push(found);
            }
        }
        lowers
    }
}

impl Original {
    fn open(path: PathBuf) -> Option<Self> {
        let handle = File::options().read(true).custom_flags(nix::libc::O_PATH).open(&path).ok()?;
        Some(Self { path, metadata: handle.metadata().ok()?, handle })
    }

    /// A name that later mounts do not change, and that needs no quoting.
    fn location(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
    }

    fn create_alike(&self, directory: &Path) -> std::io::Result<()> {
        fs::create_dir_all(directory)?;
        chown(directory, Some(self.metadata.uid()), Some(self.metadata.gid()))?;
        fs::set_permissions(directory, fs::Permissions::from_mode(self.metadata.mode()))
    }

    fn cover(&self, layer: &Path) -> Result<()> {
        self.create_alike(&layer.join("upper"))?;
        fs::create_dir(layer.join("work"))?;
        let options = format!(
            "lowerdir={},upperdir={1}/upper,workdir={1}/work",
            self.location().display(),
            layer.display()
        );

        // An overlay reads with the credentials of whoever has mounted it, and a file server may not trust root.
        let capabilities = rustix::thread::capabilities(None)?;
        let group = setfsgid(self.metadata.gid().into());
        let user = setfsuid(self.metadata.uid().into());
        rustix::thread::set_capabilities(None, capabilities)?;

        let with = |more: &str| {
            mount(
                Some("roost"),
                &self.path,
                Some("overlay"),
                MsFlags::empty(),
                Some(&*format!("{options}{more}")),
            )
        };
        // With the first options, a rename copies nothing. A user namespace may not use them, and needs the second.
        let mounted =
            with(",redirect_dir=on,metacopy=on").or_else(|_| with(",userxattr")).or_else(|_| with(""));
        setfsuid(user);
        setfsgid(group);
        Ok(mounted?)
    }
}

/// The arguments are the overlays, a program, and its arguments.
pub(crate) fn main(arguments: &[OsString]) -> Result<Infallible> {
    let [overlays, program, rest @ ..] = arguments else { anyhow::bail!("only `roost rehearse` runs this") };
    serde_json::from_slice::<Overlays>(overlays.as_encoded_bytes())?.enter()?;
    Err(Command::new(program).args(rest).exec()).with_context(|| format!("cannot run {}", program.display()))
}

/// Keeps the mount's restrictions, which a user namespace may not lift.
fn make_read_only(path: &Path) -> nix::Result<()> {
    let present = statvfs(path).map_or(FsFlags::empty(), |mounted| mounted.flags());
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    flags.set(MsFlags::MS_NOSUID, present.contains(FsFlags::ST_NOSUID));
    flags.set(MsFlags::MS_NODEV, present.contains(FsFlags::ST_NODEV));
    flags.set(MsFlags::MS_NOEXEC, present.contains(FsFlags::ST_NOEXEC));

    match change_mount(path, flags) {
        Err(nix::Error::EINVAL) => Ok(()),
        changed => changed,
    }
}

fn change_mount(path: &Path, flags: MsFlags) -> nix::Result<()> {
    mount(None::<&OsStr>, path, None::<&OsStr>, flags, None::<&OsStr>)
}

fn bind(from: &Path, to: &Path) -> Result<()> {
    let bound = mount(Some(from), to, None::<&OsStr>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&OsStr>);
    bound.with_context(|| format!("cannot mount on {}", to.display()))
}

fn mount_points() -> Result<BTreeSet<PathBuf>> {
    let table = fs::read("/proc/self/mountinfo")?;
    Ok(String::from_utf8_lossy(&table).lines().filter_map(Mount::parse).map(|mount| mount.point).collect())
}

fn socket_paths() -> Result<BTreeSet<PathBuf>> {
    let table = fs::read("/proc/net/unix")?;
    let path_in = |line: &str| Path::new(&line[line.find(" /")? + 1..]).canonicalize().ok();
    Ok(String::from_utf8_lossy(&table).lines().filter_map(path_in).collect())
}
