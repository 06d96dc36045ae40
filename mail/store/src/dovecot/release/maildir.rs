//! A mailbox as Maildir: a file for each message, and beside them what file names do not say.
//!
//! Invariants
//! - A message that another server named keeps its name: POP3 clients may know it by that. Names of ours mean something to us
//!   alone, and are given anew.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{MailboxName, MessageId};
use nfs_compat::{Fs, Result};

use super::cache::SaveDates;
use super::marks::Marks;
use super::{Mailbox, Message, copy, put};
use crate::body::Body;
use crate::format::maildir::filename::{self, Seen};
use crate::format::maildir::keywords::Keywords;
use crate::format::maildir::layout::directory_name;
use crate::format::maildir::lists::{Line, UIDLIST, Uidlist, uidlist_text};
use crate::format::maildir::{made_under, unix_seconds, unix_time};

/// After so long a system has written by itself what was changed of a file.
const WRITTEN_BACK_S: i64 = 60 * 60;

/// Why there can be no mailbox of this name.
pub(super) fn check(name: &MailboxName) -> Result<(), String> {
    directory_name(name).map(drop).map_err(|error| error.to_string())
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
    pub(super) fn begin(fs: Arc<dyn Fs>, root: &Path, mailbox: &Mailbox, now_unix_s: u32) -> Result<Self> {
        // The name was checked.
        let directory = directory_name(&mailbox.name).ok().flatten();
        let path = directory.as_ref().map_or_else(|| root.to_owned(), |directory| root.join(directory));
        if directory.is_some() {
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
        let suffix = filename::suffix("", message.flags, &letters);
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

/// What the message's file is called.
fn base(message: &Message<'_>, size: u64) -> String {
    // A name with a space says where in a former store the message lies.
    let is_foreign = made_under(message.base).is_none() && !message.base.contains(' ');
    match filename::read(message.base.as_ref()) {
        Seen::Message(name) if is_foreign => name.base.to_owned(),
        Seen::Message(_) | Seen::Broken | Seen::Ignored => {
            let seconds = message.internal_date.max(0);
            // In two halves: 32 hex digits in a row name an entry, and copies are not the same one.
            let mut id = message.id.to_string();
            id.insert(MessageId::BYTES, '.');
            format!("{seconds}.M0P{}.{id}.released,S={size},W={}", message.uid, message.wire_size)
        }
    }
}
