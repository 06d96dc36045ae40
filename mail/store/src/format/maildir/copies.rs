//! Turns a copy of a mailbox directory into a directory that is adopted as a new mailbox.
//!
//! Invariants:
//! - The copy shares no base with its original afterwards, because a base names one message of an account.
//! - It keeps no UID list or index. The original may have assigned higher UIDs since the copy was made.
//! - The id is removed last, so an interrupted call is repeated.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use model::{ContentId, MailboxId, MailboxName};
use nfs_compat::{IfPresent as _, Result};

use super::filename::{self, FileName, ParsedFileName};
use super::{Maildir, layout};

const MESSAGE_PARTS: [&str; 2] = ["new", "cur"];
/// How far apart the two times of a file that Roost has written itself can be.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);
/// Name prefixes of the files that hold the original's UIDs and access rights.
const STATE_FILES: [&str; 5] =
    ["dovecot-uidlist", "dovecot.index", "dovecot-acl", "courierimapuiddb", "courierimapacl"];

impl Maildir {
    /// The bases in the directory of this name, whichever id it has.
    pub fn bases_in(&self, name: &MailboxName) -> Result<HashSet<Arc<str>>> {
        let directory = self.found_directory(name)?;
        let mut bases = HashSet::new();
        for part in MESSAGE_PARTS {
            for entry in layout::files(&*self.fs, &directory.join(part)).if_present()?.unwrap_or_default() {
                if let ParsedFileName::Message(file) = filename::read(&entry.name) {
                    bases.insert(file.base.into());
                }
            }
        }
        Ok(bases)
    }

    /// Whether the hold has one of these files too. A stale owner moves a file out of the hold, and never duplicates one.
    pub fn has_original_in_hold(&self, copied: &HashSet<Arc<str>>) -> Result<bool> {
        self.hold.has_any(copied)
    }

    /// Whether both names lead to the same files, through a symbolic link.
    pub fn is_alias(&self, one: &MailboxName, other: &MailboxName) -> Result<bool> {
        let inode = |name| -> Result<_> {
            let found = self.fs.metadata(&self.found_directory(name)?.join("cur")).if_present()?;
            Ok(found.map(|found| found.inode))
        };
        Ok(inode(one)? == inode(other)?)
    }

    /// Whether the directory's id file came with an earlier modification time, as `cp -a`, rsync and tar give it.
    pub fn has_preserved_times(&self, name: &MailboxName) -> Result<bool> {
        let id_file = self.fs.metadata(&self.found_directory(name)?.join(layout::ID_FILE))?;
        Ok(id_file.changed > id_file.modified + WRITE_TIME_MAX)
    }

    /// Removes all that ties the directory `name` to the mailbox `original`.
    pub fn detach_copy(&self, name: &MailboxName, original: MailboxId, now_unix_us: u64) -> Result<()> {
        // A new mtime drops an NFS client's cached names, among which a retired directory can linger.
        let modified = self.fs.fresh_dir_metadata(&self.root)?.modified;
        self.fs.set_modified(&self.root, modified + Duration::from_millis(1))?;
        *self.found.lock() = None;
        let directory = self.found_directory(name)?;
        if layout::read_id(&*self.fs, &directory)? != Some(original) {
            return Ok(());
        }

        for part in MESSAGE_PARTS {
            self.rename_messages(&directory.join(part), now_unix_us)?;
        }
        for entry in self.fs.read_dir(&directory)? {
            if STATE_FILES.iter().any(|prefix| entry.name.to_string_lossy().starts_with(prefix)) {
                self.fs.unlink_auxiliary(&directory.join(&entry.name))?;
            }
        }
        self.fs.sync_dir(&directory)?;

        self.fs.unlink_auxiliary(&directory.join(layout::ID_FILE))?;
        self.fs.sync_dir(&directory)
    }

    fn rename_messages(&self, directory: &Path, now_unix_us: u64) -> Result<()> {
        let Some(entries) = layout::files(&*self.fs, directory).if_present()? else { return Ok(()) };
        let salt = ContentId::of(format!("{now_unix_us} {}", directory.display()).as_bytes()).to_string();
        let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
        names.sort();

        for (number, name) in names.iter().enumerate() {
            let ParsedFileName::Message(FileName { base, suffix }) = filename::read(name) else { continue };
            let (seconds, _, micros) = filename::arrival_order(base);
            let sizes = base.find(',').map_or("", |comma| &base[comma..]);
            let renamed = format!("{seconds}.M{micros:06}N{number:08}R{salt:.16}.copy{sizes}{suffix}");
            self.fs.rename(&directory.join(name), &directory.join(renamed))?;
        }
        self.fs.sync_dir(directory)
    }
}
