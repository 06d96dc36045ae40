//! Released interfaces: commands, flags, exit codes, configuration keys, JSON fields, metrics, routes and capabilities.
//!
//! Each part observes a binary and states facts, which `interface/NAME.txt` keeps for a release. No fact contains
//! help text or a message, so wording is free to change.

mod capabilities;
mod commands;
mod configuration;
mod http;
mod json;
mod scenario;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::facts::Facts;

pub struct InterfacePart {
    pub name: &'static str,
    observe: fn(&Path) -> Result<Facts>,
}

pub const PARTS: [InterfacePart; 4] = [
    InterfacePart { name: "commands", observe: commands::observe },
    InterfacePart { name: "configuration", observe: configuration::observe },
    InterfacePart { name: "capabilities", observe: capabilities::observe },
    InterfacePart { name: "outputs", observe: scenario::observe },
];

impl InterfacePart {
    pub fn file(&self, release: &Path) -> PathBuf {
        release.join("interface").join(format!("{}.txt", self.name))
    }

    pub fn record(&self, binary: &Path, release: &Path) -> Result<()> {
        let facts = (self.observe)(binary)?;
        (self.observe)(binary)?.ensure_includes(&facts).context("the facts differ from run to run")?;
        facts.write(&self.file(release))
    }

    /// Checks that `binary` keeps this part of the interface of each release.
    pub fn check(&self, binary: &Path, releases: &[PathBuf]) -> Result<()> {
        let facts = (self.observe)(binary)?;
        releases.iter().map(|release| self.file(release)).try_for_each(|file| {
            let checked = facts.ensure_includes(&Facts::read(&file)?);
            checked.with_context(|| format!("this build is incompatible with {}", file.display()))
        })
    }
}

/// The standard output of a command that needs no node.
fn output(binary: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(binary).args(arguments).env_remove("ROOST_CONFIG").output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`roost {}` failed: {errors}", arguments.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}
