//! Finds the files of one account and moves them aside.
//!
//! A home can hold more than mail, including other accounts. Only mail store and Sieve files are touched.

use std::path::{Path, PathBuf};

use nfs_compat::{Fs, Result};

/// The directories that Roost creates in a home: the journal's first, then the stores.
pub const ROOST_DIRS: [&str; 9] = [
    ".roost",
    "Maildir",
    "Maildir.roost",
    "mdbox",
    "sdbox",
    "mdbox.roost",
    "sdbox.roost",
    "objects",
    "objects.roost",
];
/// The directory in a home that gets the journals and stores which an adoption replaces.
pub(in crate::accounts) const FORMER_DIR: &str = "..roost-former";
/// The directories at the root of a Maildir or a dbox.
const STORE: [&str; 5] = ["cur", "new", "tmp", "mailboxes", "storage"];
/// Name prefixes of a store's other files.
const STORE_PREFIXES: [&str; 7] =
    ["dovecot", "courier", "roost-mailbox", "maildirsize", "maildirfolder", "subscriptions", "dbox-alt-root"];

/// Lists the names in a directory. A missing directory is treated as empty.
pub fn names(fs: &dyn Fs, directory: &Path) -> Result<Vec<String>> {
    match fs.read_dir(directory) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        entries => Ok(entries?.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect()),
    }
}

/// Whether a store or Roost's own files can have this name, in a home or in the root of a store.
pub(in crate::accounts) fn is_store_name(name: &str) -> bool {
    ROOST_DIRS.contains(&name) || STORE.contains(&name) || name == "mail"
}

/// The files and directories in these roots that look like an account's, with the journal first. None lies inside
/// another. The first root is the home. [`super::claims`] says whose they are.
pub(super) fn of_account(fs: &dyn Fs, roots: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut paths: Vec<PathBuf> = Vec::new();
    for root in roots {
        if paths.iter().any(|path| root.starts_with(path)) {
            continue;
        }

        let has = |path: PathBuf| fs.exists(&path).unwrap_or(false);
        // Alternative storage contains only `storage`. In a home, that name does not imply a store.
        let is_home = Some(root) == roots.first();
        let is_store =
            has(root.join("cur")) || has(root.join("mailboxes")) || (!is_home && has(root.join("storage")));

        let mut names = names(fs, root)?;
        names.sort_by_key(|name| name != ".roost");
        for name in names {
            let path = root.join(&name);
            // A user may have a directory of this name for other things.
            let is_users = name == "objects"
                && self::names(fs, &path).is_ok_and(|inside| {
                    inside.iter().any(|name| {
                        !["subscriptions", "counted", "search", "storage"].contains(&name.as_str())
                    })
                });
            let is_own = ROOST_DIRS.contains(&name.as_str()) && !is_users
                || name == "sieve"
                || name == FORMER_DIR
                || name.starts_with(".dovecot.")
                || (is_store && STORE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
                || (is_store && (STORE.contains(&name.as_str()) || has(path.join("cur"))))
                || (name == "mail" && has(path.join("mailboxes")))
                || (is_home && roots.contains(&path));

            // A directory with a journal is another account's home.
            if is_own && !has(path.join(".roost")) && !paths.contains(&path) {
                paths.extend(super::linked_store::target(fs, &path));
                paths.push(path);
            }
        }
    }
    Ok(paths)
}

/// Files that were moved into a new directory beside them.
#[derive(Default)]
pub struct SetAside {
    /// The old and new path of each moved file.
    moved: Vec<(PathBuf, PathBuf)>,
    pub directories: Vec<PathBuf>,
}

impl SetAside {
    /// Moves each path that exists into the directory `label` beside it. After an error, everything is moved back.
    pub fn of(fs: &dyn Fs, paths: &[PathBuf], label: &str) -> Result<Self> {
        let mut aside = Self::default();
        for path in paths {
            if let Err(error) = aside.take(fs, path, label) {
                aside.restore(fs);
                return Err(error);
            }
        }
        Ok(aside)
    }

    fn take(&mut self, fs: &dyn Fs, path: &Path, label: &str) -> Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let directory = parent.join(label);
        if !self.directories.contains(&directory) {
            fs.create_dir_all(&directory)?;
            self.directories.push(directory.clone());
        }

        match fs.rename(path, &directory.join(name)) {
            Err(error) if error.is_not_found() => return Ok(()),
            renamed => renamed?,
        }
        self.moved.push((path.to_owned(), directory.join(name)));
        fs.sync_dir(parent)
    }

    /// Moves everything back. Failures are logged.
    pub fn restore(self, fs: &dyn Fs) {
        for (from, to) in self.moved.iter().rev() {
            if let Err(error) = fs.rename(to, from) {
                tracing::error!(%error, "cannot restore account files that were set aside; move them back by hand");
            }
        }

        // A directory that is not empty stays.
        for directory in &self.directories {
            let _ = fs.remove_dir(directory);
        }
    }
}
