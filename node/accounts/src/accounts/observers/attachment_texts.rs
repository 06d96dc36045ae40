//! Caches the text of each message's attachments on this node, for the index and for searches alike.
//!
//! Invariants:
//! - A search extracts what is missing, so its result does not depend on the node or the index.
//! - An account runs one extractor at a time, so its files do not hold up other users' searches.
//! - The text of an expunged message is removed.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use account::reader::ReadError;
use account::reader::attachments::{AttachmentTexts, ReadPart};
use account::{MessageView, Snapshot};
use message::MimePart;
use nfs_compat::Fs;
use parking_lot::Mutex;

use crate::accounts::Account;
use crate::accounts::homes::caches;
use crate::integrations::extractors::{Extracted, Extraction, Extractors};

const ATTACHMENTS_MAX: usize = 64;
/// No further attachment of a message is read once it has this much text.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// The Raft log is on the same disk.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// A file starts with a checksum, because it is not synced.
const CHECKSUM_BYTES: usize = 32;

pub(in crate::accounts) struct AttachmentCache {
    extractors: Arc<Extractors>,
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    extracting: Mutex<()>,
}

impl Account {
    /// `None` if no extractor is configured.
    pub(in crate::accounts) fn attachment_cache(&self) -> Option<&Arc<AttachmentCache>> {
        let extractors = self.shared.extractors.as_ref()?;
        Some(self.text.attachments.get_or_init(|| {
            Arc::new(AttachmentCache {
                extractors: Arc::clone(extractors),
                fs: Arc::clone(&self.shared.storage.cache_fs),
                directory: caches::attachment_texts(&self.shared.caches, self.id),
                extracting: Mutex::default(),
            })
        }))
    }
}

impl AttachmentCache {
    fn name_of(&self, message: &MessageView) -> String {
        format!("{:016x}", fts::key_of(message) ^ self.extractors.fingerprint)
    }

    fn cached(&self, message: &MessageView) -> Option<String> {
        let bytes =
            self.fs.read(&self.directory.join(self.name_of(message)), 8 * TEXT_BYTES_MAX as u64).ok()?;
        let (checksum, text) = bytes.split_at_checked(CHECKSUM_BYTES)?;
        (checksum == checksum_of(text)).then(|| String::from_utf8_lossy(text).into_owned())
    }

    fn store(&self, message: &MessageView, text: &str) -> nfs_compat::Result<()> {
        if !self.fs.exists(&self.directory)? {
            self.fs.create_dir(&self.directory)?;
        }
        if self.fs.space(&self.directory)?.available_bytes < FREE_BYTES_MIN {
            return Ok(());
        }
        let bytes = [&checksum_of(text.as_bytes()), text.as_bytes()].concat();
        nfs_compat::replace_unsynced(&*self.fs, &self.directory.join(self.name_of(message)), &bytes)
    }

    fn extract(
        &self,
        parts: Vec<(&MimePart, Extraction<'_>)>,
        read: &mut ReadPart<'_>,
    ) -> Result<String, ReadError> {
        let mut all = String::new();
        for (part, extraction) in parts {
            let Some(file) = read(part, self.extractors.file_bytes_max)? else { continue };
            match extraction.run(&file).map_err(|error| ReadError::Unavailable(format!("{error:#}")))? {
                // No search string has a NUL, so no phrase spans two files.
                Extracted::Text(text) => all.extend([text.as_str(), "\0"]),
                // One message must not cost the time limit many times.
                Extracted::TimedOut => break,
            }
            if all.len() >= TEXT_BYTES_MAX {
                break;
            }
        }
        Ok(all)
    }

    /// Removes the texts of the messages that have left between two snapshots.
    pub(in crate::accounts) fn remove_expunged(&self, before: &Snapshot, after: &Snapshot) {
        let mut gone = HashSet::new();
        let mut moved = HashSet::new();
        for change in after.mailboxes.changes_since(&before.mailboxes) {
            match (change.old, change.new) {
                (Some((_, old)), Some((_, new))) if old.uid_validity == new.uid_validity => {
                    let changes = new.changes_since(old);
                    let name = |message| self.name_of(&message);
                    gone.extend(changes.expunged.into_iter().filter_map(old.finder()).map(name));
                    moved.extend(changes.added.into_iter().filter_map(new.finder()).map(name));
                }
                (Some((_, old)), None) => gone.extend(old.scan().map(|message| self.name_of(&message))),
                (Some(_) | None, _) => {}
            }
        }

        if !gone.is_empty() && self.fs.exists(&self.directory).unwrap_or(false) {
            self.remove(gone.difference(&moved));
        }
    }

    /// Removes the texts of messages that have left while another node owned the account, and of other extractors.
    pub(in crate::accounts) fn remove_unused(&self, snapshot: &Snapshot) {
        let entries = self.fs.read_dir(&self.directory).unwrap_or_default();
        let mut unused: HashSet<String> =
            entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect();
        if unused.is_empty() {
            return;
        }

        for (_, view) in snapshot.mailboxes.views() {
            for message in view.scan() {
                unused.remove(&self.name_of(&message));
            }
        }
        self.remove(unused.iter());
    }

    /// Most messages have no file.
    fn remove<'a>(&self, names: impl Iterator<Item = &'a String>) {
        for name in names {
            let _ = self.fs.unlink(&self.directory.join(name));
        }
    }
}

impl AttachmentTexts for AttachmentCache {
    fn text_of(
        &self,
        message: &MessageView,
        root: &MimePart,
        read: &mut ReadPart<'_>,
    ) -> Result<String, ReadError> {
        let parts = message::search::opaque_parts(root)
            .filter_map(|part| Some((part, self.extractors.for_part(part)?)));
        let parts: Vec<_> = parts.take(ATTACHMENTS_MAX).collect();
        if parts.is_empty() {
            return Ok(String::new());
        }
        if let Some(text) = self.cached(message) {
            return Ok(text);
        }

        let _turn = self.extracting.lock();
        // The indexer and a search often wait for the same message.
        if let Some(text) = self.cached(message) {
            return Ok(text);
        }
        let text = self.extract(parts, read)?;
        if let Err(error) = self.store(message, &text) {
            tracing::warn!(%error, "cannot cache the text of an attachment");
        }
        Ok(text)
    }
}

fn checksum_of(text: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *model::ContentId::of(text).as_bytes()
}
