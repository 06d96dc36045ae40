//! Writes a mailbox as an mbox file, with UIDs and flags in the header fields that UW imapd and Dovecot use.
//!
//! Lines end in LF. As in Dovecot, `Content-Length` marks the end of a message, and `From` lines are not quoted.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use model::utf7::encode_utf7;
use model::{Keyword, MailboxName, SystemFlag};
use nfs_compat::{File, Fs, Result};

use super::{MBOX_FILE, Mailbox, Message};
use crate::body::Body;
use crate::dovecot::mbox::file::{STATUS_LETTERS, without_internal_fields};

/// A file cannot also be the directory of its children.
pub(super) fn needs_directories(mailboxes: &[&MailboxName]) -> bool {
    let names: HashSet<&str> =
        mailboxes.iter().filter(|name| !name.is_inbox()).map(|name| name.as_str()).collect();
    names.iter().any(|name| name.match_indices('/').any(|(end, _)| names.contains(&name[..end])))
}

pub(super) struct MboxMailbox {
    fs: Arc<dyn Fs>,
    file: Box<dyn File>,
    end: u64,
    first_recent: u32,
    /// The UIDVALIDITY, the last UID and the keywords, until the first message has recorded them.
    base: Option<String>,
}

impl MboxMailbox {
    pub(super) fn begin(
        fs: Arc<dyn Fs>,
        root: &Path,
        mailbox: &Mailbox,
        in_directories: bool,
    ) -> Result<Self> {
        let mut path = root.to_owned();
        if mailbox.name.is_inbox() {
            path.push("inbox");
        } else {
            path.extend(mailbox.name.levels().map(encode_utf7));
            if in_directories {
                path.push(MBOX_FILE);
            }
        }
        fs.create_dir_all(path.parent().unwrap_or(root))?;

        let base = format!(
            "{} {:010}{}",
            mailbox.uid_validity,
            mailbox.uid_next.get() - 1,
            words(&mailbox.keywords)
        );
        Ok(Self { file: fs.create(&path)?, fs, end: 0, first_recent: mailbox.first_recent, base: Some(base) })
    }

    pub(super) fn push(&mut self, message: &Message<'_>, body: &Body) -> Result<()> {
        let mut text = Vec::new();
        for line in body.read_stored(0, usize::MAX)?.split_inclusive(|byte| *byte == b'\n') {
            text.extend(line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(line));
            text.push(b'\n');
        }

        let header_end = text
            .split_inclusive(|byte| *byte == b'\n')
            .take_while(|line| *line != b"\n")
            .map(<[u8]>::len)
            .sum();
        let header = without_internal_fields(&text[..header_end]);
        let text = text.get(header_end + 1..).unwrap_or_default();

        let status =
            [('R', message.flags.contains(SystemFlag::Seen)), ('O', message.uid.get() < self.first_recent)];
        let more = STATUS_LETTERS.map(|(letter, flag)| (letter, message.flags.contains(flag)));
        let letters = |all: &[(char, bool)]| -> String {
            all.iter().filter(|(_, is_set)| *is_set).map(|(letter, _)| letter).collect()
        };

        let base = self.base.take().map(|base| format!("X-IMAPbase: {base}\n")).unwrap_or_default();
        let fields = format!(
            "{base}X-UID: {}\nStatus: {}\nX-Status: {}\nX-Keywords:{}\nContent-Length: {}\n\n",
            message.uid,
            letters(&status),
            letters(&more),
            words(message.keywords),
            text.len()
        );
        self.write(message.internal_date, &[&header, fields.as_bytes(), text])
    }

    fn write(&mut self, date: i64, parts: &[&[u8]]) -> Result<()> {
        let date =
            chrono::DateTime::from_timestamp(date, 0).unwrap_or_default().format("%a %b %e %T %Y +0000");
        let entry = [format!("From MAILER-DAEMON {date}\n").as_bytes(), &parts.concat(), b"\n"].concat();
        self.file.write_at(&entry, self.end)?;
        self.end += entry.len() as u64;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<()> {
        if let Some(base) = self.base.take() {
            let header = format!(
                "Subject: DON'T DELETE THIS MESSAGE -- FOLDER INTERNAL DATA\nX-IMAP: {base}\nStatus: RO\n\n"
            );
            self.write(0, &[header.as_bytes(), b"This message holds the UIDs of an empty mailbox.\n"])?;
        }
        self.fs.sync_new(&*self.file)
    }
}

fn words(keywords: &[Keyword]) -> String {
    keywords.iter().flat_map(|keyword| [" ", keyword.as_str()]).collect()
}
