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
mod init;
mod jmap;
mod json;
mod scenario;
mod setup;
mod starts;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::facts::Facts;
use crate::{V0_1, V0_2, V0_3, V0_4, changes, is_before};

pub struct InterfacePart {
    pub name: &'static str,
    /// The first release that has it.
    since: &'static str,
    observe: fn(&Path) -> Result<Facts>,
    additions: Additions,
}

/// Whether a build may show facts that a release did not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Additions {
    Free,
    AreChanges,
}

pub const PARTS: [InterfacePart; 11] = [
    InterfacePart::new("commands", V0_1, commands::observe),
    InterfacePart::new("configuration", V0_1, configuration::observe),
    InterfacePart::new("capabilities", V0_1, capabilities::observe),
    InterfacePart::new("outputs", V0_1, scenario::observe),
    InterfacePart::new("api", V0_2, api::observe),
    InterfacePart::new("doveadm", V0_2, doveadm::observe),
    InterfacePart::new("doveadm-http", V0_3, doveadm_http::observe),
    InterfacePart::new("jmap", V0_3, jmap::observe),
    InterfacePart::new("setup", V0_3, setup::observe),
    InterfacePart::new("starts", V0_4, starts::observe),
    InterfacePart { additions: Additions::AreChanges, ..InterfacePart::new("init", V0_4, init::observe) },
];

/// Settings for a dictionary named `notes`.
const DICTIONARY: &str = "[[dict]]\nname = 'notes'\ndriver = 'directory'\npath = 'data'\n";

impl InterfacePart {
    const fn new(name: &'static str, since: &'static str, observe: fn(&Path) -> Result<Facts>) -> Self {
        Self { name, since, observe, additions: Additions::Free }
    }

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

    /// Checks that `binary` keeps this part of the interface of each release, apart from the deliberate changes.
    pub fn check(&self, binary: &Path, releases: &[PathBuf]) -> Result<()> {
        let facts = (self.observe)(binary)?;
        for release in releases.iter().filter(|release| self.is_in(release)) {
            let file = self.file(release);
            self.compare(&facts, release)
                .with_context(|| format!("this build is incompatible with {}", file.display()))?;
        }
        Ok(())
    }

    fn compare(&self, facts: &Facts, release: &Path) -> Result<()> {
        let mut expected = Facts::read(&self.file(release))?;
        changes::apply(&mut expected, release, self.name)?;

        facts.ensure_includes(&expected)?;
        if self.additions == Additions::AreChanges {
            facts.ensure_adds_nothing(&expected)?;
        }
        Ok(())
    }
}

/// The standard output of a command that needs no node.
fn output(binary: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(binary).args(arguments).env_remove("ROOST_CONFIG").output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`roost {}` failed: {errors}", arguments.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}
