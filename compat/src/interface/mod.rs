//! Released interfaces: commands, flags, exit codes, configuration keys, JSON fields, metrics, routes and capabilities.
//!
//! Each part observes a binary and states facts, which `interface/NAME.txt` keeps for the last release. No fact contains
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
use crate::{changes, last_release};

pub struct InterfacePart {
    pub name: &'static str,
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
    InterfacePart::new("commands", commands::observe),
    InterfacePart::new("configuration", configuration::observe),
    InterfacePart::new("capabilities", capabilities::observe),
    InterfacePart::new("outputs", scenario::observe),
    InterfacePart::new("api", api::observe),
    InterfacePart::new("doveadm", doveadm::observe),
    InterfacePart::new("doveadm-http", doveadm_http::observe),
    InterfacePart::new("jmap", jmap::observe),
    InterfacePart::new("setup", setup::observe),
    InterfacePart::new("starts", starts::observe),
    InterfacePart { additions: Additions::AreChanges, ..InterfacePart::new("init", init::observe) },
];

/// Settings for a dictionary named `notes`.
const DICTIONARY: &str = "[[dict]]\nname = 'notes'\ndriver = 'directory'\npath = 'data'\n";

impl InterfacePart {
    const fn new(name: &'static str, observe: fn(&Path) -> Result<Facts>) -> Self {
        Self { name, observe, additions: Additions::Free }
    }

    pub fn file(&self, release: &Path) -> PathBuf {
        release.join("interface").join(format!("{}.txt", self.name))
    }

    pub fn record(&self, binary: &Path, release: &Path) -> Result<()> {
        let facts = (self.observe)(binary)?;
        (self.observe)(binary)?.ensure_includes(&facts).context("the facts differ from run to run")?;
        facts.write(&self.file(release))
    }

    /// Checks that `binary` keeps this part of the last release's interface, apart from the deliberate changes.
    pub fn check(&self, binary: &Path) -> Result<()> {
        let facts = (self.observe)(binary)?;
        let file = self.file(&last_release()?);
        self.compare(&facts, &file)
            .with_context(|| format!("this build is incompatible with {}", file.display()))
    }

    fn compare(&self, facts: &Facts, file: &Path) -> Result<()> {
        let mut expected = Facts::read(file)?;
        changes::apply(&mut expected, self.name)?;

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
