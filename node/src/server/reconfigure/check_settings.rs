//! Finds out, in a running node, whether it could start with other settings or with its present file.

use std::path::Path;
use std::sync::Arc;

use config::Config;
use nfs_compat::{DiskFs, ErrorKind, Fs};
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};

use super::reload_plan::{changed, live_part};
use crate::context::{NodeContext, contents};
use crate::frontend::key_files;
use crate::server::preflight;
use crate::settings::node_file::NodeFile;
use crate::settings::taken::TakenSettings;
use crate::settings::{SiteSettings, scripts};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeCheck {
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
    pub(crate) applied: Vec<String>,
    pub(crate) needs_restart: Vec<String>,
    /// Fingerprints, by key.
    pub(crate) secrets: crate::context::settings::Digests,
}

impl NodeCheck {
    /// Changes nothing. Blocking.
    pub(super) fn of_settings(node: &NodeContext, settings: SiteSettings) -> Self {
        Self::try_settings(node, settings).unwrap_or_else(|errors| Self { errors, ..Self::default() })
    }

    /// Blocking.
    pub(super) fn of_next_start(node: &NodeContext) -> Self {
        let checked =
            NodeFile::read(&node.config_file).and_then(|file| Ok(Self::of(node, &file, &file.load()?)));
        checked.unwrap_or_else(|errors| Self { errors, ..Self::default() })
    }

    fn try_settings(node: &NodeContext, settings: SiteSettings) -> Result<Self, Vec<String>> {
        let file = NodeFile::read(&node.config_file)?;
        let taken = TakenSettings::next(&file, file.taken()?.as_ref(), 0, settings);
        let new = file.load_with(Some(&taken))?;

        let copies = tempfile::Builder::new().prefix("check-").tempdir_in(&new.node.state_dir);
        let copies = copies.map_err(|error| vec![format!("node.state_dir: {error}")])?;
        let scripts = &taken.settings.scripts;
        scripts::install(scripts, copies.path()).map_err(|error| vec![format!("{error:#}")])?;

        let mut check = Self::of(node, &file, &file.merge(&taken, copies.path())?);
        for error in &mut check.errors {
            *error = scripts::with_own_names(error, scripts, copies.path());
        }
        for key in taken.conflicts(&file) {
            check
                .errors
                .push(format!("{key}: {} has another value for it; remove it there", file.path.display()));
        }

        let running = node.roster.applied();
        let live = live_part(&running, &new);
        check.applied = changed(&running, &live);
        check.needs_restart = changed(&live, &new);
        check.errors.extend(unusable_backup_directory(&running, &new));
        Ok(check)
    }

    fn of(node: &NodeContext, file: &NodeFile, config: &Config) -> Self {
        let report = preflight::examine_settings(config, &node.keys);
        let mut check = Self {
            errors: report.errors,
            warnings: report.warnings,
            secrets: contents::of_secrets(config, &node.keys),
            ..Self::default()
        };

        for path in config.named_files().into_iter().map(|named| named.path) {
            if is_readable_after_restart(node, file, config, path) {
                let name = path.display().to_string();
                check.errors.retain(|error| !error.contains(&name));
                check.warnings.push(format!(
                    "{name} is not checked, because the node can read it only after a restart"
                ));
            }
        }
        check
    }
}

/// Whether only the present sandbox, or the lack of root, keeps the node from a file.
fn is_readable_after_restart(node: &NodeContext, file: &NodeFile, config: &Config, path: &Path) -> bool {
    let fs = Arc::new(DiskFs::new());
    let is_denied = fs.open(path).is_err_and(|error| error.kind == ErrorKind::NotPermitted);
    if !is_denied || node.keys.read(&*fs, path).is_ok() {
        return false;
    }

    let is_read_by_root =
        config.node.run_as.is_some() && key_files::configured(config).contains(&path.to_owned());
    // Landlock does not restrict `access`.
    access(path, AccessFlags::R_OK).is_ok() || (is_read_by_root && file.lends(path))
}

/// Root creates no directory that only the site's settings name.
fn unusable_backup_directory(running: &Config, new: &Config) -> Option<String> {
    let directory = new.backup.directory().filter(|_| running.backup.to != new.backup.to)?;
    let existing = directory.ancestors().find(|path| path.exists())?;
    access(existing, AccessFlags::W_OK | AccessFlags::X_OK)
        .is_err()
        .then(|| format!("backup.to: create {}, and make node.run_as its owner", directory.display()))
}
