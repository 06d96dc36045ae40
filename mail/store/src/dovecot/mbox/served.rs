//! Follows mbox files to which an MTA or procmail still appends. The files are never written.
//!
//! Invariants:
//! - A file is read under shared fcntl and flock locks, and not while it has a dot lock.
//! - A new message is complete once an empty line follows it, or the file has not changed for a minute.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::count::counted_as;
use model::{ContentId, MailboxName};
use nfs_compat::{EntryKind, File, Fs, IfPresent as _, Metadata, Result};
use serde::{Deserialize, Serialize};

use super::{
    DamageLog, LEVELS_MAX, LegacyMailbox, LegacyMessage, MboxFingerprint, MboxMessage, MboxReader,
    NameAllocator, compressed, file, is_mailbox_name, may_be_mail,
};
use crate::body::Body;
use crate::dovecot::dbox::read_at;
use crate::format::maildir::unix_time;
use crate::read_only::ReadOnlyFile;

/// An older dot lock was left by a crash. This is Postfix's limit.
const LOCK_AGE_MAX: Duration = Duration::from_secs(500);
const WRITER_PAUSE_MAX: Duration = Duration::from_secs(60);
const TAIL_BYTES: u64 = 64 << 10;
/// These are in the directory of the mailboxes if that is the home.
const OWN_STORES: [&str; 4] = ["Maildir", "mdbox", "sdbox", "objects"];

#[derive(Clone)]
pub struct MboxStore {
    pub root: PathBuf,
    /// `None` if the spool file belongs to another account.
    pub inbox: Option<PathBuf>,
    pub local_to_unix: fn(i64) -> i64,
}

#[derive(Clone)]
pub struct MboxFile {
    pub name: MailboxName,
    pub path: PathBuf,
    /// The path below the root, which locates Dovecot's index.
    below: String,
}

/// How much of a file is in the account. It is stored in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MboxCursor {
    offset: u64,
    modified: SystemTime,
    /// The hash of the bytes before `offset`. If they change, another program has rewritten the file.
    tail: ContentId,
    /// The last message before `offset`.
    pub last: Option<ContentId>,
}

impl MboxCursor {
    /// Whether the file has the length and the time that it had when it was read up to here.
    pub fn is_end_of(&self, file: &Metadata) -> bool {
        (self.offset, self.modified) == (file.length, file.modified)
    }
}

/// The complete messages after a cursor. The file stays locked until this is dropped.
pub struct MboxScan {
    file: Arc<dyn File>,
    pub mailbox: LegacyMailbox,
    /// False if the scan started at the beginning of the file, because there was no valid cursor.
    pub is_continuation: bool,
    pub cursor: MboxCursor,
    /// By the offset of the message.
    pub fingerprints: BTreeMap<u64, MboxFingerprint>,
}

impl MboxStore {
    /// Lists the files that can be mailboxes. Links are not followed, because a user could point one at another's mail.
    pub fn files(&self, fs: &dyn Fs) -> Result<Vec<MboxFile>> {
        let mut names = NameAllocator::default();
        let mut files = Vec::new();
        let mut directories = vec![Vec::<String>::new()];
        let mut add = |levels: &[String], path: PathBuf| {
            let below = levels.join("/");
            files.push(MboxFile {
                name: names.assign(levels, &below, &mut DamageLog::default()),
                path,
                below,
            });
        };
        if let Some(path) = &self.inbox {
            add(&["INBOX".to_owned()], path.clone());
        }

        while let Some(levels) = directories.pop() {
            let directory = self.root.join(levels.join("/"));
            let mut entries = match fs.read_dir(&directory) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };
            entries.sort_by(|one, other| one.name.cmp(&other.name));

            for entry in entries {
                let name = entry.name.to_string_lossy().into_owned();
                let path = directory.join(&entry.name);
                let is_own = levels.is_empty() && OWN_STORES.contains(&name.as_str());
                if !is_mailbox_name(&name) || Some(&path) == self.inbox.as_ref() {
                    continue;
                }

                let levels = [levels.clone(), vec![name]].concat();
                match entry.kind {
                    EntryKind::Directory if !is_own && levels.len() < LEVELS_MAX => directories.push(levels),
                    EntryKind::File => add(&levels, path),
                    EntryKind::Directory | EntryKind::Other => {}
                }
            }
        }
        Ok(files)
    }

    /// The files that hold mail, without the user's other files among them.
    pub fn mailbox_paths(&self, fs: &dyn Fs) -> Result<Vec<PathBuf>> {
        Ok(self
            .files(fs)?
            .into_iter()
            .map(|file| file.path)
            .filter(|path| fs.open(path).and_then(|file| is_mbox(&file.into())).unwrap_or(false))
            .collect())
    }

    pub fn subscriptions(&self, fs: &dyn Fs) -> Result<Vec<MailboxName>> {
        super::subscriptions(fs, &self.root, &[])
    }

    /// Returns `None` if the file is unchanged, missing or not an mbox. A locked file fails with `WouldBlock`.
    pub fn scan(
        &self,
        fs: &dyn Fs,
        at: &MboxFile,
        cursor: Option<&MboxCursor>,
        now_unix_s: i64,
    ) -> Result<Option<MboxScan>> {
        let file: Arc<dyn File> = match fs.open(&at.path) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?.into(),
        };
        let before = file.metadata()?;
        if cursor.is_some_and(|cursor| cursor.is_end_of(&before)) {
            return Ok(None);
        }

        let age =
            |metadata: Metadata| unix_time(now_unix_s).duration_since(metadata.modified).unwrap_or_default();
        if fs.metadata(&at.path.with_added_extension("lock")).is_ok_and(|lock| age(lock) < LOCK_AGE_MAX)
            || !file.try_lock_shared()
        {
            return Err(locked(&at.path));
        }
        if compressed::is_compressed(&*file)? {
            return self.scan_compressed(fs, at, &file, before);
        }

        let appended = match cursor {
            Some(cursor) if tail(&*file, cursor.offset)? == cursor.tail => {
                file::scan_messages(&*file, cursor.offset)?
            }
            Some(_) | None => None,
        };
        let is_continuation = appended.is_some();
        let Some(mut entries) = (if is_continuation { appended } else { file::scan_messages(&*file, 0)? })
        else {
            return Ok(None);
        };

        // Not every program ends a file with an empty line, so an existing file only has to end with a whole line.
        let is_finished = age(before) > WRITER_PAUSE_MAX
            || cursor.is_none() && read_at(&*file, before.length.saturating_sub(1), 1)? == b"\n";
        let offset = entries
            .pop_if(|last| last.at + last.stored >= before.length && !is_finished)
            .map_or(before.length, |partial| partial.at);
        let next = MboxCursor {
            offset,
            modified: before.modified,
            tail: tail(&*file, offset)?,
            last: cursor.and_then(|cursor| cursor.last),
        };

        if file.metadata()?.length != before.length {
            return Err(locked(&at.path));
        }
        if cursor.is_some_and(|cursor| is_continuation && cursor.offset > 0) {
            // A sender can write the fields that hold flags and UIDs.
            for entry in &mut entries {
                entry.notes = Default::default();
            }
        }
        Ok(Some(MboxScan { is_continuation, ..self.assemble(fs, at, file, &entries, next)? }))
    }

    /// A compressed file is always read whole. Its cursor only shows whether it has changed.
    fn scan_compressed(
        &self,
        fs: &dyn Fs,
        at: &MboxFile,
        stored: &Arc<dyn File>,
        before: Metadata,
    ) -> Result<Option<MboxScan>> {
        // A damaged archive must not keep the account from opening. `MboxFile::left_out` reports it.
        let Ok(true) = is_mbox(stored) else { return Ok(None) };
        let Ok(plain) = compressed::decompress(stored) else { return Ok(None) };
        let Some(entries) = file::scan_messages(&*plain, 0)? else { return Ok(None) };

        let tail = tail(&**stored, before.length)?;
        let cursor = MboxCursor { offset: before.length, modified: before.modified, tail, last: None };
        self.assemble(fs, at, plain, &entries, cursor).map(Some)
    }

    fn assemble(
        &self,
        fs: &dyn Fs,
        at: &MboxFile,
        file: Arc<dyn File>,
        entries: &[file::MboxEntry],
        cursor: MboxCursor,
    ) -> Result<MboxScan> {
        let mut reader =
            MboxReader { fs, root: &self.root, zone: &self.local_to_unix, damage: &mut DamageLog::default() };
        Ok(MboxScan {
            mailbox: reader.with_uids(at.name.clone(), &at.below, entries)?,
            file,
            is_continuation: false,
            cursor,
            fingerprints: entries.iter().map(|entry| (entry.at, entry.fingerprint)).collect(),
        })
    }
}

impl MboxFile {
    /// The messages before a cursor, or `None` if the file has been rewritten or removed since.
    pub fn fingerprints_before(
        &self,
        fs: &dyn Fs,
        cursor: &MboxCursor,
    ) -> Result<Option<Vec<MboxFingerprint>>> {
        let Some(file) = fs.open(&self.path).if_present()? else { return Ok(None) };
        let entries = file::scan_messages(&*file, 0)?.unwrap_or_default();
        if tail(&*file, cursor.offset)? != cursor.tail {
            return Ok(None);
        }
        Ok(Some(
            entries.iter().filter(|entry| entry.at < cursor.offset).map(|entry| entry.fingerprint).collect(),
        ))
    }

    /// Reads the whole file, and describes what may be mail and is not among the `taken` messages.
    pub fn left_out(&self, fs: &dyn Fs, taken: &HashSet<MboxFingerprint>) -> Result<Option<String>> {
        let mut file: Arc<dyn File> = match fs.open(&self.path) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?.into(),
        };
        if !self.name.is_inbox() && !may_be_mail(&file)? {
            return Ok(None);
        }
        if compressed::is_compressed(&*file)? {
            file = compressed::decompress(&file)?;
        }
        let Some(entries) = file::scan_messages(&*file, 0)? else {
            return Ok(Some("it does not start with a line `From SENDER DATE` that ends in LF".to_owned()));
        };

        let waiting = entries.iter().filter(|entry| !taken.contains(&entry.fingerprint)).count();
        if waiting > 0 {
            return Ok(Some(format!(
                "{}: the file is locked or being written, or the log has an error",
                counted_as(waiting, "message waits", "messages wait")
            )));
        }
        let doubtful = entries.iter().find_map(|entry| entry.doubtful_line);
        Ok(doubtful.map(|at| format!("the From line at byte {at} is no valid separator, so what follows is part of the message before it")))
    }
}

impl MboxScan {
    pub fn open(&self, message: &LegacyMessage) -> Result<Body> {
        let opened = MboxMessage::in_file(Arc::clone(&self.file), &message.extent)?;
        Ok(Body::new(
            Box::new(ReadOnlyFile::new(self.file.path(), message.size, move |buffer, offset| {
                opened.read_at(buffer, offset)
            })),
            false,
        ))
    }
}

fn is_mbox(file: &Arc<dyn File>) -> Result<bool> {
    Ok(file::starts_like_mbox(&compressed::plain_start(file)?))
}

fn tail(file: &dyn File, end: u64) -> Result<ContentId> {
    Ok(ContentId::of(&read_at(file, end.saturating_sub(TAIL_BYTES), end.min(TAIL_BYTES) as usize)?))
}

fn locked(path: &Path) -> nfs_compat::Error {
    nfs_compat::Error::new(
        "read",
        path,
        std::io::Error::new(std::io::ErrorKind::WouldBlock, "another program is writing the mailbox"),
    )
}
