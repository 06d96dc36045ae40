//! Debian's Exim for the tests. It conflicts with Postfix, so it is unpacked below `target` instead of being installed.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::cargo::target_directory;
use crate::dovecot::extract;
use crate::packages::{apt_get, is_root_on_debian};

/// The light daemon lacks the `dovecot` authenticator.
const PACKAGE: &str = "exim4-daemon-heavy";

/// Unpacks Exim and any libraries that the machine lacks. Does nothing unless run as root on Debian.
pub(crate) fn unpack_if_possible(root: &Path) -> Result<()> {
    let (unpacked, making) =
        (target_directory(root).join("exim"), target_directory(root).join("exim.making"));
    if !is_root_on_debian() || unpacked.exists() {
        return Ok(());
    }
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
    let download = || apt_get(&[&["install", &archives][..], &options, &[PACKAGE]].concat());
    // The machine's package lists may be missing or out of date.
    download().or_else(|_| apt_get(&["update", "-qq"]).and_then(|()| download()))?;
    extract(&making, &unpacked)
}
