//! What `roost adopt --prepare` has measured, so that an adoption need not read those messages.
//!
//! Invariant: a measurement is used only for a Maildir file with the same base, length and time, or for a message of
//! another store with the same GUID, place and lengths.
//!
//! The file is a checksum, followed by rows of a key, the size, the wire size and the content id.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use foldhash::HashMap;
use model::{AccountId, ContentId};
use nfs_compat::{Fs, IfPresent as _, Metadata, Result};

use crate::dovecot::{self, DecodedMessage, Layout, LegacyMessage, Location};
use crate::format::maildir::filename::{self, ParsedFileName};
use crate::format::maildir::{Maildir, Tree, layout, unix_seconds};
use crate::format::{Examined, examine};
use crate::paths::Home;

const ROW_BYTES: usize = 64;
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Starts the checksum, so that a file of another format is ignored.
const FORMAT: &str = "roost 2027 prepared messages";

type Key = [u8; 16];

/// Where one account's measurements are. It is among the site's own files.
#[derive(Clone)]
pub struct PreparedFile {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    name: String,
}

#[derive(Default)]
pub struct PreparedMessages(HashMap<Key, Measured>);

#[derive(Clone, Copy)]
struct Measured {
    size: u64,
    wire_size: u64,
    content: ContentId,
}

/// A message of a store that is not adopted yet.
pub enum UnadoptedMessage {
    File { path: PathBuf, base: String },
    Legacy(Box<LegacyMessage>),
}

/// Reads a store without changing it.
pub struct StoreReader<'a> {
    fs: Arc<dyn Fs>,
    home: &'a Home,
    at: Location,
    maildir: Maildir,
}

impl PreparedFile {
    pub fn new(fs: Arc<dyn Fs>, root: &Path, account: AccountId) -> Self {
        Self { fs, directory: crate::paths::prepared(root), name: account.to_string() }
    }

    /// A file that is missing or damaged has no measurements.
    pub fn read(&self) -> PreparedMessages {
        let bytes = self.fs.read(&self.directory.join(&self.name), FILE_BYTES_MAX).unwrap_or_default();
        let sound = bytes
            .split_first_chunk()
            .filter(|(checksum, rows)| **checksum == blake3::derive_key(FORMAT, rows));
        let rows = sound.map_or(&[][..], |(_, rows)| rows.as_chunks::<ROW_BYTES>().0);
        PreparedMessages(rows.iter().filter_map(|row| decode(row)).collect())
    }

    pub fn write(&self, messages: &PreparedMessages) -> Result<()> {
        let mut rows = Vec::with_capacity(messages.0.len() * ROW_BYTES);
        for (key, Measured { size, wire_size, content }) in &messages.0 {
            rows.extend(
                [&key[..], &size.to_le_bytes(), &wire_size.to_le_bytes(), content.as_bytes()].concat(),
            );
        }

        self.fs.create_dir_all(&self.directory)?;
        let bytes = [&blake3::derive_key(FORMAT, &rows)[..], &rows].concat();
        nfs_compat::publish(&*self.fs, &self.directory, &self.name, &bytes)
    }

    pub fn remove(&self) -> Result<()> {
        self.fs.unlink_auxiliary(&self.directory.join(&self.name))
    }
}

fn decode(row: &[u8]) -> Option<(Key, Measured)> {
    let (key, rest) = row.split_first_chunk()?;
    let (size, rest) = rest.split_first_chunk()?;
    let (wire_size, content) = rest.split_first_chunk()?;
    let content = ContentId::from_bytes(content.try_into().ok()?);
    Some((
        *key,
        Measured { size: u64::from_le_bytes(*size), wire_size: u64::from_le_bytes(*wire_size), content },
    ))
}

impl PreparedMessages {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn of_file(&self, base: &str, metadata: &Metadata) -> Option<Examined> {
        self.get(&file_key(base, metadata), unix_seconds(metadata.modified))
    }

    pub fn of_legacy(&self, message: &LegacyMessage) -> Option<Examined> {
        self.get(&legacy_key(message), message.internal_date)
    }

    fn get(&self, key: &Key, internal_date: i64) -> Option<Examined> {
        let Measured { size, wire_size, content } = *self.0.get(key)?;
        Some(Examined { size, wire_size, content, internal_date })
    }
}

fn key_of(names: [&str; 2], numbers: [u64; 3]) -> Key {
    let mut hasher = blake3::Hasher::new();
    for name in names {
        hasher.update(name.as_bytes()).update(b"\0");
    }
    for number in numbers {
        hasher.update(&number.to_le_bytes());
    }

    let hash = hasher.finalize();
    std::array::from_fn(|at| hash.as_bytes()[at])
}

fn file_key(base: &str, metadata: &Metadata) -> Key {
    let time = metadata.modified.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    key_of([base, ""], [metadata.length, time.as_secs(), time.subsec_nanos().into()])
}

fn legacy_key(LegacyMessage { guid, extent, .. }: &LegacyMessage) -> Key {
    // In a Maildir, the flags follow a colon.
    let file = extent.file.split(':').next().unwrap_or_default();
    key_of([guid.as_deref().unwrap_or_default(), file], [extent.offset, extent.stored, extent.plain])
}

impl<'a> StoreReader<'a> {
    pub fn new(fs: Arc<dyn Fs>, home: &'a Home, at: Location) -> Self {
        Self { maildir: Maildir::new(Arc::clone(&fs), home), fs, home, at }
    }

    pub fn list(&self) -> Result<Vec<UnadoptedMessage>> {
        let fs = &*self.fs;
        if self.at.layout != Layout::MaildirPlusPlus {
            let messages =
                dovecot::read(fs, &self.at)?.mailboxes.into_iter().flat_map(|mailbox| mailbox.messages);
            return Ok(messages.map(|message| UnadoptedMessage::Legacy(message.into())).collect());
        }

        let mut messages = Vec::new();
        for (_, mailbox) in
            layout::scan(fs, Tree { root: &self.at.root, escape: self.home.storage.name_escape })?
        {
            for directory in ["new", "cur"].map(|part| mailbox.join(part)) {
                for entry in layout::files(fs, &directory).if_present()?.unwrap_or_default() {
                    if let ParsedFileName::Message(name) = filename::read(&entry.name) {
                        let base = name.base.to_owned();
                        messages.push(UnadoptedMessage::File { path: directory.join(&entry.name), base });
                    }
                }
            }
        }
        Ok(messages)
    }

    /// Adds the message to `prepared`. Returns its size if it had to be read.
    pub fn measure(
        &self,
        message: &UnadoptedMessage,
        prepared: &mut PreparedMessages,
    ) -> Result<Option<u64>> {
        let key = match message {
            UnadoptedMessage::File { path, base } => file_key(base, &self.fs.metadata(path)?),
            UnadoptedMessage::Legacy(message) => legacy_key(message),
        };
        if prepared.0.contains_key(&key) {
            return Ok(None);
        }

        let Examined { size, wire_size, content, .. } = match message {
            UnadoptedMessage::File { path, base } => self.maildir.examine_file(self.fs.open(path)?, base)?,
            UnadoptedMessage::Legacy(message) => {
                let plain =
                    DecodedMessage::open(&*self.fs, &self.at, &message.extent, &self.home.storage.encoding)?;
                plain.check_length()?;
                examine(&plain.into_body(false, SystemTime::UNIX_EPOCH), 0)?
            }
        };
        prepared.0.insert(key, Measured { size, wire_size, content });
        Ok(Some(size))
    }
}
