//! Puts an export's Sieve scripts where Pigeonhole looks for them. All functions block.
//!
//! Invariant: a script that the account does not have is renamed, and never removed.

use std::path::{Path, PathBuf};

use nfs_compat::{EntryKind, Fs, IfPresent as _, Result};
use serde::{Deserialize, Serialize};
use store::dovecot::ScriptPaths;

use super::handover::replace;
use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::files::names;
use crate::accounts::homes::side_files;

#[derive(Serialize, Deserialize)]
pub(super) struct ExportedScripts {
    pub(super) directory: PathBuf,
    /// The link to the active script.
    pub(super) link: PathBuf,
    files: Vec<String>,
    active: Option<String>,
}

impl AccountFiles<'_> {
    pub(super) fn script_paths(&self) -> ScriptPaths {
        let configured = self.location.script_paths(self.shared.personal_scripts.as_ref(), self.user);
        configured.unwrap_or_else(|| ScriptPaths::in_home(self.home()))
    }
}

impl ExportedScripts {
    pub(super) fn new(
        fs: &dyn Fs,
        exported: &Path,
        paths: ScriptPaths,
        active: Option<&str>,
    ) -> Result<Self> {
        let active = active.map(|name| format!("{name}.sieve"));
        Ok(Self { directory: paths.directory, link: paths.active, files: names(fs, exported)?, active })
    }

    /// The directories that [`Self::install`] writes to.
    pub(super) fn places(&self, fs: &dyn Fs) -> Result<Vec<PathBuf>> {
        if self.files.is_empty() && !fs.exists(&self.directory)? && !fs.exists(&self.link)? {
            return Ok(Vec::new());
        }
        Ok([self.directory.as_path()].into_iter().chain(self.link.parent()).map(Path::to_owned).collect())
    }

    /// It can be repeated.
    pub(super) fn install(&self, fs: &dyn Fs, exported: &Path) -> Result<()> {
        if fs.read_link(&self.link).is_ok() {
            fs.unlink_auxiliary(&self.link)?;
        } else if fs.metadata(&self.link).if_present()?.is_some_and(|found| found.kind == EntryKind::File) {
            put_away(fs, &self.link)?;
        }

        for name in names(fs, &self.directory)? {
            if name.ends_with(".sieve") && !self.files.contains(&name) {
                put_away(fs, &self.directory.join(name))?;
            }
        }
        for name in &self.files {
            replace(fs, &exported.join(name), &self.directory.join(name))?;
        }

        if let Some(active) = &self.active {
            side_files::link(fs, &self.directory.join(active), &self.link)?;
        }
        self.places(fs)?.iter().try_for_each(|place| fs.sync_dir(place).if_present().map(drop))
    }
}

fn put_away(fs: &dyn Fs, file: &Path) -> Result<()> {
    fs.rename(file, &side_files::with_ending(file, ".old"))
}
