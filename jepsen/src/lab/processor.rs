//! Builds the `processor.c` shim, which lets the guest kernel run on CPUs with registers that it does not
//! support.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::hosts::tool;

/// The shim is written in C because it interposes on calls to the C library.
const SOURCE: &str = include_str!("processor.c");
pub(super) const COMPILER: (&str, &str) = ("cc", "gcc");

/// Whether this machine's CPU has AMX and therefore needs the shim.
pub(super) fn needs_shim() -> bool {
    fs::read_to_string("/proc/cpuinfo").is_ok_and(|output| output.contains("amx_tile"))
}

fn library(cache: &Path) -> PathBuf {
    cache.join("processor.so")
}

/// Compiles the shim if it is needed and not cached.
pub(super) fn build(cache: &Path) -> anyhow::Result<()> {
    if !needs_shim() || library(cache).exists() {
        return Ok(());
    }
    let own = |ending: &str| cache.join(format!("processor.{}.{ending}", std::process::id()));
    let (source, built) = (own("c"), own("so"));
    fs::write(&source, SOURCE)?;
    let arguments = ["-O2", "-shared", "-fPIC", "-o"].map(PathBuf::from);
    tool(COMPILER.0, arguments.iter().chain([&built, &source]))?;
    fs::remove_file(source)?;
    fs::rename(built, library(cache)).context("cannot move the compiled shim into the cache")
}

/// Returns the library to preload into the guest kernel, if one is needed.
pub(super) fn preloaded(cache: &Path) -> Option<PathBuf> {
    Some(library(cache)).filter(|_| needs_shim())
}
