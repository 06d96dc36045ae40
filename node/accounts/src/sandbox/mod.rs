//! Confines the process with Landlock and `no_new_privs`.
//!
//! Both apply to the calling thread and to those that it starts, so [`confine`] must run before any lasting thread.

pub mod extractor;
pub mod late_mounts;
mod paths;
pub mod uids;

use std::path::Path;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use config::Config;
use landlock::{
    ABI, Access, AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr, RulesetCreatedAttr,
    path_beneath_rules,
};

pub use paths::AllowedPaths;

static IN_FORCE: OnceLock<Confinement> = OnceLock::new();

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Confinement {
    Off,
    NoLandlock,
    AnyPath,
    ConfiguredPaths,
}

impl Confinement {
    /// What this kernel enforces for a node with this configuration.
    pub fn of(config: &Config) -> Self {
        // The first version of Landlock forbids renames between directories, which Maildir needs.
        let probe =
            Ruleset::default().set_compatibility(CompatLevel::HardRequirement).handle_access(AccessFs::Refer);
        match config.node.sandbox {
            Some(false) => Self::Off,
            _ if probe.and_then(Ruleset::create).is_err() => Self::NoLandlock,
            // A user database or a command can name any directory, and existing installations rely on that.
            None if config.is_full_node() && config.node.sandbox_paths.is_empty() => Self::AnyPath,
            None | Some(true) => Self::ConfiguredPaths,
        }
    }

    /// What applies to this process, if it is a node.
    pub fn in_force() -> Option<Self> {
        IN_FORCE.get().copied()
    }

    pub fn description(self) -> &'static str {
        match self {
            Self::Off => "off, because node.sandbox is false",
            Self::NoLandlock => {
                "no_new_privs only, because the kernel lacks Landlock version 2 (Linux 5.19), or a system call \
                 filter forbids it"
            }
            Self::AnyPath => {
                "no_new_privs, and Landlock forbids execution; node.sandbox = true also limits the paths"
            }
            Self::ConfiguredPaths => "no_new_privs, and Landlock allows only the configured paths",
        }
    }
}

/// `read` returns the text of a configuration file, even if only root may read it.
pub fn confine(config: &Config, config_file: &Path, read: &dyn Fn(&Path) -> String) -> Result<()> {
    let confinement = *IN_FORCE.get_or_init(|| Confinement::of(config));
    if confinement == Confinement::NoLandlock {
        tracing::warn!("sandbox: {}", confinement.description());
    } else {
        tracing::info!("sandbox: {}", confinement.description());
    }

    let allowed = match confinement {
        Confinement::Off => return Ok(()),
        Confinement::NoLandlock => return Ok(nix::sys::prctl::set_no_new_privs()?),
        Confinement::AnyPath => paths::AllowedPaths { writable: vec!["/".into()], readable: Vec::new() },
        Confinement::ConfiguredPaths => paths::AllowedPaths::of(config, config_file, read)?,
    };

    if confinement == Confinement::ConfiguredPaths && config.auth.has_system_users() {
        pam::users::start_helper().context("cannot start the helper that looks up system users")?;
    }

    for message in allowed.lost_when_replaced(config) {
        tracing::warn!("{message}");
    }

    if confinement == Confinement::ConfiguredPaths {
        late_mounts::note_allowed(&allowed.writable);
    }

    let all = AccessFs::from_all(ABI::V3);
    Ruleset::default()
        .handle_access(all)?
        .create()?
        .add_rules(path_beneath_rules(&allowed.readable, AccessFs::ReadFile | AccessFs::ReadDir))?
        .add_rules(path_beneath_rules(
            &allowed.writable,
            all & !(AccessFs::Execute | AccessFs::MakeChar | AccessFs::MakeBlock),
        ))?
        .restrict_self()?;
    Ok(())
}

/// The paths at which a node with this configuration may write.
pub fn writable_paths(
    config: &Config,
    config_file: &Path,
    read: &dyn Fn(&Path) -> String,
) -> Result<Vec<std::path::PathBuf>> {
    Ok(paths::AllowedPaths::of(config, config_file, read)?.writable)
}

/// Adds advice to an error that the sandbox may have caused.
pub fn explain(error: impl std::fmt::Display) -> String {
    let text = error.to_string();
    if Confinement::in_force() == Some(Confinement::ConfiguredPaths)
        && text.contains(nix::errno::Errno::EACCES.desc())
    {
        return text + "; if the path is outside mail.root, add it to node.sandbox_paths";
    }
    text
}
