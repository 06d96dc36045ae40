//! Debian's servers that conflict with Postfix or Dovecot, or whose daemons nobody wants on their machine. They are
//! unpacked below `target` instead of being installed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cargo::target_directory;
use crate::packages::{apt_get, is_root_on_debian};
use crate::trixie::extract;

pub(crate) struct Server {
    name: &'static str,
    packages: &'static [&'static str],
}

/// The light daemon lacks the `dovecot` authenticator.
pub(crate) const EXIM: Server = Server { name: "exim", packages: &["exim4-daemon-heavy"] };
/// The HTTP server, and so JMAP, is in the second package.
pub(crate) const CYRUS: Server = Server { name: "cyrus", packages: &["cyrus-imapd", "cyrus-caldav"] };
/// The shared filesystems of qualification.
pub(crate) const FILESYSTEMS: Server = Server {
    name: "filesystems",
    packages: &[
        "glusterfs-server",
        "glusterfs-common",
        "ceph-mon",
        "ceph-mgr",
        "ceph-osd",
        "ceph-mds",
        "ceph-fuse",
        "nfs-ganesha",
        "nfs-ganesha-vfs",
    ],
};

pub(crate) fn directory(root: &Path, server: &Server) -> PathBuf {
    target_directory(root).join(server.name)
}

/// Unpacks a server and any libraries that the machine lacks. Does nothing unless run as root on Debian.
pub(crate) fn unpack_if_possible(root: &Path, server: &Server) -> Result<()> {
    let unpacked = directory(root, server);
    if !is_root_on_debian() || unpacked.exists() {
        return Ok(());
    }

    let making = unpacked.with_extension("making");
    fs::create_dir_all(making.join("archives/partial"))?;
    let archives = format!("-oDir::Cache::archives={}", making.join("archives").display());
    let options = [
        "-y",
        "-qq",
        "--download-only",
        "--reinstall",
        "--no-install-recommends",
        "-oAPT::Sandbox::User=root",
    ];
    let download = || apt_get(&[&["install", &archives][..], &options, server.packages].concat());
    // The machine's package lists may be missing or out of date.
    download().or_else(|_| apt_get(&["update", "-qq"]).and_then(|()| download()))?;
    extract(&making, &unpacked)
}
