//! Released interfaces: commands, flags, exit codes, configuration keys, JSON fields, metrics, routes and capabilities.
//!
//! Each part observes a binary and states facts, which `interface/NAME.txt` keeps for a release. No fact contains
//! help text or a message, so wording is free to change.

mod api;
mod capabilities;
mod commands;
mod configuration;
mod doveadm;
mod doveadm_http;
mod http;
mod jmap;
mod json;
mod scenario;
mod setup;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::facts::Facts;
use crate::{V0_1, V0_2, V0_3, is_before};

pub struct InterfacePart {
    pub name: &'static str,
    /// The first release that has it.
    since: &'static str,
    observe: fn(&Path) -> Result<Facts>,
}

pub const PARTS: [InterfacePart; 9] = [
    InterfacePart { name: "commands", since: V0_1, observe: commands::observe },
    InterfacePart { name: "configuration", since: V0_1, observe: configuration::observe },
    InterfacePart { name: "capabilities", since: V0_1, observe: capabilities::observe },
    InterfacePart { name: "outputs", since: V0_1, observe: scenario::observe },
    InterfacePart { name: "api", since: V0_2, observe: api::observe },
    InterfacePart { name: "doveadm", since: V0_2, observe: doveadm::observe },
    InterfacePart { name: "doveadm-http", since: V0_3, observe: doveadm_http::observe },
    InterfacePart { name: "jmap", since: V0_3, observe: jmap::observe },
    InterfacePart { name: "setup", since: V0_3, observe: setup::observe },
];

/// Settings for a dictionary named `notes`.
const DICTIONARY: &str = "[[dict]]\nname = 'notes'\ndriver = 'directory'\npath = 'data'\n";

impl InterfacePart {
    /// Whether a release must have this part.
    pub fn is_in(&self, release: &Path) -> bool {
        !is_before(release, self.since)
    }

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
        releases.iter().filter(|release| self.is_in(release)).map(|release| self.file(release)).try_for_each(
            |file| {
                let checked = facts.ensure_includes(&Facts::read(&file)?);
                checked.with_context(|| format!("this build is incompatible with {}", file.display()))
            },
        )
    }
}

/// The standard output of a command that needs no node.
fn output(binary: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(binary).args(arguments).env_remove("ROOST_CONFIG").output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`roost {}` failed: {errors}", arguments.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}
