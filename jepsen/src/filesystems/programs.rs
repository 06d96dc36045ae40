//! The programs of GlusterFS, Ceph and NFS-Ganesha, which qualification unpacks into `target/filesystems`.
//!
//! Installing their packages would enable file servers and a port mapper on the machine. The programs load their
//! modules from fixed paths, so a run lays the unpacked tree over `/usr`, in its private mount namespace.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::hosts::{MissingPrerequisite, in_namespaces, tool};

/// The directories of `/usr` that the programs need.
const OVERLAID: [&str; 4] = ["bin", "sbin", "lib", "libexec"];

/// Searches upwards, because a test program lies one level deeper in `target` than `jepsen` does.
fn unpacked() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.ancestors().map(|dir| dir.join("filesystems")).find(|tree| tree.join("usr").is_dir())
}

pub(crate) fn missing() -> Option<MissingPrerequisite> {
    let remedy = "it with `cargo xtask packages --qualify`";
    unpacked().is_none().then_some(MissingPrerequisite::Tool("target/filesystems", remedy))
}

/// Makes the programs appear as installed, for the rest of the run and in its guests.
pub(crate) fn overlay() -> anyhow::Result<()> {
    ensure!(in_namespaces(), "only a run in private namespaces may mount over /usr");
    let tree = unpacked().context("the filesystems' programs are not unpacked")?;

    for name in OVERLAID {
        let system = Path::new("/usr").join(name);
        // Some packages still put their files in `/lib` or `/sbin`, which are links into `/usr`.
        let layers = [tree.join("usr").join(name), tree.join(name), system.clone()];
        let layers = std::env::join_paths(layers.iter().filter(|layer| layer.is_dir()))?;

        let options = format!("lowerdir={}", layers.display());
        tool("mount", ["-t", "overlay", "-o", &options, "overlay", &system.to_string_lossy()])?;
    }
    Ok(())
}
