//! Reads mbox stores from UW imapd, Pine, mailx and Dovecot. Each mailbox is a file, and parents are
//! directories.
//!
//! Invariants:
//! - Bodies are returned as stored, including `>From` lines, because that is how those servers showed them.
//! - A message's UID is trusted only if the mailbox records its last UID, because any sender can forge the
//!   header field.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{MailboxName, Uid};
use nfs_compat::{EntryKind, Error, File, Fs, Result};

use super::damage::DamageLog;
use super::extent::BodyExtent;
use super::index::{self, DIRTY, Index};
use super::index_flags::{self, Keywords};
use super::legacy::{LegacyMailbox, LegacyMessage, LegacyStore};
use super::tree::NameAllocator;
use crate::format::maildir::lists::parse_subscriptions;
use file::{FromLineDate, ImapBase, MboxEntry};

mod compressed;
pub(super) mod file;
mod served;

pub use file::MboxFingerprint;
pub use served::{MboxCursor, MboxFile, MboxScan, MboxStore};

/// Deeper than any valid name. Stops symlink cycles.
const LEVELS_MAX: usize = 64;
/// Names that servers use for the subscription file in the mailbox directory.
const SUBSCRIPTIONS: [&str; 3] = [".subscriptions", "subscriptions", ".mailboxlist"];
const LIST_BYTES_MAX: u64 = 1 << 24;
const LAST_UID_MAX: u32 = u32::MAX / 2;
/// The subdirectory with Dovecot's indexes for a directory's mbox files.
const INDEXES: &str = ".imap";

/// Converts the server's local time, in seconds since 1970, to UNIX time.
pub type Zone<'a> = &'a dyn Fn(i64) -> i64;

/// Reads a directory of mbox files, or a single file as INBOX. Returns `None` if there is no mailbox.
pub fn read_mbox(fs: &dyn Fs, path: &Path, zone: Zone<'_>) -> Result<Option<LegacyStore>> {
    let mut damage = DamageLog::default();
    let mut reading = MboxReader { fs, root: path, zone, damage: &mut damage };
    let mailboxes = if fs.metadata(path)?.kind == EntryKind::Directory {
        reading.directory()?
    } else {
        reading.mailbox(MailboxName::inbox(), "")?.into_iter().collect()
    };
    if mailboxes.is_empty() {
        return Ok(None);
    }
    let subscriptions = subscriptions(fs, path, &mailboxes)?;
    Ok(Some(LegacyStore { root: path.to_owned(), mailboxes, subscriptions, damage: damage.into_reports() }))
}

/// Whether a file resembles a message or an mbox, in any compression.
pub(crate) fn may_be_mail(file: &Arc<dyn File>) -> Result<bool> {
    Ok(file::resembles_mail(&compressed::plain_start(file)?))
}

/// An entry in a directory of mailboxes.
enum Entry {
    Mailbox(Box<LegacyMailbox>),
    Directory,
    Other,
}

struct MboxReader<'a> {
    fs: &'a dyn Fs,
    root: &'a Path,
    zone: Zone<'a>,
    damage: &'a mut DamageLog,
}

fn at(root: &Path, below: &str) -> PathBuf {
    if below.is_empty() { root.to_owned() } else { root.join(below) }
}

impl MboxReader<'_> {
    fn directory(&mut self) -> Result<Vec<LegacyMailbox>> {
        let mut mailboxes = Vec::new();
        let mut names = NameAllocator::default();
        let mut waiting: Vec<Vec<String>> = vec![Vec::new()];
        // Guards against symlink cycles.
        let mut entered = HashSet::new();

        while let Some(levels) = waiting.pop() {
            let here = levels.join("/");
            let path = at(self.root, &here);
            let entries =
                match self.fs.metadata(&path).and_then(|found| Ok((found, self.fs.read_dir(&path)?))) {
                    Ok((found, entries)) if entered.insert(found.inode) => entries,
                    Ok(_) => continue,
                    Err(error) if levels.is_empty() => return Err(error),
                    Err(error) => {
                        self.damage.report(here, error);
                        continue;
                    }
                };

            let mut inside: Vec<_> = entries
                .iter()
                .filter_map(|entry| entry.name.to_str())
                .filter(|name| is_mailbox_name(name))
                .collect();
            inside.sort_unstable();

            for name in inside {
                let levels: Vec<String> = levels.iter().cloned().chain([name.to_owned()]).collect();
                let below = index::join_path(&here, name);
                match self.entry(&levels, &below) {
                    Ok(Entry::Mailbox(mut mailbox)) => {
                        mailbox.name = names.assign(&levels, &below, self.damage);
                        mailboxes.push(*mailbox);
                    }
                    Ok(Entry::Directory) => waiting.push(levels),
                    Ok(Entry::Other) => {}
                    // A dangling link or inaccessible file must not block the other mailboxes.
                    Err(error) => self.damage.report(below, error),
                }
            }
        }

        mailboxes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(mailboxes)
    }

    fn entry(&mut self, levels: &[String], below: &str) -> Result<Entry> {
        let kind = self.fs.metadata(&self.root.join(below))?.kind;
        if kind == EntryKind::Directory && levels.len() < LEVELS_MAX {
            return Ok(Entry::Directory);
        }
        if kind != EntryKind::File {
            return Ok(Entry::Other);
        }
        let name = super::tree::name(levels).unwrap_or_else(MailboxName::inbox);
        Ok(self.mailbox(name, below)?.map_or(Entry::Other, |mailbox| Entry::Mailbox(Box::new(mailbox))))
    }

    /// Returns `None` if the file is not an mbox. An empty file is an empty mailbox.
    fn mailbox(&mut self, name: MailboxName, below: &str) -> Result<Option<LegacyMailbox>> {
        let file: Arc<dyn File> = self.fs.open(&at(self.root, below))?.into();
        let Some(letters) = file::scan_messages(&*file, 0)? else {
            if may_be_mail(&file)? {
                let why = if compressed::is_compressed(&*file)? {
                    "it has to be decompressed before it can be copied; left out"
                } else {
                    "the first line is not a valid From line, or ends in CR alone instead of LF; left out"
                };
                self.damage.report(below, why);
            }
            return Ok(None);
        };
        self.with_uids(name, below, &letters).map(Some)
    }

    fn with_uids(&mut self, name: MailboxName, below: &str, letters: &[MboxEntry]) -> Result<LegacyMailbox> {
        let mut mailbox = LegacyMailbox::empty(name);
        let numbers = letters.first().and_then(|letter| letter.notes.numbers);
        // An implausibly high last UID was forged by a sender.
        let numbers = numbers.filter(|numbers| numbers.last <= LAST_UID_MAX);
        let shown = letters
            .get(usize::from(numbers.is_some_and(|numbers| numbers.is_pseudo_message))..)
            .unwrap_or_default();

        mailbox.uid_validity = numbers.map(|numbers| numbers.uid_validity).filter(|validity| *validity != 0);
        mailbox.is_whole = numbers.is_some();
        let (uids, next) = assign_uids(shown, numbers);
        mailbox.uid_next = next;
        mailbox.messages =
            uids.into_iter().zip(shown).map(|(uid, letter)| self.message(uid, letter, below)).collect();
        mailbox.messages.sort_by_key(|message| message.uid);

        self.apply_index(below, &mut mailbox)?;
        Ok(mailbox)
    }

    fn message(&self, uid: Uid, letter: &MboxEntry, below: &str) -> LegacyMessage {
        let FromLineDate { unix_s, is_local } = letter.sent;
        let mut keywords = letter.notes.keywords.clone();
        keywords.sort();
        keywords.dedup();
        LegacyMessage {
            uid,
            flags: letter.notes.flags,
            keywords,
            modseq: 1,
            guid: None,
            internal_date: if is_local { (self.zone)(unix_s) } else { unix_s },
            save_date: None,
            pop3_uidl: None,
            pop3_order: None,
            size: letter.size,
            wire_size: Some(letter.wire_size),
            extent: BodyExtent {
                file: below.into(),
                is_alternative: false,
                offset: letter.at,
                stored: letter.stored,
                plain: letter.size,
                attachments: Vec::new(),
            },
        }
    }

    /// Applies flags from the index. Dovecot writes flags to the mbox lazily and marks unwritten ones as
    /// dirty.
    fn apply_index(&mut self, below: &str, mailbox: &mut LegacyMailbox) -> Result<()> {
        let (directory, file) = below.rsplit_once('/').unwrap_or(("", below));
        let name = if mailbox.name.is_inbox() { mailbox.name.as_str() } else { file };
        let called = index::join_path(&index::join_path(directory, INDEXES), name);
        if file.is_empty() {
            return Ok(());
        }

        let read = index::read(self.fs, &self.root.join(&called), "dovecot.index", &called, self.damage)?;
        // An empty file has no header for its UIDVALIDITY.
        if mailbox.uid_validity.is_none() && mailbox.messages.is_empty() {
            mailbox.uid_validity =
                read.as_ref().map(|read| read.index.uid_validity()).filter(|validity| *validity != 0);
        }
        let Some(read) = read.filter(|read| Some(read.index.uid_validity()) == mailbox.uid_validity) else {
            return Ok(());
        };

        let keywords = Keywords::of(&read.index, &called, self.damage);
        let dirty = |index: &Index, uid: Uid| {
            let message = index.message(uid.get()).filter(|message| message.flags() & DIRTY != 0)?;
            Some((index_flags::flags(message.flags()), keywords.of_message(message)))
        };
        for message in &mut mailbox.messages {
            if let Some((flags, keywords)) = dirty(&read.index, message.uid) {
                message.flags = flags;
                message.keywords = keywords;
            }
        }

        mailbox.uid_next = mailbox.uid_next.max(read.index.uid_next());
        mailbox.highest_modseq = read.index.highest_modseq();
        Ok(())
    }
}

/// True if `name` can be a mailbox or a parent. Excludes hidden files, locks and subscription lists.
fn is_mailbox_name(name: &str) -> bool {
    !name.starts_with('.') && !name.ends_with(".lock") && !SUBSCRIPTIONS.contains(&name)
}

/// Returns the messages' UIDs and the next UID. A message without a trustworthy UID gets a new one.
fn assign_uids(letters: &[MboxEntry], numbers: Option<ImapBase>) -> (Vec<Uid>, u32) {
    let mut before = 0;
    let last = numbers.map_or(0, |numbers| numbers.last);
    let mut next = last.saturating_add(1);
    let mut number = |letter: &MboxEntry| {
        let known = letter.notes.uid.filter(|uid| *uid > before && *uid <= last);
        let uid = known.unwrap_or(next);
        match known {
            Some(uid) => before = uid,
            None => next = next.saturating_add(1),
        }
        Uid::new(uid)
    };

    // No file holds four billion messages, so the UIDs cannot run out.
    let uids = letters.iter().filter_map(&mut number).collect();
    (uids, next)
}

fn subscriptions(fs: &dyn Fs, directory: &Path, mailboxes: &[LegacyMailbox]) -> Result<Vec<MailboxName>> {
    let exists = |name: &MailboxName| mailboxes.iter().any(|mailbox| mailbox.name == *name);
    for name in SUBSCRIPTIONS {
        match fs.read(&directory.join(name), LIST_BYTES_MAX) {
            Err(error) if error.is_not_found() || error.kind == nfs_compat::ErrorKind::NotADirectory => {}
            bytes => {
                return Ok(parse_subscriptions(&bytes?, '/', &exists));
            }
        }
    }
    Ok(Vec::new())
}

/// An open mbox message, without the server's internal header fields.
pub struct MboxMessage {
    header: Vec<u8>,
    file: Arc<dyn File>,
    /// Offset and length of the body.
    text: (u64, u64),
}

impl MboxMessage {
    /// Opens a message. `path` is the path passed to [`read_mbox`], and `extent` comes from its result.
    pub fn open(fs: &dyn Fs, path: &Path, extent: &BodyExtent) -> Result<Self> {
        Self::in_file(fs.open(&at(path, &extent.file))?.into(), extent)
    }

    fn in_file(file: Arc<dyn File>, extent: &BodyExtent) -> Result<Self> {
        let end = extent.offset.saturating_add(extent.stored);
        if let Some((header, text)) = file::header(&*file, extent.offset)?
            && let Some(length) = end.checked_sub(text)
            && header.len() as u64 + length == extent.plain
        {
            return Ok(Self { header, file, text: (text, length) });
        }
        let changed = std::io::Error::other("the mailbox has changed since it was scanned: try again");
        Err(Error::new("read message in", file.path(), changed))
    }

    /// Reads up to the buffer's length; 0 only at the end.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let (text, length) = self.text;
        let header = usize::try_from(offset).ok().and_then(|offset| self.header.get(offset..));
        if let Some(header) = header.filter(|header| !header.is_empty()) {
            let count = header.len().min(buffer.len());
            buffer[..count].copy_from_slice(&header[..count]);
            return Ok(count);
        }
        let offset = offset - self.header.len() as u64;
        let rest = usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX).min(buffer.len());
        self.file.read_at(&mut buffer[..rest], text + offset)
    }
}

#[cfg(test)]
mod tests;
