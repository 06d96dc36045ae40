//! Caches the text of each message's attachments on this node, for the index and for searches alike.
//!
//! Invariants:
//! - A search extracts what is missing, so its result does not depend on the node or the index.
//! - An account runs one extractor at a time, so its files do not hold up other users' searches.
//! - A failure is no result. Its message is tried again after a pause, which grows so that it cannot keep an extractor busy.
//! - The text of an expunged message is removed.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::reader::ReadError;
use account::reader::attachments::{AttachmentText, AttachmentTexts, Coverage, ReadPart};
use account::{MessageView, Snapshot};
use message::MimePart;
use nfs_compat::Fs;
use parking_lot::Mutex;

use crate::accounts::Account;
use crate::accounts::homes::caches;
use crate::integrations::extractors::{Extracted, Extraction, Extractors};
use crate::telemetry::metrics::{ByOutcome, Metrics};
use crate::time;

const ATTACHMENTS_MAX: usize = 64;
/// No further attachment of a message is read once it has this much text.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// A file starts with a checksum, because it is not synced.
const CHECKSUM_BYTES: usize = 32;
/// The byte after the checksum says whether the text is that of all attachments.
const COMPLETE: u8 = b'C';
const PARTIAL: u8 = b'P';
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(60);
const RETRY_DELAY_FACTOR: u32 = 8;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(86_400);
/// Beyond this many for one account, all are tried again.
const FAILURES_MAX: usize = 100_000;

pub(in crate::accounts) struct AttachmentCache {
    extractors: Arc<Extractors>,
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    extracting: Mutex<()>,
    /// By the name of the message's file.
    failures: Mutex<HashMap<String, ExtractionFailure>>,
    user: String,
    metrics: Arc<Metrics>,
}

#[derive(Clone, Copy)]
struct ExtractionFailure {
    at: Instant,
    retry_delay: Duration,
}

/// What one pass over a message's attachments has found.
struct Extracts {
    all: AttachmentText,
    /// Whether a file was tried in vain, so that the next attempt should wait.
    has_failure: bool,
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
                failures: Mutex::default(),
                user: self.user.clone(),
                metrics: Arc::clone(&self.shared.metrics),
            })
        }))
    }

    /// Lets the next search or indexing try the attachments again on which an extractor has failed.
    pub fn forget_failed_extractions(&self) {
        if let Some(cache) = self.attachment_cache() {
            cache.failures.lock().clear();
        }
    }

    /// Removes the text of all attachments, and the index that has it. Blocking.
    pub fn forget_attachment_texts(&self) {
        let Some(cache) = self.attachment_cache() else { return };
        cache.failures.lock().clear();
        cache.remove(cache.names().iter());
        self.discard_text_index();
    }
}

impl AttachmentCache {
    fn name_of(&self, message: &MessageView) -> String {
        format!("{:016x}", fts::key_of(message) ^ self.extractors.fingerprint)
    }

    /// `None` if the attachments must be extracted now.
    fn cached(&self, message: &MessageView) -> Option<AttachmentText> {
        let name = self.name_of(message);
        let bytes = self.fs.read(&self.directory.join(&name), 8 * TEXT_BYTES_MAX as u64).unwrap_or_default();
        let content =
            bytes.split_at_checked(CHECKSUM_BYTES).filter(|(sum, content)| *sum == checksum_of(content));
        let (mark, text) = content.and_then(|(_, content)| content.split_first()).unwrap_or((&PARTIAL, &[]));

        let is_paused = |failure: &ExtractionFailure| time::now() < failure.at + failure.retry_delay;
        let coverage = match *mark {
            COMPLETE => Coverage::Complete,
            _ if self.failures.lock().get(&name).is_some_and(is_paused) => Coverage::FileFailed,
            _ => return None,
        };
        Some(AttachmentText { text: String::from_utf8_lossy(text).into_owned(), coverage })
    }

    fn note_failure(&self, message: &MessageView) {
        let name = self.name_of(message);
        let mut failures = self.failures.lock();
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }

        let longer =
            |earlier: &ExtractionFailure| (earlier.retry_delay * RETRY_DELAY_FACTOR).min(RETRY_DELAY_MAX);
        let retry_delay = failures.get(&name).map_or(FIRST_RETRY_DELAY, longer);
        failures.insert(name, ExtractionFailure { at: time::now(), retry_delay });
    }

    fn store(&self, message: &MessageView, found: &AttachmentText) -> nfs_compat::Result<()> {
        if !self.fs.exists(&self.directory)? {
            self.fs.create_dir(&self.directory)?;
        }
        let space = self.fs.space(&self.directory)?;
        if space.available_bytes < space.reserved_from_caches() {
            return Ok(());
        }

        let mark = if found.coverage == Coverage::Complete { COMPLETE } else { PARTIAL };
        let content = [&[mark], found.text.as_bytes()].concat();
        let bytes = [&checksum_of(&content), content.as_slice()].concat();
        nfs_compat::replace_unsynced(&*self.fs, &self.directory.join(self.name_of(message)), &bytes)
    }

    fn extract(
        &self,
        message: &MessageView,
        parts: Vec<(&MimePart, Extraction<'_>)>,
        read: &mut ReadPart<'_>,
    ) -> Result<Extracts, ReadError> {
        let mut all = AttachmentText::default();
        let mut has_failure = false;
        for (part, extraction) in parts {
            let Some(file) = read(part, self.extractors.file_bytes_max)? else { continue };
            let extracted = extraction.run(&file);
            self.metrics.extractions.get_or_create(&ByOutcome { result: extracted.name() }).inc();

            let why = match &extracted {
                Extracted::Text(text) => {
                    // No search string has a NUL, so no phrase spans two files.
                    all.text.extend([text, "\0"]);
                    if all.text.len() >= TEXT_BYTES_MAX {
                        break;
                    }
                    continue;
                }
                Extracted::Down(_) => {
                    all.coverage = Coverage::ExtractorDown;
                    continue;
                }
                Extracted::Failed(why) => why,
                Extracted::TimedOut => "it takes longer than search.extract_timeout",
            };

            let Extraction { media_type, .. } = &extraction;
            tracing::warn!(user = self.user, uid = %message.uid, media_type, why, "cannot get the text of an attachment; will retry");
            let coverage =
                if extraction.has_worked() { Coverage::FileFailed } else { Coverage::ExtractorFailed };
            all.coverage = all.coverage.max(coverage);
            has_failure = true;

            // One message must not cost the time limit many times.
            if matches!(extracted, Extracted::TimedOut) {
                break;
            }
        }
        Ok(Extracts { all, has_failure })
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
        let mut unused = self.names();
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

    fn names(&self) -> HashSet<String> {
        let entries = self.fs.read_dir(&self.directory).unwrap_or_default();
        entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect()
    }

    /// Most messages have no file.
    fn remove<'a>(&self, names: impl Iterator<Item = &'a String>) {
        for name in names {
            let _ = self.fs.unlink_auxiliary(&self.directory.join(name));
        }
    }
}

impl AttachmentTexts for AttachmentCache {
    fn text_of(
        &self,
        message: &MessageView,
        root: &MimePart,
        read: &mut ReadPart<'_>,
    ) -> Result<AttachmentText, ReadError> {
        let parts = message::search::opaque_parts(root)
            .filter_map(|part| Some((part, self.extractors.for_part(part)?)));
        let parts: Vec<_> = parts.take(ATTACHMENTS_MAX).collect();
        if parts.is_empty() {
            return Ok(AttachmentText::default());
        }
        if let Some(text) = self.cached(message) {
            return Ok(text);
        }

        let _turn = self.extracting.lock();
        // The indexer and a search often wait for the same message.
        if let Some(text) = self.cached(message) {
            return Ok(text);
        }

        let Extracts { all, has_failure } = self.extract(message, parts, read)?;
        if all.coverage == Coverage::ExtractorDown {
            return Ok(all);
        }
        if has_failure {
            self.note_failure(message);
        }
        if let Err(error) = self.store(message, &all) {
            tracing::warn!(%error, "cannot cache the text of an attachment");
        }
        Ok(all)
    }
}

fn checksum_of(text: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *model::ContentId::of(text).as_bytes()
}
