//! Finds Pigeonhole's Sieve scripts in a directory of `NAME.sieve` files, and at a path that is
//! the active script or a symlink to it. The files are never modified.
//!
//! A script is never read through a symlink, because a user with write access to the home could use one to
//! read other files. A symlink only identifies the active script.

use std::path::{Path, PathBuf};

use nfs_compat::{DirEntry, EntryKind, Fs, IfPresent as _, Metadata, Result};

/// The Sieve scripts left by the previous server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LegacyScripts {
    /// Name and file, sorted.
    pub scripts: Vec<(String, PathBuf)>,
    pub active: Option<String>,
    /// Skipped paths that are named like a script or the script directory, but are symlinks or have the wrong
    /// file type.
    pub passed_over: Vec<PathBuf>,
}

const ACTIVE: &str = ".dovecot.sieve";
const DIRECTORY: &str = "sieve";
/// The name given to an active script that is a regular file outside `sieve/`.
const STANDALONE_NAME: &str = "dovecot";

/// Where one user's scripts are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptPaths {
    pub directory: PathBuf,
    pub active: PathBuf,
}

impl ScriptPaths {
    /// Pigeonhole's defaults.
    pub fn in_home(home: &Path) -> Self {
        Self { directory: home.join(DIRECTORY), active: home.join(ACTIVE) }
    }
}

/// Lists the scripts and identifies the active one.
pub fn legacy_scripts(fs: &dyn Fs, ScriptPaths { directory, active }: ScriptPaths) -> Result<LegacyScripts> {
    let mut legacy = LegacyScripts::default();
    // Only a listing tells a symlink from its target.
    let beside_active = entries(fs, active.parent().unwrap_or(&active))?;
    let beside_directory = match directory.parent() {
        Some(parent) if Some(parent) != active.parent() => Some(entries(fs, parent)?),
        Some(_) | None => None,
    };
    let kind = |path: &Path, beside: &[DirEntry]| {
        beside.iter().find(|entry| Some(&*entry.name) == path.file_name()).map(|entry| entry.kind)
    };

    let active_kind = kind(&active, &beside_active);
    let pointed_at = if active_kind.is_some() { target_metadata(fs, &active)? } else { None };
    let in_directory = match kind(&directory, beside_directory.as_ref().unwrap_or(&beside_active)) {
        Some(EntryKind::Directory) => entries(fs, &directory)?,
        Some(EntryKind::File | EntryKind::Other) => {
            legacy.passed_over.push(directory.clone());
            Vec::new()
        }
        None => Vec::new(),
    };

    for entry in in_directory {
        let name = entry.name.to_str().and_then(|name| name.strip_suffix(".sieve"));
        let Some(name) = name.filter(|name| !name.is_empty() && !name.starts_with('.')) else { continue };
        let path = directory.join(&entry.name);
        let script = if entry.kind == EntryKind::File { target_metadata(fs, &path)? } else { None };
        let Some(script) = script else {
            if path != active {
                legacy.passed_over.push(path);
            }
            continue;
        };

        if pointed_at.is_some_and(|active| active.inode == script.inode) {
            legacy.active = Some(name.to_owned());
        }
        legacy.scripts.push((name.to_owned(), path));
    }

    if legacy.active.is_none() {
        match active_kind {
            Some(EntryKind::File) => legacy.add_standalone(active),
            Some(EntryKind::Directory | EntryKind::Other) => legacy.passed_over.push(active),
            None => {}
        }
    }

    legacy.scripts.sort();
    Ok(legacy)
}

impl LegacyScripts {
    /// Adds the active script under a unique name.
    fn add_standalone(&mut self, path: PathBuf) {
        let mut name = STANDALONE_NAME.to_owned();
        while self.scripts.iter().any(|(known, _)| *known == name) {
            name.push('_');
        }
        self.scripts.push((name.clone(), path));
        self.active = Some(name);
    }
}

/// Lists a directory. A missing directory is treated as empty.
fn entries(fs: &dyn Fs, directory: &Path) -> Result<Vec<DirEntry>> {
    match fs.read_dir(directory) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        entries => entries,
    }
}

/// Returns the metadata of `path`, following symlinks, or `None` if the target does not exist.
fn target_metadata(fs: &dyn Fs, path: &Path) -> Result<Option<Metadata>> {
    fs.metadata(path).if_present()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nfs_compat::DiskFs;

    use super::*;

    #[test]
    fn symlinks_only_identify_the_active_script() {
        let directory = tempfile::tempdir().unwrap();
        let (fs, home) = (DiskFs::new(), directory.path().join("ada"));
        let at = |name: &str| home.join(name);
        fs.create_dir_all(&at("sieve")).unwrap();
        let secret = directory.path().join("secret");
        for path in [&at("sieve/work.sieve"), &secret] {
            fs.create(path).unwrap();
        }
        symlink(&secret, at("sieve/theirs.sieve")).unwrap();
        symlink("gone", at("sieve/gone.sieve")).unwrap();
        symlink("sieve/work.sieve", at(".dovecot.sieve")).unwrap();
        let mut legacy = legacy_scripts(&fs, ScriptPaths::in_home(&home)).unwrap();
        legacy.passed_over.sort();
        assert_eq!(legacy.scripts, [("work".to_owned(), at("sieve/work.sieve"))]);
        assert_eq!(legacy.active.as_deref(), Some("work"));
        assert_eq!(legacy.passed_over, [at("sieve/gone.sieve"), at("sieve/theirs.sieve")]);
        fs.unlink_auxiliary(&at(".dovecot.sieve")).unwrap();
        symlink(&secret, at(".dovecot.sieve")).unwrap();
        let legacy = legacy_scripts(&fs, ScriptPaths::in_home(&home)).unwrap();
        assert_eq!((legacy.scripts.len(), legacy.active), (1, None));
    }
}
