//! The workspace's packages and targets, as `cargo metadata` lists them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cargo;

pub(crate) const SERVER: &str = "roost";
/// These packages run the server's binary without depending on its crate.
pub(crate) const RUN_THE_SERVER: [&str; 3] = ["bench", "compat", "jepsen"];
/// The tests of this package mount file systems.
const NEEDS_ROOT: &str = "nfs-mount";

pub(crate) struct Package {
    pub(crate) name: String,
    /// Relative to the workspace.
    pub(crate) directory: PathBuf,
    pub(crate) dependencies: Vec<String>,
    pub(crate) targets: Vec<Target>,
}

pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) kind: TargetKind,
    /// False if the manifest says `test = false`.
    pub(crate) is_tested: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetKind {
    Library,
    Binary,
    Test,
}

pub(crate) fn packages(root: &Path) -> Result<Vec<Package>> {
    let output = cargo::output(root, &["metadata", "--no-deps", "--format-version", "1"])?;
    let metadata: Value = serde_json::from_str(&output)?;

    let package = |value: &Value| {
        let manifest = Path::new(value["manifest_path"].as_str()?);
        Some(Package {
            name: name(value)?,
            directory: manifest.parent()?.strip_prefix(metadata["workspace_root"].as_str()?).ok()?.to_owned(),
            dependencies: value["dependencies"].as_array()?.iter().filter_map(name).collect(),
            targets: value["targets"].as_array()?.iter().filter_map(Target::parse).collect(),
        })
    };
    let packages = metadata["packages"].as_array().and_then(|all| all.iter().map(package).collect());
    packages.context("cargo metadata has an unexpected form")
}

/// The innermost package that contains a file.
pub(crate) fn package_of<'a>(packages: &'a [Package], file: &Path) -> Option<&'a Package> {
    let around = packages.iter().filter(|package| file.starts_with(&package.directory));
    around.max_by_key(|package| package.directory.components().count())
}

fn name(value: &Value) -> Option<String> {
    value["name"].as_str().map(str::to_owned)
}

impl Package {
    pub(crate) fn runs_the_server(&self) -> bool {
        RUN_THE_SERVER.contains(&self.name.as_str())
    }

    /// Whether its tests run without the server's crates and without root.
    pub(crate) fn is_library(&self) -> bool {
        !self.directory.starts_with("node") && !self.runs_the_server() && self.name != NEEDS_ROOT
    }
}

impl Target {
    /// Returns `None` for an example or a build script.
    pub(crate) fn parse(value: &Value) -> Option<Self> {
        let kind = match value["kind"][0].as_str()? {
            "lib" | "proc-macro" => TargetKind::Library,
            "bin" => TargetKind::Binary,
            "test" => TargetKind::Test,
            _ => return None,
        };
        Some(Self { name: name(value)?, kind, is_tested: value["test"] == true })
    }

    /// The `TARGET` in a test's name, which is `PACKAGE/TARGET::PATH`.
    pub(crate) fn label(&self) -> &str {
        match self.kind {
            TargetKind::Library => "lib",
            TargetKind::Binary => "bin",
            TargetKind::Test => &self.name,
        }
    }

    /// The option that selects this target in cargo.
    pub(crate) fn option(&self) -> String {
        match self.kind {
            TargetKind::Library => "--lib".to_owned(),
            TargetKind::Binary => format!("--bin={}", self.name),
            TargetKind::Test => format!("--test={}", self.name),
        }
    }
}
