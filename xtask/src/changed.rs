//! Finds the packages that work in progress can affect, for `cargo xtask ci --changed`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use crate::release::git;
use crate::workspace::{self, Package, RUN_THE_SERVER, SERVER};

/// Files outside the packages that concern all of them.
const SHARED: [&str; 3] = ["Cargo.toml", "Cargo.lock", ".cargo"];
/// Directories outside the packages that the server's tests read.
const READ_BY_TESTS: [&str; 2] = ["docs", "packaging"];

/// The packages with files that differ from `base`, and their dependents. The default is the point where the branch
/// left its upstream, or else the last commit.
pub(crate) fn packages(root: &Path, base: Option<&str>) -> Result<BTreeSet<String>> {
    let base = match base {
        Some(base) => base.to_owned(),
        None => git(root, &["merge-base", "HEAD", "@{upstream}"]).unwrap_or_else(|_| "HEAD".to_owned()),
    };
    let edited = git(root, &["diff", "--name-only", "--no-renames", "-z", &base, "--"])?;
    let new = git(root, &["ls-files", "--others", "--exclude-standard", "-z"])?;

    let files: Vec<&Path> = edited.split('\0').chain(new.split('\0')).map(Path::new).collect();
    Ok(affected(&workspace::packages(root)?, &files))
}

fn affected(packages: &[Package], files: &[&Path]) -> BTreeSet<String> {
    let touches = |paths: &[&str]| files.iter().any(|file| paths.iter().any(|path| file.starts_with(path)));
    if touches(&SHARED) {
        return packages.iter().map(|package| package.name.clone()).collect();
    }

    let mut waiting: Vec<&Package> = Vec::new();
    let mut only_tested = Vec::new();
    for file in files {
        match workspace::package_of(packages, file) {
            Some(package) if file.starts_with(package.directory.join("tests")) => {
                only_tested.push(package.name.clone())
            }
            Some(package) => waiting.push(package),
            None => {}
        }
    }

    let mut names = BTreeSet::new();
    while let Some(changed) = waiting.pop() {
        if names.insert(changed.name.clone()) {
            waiting.extend(packages.iter().filter(|package| package.dependencies.contains(&changed.name)));
        }
    }

    if names.contains(SERVER) {
        names.extend(RUN_THE_SERVER.map(str::to_owned));
    }
    if touches(&READ_BY_TESTS) {
        names.insert(SERVER.to_owned());
    }
    names.extend(only_tested);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_selects_its_package_and_the_dependents() {
        let packages = workspace::packages(&crate::root()).unwrap();
        let selected = |file: &str| Vec::from_iter(affected(&packages, &[Path::new(file)]));

        assert_eq!(
            selected("config/import/src/lib.rs"),
            ["bench", "compat", "config-import", "features", "jepsen", "roost"]
        );
        assert_eq!(selected("rpc/tests/suite/main.rs"), ["rpc"]);
        assert_eq!(selected("docs/setup/cluster.md"), ["roost"]);
        assert_eq!(selected("Cargo.lock").len(), packages.len());
        assert!(selected("SECURITY.md").is_empty());
    }
}
