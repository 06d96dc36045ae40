//! Digests of what a node's settings refer to: scripts, the names in passwd-files, and secrets.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use auth::passdb::{SecretText, decode_text};
use config::{Config, FileKind};
use nfs_compat::{DiskFs, Fs};
use parking_lot::Mutex;

use super::settings::{Digests, digest};
use crate::delivery::global_scripts::script_files;
use crate::frontend::key_files::KeyFiles;

const PASSWD_BYTES_MAX: u64 = 1 << 30;
const BUSY_WAIT: Duration = Duration::from_secs(1);

/// A passwd-file can be large, so its digest is kept until it changes.
#[derive(Default)]
pub struct ContentDigests(Mutex<HashMap<PathBuf, KnownUsers>>);

struct KnownUsers {
    modified: SystemTime,
    length: u64,
    digest: String,
}

impl ContentDigests {
    /// Empty while an earlier call waits for a file. Blocking.
    pub(super) fn unless_busy(&self, config: &Config, keys: &KeyFiles) -> Digests {
        let Some(mut known) = self.0.try_lock_for(BUSY_WAIT) else { return Digests::new() };

        let mut parts = Parts::default();
        // All nodes see the same file on the mail volume.
        for file in config.named_files().iter().filter(|file| !file.path.starts_with(&config.mail.root)) {
            let key = file.key;
            match file.kind {
                FileKind::Script => parts.add(format!("the scripts of {key}"), of_scripts(keys, file.path)),
                FileKind::PasswdFile => {
                    parts.add(format!("the users of {key}"), of_users(&mut known, file.path))
                }
                FileKind::Secret | FileKind::Authority | FileKind::Identity => {}
            }
        }

        let mut all = parts.digests();
        all.extend(of_secrets(config, keys));
        all
    }
}

/// A fingerprint of the secrets of each key. Blocking.
pub fn of_secrets(config: &Config, keys: &KeyFiles) -> Digests {
    // Line endings and indentation change neither a key nor a password.
    let of_text = |text: &str| digest(text.split_whitespace().collect::<String>());
    let of_file =
        |path: &Path| keys.read(&DiskFs::new(), path).ok().map(|bytes| of_text(&decode_text(&bytes)));

    let mut parts = Parts::default();
    for file in config.named_files().iter().filter(|file| file.kind == FileKind::Secret) {
        parts.add(format!("the secret of {}", file.key), of_file(file.path));
    }
    for (key, secret) in config.secrets() {
        let text = match secret {
            SecretText::File(_) => continue,
            // It is compared as a setting, because its path can be relative.
            SecretText::Inline(text) if text.starts_with("sqlite:") => continue,
            SecretText::Inline(text) => Some(text.clone()),
            SecretText::Environment(name) => std::env::var(name).ok(),
        };
        parts.add(format!("the secret of {key}"), text.as_deref().map(of_text));
    }
    parts.digests()
}

/// The digests of the parts of each entry. `None` stands for a part that cannot be read.
#[derive(Default)]
struct Parts(BTreeMap<String, BTreeSet<Option<String>>>);

impl Parts {
    fn add(&mut self, entry: String, part: Option<String>) {
        self.0.entry(entry).or_default().insert(part);
    }

    fn digests(self) -> Digests {
        let complete = self.0.into_iter().filter(|(_, parts)| !parts.contains(&None));
        complete.map(|(entry, parts)| (entry, digest(format!("{parts:?}")))).collect()
    }
}

fn of_scripts(keys: &KeyFiles, path: &Path) -> Option<String> {
    let fs = DiskFs::new();
    let mut lines = Vec::new();
    for file in script_files(&fs, path).ok()? {
        let text =
            fs.read(&file, sieve::SCRIPT_BYTES_MAX as u64).ok().or_else(|| keys.read(&fs, &file).ok())?;
        lines.push(file.strip_prefix(path).ok()?.display().to_string());
        lines.extend(decode_text(&text).lines().map(str::to_owned));
    }
    Some(digest(lines.join("\n")))
}

fn of_users(known: &mut HashMap<PathBuf, KnownUsers>, path: &Path) -> Option<String> {
    let fs = DiskFs::new();
    let nfs_compat::Metadata { modified, length, .. } = fs.metadata(path).ok()?;
    if let Some(users) = known.get(path).filter(|users| users.modified == modified && users.length == length)
    {
        return Some(users.digest.clone());
    }

    let text = decode_text(&fs.read(path, PASSWD_BYTES_MAX).ok()?).to_lowercase();
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let names: BTreeSet<&str> = lines.filter_map(|line| line.split(':').next()).map(str::trim).collect();

    let digest = digest(Vec::from_iter(names).join("\n"));
    known.insert(path.to_owned(), KnownUsers { modified, length, digest: digest.clone() });
    Some(digest)
}
