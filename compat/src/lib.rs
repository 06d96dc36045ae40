//! The release guard: checks that this build opens the data and keeps the interfaces of every release.
//!
//! `releases.txt` names the released commits. For each one, `releases/COMMIT` holds what that commit's binary
//! wrote and answered. The guard treats `roost` as a black box and links none of its code.
//!
//! Invariant: the fixtures of a release are recorded by that release's binary, and never edited.
#![expect(clippy::disallowed_methods, reason = "a test harness uses real files, processes and clocks")]

pub mod data;
mod deployment;
pub mod facts;
pub mod interface;

use std::path::{Path, PathBuf};

/// The fixture directory of each release, oldest first.
pub fn releases() -> Vec<PathBuf> {
    let lines = include_str!("../releases.txt").lines().map(str::trim);
    let commits = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    commits.map(|commit| Path::new(env!("CARGO_MANIFEST_DIR")).join("releases").join(commit)).collect()
}
