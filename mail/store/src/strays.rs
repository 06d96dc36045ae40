//! Searches the directories of a store for files that may be mail, but lie where no scan looks.
//!
//! Invariants:
//! - Nothing is changed, and the target of a symbolic link is read only if it is a served directory.
//! - What cannot be read is reported, because it may be mail.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use nfs_compat::{DirEntry, EntryKind, Fs, Result};

use crate::dovecot::may_be_mail;
use crate::format::maildir::filename::{self, ParsedFileName};

/// Name prefixes of servers' own files and of directories that are being moved or deleted.
const INTERNAL_PREFIXES: [&str; 6] = ["dovecot.", "dovecot-", "courier", ".nfs", "..roost-", "..DOVECOT-"];

/// A file or directory that may hold mail which the account lacks.
pub struct Stray {
    pub path: PathBuf,
    pub why: String,
}

#[derive(Default)]
pub struct StraySearch {
    pub roots: Vec<PathBuf>,
    /// The directories of the Maildir mailboxes that are served.
    pub maildirs: HashSet<PathBuf>,
    /// Files and directories that are checked in another way.
    pub skipped: HashSet<PathBuf>,
    /// If the account was converted, the base names that other programs gave to its Maildir files. These files and
    /// Roost's own stay until the conversion ends.
    pub converted: Option<HashSet<String>>,
}

impl StraySearch {
    pub fn run(&self, fs: &dyn Fs) -> Vec<Stray> {
        let mut strays = Vec::new();
        let mut waiting = self.roots.clone();
        let mut entered = HashSet::new();
        while let Some(directory) = waiting.pop() {
            if self.skipped.contains(&directory) || !entered.insert(directory.clone()) {
                continue;
            }
            match fs.read_dir(&directory) {
                Ok(entries) => strays.extend(self.search(fs, &directory, &entries, &mut waiting)),
                Err(error) if error.is_not_found() => {}
                Err(error) => strays.push(Stray { path: directory, why: error.source.to_string() }),
            }
        }

        strays.sort_by(|one, other| one.path.cmp(&other.path));
        strays
    }

    /// Returns the strays in one directory, and adds its subdirectories to `waiting`.
    fn search(
        &self,
        fs: &dyn Fs,
        directory: &Path,
        entries: &[DirEntry],
        waiting: &mut Vec<PathBuf>,
    ) -> Vec<Stray> {
        let holds_messages = directory.ends_with("cur") || directory.ends_with("new");
        let is_scanned =
            holds_messages && directory.parent().is_some_and(|parent| self.maildirs.contains(parent));
        let is_maildir = entries.iter().any(|entry| entry.name == "cur");

        let mut strays = Vec::new();
        for entry in entries {
            let path = directory.join(&entry.name);
            let name = entry.name.to_string_lossy();
            let is_internal = INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            if is_internal || is_maildir && name == "tmp" || self.skipped.contains(&path) {
                continue;
            }
            if entry.kind == EntryKind::Directory || self.maildirs.contains(&path) {
                waiting.push(path);
                continue;
            }
            if is_scanned && filename::read(&entry.name) != ParsedFileName::Ignored
                || self.is_converted(entry)
            {
                continue;
            }
            match self.examine(fs, &path, entry.kind) {
                Ok(None) => {}
                Ok(Some(_)) if holds_messages && !is_scanned => {
                    let why = "the name or place of its folder is not that of a mailbox".to_owned();
                    return vec![Stray { path: directory.to_owned(), why }];
                }
                Ok(Some(why)) => strays.push(Stray { path, why: why.to_owned() }),
                Err(error) if error.is_not_found() => {}
                Err(error) => strays.push(Stray { path, why: error.source.to_string() }),
            }
        }
        strays
    }

    fn is_converted(&self, entry: &DirEntry) -> bool {
        let ParsedFileName::Message(name) = filename::read(&entry.name) else { return false };
        let is_own = filename::base_epoch(name.base).is_some();
        self.converted.as_ref().is_some_and(|foreign| is_own || foreign.contains(name.base))
    }

    fn examine(&self, fs: &dyn Fs, path: &Path, kind: EntryKind) -> Result<Option<&'static str>> {
        if kind == EntryKind::File {
            let is_mail = may_be_mail(&fs.open(path)?.into())?;
            return Ok(is_mail.then_some("a file of this name is not read in this place"));
        }
        // A Maildir's scans follow links themselves, and the active Sieve script is a link.
        let is_in_maildir = path.ancestors().any(|above| self.maildirs.contains(above));
        if is_in_maildir || path.extension().is_some_and(|extension| extension == "sieve") {
            return Ok(None);
        }

        let target = fs.metadata(path)?;
        let is_alias = self.skipped.iter().any(|known| fs.metadata(known).is_ok_and(|known| known == target));
        Ok((target.kind != EntryKind::Other && !is_alias).then_some("symbolic links are not followed"))
    }
}
