//! Global Sieve scripts: those that run for every user, and those available to `include :global`.
//!
//! Invariants:
//! - A node starts only if all global scripts compile.
//! - A changed file is reloaded for the next message. If it is invalid or unreadable, the previous version
//!   stays in use and the error is logged once.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result};
use nfs_compat::Fs;
use parking_lot::{Mutex, MutexGuard};
use sieve::Script;

/// File name suffix of the scripts in `sieve.global`.
const ENDING: &str = ".sieve";

pub(super) struct GlobalScripts {
    fs: Arc<dyn Fs>,
    /// Scripts that run before the user's script, in order.
    before: Vec<WatchedScript>,
    after: Vec<WatchedScript>,
    global: Option<PathBuf>,
    /// Keyed by the name used in `include :global`.
    included: Mutex<HashMap<String, Arc<WatchedScript>>>,
}

/// A compiled global script and its path.
pub(super) struct GlobalScript {
    pub script: Script,
    pub path: PathBuf,
}

struct WatchedScript {
    path: PathBuf,
    current: Mutex<LoadedScript>,
}

struct LoadedScript {
    script: Script,
    seen: ScriptStamp,
}

/// A file's modification time and size, for detecting changes. `None` if `stat` fails.
type ScriptStamp = Option<(SystemTime, u64)>;

impl GlobalScripts {
    pub(super) fn read(config: &config::Sieve, fs: Arc<dyn Fs>) -> Result<Self> {
        let all = |paths: &[PathBuf], key: &'static str| -> Result<Vec<WatchedScript>> {
            paths.iter().map(|path| WatchedScript::read(&*fs, path).context(key)).collect()
        };
        let (before, after) = (all(&config.before, "sieve.before")?, all(&config.after, "sieve.after")?);
        let mut included = HashMap::new();
        if let Some(directory) = &config.global {
            for entry in fs.read_dir(directory).context("sieve.global")? {
                let Some(name) = entry.name.to_str().and_then(|name| name.strip_suffix(ENDING)) else {
                    continue;
                };
                if is_valid_name(name) {
                    let loaded =
                        WatchedScript::read(&*fs, &directory.join(&entry.name)).context("sieve.global")?;
                    included.insert(name.to_owned(), Arc::new(loaded));
                }
            }
        }
        Ok(Self { before, after, global: config.global.clone(), included: Mutex::new(included), fs })
    }

    /// Whether any script runs for every user.
    pub(super) fn has_before_or_after(&self) -> bool {
        !(self.before.is_empty() && self.after.is_empty())
    }

    pub(super) fn before(&self) -> Vec<GlobalScript> {
        self.before.iter().map(|loaded| loaded.latest(&*self.fs)).collect()
    }

    pub(super) fn after(&self) -> Vec<GlobalScript> {
        self.after.iter().map(|loaded| loaded.latest(&*self.fs)).collect()
    }

    /// Resolves `include :global`. Fails if the script exists but cannot be loaded.
    pub(super) fn included(&self, name: &str) -> Result<Option<Script>, String> {
        let Some(directory) = self.global.as_ref().filter(|_| is_valid_name(name)) else { return Ok(None) };
        let path = directory.join(format!("{name}{ENDING}"));
        if matches!(self.fs.exists(&path), Ok(false)) {
            self.lock_included().remove(name);
            return Ok(None);
        }
        let known = self.lock_included().get(name).cloned();
        let loaded = match known {
            Some(loaded) => loaded,
            None => {
                let loaded = WatchedScript::read(&*self.fs, &path).map_err(|error| format!("{error:#}"))?;
                Arc::clone(self.lock_included().entry(name.to_owned()).or_insert_with(|| Arc::new(loaded)))
            }
        };
        Ok(Some(loaded.latest(&*self.fs).script))
    }

    fn lock_included(&self) -> MutexGuard<'_, HashMap<String, Arc<WatchedScript>>> {
        self.included.lock()
    }
}

/// Whether a script name is safe to use in a file name.
fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains(|c: char| c == '/' || c.is_control())
}

impl WatchedScript {
    fn read(fs: &dyn Fs, path: &Path) -> Result<Self> {
        // Take the stamp before reading, so that a concurrent change is detected later.
        let seen = file_stamp(fs, path);
        let script = read(fs, path)?;
        Ok(Self { path: path.to_owned(), current: Mutex::new(LoadedScript { script, seen }) })
    }

    fn latest(&self, fs: &dyn Fs) -> GlobalScript {
        let mut current = self.current.lock();
        let seen = file_stamp(fs, &self.path);
        if seen != current.seen {
            match read(fs, &self.path) {
                Ok(script) => {
                    tracing::info!("Sieve script {} was reloaded", self.path.display());
                    current.script = script;
                }
                Err(error) => {
                    tracing::error!("cannot reload a Sieve script; keeping the previous version: {error:#}")
                }
            }
            current.seen = seen;
        }
        GlobalScript { script: current.script.clone(), path: self.path.clone() }
    }
}

fn file_stamp(fs: &dyn Fs, path: &Path) -> ScriptStamp {
    fs.metadata(path).map(|metadata| (metadata.modified, metadata.length)).ok()
}

fn read(fs: &dyn Fs, path: &Path) -> Result<Script> {
    let text = fs.read(path, sieve::SCRIPT_BYTES_MAX as u64 + 1)?;
    sieve::check(&text).with_context(|| format!("{} has errors", path.display()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test writes its own files")]
mod tests {
    use nfs_compat::DiskFs;

    use super::*;

    fn read(config: &config::Sieve) -> Result<GlobalScripts, String> {
        GlobalScripts::read(config, Arc::new(DiskFs::new())).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_missing_or_invalid_script_is_reported_at_startup() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        std::fs::write(path("bad.sieve"), "keep;\nmagic;").unwrap();
        let bad = config::Sieve { after: vec![path("bad.sieve")], ..config::Sieve::default() };
        let error = read(&bad).err().unwrap();
        assert!(
            error.starts_with("sieve.after: ") && error.ends_with("line 2: there is no command 'magic'"),
            "{error}"
        );
        let global = config::Sieve { global: Some(path("")), ..config::Sieve::default() };
        assert!(read(&global).err().unwrap().starts_with("sieve.global: "));
        let missing = config::Sieve { before: vec![path("none.sieve")], ..config::Sieve::default() };
        assert!(read(&missing).err().unwrap().starts_with("sieve.before: "));
        let missing = config::Sieve { global: Some(path("none")), ..config::Sieve::default() };
        assert!(read(&missing).err().unwrap().starts_with("sieve.global: "));
    }

    #[test]
    fn included_scripts_follow_changes_to_their_files() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("spam.sieve");
        let config = config::Sieve { global: Some(home.path().to_owned()), ..config::Sieve::default() };
        let operators = read(&config).unwrap();
        let reads_body = || operators.included("spam").map(|script| script.map(|script| script.reads_body()));
        assert_eq!(reads_body(), Ok(None));
        std::fs::write(&path, "magic;").unwrap();
        assert!(reads_body().unwrap_err().ends_with("line 1: there is no command 'magic'"));
        std::fs::write(&path, "keep;").unwrap();
        assert_eq!(reads_body(), Ok(Some(false)));
        std::fs::write(&path, "magic again;").unwrap();
        assert_eq!(reads_body(), Ok(Some(false)));
        std::fs::write(&path, "require \"body\"; if body :contains \"x\" { discard; }").unwrap();
        assert_eq!(reads_body(), Ok(Some(true)));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(reads_body(), Ok(None));
        for name in ["../spam", "", ".", "a/b"] {
            assert!(matches!(operators.included(name), Ok(None)), "{name}");
        }
    }
}
