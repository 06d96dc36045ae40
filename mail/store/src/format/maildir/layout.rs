//! Maps between mailbox names and the directories of a Maildir++ tree.
//!
//! INBOX is the root. Every other mailbox is a subdirectory such as `.A.B`, with levels in modified UTF-7.
//! Each directory stores its mailbox id in [`ID_FILE`], which other programs ignore.
//!
//! Courier 5, and Dovecot with `:UTF-8`, use UTF-8 directory names. Such a directory is renamed on adoption
//! ([`create`]).

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use model::utf7::{decode_utf7, encode_utf7};
use model::{MailboxId, MailboxName, NameError};
use nfs_compat::{DirEntry, EntryKind, ErrorKind, Fs, Result, publish};

use super::NameEscape;

/// The file in each mailbox directory that holds the mailbox id as 32 hex digits.
pub const ID_FILE: &str = "roost-mailbox";
/// Roost's state directory. It looks like a mailbox if the home is itself a Maildir, but is never treated as
/// one.
const STATE_DIRECTORY: &str = ".roost";
/// Longest directory entry.
const ENTRY_BYTES_MAX: usize = 255;

/// A Maildir++ tree.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    pub root: &'a Path,
    pub escape: NameEscape,
}

/// Returns the directory name for a mailbox, or `None` for INBOX. Fails if Maildir++ cannot represent the
/// name.
pub(crate) fn directory_name(name: &MailboxName) -> Result<Option<String>, NameError> {
    if name.is_inbox() {
        return Ok(None);
    }
    if name.levels().any(|level| level.contains('.')) {
        return Err(NameError::Store(
            "'.' cannot be part of a name in a Maildir++ tree without mail.name_escape",
        ));
    }

    let mut directory = String::new();
    for level in name.levels() {
        directory.push('.');
        directory.push_str(&encode_utf7(level));
    }

    if directory == STATE_DIRECTORY {
        return Err(NameError::Store("this name is kept for the server's own files"));
    }
    if directory.len() > ENTRY_BYTES_MAX {
        return Err(NameError::Store("a Maildir++ directory has at most 255 bytes, in modified UTF-7"));
    }
    Ok(Some(directory))
}

/// Returns the mailbox name for a directory entry, or `None` if no valid name maps to it.
pub(super) fn mailbox_name(entry: &str) -> Option<MailboxName> {
    if entry == STATE_DIRECTORY {
        return None;
    }

    let levels = entry.strip_prefix('.')?;
    let decoded = decode_utf7(levels.as_bytes()).ok()?;
    if decoded.contains('/') {
        return None;
    }

    let name = MailboxName::new(&decoded.replace('.', "/")).ok()?;
    // `.INBOX` is never shown, and `.inbox.lower` does not round-trip.
    let leads_back = directory_name(&name).ok().flatten().as_deref() == Some(entry);
    (!name.is_inbox() && leads_back).then_some(name)
}

/// Returns the mailbox name for a UTF-8 directory entry, unless the mailbox also has a correctly encoded
/// directory. `is_there` tests whether an entry exists.
fn utf8_name(entry: &str, is_there: impl Fn(&str) -> bool) -> Option<MailboxName> {
    let levels = entry
        .strip_prefix('.')
        .filter(|levels| decode_utf7(levels.as_bytes()).is_err() && !levels.contains('/'))?;
    let name = MailboxName::new(&levels.replace('.', "/")).ok()?;
    let leads_back = utf8_directory(&name) == entry;
    let directory = directory_name(&name).unwrap_or_else(|_| Some(substitute_directory(&name)))?;
    (leads_back && !is_there(&directory)).then_some(name)
}

/// The name that clients see for a directory entry, if that name leads back to it.
fn shown_name(escape: NameEscape, entry: &str, is_there: impl Fn(&str) -> bool) -> Option<MailboxName> {
    let stored = mailbox_name(entry).or_else(|| utf8_name(entry, is_there))?;
    let shown = escape.shown(stored.clone());
    (escape.stored(&shown) == stored).then_some(shown)
}

/// The directory that `INBOX=` has named, to which the root's `cur`, `new` and `tmp` then lead.
pub fn linked_inbox(fs: &dyn Fs, root: &Path) -> Option<PathBuf> {
    Some(root.join(fs.read_link(&root.join("cur")).ok()?.parent()?))
}

fn utf8_directory(name: &MailboxName) -> String {
    name.levels().flat_map(|level| [".", level]).collect()
}

/// Returns the directory path for a mailbox name that has already been validated.
pub fn path(Tree { root, escape }: Tree<'_>, name: &MailboxName) -> PathBuf {
    match directory_name(&escape.stored(name)) {
        Ok(Some(directory)) => root.join(directory),
        Ok(None) => root.to_owned(),
        // Maildir++ cannot represent this name from another format, so use a substitute directory.
        Err(_) => root.join(substitute_directory(name)),
    }
}

/// Like [`path`], but gives the substitute directory if the filesystem keeps the regular name for itself, as some do with
/// `.snap` or `.snapshot`. Such a directory exists, but is not listed.
pub fn usable_path(fs: &dyn Fs, tree: Tree<'_>, name: &MailboxName) -> Result<PathBuf> {
    let regular = path(tree, name);
    if name.is_inbox() || !fs.exists(&regular)? {
        return Ok(regular);
    }

    // A cached listing could lack what another host has just created.
    fs.fresh_dir_metadata(tree.root)?;
    let is_listed = fs.read_dir(tree.root)?.iter().any(|entry| regular.file_name() == Some(&entry.name));
    Ok(if is_listed { regular } else { substitute_path(tree, name) })
}

/// The directories that a mailbox may be in: its regular one, and its substitute.
pub fn possible_paths(tree: Tree<'_>, name: &MailboxName) -> [PathBuf; 2] {
    [path(tree, name), substitute_path(tree, name)]
}

fn substitute_path(tree: Tree<'_>, name: &MailboxName) -> PathBuf {
    tree.root.join(substitute_directory(name))
}

/// Returns the directory path of a mailbox created by another program, which may have used a UTF-8 name.
pub(super) fn legacy_path(fs: &dyn Fs, tree: Tree<'_>, name: &MailboxName) -> Result<PathBuf> {
    let directory = path(tree, name);
    let name = &tree.escape.stored(name);
    let former = utf8_directory(name);
    // An entry that is valid modified UTF-7 belongs to a different mailbox.
    let is_utf8 = former.len() <= ENTRY_BYTES_MAX && utf8_name(&former, |_| false).as_ref() == Some(name);
    if !is_utf8 || fs.exists(&directory)? {
        return Ok(directory);
    }
    let former = tree.root.join(former);
    Ok(if fs.exists(&former)? { former } else { directory })
}

/// True if `name` was derived from a substitute directory ([`path`]).
pub(super) fn is_substitute(name: &MailboxName) -> bool {
    name.as_str().strip_prefix("roost-").and_then(MailboxId::parse_hex).is_some()
}

fn substitute_directory(name: &MailboxName) -> String {
    format!(".roost-{}", &model::ContentId::of(name.as_str().as_bytes()).to_string()[..32])
}

/// Lists all mailboxes on disk. INBOX is included only if the root has `cur`.
pub(crate) fn scan(fs: &dyn Fs, tree: Tree<'_>) -> Result<Vec<(MailboxName, PathBuf)>> {
    let entries = match fs.read_dir(tree.root) {
        Ok(entries) => entries,
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    mailboxes_among(fs, tree, &entries)
}

/// Like [`scan`], for a listing of the root.
pub(super) fn mailboxes_among(
    fs: &dyn Fs,
    Tree { root, escape }: Tree<'_>,
    entries: &[DirEntry],
) -> Result<Vec<(MailboxName, PathBuf)>> {
    let mut found = Vec::new();
    let all: HashSet<_> = entries.iter().filter_map(|entry| entry.name.to_str()).collect();
    let is_there = |name: &str| all.contains(name);
    for entry in entries {
        let Some(text) = entry.name.to_str() else { continue };
        if text == "cur" {
            found.push((MailboxName::inbox(), root.to_owned()));
        } else if let Some(name) = shown_name(escape, text, is_there)
            && is_directory(fs, root, entry)?
        {
            found.push((name, root.join(text)));
        }
    }

    found.sort();
    Ok(found)
}

/// Lists directories that look like mailboxes but have no valid name. Their mail is not served.
pub(crate) fn unmapped_directories(fs: &dyn Fs, Tree { root, escape }: Tree<'_>) -> Result<Vec<PathBuf>> {
    let entries = match fs.read_dir(root) {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut found = Vec::new();
    let all: HashSet<_> = entries.iter().filter_map(|entry| entry.name.to_str()).collect();
    let is_there = |name: &str| all.contains(name);
    for entry in &entries {
        let text = entry.name.to_string_lossy();
        let is_named = || shown_name(escape, &text, is_there).is_some();
        // Two leading dots mark a mailbox that is being moved or deleted.
        if text.starts_with('.') && !text.starts_with("..") && text != STATE_DIRECTORY && !is_named() {
            let directory = root.join(&entry.name);
            match fs.exists(&directory.join("cur")) {
                Ok(true) if linked_inbox(fs, root).as_ref() != Some(&directory) => found.push(directory),
                Err(error) if !is_broken_path(&error) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
    }

    found.sort();
    Ok(found)
}

/// Lists a directory of messages without subdirectories, pipes, sockets and links to such things.
///
/// A link whose target is missing or unreadable is listed: the target may come back, and its message must not be expunged.
pub(crate) fn files(fs: &dyn Fs, directory: &Path) -> Result<Vec<DirEntry>> {
    #[cfg(feature = "seeded-bugs")]
    if crate::seeded::overlooks(directory) {
        return Ok(Vec::new());
    }

    let mut entries = fs.read_dir(directory)?;
    entries.retain(|entry| match kind_of(fs, directory, entry) {
        Ok(kind) => kind == EntryKind::File,
        Err(error) => !is_broken_path(&error),
    });
    Ok(entries)
}

/// Whether an entry of `parent` is a directory, or a link to one.
pub(crate) fn is_directory(fs: &dyn Fs, parent: &Path, entry: &DirEntry) -> Result<bool> {
    match kind_of(fs, parent, entry) {
        Err(error) if error.is_not_found() || is_broken_path(&error) => Ok(false),
        kind => Ok(kind? == EntryKind::Directory),
    }
}

/// Returns an entry's kind, following symlinks.
fn kind_of(fs: &dyn Fs, parent: &Path, entry: &DirEntry) -> Result<EntryKind> {
    match entry.kind {
        EntryKind::File | EntryKind::Directory => Ok(entry.kind),
        EntryKind::Other => Ok(fs.metadata(&parent.join(&entry.name))?.kind),
    }
}

/// True if the error means that the path runs through a file or a symlink loop.
pub(crate) fn is_broken_path(error: &nfs_compat::Error) -> bool {
    /// The errno value on Linux.
    const ELOOP: i32 = 40;
    error.kind == ErrorKind::NotADirectory || error.source.raw_os_error() == Some(ELOOP)
}

/// Reads a directory's mailbox id. A corrupt file is treated as absent, so the mailbox is then identified by
/// name.
pub fn read_id(fs: &dyn Fs, directory: &Path) -> Result<Option<MailboxId>> {
    match fs.read(&directory.join(ID_FILE), 64) {
        Ok(bytes) => {
            Ok(std::str::from_utf8(&bytes).ok().and_then(|text| MailboxId::parse_hex(text.trim_end())))
        }
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn write_id(fs: &dyn Fs, directory: &Path, id: MailboxId) -> Result<()> {
    publish::publish(fs, directory, ID_FILE, format!("{id}\n").as_bytes())
}

/// Durably creates the missing parts of a mailbox directory, keeping existing contents.
pub(super) fn create(
    fs: &dyn Fs,
    tree: Tree<'_>,
    name: &MailboxName,
    id: MailboxId,
    directory: PathBuf,
) -> Result<PathBuf> {
    let former = legacy_path(fs, tree, name)?;
    if former != path(tree, name) {
        fs.rename(&former, &directory)?;
        fs.sync_dir(tree.root)?;
    }

    fs.create_dir_all(&directory)?;
    for part in ["tmp", "new", "cur"] {
        match fs.create_dir(&directory.join(part)) {
            Err(error) if !error.is_exists() => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    if !name.is_inbox() {
        match fs.create(&directory.join("maildirfolder")) {
            Err(error) if !error.is_exists() => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    fs.sync_dir(&directory)?;

    if read_id(fs, &directory)? != Some(id) {
        write_id(fs, &directory, id)?;
    }
    Ok(directory)
}

/// A mailbox's `dovecot-acl` that was edited after the adoption. The time of the directory's id tells.
pub struct EditedAclFile {
    pub path: PathBuf,
    /// Whether [`Self::mark_seen`] has been called since the edit.
    pub is_seen: bool,
    modified: SystemTime,
}

impl EditedAclFile {
    pub fn find(fs: &dyn Fs, directory: &Path) -> Option<Self> {
        let path = directory.join(crate::dovecot::acl::FILE);
        let modified = fs.metadata(&path).ok()?.modified;
        let adopted = fs.metadata(&directory.join(ID_FILE)).ok()?.modified;
        (modified >= adopted).then_some(Self { path, is_seen: modified == adopted, modified })
    }

    pub fn mark_seen(&self, fs: &dyn Fs) -> Result<()> {
        fs.set_modified(&self.path.with_file_name(ID_FILE), self.modified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_names_round_trip() {
        for (name, directory) in
            [("Sent", ".Sent"), ("A/B/C", ".A.B.C"), ("Entw\u{fc}rfe", ".Entw&APw-rfe"), ("R&D", ".R&-D")]
        {
            let name = MailboxName::new(name).unwrap();
            assert_eq!(directory_name(&name).unwrap().as_deref(), Some(directory));
            assert_eq!(mailbox_name(directory), Some(name));
        }
    }

    #[test]
    fn names_that_cannot_be_opened_are_not_shown() {
        for entry in [
            "..DOVECOT-TRASHED",
            ".roost",
            ".INBOX",
            ".inbox.lower",
            ".a..b",
            ".end.",
            ".bad&name",
            ".&AC8-x",
            "cur",
        ] {
            assert_eq!(mailbox_name(entry), None, "{entry}");
        }
        let name = |entry: &str, other| utf8_name(entry, |there| there == other).map(|name| name.to_string());
        assert_eq!(name(".Entw\u{fc}rfe.x", ""), Some("Entw\u{fc}rfe/x".into()));
        assert_eq!(name(".Entw\u{fc}rfe", ".Entw&APw-rfe"), None, "it has a directory");
        assert_eq!(name(".Entwu\u{308}rfe", ""), Some("Entwu\u{308}rfe".into()));
        assert_eq!(name(".inbox.B&APw-ro", ""), None, "it is modified UTF-7");
        assert_eq!((name(".Sent", ""), name(".R&D", "")), (None, Some("R&D".into())));
        assert_eq!(mailbox_name(".INBOX.Sub").unwrap().as_str(), "INBOX/Sub");
        assert!(directory_name(&MailboxName::new("v1.2").unwrap()).is_err());
    }
}
