//! The operator's Sieve scripts in files and directories, including those for `include :global`.
//!
//! Invariants:
//! - A node starts only if all required scripts compile.
//! - A changed file is reloaded for the next message. If it is invalid or unreadable, the previous version
//!   stays in use and the error is logged once.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result};
use config::ScriptSource;
use nfs_compat::{EntryKind, ErrorKind, Fs};
use parking_lot::Mutex;
use sieve::Script;

use super::script_cache::ScriptCache;

/// File name suffix of the scripts in `sieve.global`.
const ENDING: &str = ".sieve";

pub struct GlobalScripts {
    fs: Arc<dyn Fs>,

    global: Option<PathBuf>,
    /// The required and the included scripts. Optional ones can be many, so they are read for each message.
    watched: Mutex<HashMap<PathBuf, Arc<WatchedScript>>>,
}

/// A compiled global script and its path.
pub(super) struct GlobalScript {
    pub script: Result<Script, String>,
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
    pub fn read(config: &config::Sieve, fs: Arc<dyn Fs>) -> Result<Self> {
        let required = config.sources().filter_map(|(key, source)| {
            if let ScriptSource::Required(path) = source { Some((key, path.as_path())) } else { None }
        });
        let mut watched = HashMap::new();
        for (key, path) in required.chain(config.global.as_deref().map(|path| ("sieve.global", path))) {
            for file in script_files(&*fs, path).context(key)? {
                watched.insert(file.clone(), Arc::new(WatchedScript::read(&*fs, &file).context(key)?));
            }
        }
        Ok(Self { global: config.global.as_deref().map(Into::into), watched: Mutex::new(watched), fs })
    }

    pub(super) fn required(&self, path: &Path) -> Vec<GlobalScript> {
        let files = script_files(&*self.fs, path).unwrap_or_else(|_| vec![path.to_owned()]);
        files.into_iter().map(|file| self.latest(file)).collect()
    }

    /// A missing path has no scripts. A storage fault is an error, so that no mail bypasses a user's rules.
    pub(super) fn optional(
        &self,
        path: &Path,
        owner: crate::accounts::homes::owners::Owner,
        compiled: &ScriptCache,
    ) -> nfs_compat::Result<Vec<GlobalScript>> {
        let fs = nfs_compat::IdentityFs::wrap(Arc::clone(&self.fs), owner);
        let read = |path: PathBuf| {
            let text = fs.read(&path, sieve::SCRIPT_BYTES_MAX as u64 + 1)?;
            Ok(GlobalScript { script: compiled.get(&text.into(), true), path })
        };
        match script_files(&*fs, path).and_then(|files| files.into_iter().map(read).collect()) {
            Err(error) if error.is_not_found() || error.kind == ErrorKind::NotADirectory => Ok(Vec::new()),
            Err(error) if error.kind == ErrorKind::NotPermitted => {
                Ok(vec![GlobalScript { script: Err(error.to_string()), path: error.path }])
            }
            scripts => scripts,
        }
    }

    /// Resolves `include :global`. Fails if the script exists but cannot be loaded.
    pub(super) fn included(&self, name: &str) -> Result<Option<Script>, String> {
        let Some(directory) = &self.global else { return Ok(None) };
        if !is_valid_name(name) {
            return Ok(None);
        }

        let path = directory.join(format!("{name}{ENDING}"));
        if matches!(self.fs.exists(&path), Ok(false)) {
            self.watched.lock().remove(&path);
            return Ok(None);
        }
        self.latest(path).script.map(Some)
    }

    fn latest(&self, path: PathBuf) -> GlobalScript {
        let known = self.watched.lock().get(&path).cloned();
        match known.map_or_else(|| WatchedScript::read(&*self.fs, &path).map(Arc::new), Ok) {
            Ok(loaded) => {
                self.watched.lock().entry(path).or_insert_with(|| Arc::clone(&loaded));
                loaded.latest(&*self.fs)
            }
            Err(error) => GlobalScript { script: Err(format!("{error:#}")), path },
        }
    }
}

/// The file itself, or the scripts in a directory in the order of their names.
pub fn script_files(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<Vec<PathBuf>> {
    if fs.metadata(path)?.kind != EntryKind::Directory {
        return Ok(vec![path.to_owned()]);
    }
    let names = fs.read_dir(path)?.into_iter().filter_map(|entry| entry.name.into_string().ok());
    let mut files: Vec<PathBuf> = names
        .filter(|name| name.strip_suffix(ENDING).is_some_and(is_valid_name))
        .map(|name| path.join(name))
        .collect();
    files.sort();
    Ok(files)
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
        GlobalScript { script: Ok(current.script.clone()), path: self.path.clone() }
    }
}

fn file_stamp(fs: &dyn Fs, path: &Path) -> ScriptStamp {
    fs.metadata(path).map(|metadata| (metadata.modified, metadata.length)).ok()
}

fn read(fs: &dyn Fs, path: &Path) -> Result<Script> {
    let text = fs.read(path, sieve::SCRIPT_BYTES_MAX as u64 + 1)?;
    sieve::check_trusted(&text).with_context(|| format!("{} has errors", path.display()))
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
        let bad = config::Sieve {
            after: vec![ScriptSource::Required(path("bad.sieve"))],
            ..config::Sieve::default()
        };
        let error = read(&bad).err().unwrap();
        assert!(
            error.starts_with("sieve.after: ") && error.ends_with("line 2: there is no command 'magic'"),
            "{error}"
        );
        let global = config::Sieve { global: Some(path("").into()), ..config::Sieve::default() };
        assert!(read(&global).err().unwrap().starts_with("sieve.global: "));
        let missing = config::Sieve {
            before: vec![ScriptSource::Required(path("none.sieve"))],
            ..config::Sieve::default()
        };
        assert!(read(&missing).err().unwrap().starts_with("sieve.before: "));
        let missing = config::Sieve { global: Some(path("none").into()), ..config::Sieve::default() };
        assert!(read(&missing).err().unwrap().starts_with("sieve.global: "));
    }

    #[test]
    fn included_scripts_follow_changes_to_their_files() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("spam.sieve");
        let config = config::Sieve { global: Some(home.path().into()), ..config::Sieve::default() };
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
