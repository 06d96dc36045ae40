//! Global Sieve scripts: those that run for every user, and those available to `include :global`.
//!
//! Invariants:
//! - A node starts only if all global scripts compile.
//! - A changed file is reloaded for the next message. If it is invalid or unreadable, the previous version
//!   stays in use and the error is logged once.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use anyhow::{Context, Result};
use nfs_compat::Fs;
use sieve::Script;

/// File name suffix of the scripts in `sieve.global`.
const ENDING: &str = ".sieve";

pub(super) struct Operators {
    fs: Arc<dyn Fs>,
    /// Scripts that run before the user's script, in order.
    before: Vec<Loaded>,
    after: Vec<Loaded>,
    global: Option<PathBuf>,
    /// Keyed by the name used in `include :global`.
    included: Mutex<HashMap<String, Arc<Loaded>>>,
}

/// A compiled global script and its path.
pub(super) struct Ran {
    pub script: Script,
    pub path: PathBuf,
}

struct Loaded {
    path: PathBuf,
    current: Mutex<Current>,
}

struct Current {
    script: Script,
    seen: Seen,
}

/// A file's modification time and size, for detecting changes. `None` if `stat` fails.
type Seen = Option<(SystemTime, u64)>;

impl Operators {
    pub(super) fn read(config: &config::Sieve, fs: Arc<dyn Fs>) -> Result<Self> {
        let all = |paths: &[PathBuf], key: &'static str| -> Result<Vec<Loaded>> {
            paths.iter().map(|path| Loaded::read(&*fs, path).context(key)).collect()
        };
        let (before, after) = (all(&config.before, "sieve.before")?, all(&config.after, "sieve.after")?);
        let mut included = HashMap::new();
        if let Some(directory) = &config.global {
            for entry in fs.read_dir(directory).context("sieve.global")? {
                let Some(name) = entry.name.to_str().and_then(|name| name.strip_suffix(ENDING)) else {
                    continue;
                };
                if is_name(name) {
                    let loaded = Loaded::read(&*fs, &directory.join(&entry.name)).context("sieve.global")?;
                    included.insert(name.to_owned(), Arc::new(loaded));
                }
            }
        }
        Ok(Self { before, after, global: config.global.clone(), included: Mutex::new(included), fs })
    }

    /// Whether any script runs for every user.
    pub(super) fn have_some_for_all(&self) -> bool {
        !(self.before.is_empty() && self.after.is_empty())
    }

    pub(super) fn before(&self) -> Vec<Ran> {
        self.before.iter().map(|loaded| loaded.now(&*self.fs)).collect()
    }

    pub(super) fn after(&self) -> Vec<Ran> {
        self.after.iter().map(|loaded| loaded.now(&*self.fs)).collect()
    }

    /// Resolves `include :global`. Fails if the script exists but cannot be loaded.
    pub(super) fn included(&self, name: &str) -> Result<Option<Script>, String> {
        let Some(directory) = self.global.as_ref().filter(|_| is_name(name)) else { return Ok(None) };
        let path = directory.join(format!("{name}{ENDING}"));
        if matches!(self.fs.exists(&path), Ok(false)) {
            self.known().remove(name);
            return Ok(None);
        }
        let known = self.known().get(name).cloned();
        let loaded = match known {
            Some(loaded) => loaded,
            None => {
                let loaded = Loaded::read(&*self.fs, &path).map_err(|error| format!("{error:#}"))?;
                Arc::clone(self.known().entry(name.to_owned()).or_insert_with(|| Arc::new(loaded)))
            }
        };
        Ok(Some(loaded.now(&*self.fs).script))
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, Arc<Loaded>>> {
        self.included.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a script name is safe to use in a file name.
fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains(|c: char| c == '/' || c.is_control())
}

impl Loaded {
    fn read(fs: &dyn Fs, path: &Path) -> Result<Self> {
        // Take the stamp before reading, so that a concurrent change is detected later.
        let seen = look(fs, path);
        let script = read(fs, path)?;
        Ok(Self { path: path.to_owned(), current: Mutex::new(Current { script, seen }) })
    }

    fn now(&self, fs: &dyn Fs) -> Ran {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = look(fs, &self.path);
        if seen != current.seen {
            match read(fs, &self.path) {
                Ok(script) => {
                    tracing::info!("Sieve script {} was reloaded", self.path.display());
                    current.script = script;
                }
                Err(error) => tracing::error!("cannot reload a Sieve script; keeping the previous version: {error:#}"),
            }
            current.seen = seen;
        }
        Ran { script: current.script.clone(), path: self.path.clone() }
    }
}

fn look(fs: &dyn Fs, path: &Path) -> Seen {
    fs.metadata(path).map(|metadata| (metadata.modified, metadata.length)).ok()
}

fn read(fs: &dyn Fs, path: &Path) -> Result<Script> {
    let text = fs.read(path, sieve::SCRIPT_BYTES_MAX as u64 + 1)?;
    sieve::check(&text).with_context(|| format!("{} has mistakes", path.display()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test writes its own files")]
mod tests {
    use nfs_compat::DiskFs;

    use super::*;

    fn read(config: &config::Sieve) -> Result<Operators, String> {
        Operators::read(config, Arc::new(DiskFs::new())).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_script_that_is_missing_or_has_mistakes_is_named_before_the_node_starts() {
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
    fn scripts_that_others_include_come_change_and_go_with_their_files() {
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
