//! Checks that the package `features` still reaches every feature in use, so that no dependency is compiled twice.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use crate::cargo;

/// With this option, a build of some packages has the features of the whole workspace. See `xtask/features`.
pub(crate) const SELECT: &str = "--package=features";

pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let used = dependencies(root, "--workspace")?;
    let reached = dependencies(root, SELECT)?;

    let complaint =
        |line: &String| format!("xtask/features/Cargo.toml: add a dependency that gives `{line}`");
    Ok(used.difference(&reached).map(complaint).collect())
}

/// The crates outside the workspace that a selection and its tests need, each with its features.
fn dependencies(root: &Path, selection: &str) -> Result<BTreeSet<String>> {
    let tree = cargo::output(root, &["tree", selection, "--prefix=none", "--format={p} {f}"])?;

    // Only a crate of the workspace is listed with a path.
    let external = tree.lines().filter(|line| !line.is_empty() && !line.contains(" (/"));
    Ok(external.map(|line| line.trim_end_matches(" (*)").trim_end().to_owned()).collect())
}
