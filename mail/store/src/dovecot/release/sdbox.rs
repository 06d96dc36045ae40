//! Writes a mailbox as Dovecot sdbox. Each message is a file named after its UID, with metadata after the
//! body. The index holds the remaining state.

use std::path::PathBuf;
use std::sync::Arc;

use model::utf7::encode_utf7;
use nfs_compat::{Fs, Result};

use super::cache::SaveDates;
use super::index::Extension;
use super::mailbox_index::MailboxIndexWriter;
use super::mdbox::{MAILS, file_header, mailbox_header, metadata};
use super::{Mailbox, Message};
use crate::body::Body;
use crate::dovecot::dbox::{HEADER_BYTES, header};
use crate::transform::Encoding;

pub(super) struct SdboxMailbox {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    now_unix_s: u32,
    marks: MailboxIndexWriter,
    save_dates: SaveDates,
}

impl SdboxMailbox {
    pub(super) fn begin(
        fs: Arc<dyn Fs>,
        root: &std::path::Path,
        mailbox: &Mailbox,
        now_unix_s: u32,
    ) -> Result<Self> {
        let levels: Vec<String> = mailbox.name.levels().map(encode_utf7).collect();
        let path = root.join("mailboxes").join(levels.join("/")).join(MAILS);
        fs.create_dir_all(&path)?;

        // The header starts with the mailbox's rebuild count.
        let mut header = 0_u32.to_le_bytes().to_vec();
        header.extend(mailbox_header(mailbox));
        let own = vec![
            Extension { name: "dbox-hdr", header, record_size: 0, alignment: 0 },
            SaveDates::extension(),
        ];

        Ok(Self {
            fs,
            path,
            now_unix_s,
            marks: MailboxIndexWriter::new(mailbox, now_unix_s, own),
            save_dates: SaveDates::default(),
        })
    }

    pub(super) fn push(&mut self, message: &Message<'_>, body: &Body, encoding: &Encoding) -> Result<()> {
        let file = self.fs.create(&self.path.join(format!("u.{}", message.uid)))?;
        let begin = file_header(self.now_unix_s);
        let at = begin.len() as u64 + HEADER_BYTES;
        let size = encoding.write(body, &*file, at)?;
        file.write_at(format!("{begin}{}", header(size)).as_bytes(), 0)?;
        file.write_at(&metadata(message, None, (!encoding.is_plain()).then_some(body.size()?)), at + size)?;
        file.sync()?;
        self.marks.push(message, &[&[], &self.save_dates.push(message.save_date)]);
        Ok(())
    }

    /// Makes the message files durable, then writes the index that refers to them.
    pub(super) fn finish(self) -> Result<()> {
        self.fs.sync_dir(&self.path)?;
        self.save_dates.write(&*self.fs, &self.path, self.now_unix_s)?;
        self.marks.finish(&*self.fs, &self.path)
    }
}
