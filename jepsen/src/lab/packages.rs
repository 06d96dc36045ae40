//! Downloads the packages that guests need: the user-mode Linux kernel, the NFS server and the NFS client
//! tools.
//!
//! Invariants:
//! - The system's apt downloads the packages, which are unpacked into a cache directory. Nothing is
//!   installed.
//! - The cache is never partial. Packages are unpacked in a temporary directory, which is then renamed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

use super::processor;
use crate::hosts::tool;

const PACKAGES: [&str; 22] = [
    "user-mode-linux",
    "nfs-common",
    "nfs-kernel-server",
    "rpcbind",
    "busybox-static",
    "keyutils",
    "libnfsidmap1",
    "libtirpc3",
    "libtirpc-common",
    "libwrap0",
    "libnsl2",
    "libevent-core-2.1-7",
    "libsqlite3-0",
    "libkeyutils1",
    "libgssapi-krb5-2",
    "libkrb5-3",
    "libk5crypto3",
    "libkrb5support0",
    "libcap2",
    "autofs",
    "libxml2",
    // Used as an external Maildir writer on the same mount.
    "procmail",
];
/// Environment variable that overrides the cache directory.
const CACHE: &str = "ROOST_LAB_CACHE";
const UNPACKED: &str = "root";
/// File in the unpacked tree that lists its packages.
const STAMP: &str = ".packages";

/// Programs, libraries and kernel modules for guests.
#[derive(Clone, Debug)]
pub(super) struct Tools {
    pub(super) root: PathBuf,
    pub(super) modules: PathBuf,
    /// A library to preload into the guest kernel, if this machine's CPU requires one.
    pub(super) preloaded: Option<PathBuf>,
}

impl Tools {
    pub(super) fn kernel(&self) -> PathBuf {
        self.root.join("usr/bin/linux.uml")
    }

    /// Returns the wanted modules and their dependencies in load order, as paths relative to `modules`.
    pub(super) fn module_load_order(&self, wanted: &[&str]) -> anyhow::Result<Vec<String>> {
        let needs = fs::read_to_string(self.modules.join("modules.dep"))?;
        let mut order: Vec<String> = Vec::new();
        for name in wanted {
            let file = format!("/{name}.ko");
            let mut lines = needs.lines().filter_map(|line| line.split_once(':'));
            let (module, needs) = lines
                .find(|(module, _)| module.ends_with(&file))
                .with_context(|| format!("the guests' kernel has no module {name}"))?;
            for one in needs.split_whitespace().rev().chain([module]) {
                if !order.iter().any(|known| known == one) {
                    order.push(one.to_owned());
                }
            }
        }
        Ok(order)
    }
}

fn cache() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os(CACHE) {
        return std::path::absolute(named).context("invalid path in ROOST_LAB_CACHE");
    }
    let ours = std::env::current_exe()?;
    // The binary is at `target/PROFILE/jepsen`. All profiles share one cache in `target`.
    Ok(ours
        .ancestors()
        .nth(2)
        .context("cannot find the target directory; set ROOST_LAB_CACHE")?
        .join("nfs-lab"))
}

/// Downloads and unpacks the packages unless they are cached. This needs the network, so it must run outside
/// the private namespaces.
pub(super) fn fetch() -> anyhow::Result<()> {
    let cache = cache()?;
    fs::create_dir_all(&cache)?;
    // Without the lock, a concurrent run could replace the tree that this run is using.
    let alone = fs::File::create(cache.join("lock"))?;
    alone.lock()?;
    processor::build(&cache)?;
    if is_complete(&cache) {
        return Ok(());
    }
    let making = cache.join(format!("making.{}", std::process::id()));
    let made = fetch_into(&making).and_then(|()| {
        let (root, old) = (cache.join(UNPACKED), making.join("old"));
        if root.exists() {
            fs::rename(&root, old)?;
        }
        Ok(fs::rename(making.join(UNPACKED), root)?)
    });
    let _gone = fs::remove_dir_all(&making);
    made
}

fn is_complete(cache: &Path) -> bool {
    let stamp = fs::read_to_string(cache.join(UNPACKED).join(STAMP)).unwrap_or_default();
    stamp == PACKAGES.join(" ")
}

fn fetch_into(making: &Path) -> anyhow::Result<()> {
    let (archives, root) = (making.join("archives"), making.join(UNPACKED));
    fs::create_dir_all(&archives)?;
    let mut download = Command::new("apt-get");
    download.args(["-qq", "-o", "APT::Sandbox::User=root", "download"]).args(PACKAGES).current_dir(&archives);
    if !download.output()?.status.success() {
        // The package lists may be out of date.
        tool("apt-get", ["-qq", "update"])?;
        let output = download.output()?;
        if !output.status.success() {
            bail!(
                "apt-get cannot download the guest packages: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
    }
    for archive in fs::read_dir(archives)? {
        tool("dpkg", ["-x".as_ref(), archive?.path().as_os_str(), root.as_os_str()])?;
    }
    fs::write(root.join(STAMP), PACKAGES.join(" "))?;
    Ok(())
}

/// Locates the files that [`fetch`] unpacked.
pub(super) fn tools() -> anyhow::Result<Tools> {
    let cache = cache()?;
    if !is_complete(&cache) {
        bail!("the guest packages are missing from {}", cache.display());
    }
    let root = cache.join(UNPACKED);
    let kernels = fs::read_dir(root.join("usr/lib/uml/modules"))?;
    let modules = kernels.filter_map(|kernel| Some(kernel.ok()?.path())).max();
    let modules = modules.context("the guests' kernel has no modules")?;
    Ok(Tools { root, modules, preloaded: processor::preloaded(&cache) })
}
