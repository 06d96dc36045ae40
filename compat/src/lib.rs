//! The release guard: checks that this build opens the data of every release, and keeps the interfaces of the last.
//!
//! `releases.txt` names the released commits. For each one, `releases/COMMIT` holds what that commit's binary
//! wrote and answered. The guard treats `roost` as a black box and links none of its code.
//!
//! Invariant: the fixtures of a release are recorded by that release's binary, and never edited.
#![expect(clippy::disallowed_methods, reason = "a test harness uses real files, processes and clocks")]

pub mod account_changes;
pub mod backups;
pub mod changes;
pub mod data;
mod deployment;
pub mod facts;
pub mod interface;
pub mod jmap;
mod joining;
pub mod settings;
mod workplace;

use std::path::{Path, PathBuf};

/// The fixture directory of each release, oldest first.
pub fn releases() -> Vec<PathBuf> {
    let lines = include_str!("../releases.txt").lines().map(str::trim);
    let commits = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    commits.map(|commit| Path::new(env!("CARGO_MANIFEST_DIR")).join("releases").join(commit)).collect()
}

fn last_release() -> anyhow::Result<PathBuf> {
    releases().pop().ok_or_else(|| anyhow::anyhow!("releases.txt names no release"))
}

/// The commit of version 0.1.0.
const V0_1: &str = "91db72a";
/// The commit of version 0.2.0.
const V0_2: &str = "e406ce9";
/// The commit of version 0.3.0.
const V0_3: &str = "34b0ece";
/// The commit of version 0.4.0.
const V0_4: &str = "df48e0c";
/// The commit of version 0.5.0.
const V0_5: &str = "88550d7";

/// Whether `release` came before the commit `other`. One that is being recorded is not listed yet, and is the newest.
fn is_before(release: &Path, other: &str) -> bool {
    releases()
        .iter()
        .take_while(|known| !known.ends_with(other))
        .any(|known| known.file_name() == release.file_name())
}
