//! A mailbox as Maildir: a file for each message, and beside them what file names do not say.
//!
//! Invariants
//! - A message that another server named keeps its name: POP3 clients may know it by that. Names of ours mean something to us
//!   alone, and are given anew; so is one with a wrong size, which Dovecot would believe.
//! - Letters in a file's name that are no flags of IMAP stay.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::utf7::encode_utf7;
use model::{MailboxName, MessageId};
use nfs_compat::{Fs, Result};

use super::cache::SaveDates;
use super::marks::Marks;
use super::mdbox::ENTRY_BYTES_MAX;
use super::{Mailbox, Message, SCRIPTS, UNFINISHED, copy, put};
use crate::body::Body;
use crate::dovecot::Layout;
use crate::format::maildir::filename::{self, Seen};
use crate::format::maildir::keywords::Keywords;
use crate::format::maildir::layout::directory_name;
use crate::format::maildir::lists::{Line, UIDLIST, Uidlist, uidlist_text};
use crate::format::maildir::{made_under, unix_seconds, unix_time};

/// After so long a system has written by itself what was changed of a file.
const WRITTEN_BACK_S: i64 = 60 * 60;

/// What lies in a mailbox's directory, or in the root, beside what begins with `dovecot-` or `dovecot.`.
const TAKEN: [&str; 7] = ["cur", "new", "tmp", "subscriptions", "maildirsize", SCRIPTS, UNFINISHED];

/// Maildir++, unless that cannot hold one of the names.
pub(super) fn layout(names: &[&MailboxName]) -> Layout {
    if names.iter().all(|name| directory_name(name).is_ok()) {
        Layout::MaildirPlusPlus
    } else {
        Layout::Directories
    }
}

/// Why there can be no mailbox of this name.
pub(super) fn check(name: &MailboxName, layout: Layout) -> Result<(), String> {
    let is_taken = |level: &String| {
        TAKEN.contains(&level.as_str())
            || [".", "dovecot-", "dovecot."].iter().any(|beginning| level.starts_with(beginning))
            || level.len() > ENTRY_BYTES_MAX
    };
    match name.levels().map(encode_utf7).find(is_taken).filter(|_| layout == Layout::Directories) {
        Some(level) => {
            Err(format!("the account has names that need LAYOUT=fs, where no folder can be called {level}"))
        }
        None => Ok(()),
    }
}

pub(super) struct MaildirMailbox {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    letters: Keywords,
    first_recent: u32,
    now_unix_s: u32,
    uidlist: Uidlist,
    marks: Marks,
    save_dates: SaveDates,
}

impl MaildirMailbox {
    pub(super) fn begin(
        fs: Arc<dyn Fs>,
        (root, layout): (&Path, Layout),
        mailbox: &Mailbox,
        now_unix_s: u32,
    ) -> Result<Self> {
        let mut path = root.to_owned();
        if layout == Layout::Directories && !mailbox.name.is_inbox() {
            path.extend(mailbox.name.levels().map(encode_utf7));
            fs.create_dir_all(&path)?;
        } else if let Ok(Some(directory)) = directory_name(&mailbox.name) {
            path.push(directory);
            fs.create_dir(&path)?;
            put(&*fs, &path, "maildirfolder", b"")?;
        }
        for part in ["tmp", "new", "cur"] {
            fs.create_dir(&path.join(part))?;
        }
        let mut letters = Keywords::default();
        // Names their letters, for as many as there are letters.
        letters.letters(&*fs, &path, &mailbox.keywords)?;
        let uidlist = Uidlist {
            uid_validity: Some(mailbox.uid_validity.get()),
            uid_next: Some(mailbox.uid_next.get()),
            guid: Some(*mailbox.guid.as_bytes()),
            ..Uidlist::default()
        };
        let marks = Marks::new(mailbox, now_unix_s, vec![SaveDates::extension()]);
        let (first_recent, save_dates) = (mailbox.first_recent, SaveDates::default());
        Ok(Self { fs, path, letters, first_recent, now_unix_s, uidlist, marks, save_dates })
    }

    pub(super) fn push(&mut self, message: &Message<'_>, body: &Body) -> Result<()> {
        let size = body.size()?;
        let base = base(message, size);
        let letters = self.letters.letters(&*self.fs, &self.path, message.keywords)?;
        let suffix = filename::suffix(old_suffix(body), message.flags, &letters);
        let is_fresh = message.uid.get() >= self.first_recent && suffix == ":2,";
        let name = if is_fresh { format!("new/{base}") } else { format!("cur/{base}{suffix}") };
        self.store(&self.path.join(name), message, body)?;
        let named = filename::sizes(&base);
        // A field of the list ends at a space.
        let guid = (message.guid != base).then(|| {
            if message.guid.contains(' ') { message.id.to_string().into() } else { message.guid.into() }
        });
        self.uidlist.lines.push(Line {
            uid: message.uid.get(),
            base: base.into(),
            pop3_uidl: message.pop3_uidl.map(Arc::from),
            pop3_order: message.pop3_order,
            guid,
            size: named.0.is_none().then_some(size),
            wire_size: named.1.is_none().then_some(message.wire_size),
        });
        self.marks.push(message, &[&self.save_dates.push(message.save_date)]);
        Ok(())
    }

    /// Links the message's file. If that cannot be, or is not only the message's, it gets a new one.
    fn store(&self, to: &Path, message: &Message<'_>, body: &Body) -> Result<()> {
        let file = body.file();
        let (opened, named) = (file.metadata()?, self.fs.metadata(file.path()));
        let is_message = named.is_ok_and(|named| named.inode == opened.inode && opened.inode != 0);
        let shows_date = unix_seconds(opened.modified) == message.internal_date;
        // The account has the date in its journal, and never synced the file's. Dovecot has no other.
        let keeps_date = || {
            unix_seconds(opened.changed) < i64::from(self.now_unix_s) - WRITTEN_BACK_S
                || file.set_modified(opened.modified).is_ok() && file.sync().is_ok()
        };
        if is_message && shows_date && keeps_date() && self.fs.link(file.path(), to).is_ok() {
            return Ok(());
        }
        let copied = self.fs.create(to)?;
        copy(body, &*copied, 0)?;
        copied.set_modified(unix_time(message.internal_date))?;
        copied.sync()
    }

    pub(super) fn finish(self) -> Result<()> {
        let Self { fs, path, uidlist, marks, save_dates, now_unix_s, .. } = self;
        put(&*fs, &path, UIDLIST, uidlist_text(&uidlist).as_bytes())?;
        for part in ["tmp", "new", "cur"] {
            fs.sync_dir(&path.join(part))?;
        }
        save_dates.write(&*fs, &path, now_unix_s)?;
        marks.finish(&*fs, &path)
    }
}

/// What stands behind the base in the name that the message's file has now, if that lies in a Maildir.
fn old_suffix(body: &Body) -> &str {
    let path = body.file().path();
    let name = path.file_name().filter(|_| path.parent().is_some_and(|directory| directory.ends_with("cur")));
    match name.map(filename::read) {
        Some(Seen::Message(name)) => name.suffix,
        Some(Seen::Broken | Seen::Ignored) | None => "",
    }
}

/// What the message's file is called.
fn base(message: &Message<'_>, size: u64) -> String {
    // A name with a space says where in a former store the message lies.
    let is_foreign = made_under(message.base).is_none() && !message.base.contains(' ');
    let (named, named_wire) = filename::sizes(message.base);
    let is_true =
        named.is_none_or(|named| named == size) && named_wire.is_none_or(|named| named == message.wire_size);
    match filename::read(message.base.as_ref()) {
        Seen::Message(name) if is_foreign && is_true => name.base.to_owned(),
        Seen::Message(_) | Seen::Broken | Seen::Ignored => {
            let seconds = message.internal_date.max(0);
            // In two halves: 32 hex digits in a row name an entry, and copies are not the same one.
            let mut id = message.id.to_string();
            id.insert(MessageId::BYTES, '.');
            format!("{seconds}.M0P{}.{id}.released,S={size},W={}", message.uid, message.wire_size)
        }
    }
}
