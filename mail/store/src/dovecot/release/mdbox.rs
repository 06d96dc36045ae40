//! Writes a Dovecot mdbox store. The messages of all mailboxes share the files `storage/m.N`. The map holds
//! each message's position, and mailbox indexes refer to messages by map UID.
//!
//! Invariants:
//! - Copies of a message share one stored body, unless their dbox metadata differs.
//! - A map entry's reference count equals the number of mailbox messages that use it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::utf7::encode_utf7;
use model::{MailboxName, MessageId};
use nfs_compat::{Error, File, Fs, Result};

use super::index::{Encoder, Extension, IndexHeader};
use super::mailbox_index::MailboxIndexWriter;
use super::{Mailbox, Message, put};
use crate::body::Body;
use crate::dovecot::dbox::metadata::{DboxMetadata, short_guid};
use crate::dovecot::dbox::{HEADER_BYTES, header};
use crate::transform::Encoding;

/// Dovecot's `mdbox_rotate_size`. A message that is larger has a file to itself.
const FILE_BYTES_MAX: u64 = 10 << 20;
/// Dovecot's maximum reference count.
const REFERENCES_MAX: u16 = 32_767;
/// Longest directory entry.
pub(super) const ENTRY_BYTES_MAX: usize = 255;
pub(super) const MAILS: &str = "dbox-Mails";
/// Mailbox header flag: at least one message has a stored POP3 UIDL.
const HAS_UIDLS: u8 = 1;
/// Mailbox header flag: at least one message has a stored POP3 order.
const HAS_ORDERS: u8 = 2;

/// Checks that dbox can represent `name`. The error gives the reason.
pub(super) fn check(name: &MailboxName) -> Result<(), String> {
    for level in name.levels().map(encode_utf7) {
        if level == MAILS {
            return Err(format!("Dovecot reserves the name {MAILS} for a mailbox's own files"));
        }
        if level.len() > ENTRY_BYTES_MAX {
            return Err("it is too long for a directory".to_owned());
        }
    }
    Ok(())
}

/// Writes the storage files and the map, which all mailboxes share.
pub(super) struct Storage {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    now_unix_s: u32,
    /// Indexed by map UID minus one.
    map: Vec<MapRecord>,
    numbers: HashMap<SharingKey, u32>,
    /// The current file and its length.
    file: Option<(Box<dyn File>, u64)>,
    files: u32,
}

struct MapRecord {
    file: u32,
    offset: u32,
    size: u32,
    references: u16,
}

/// The values that must match for two copies to share a stored body.
#[derive(PartialEq, Eq, Hash)]
struct SharingKey {
    id: MessageId,
    size: u64,
    internal_date: i64,
    pop3_uidl: Option<Box<str>>,
    pop3_order: Option<u32>,
}

impl Storage {
    pub(super) fn begin(fs: Arc<dyn Fs>, root: &Path, now_unix_s: u32) -> Result<Self> {
        fs.create_dir(&root.join("storage"))?;
        let map = Vec::new();
        let numbers = HashMap::new();
        let root = root.to_owned();
        Ok(Self { fs, root, now_unix_s, map, numbers, file: None, files: 0 })
    }

    /// Stores a message of the named mailbox and returns its map UID.
    fn store(
        &mut self,
        message: &Message<'_>,
        body: &Body,
        encoding: &Encoding,
        mailbox: &str,
    ) -> Result<u32> {
        let shared = SharingKey {
            id: message.id,
            size: body.size()?,
            internal_date: message.internal_date,
            pop3_uidl: message.pop3_uidl.map(Box::from),
            pop3_order: message.pop3_order,
        };
        if let Some(number) = self.numbers.get(&shared) {
            let stored = &mut self.map[*number as usize - 1];
            if stored.references < REFERENCES_MAX {
                stored.references += 1;
                return Ok(*number);
            }
        }

        let stored = self.append(
            body,
            encoding,
            &metadata(message, Some(mailbox), (!encoding.is_plain()).then_some(shared.size)),
        )?;
        self.map.push(stored);
        let number = self.map.len() as u32;
        self.numbers.insert(shared, number);
        Ok(number)
    }

    fn append(&mut self, body: &Body, encoding: &Encoding, metadata: &[u8]) -> Result<MapRecord> {
        let (file, start) = self.file_with_space(HEADER_BYTES + body.size()? + metadata.len() as u64)?;
        let size = encoding.write(body, &*file, start + HEADER_BYTES)?;
        let length = HEADER_BYTES + size + metadata.len() as u64;
        let wrong = |what: &str| {
            let source = std::io::Error::other(what.to_owned());
            Error::new("release", body.file().path(), source)
        };
        let whole =
            u32::try_from(length).map_err(|_| wrong("mdbox cannot store a message of 4 GiB or more"))?;

        file.write_at(header(size).as_bytes(), start)?;
        file.write_at(metadata, start + HEADER_BYTES + size)?;
        self.file = Some((file, start + length));
        // The offset fits in a u32, because only a file's first message can exceed the file size limit.
        Ok(MapRecord { file: self.files, offset: start as u32, size: whole, references: 1 })
    }

    /// Returns a file with space for `length` bytes, and the offset to write at. Starts a new file if needed.
    fn file_with_space(&mut self, length: u64) -> Result<(Box<dyn File>, u64)> {
        match self.file.take() {
            Some((file, end)) if end + length <= FILE_BYTES_MAX => return Ok((file, end)),
            Some((file, _)) => file.sync()?,
            None => {}
        }
        self.files += 1;
        let file = self.fs.create(&self.root.join(format!("storage/m.{}", self.files)))?;
        let header = file_header(self.now_unix_s);
        file.write_at(header.as_bytes(), 0)?;
        Ok((file, header.len() as u64))
    }

    pub(super) fn finish(self) -> Result<()> {
        if let Some((file, _)) = &self.file {
            file.sync()?;
        }

        let mut header = self.files.to_le_bytes().to_vec();
        // The store's rebuild count.
        header.extend(0_u32.to_le_bytes());
        let mut encoder = Encoder::new(vec![
            Extension { name: "map", header, record_size: 12, alignment: 4 },
            Extension { name: "ref", header: Vec::new(), record_size: 2, alignment: 2 },
        ]);
        for (number, stored) in (1..).zip(&self.map) {
            let place = [stored.file, stored.offset, stored.size].map(u32::to_le_bytes).concat();
            encoder.push(number, 0, &[&place, &stored.references.to_le_bytes()]);
        }

        let uid_next = self.map.len() as u32 + 1;
        let index = encoder.finish(&IndexHeader {
            id: self.now_unix_s,
            uid_validity: self.now_unix_s,
            uid_next,
            first_recent: uid_next,
            highest_modseq: 1,
        });

        let directory = self.root.join("storage");
        put(&*self.fs, &directory, "dovecot.map.index", &index.snapshot)?;
        put(&*self.fs, &directory, "dovecot.map.index.log", &index.log)?;
        self.fs.sync_dir(&directory)
    }
}

/// Formats the first line of a dbox file.
pub(super) fn file_header(created_unix_s: u32) -> String {
    format!("2 M{HEADER_BYTES:x} C{created_unix_s:x}\n")
}

/// Encodes the end of a mailbox header: the GUID, the POP3 flags and three bytes of padding.
pub(super) fn mailbox_header(mailbox: &Mailbox) -> Vec<u8> {
    let pop3 =
        (u8::from(mailbox.has_pop3_uidls) * HAS_UIDLS) | (u8::from(mailbox.has_pop3_orders) * HAS_ORDERS);
    [&mailbox.guid.as_bytes()[..], &[pop3, 0, 0, 0]].concat()
}

/// Encodes the metadata block that follows a message body.
pub(super) fn metadata(message: &Message<'_>, mailbox: Option<&str>, plain_size: Option<u64>) -> Vec<u8> {
    let metadata = DboxMetadata {
        plain_size,
        received: Some(message.internal_date),
        wire_size: Some(message.wire_size),
        pop3_uidl: message.pop3_uidl.map(Arc::from),
        pop3_order: message.pop3_order,
        guid: Some(message.guid.into()),
        mailbox: mailbox.map(Arc::from),
        ..DboxMetadata::default()
    };
    metadata.write()
}

pub(super) struct MdboxMailbox<'a> {
    storage: &'a mut Storage,
    /// The mailbox's directory name.
    name: String,
    marks: MailboxIndexWriter,
}

impl<'a> MdboxMailbox<'a> {
    pub(super) fn begin(storage: &'a mut Storage, mailbox: &Mailbox) -> Self {
        // The map's UIDVALIDITY comes first.
        let mut header = storage.now_unix_s.to_le_bytes().to_vec();
        header.extend(mailbox_header(mailbox));
        let own = vec![
            Extension { name: "mdbox-hdr", header, record_size: 0, alignment: 0 },
            Extension { name: "mdbox", header: Vec::new(), record_size: 8, alignment: 4 },
            Extension { name: "guid", header: Vec::new(), record_size: 16, alignment: 1 },
        ];
        let marks = MailboxIndexWriter::new(mailbox, storage.now_unix_s, own);
        let name = mailbox.name.levels().map(encode_utf7).collect::<Vec<_>>().join("/");
        Self { storage, name, marks }
    }

    pub(super) fn push(&mut self, message: &Message<'_>, body: &Body, encoding: &Encoding) -> Result<()> {
        let number = self.storage.store(message, body, encoding, &self.name)?;
        let saved = u32::try_from(message.save_date).unwrap_or(0);
        let own = [number, saved].map(u32::to_le_bytes).concat();
        self.marks.push(message, &[&[], &own, &short_guid(message.guid)]);
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        let directory = self.storage.root.join("mailboxes").join(self.name).join(MAILS);
        self.storage.fs.create_dir_all(&directory)?;
        self.marks.finish(&*self.storage.fs, &directory)
    }
}
