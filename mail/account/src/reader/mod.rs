//! Reads message bodies and parsed fields, and runs searches. Works on any thread and never waits for the
//! owner.
//!
//! Invariants:
//! - A snapshot's messages stay readable while the hold retains them (L-UN), so an expunge does not interrupt
//!   a reader.
//! - Parsed fields are derived data. Their memory use is bounded, and they are rebuilt if they are invalid.
//! - A body is parsed and searched through a window of fixed size, so a large message takes no more memory
//!   than a small one.

pub mod attachments;
pub mod cache;
mod captured;
mod damage;
pub mod failures;
pub mod query;
mod recent;
pub mod search;
pub mod sort;
pub(crate) mod source;
pub mod thread_id;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use message::binary::DecodedLayout;
use message::collation::Accents;
use message::source::Source;
use message::{Envelope, Limits, MimePart, Span};
use model::MailboxId;
use parking_lot::{Mutex, MutexGuard};
use store::body::Body;
use store::format::Format;

use crate::api::now::Now;
use crate::api::replication::BodyRef;
use crate::reader::cache::fields::Fields;
use crate::reader::cache::record::CachedFields;
use crate::reader::cache::{FieldCache, day};
use crate::reader::failures::ReadFailures;
use crate::reader::sort::cache::SortCache;
use crate::reader::sort::{SortSpec, SortValues};
use crate::snapshot::MessageView;
use crate::snapshot::thread_rule::ThreadRule;
use recent::RecentFields;
use window::Window;

/// A cache record larger than this stays decoded in memory while its message is downloaded.
const DECODED_BYTES_MIN: usize = 8 << 10;

/// The memory at which one round of fetching fields stops, for the cached ones and for the newly parsed ones each.
pub const FIELDS_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of a message that are parsed and searched. The rest is still served.
const PARSE_BYTES_MAX: usize = 256 << 20;
/// Maximum bytes of one header field that are used for threading.
const FIELD_BYTES_MAX: usize = 64 * 1024;

/// Why a message cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The body was removed or truncated externally, or has been swept from the hold.
    #[error("the message is gone")]
    Gone,
    /// The disk failed.
    #[error("the message cannot be read: {0}")]
    Failed(String),
    /// The volume, bucket or key that the body needs is unavailable.
    #[error("the message cannot be read now: {0}")]
    Unavailable(String),
}

impl From<nfs_compat::Error> for ReadError {
    fn from(error: nfs_compat::Error) -> Self {
        if store::format::dbox::is_unmounted(&error) {
            tracing::warn!(%error, "a message is unavailable");
            return Self::Unavailable(error.to_string());
        }
        if error.is_not_found() { Self::Gone } else { Self::Failed(error.to_string()) }
    }
}

/// A handle for reading an account's messages. Cloning is cheap.
#[derive(Clone)]
pub struct Reader {
    bodies: Arc<source::BodySource>,
    read_failures: Arc<ReadFailures>,
    cache: Option<Arc<FieldCache>>,
    recent: Arc<RecentFields>,
    sort_cache: Arc<Mutex<SortCache>>,
    origins: Option<Arc<Origins>>,
    attachments: Option<Arc<dyn attachments::AttachmentTexts>>,
    searcher: Option<std::sync::Weak<()>>,
    accents: Accents,
    /// The owner keeps it current.
    thread_rule: Arc<Mutex<ThreadRule>>,
}

/// Finds the real mailbox of a message in a virtual one.
pub type Origins = dyn Fn(MailboxId, model::Uid) -> Option<MailboxId> + Send + Sync;

/// A message whose file must be read to extract `fields`.
struct ToRead<'a> {
    message: &'a MessageView,
    fields: Fields,
    /// Cached body fields to keep if only the header is read.
    body: Option<CachedFields>,
}

impl Reader {
    pub(crate) fn new(
        bodies: Arc<source::BodySource>,
        cache: Option<Arc<FieldCache>>,
        read_failures: Arc<ReadFailures>,
        accents: Accents,
        thread_rule: Arc<Mutex<ThreadRule>>,
    ) -> Self {
        Self {
            bodies,
            read_failures,
            cache,
            recent: Arc::default(),
            sort_cache: Arc::default(),
            origins: None,
            attachments: None,
            searcher: None,
            accents,
            thread_rule,
        }
    }

    pub fn with_origins(self, origins: Arc<Origins>) -> Self {
        Self { origins: Some(origins), ..self }
    }

    /// Opens a message's body. A missing or truncated body is an error and is reported to the owner.
    pub fn open(&self, mailbox: MailboxId, message: &MessageView) -> Result<Body, ReadError> {
        let mailbox = self
            .origins
            .as_ref()
            .map_or(Some(mailbox), |origins| origins(mailbox, message.uid))
            .ok_or(ReadError::Gone)?;
        self.bodies.open(mailbox, message).map_err(|error| self.read_failures.record(message.entry, error))
    }

    /// Whether reading a message or the cache failed. The owner investigates in its next
    /// [`tick`](crate::Owner::tick).
    pub fn has_read_failures(&self) -> bool {
        !self.read_failures.is_empty() || self.cache.as_ref().is_some_and(|cache| cache.has_damage())
    }

    pub(crate) fn format(&self) -> Arc<dyn Format> {
        self.bodies.format()
    }

    /// Opens a body to send to a peer site.
    pub fn open_body_ref(&self, held: &BodyRef) -> nfs_compat::Result<Body> {
        self.format().open(held.mailbox, &held.base)
    }

    /// Concatenates the messages in wire form, stopping before the first that is unreadable or has the wrong
    /// length.
    pub fn read_concatenated(&self, mailbox: MailboxId, messages: &[MessageView]) -> Vec<u8> {
        let octets: u64 = messages.iter().map(|message| message.wire_size).sum();
        let mut all = Vec::with_capacity(usize::try_from(octets).unwrap_or(0));
        for message in messages {
            let length = usize::try_from(message.wire_size).unwrap_or(usize::MAX);
            let read = self.open(mailbox, message).and_then(|mut body| Ok(body.read_all(length)?));
            match read {
                Ok(octets) if octets.len() == length => all.extend_from_slice(&octets),
                Ok(_) | Err(_) => break,
            }
        }
        all
    }

    /// Returns the wanted fields of each message. They are read in rounds of bounded memory, so do not collect them.
    pub fn fetch_fields<'a>(
        &'a self,
        now: Now,
        mailbox: MailboxId,
        mut messages: &'a [MessageView],
        wanted: Fields,
    ) -> impl Iterator<Item = Result<CachedFields, ReadError>> + 'a {
        let round = move || {
            if messages.is_empty() {
                return None;
            }
            let first = self.fetch_first_fields(now, mailbox, messages, wanted);
            messages = &messages[first.len()..];
            Some(first)
        };
        std::iter::from_fn(round).flatten()
    }

    /// Returns the wanted fields of at least the first message, and of as many as [`FIELDS_BYTES_MAX`] allows. Cache
    /// misses are read from the files in parallel.
    pub fn fetch_first_fields(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        wanted: Fields,
    ) -> Vec<Result<CachedFields, ReadError>> {
        let (known, worth) = self.lookup_cached(now, messages, wanted);
        let is_enough = |known: &CachedFields| known.has(wanted);
        let unknown = messages.iter().zip(&known).filter(|(_, known)| !known.as_ref().is_some_and(is_enough));

        let to_read = |(message, known): (_, &Option<CachedFields>)| {
            let fields = wanted | worth | known.as_ref().map_or(Fields::NONE, CachedFields::fields);
            // Read the body only if this request needs it, and never just to fill the cache.
            let has_body = |known: &CachedFields| known.fields().intersects(Fields::OF_BODY);
            match wanted.intersects(Fields::OF_BODY) {
                true => ToRead { message, fields, body: None },
                false => ToRead {
                    message,
                    fields: fields.without(Fields::OF_BODY),
                    body: known.clone().filter(has_body),
                },
            }
        };

        let mut read = self.read(now, mailbox, &unknown.map(to_read).collect::<Vec<_>>()).into_iter();
        known.into_iter().map_while(|known| known.filter(is_enough).map(Ok).or_else(|| read.next())).collect()
    }

    /// Caches what a message's header can answer. After a failure, the next request reads the message.
    pub(crate) fn cache_header(&self, now: Now, mailbox: MailboxId, message: &MessageView) {
        if self.cache.is_some() {
            let fields = Fields::ENVELOPE | Fields::HEADER;
            self.read(now, mailbox, &[ToRead { message, fields, body: None }]);
        }
    }

    /// Returns the first messages' cached fields, complete or not, and the fields worth caching.
    fn lookup_cached(
        &self,
        now: Now,
        messages: &[MessageView],
        wanted: Fields,
    ) -> (Vec<Option<CachedFields>>, Fields) {
        // Each piece of a download asks for the parts again, and decoding many parts from the cache costs more than the piece.
        let download = match messages {
            [message] if wanted.intersects(Fields::PARTS) => Some(message.entry),
            _ => None,
        };
        if let Some(described) =
            download.and_then(|entry| self.recent.get(entry)).filter(|known| known.has(wanted))
        {
            return (vec![Some(described)], Fields::NONE);
        }

        let nothing = || (vec![None; messages.len()], Fields::NONE);
        let (mut known, worth) =
            self.cache.as_ref().map_or_else(nothing, |cache| cache.lookup(now, messages, wanted));
        for (known, message) in known.iter_mut().zip(messages) {
            if !known.as_ref().is_some_and(|known| known.has(wanted))
                && let Some(described) = self.recent.get(message.entry)
            {
                *known = Some(described);
            }
        }

        if let (Some(entry), [Some(described)]) = (download, known.as_slice())
            && described.record().len() > DECODED_BYTES_MIN
        {
            self.recent.insert(entry, described);
        }
        (known, worth)
    }

    /// Extracts the fields of the first messages from their files, and caches them.
    fn read(&self, now: Now, mailbox: MailboxId, all: &[ToRead<'_>]) -> Vec<Result<CachedFields, ReadError>> {
        let bytes = AtomicUsize::new(0);
        let extract_within_budget = |(position, one): &(usize, &ToRead<'_>)| {
            if *position > 0 && bytes.load(Ordering::Relaxed) >= FIELDS_BYTES_MAX {
                return None;
            }
            let extracted = self.extract(now, mailbox, one);
            bytes.fetch_add(extracted.as_ref().map_or(0, CachedFields::memory_bytes), Ordering::Relaxed);
            Some(extracted)
        };

        let whole = all.iter().filter(|one| one.fields.intersects(Fields::OF_BODY));
        let octets = whole.map(|one| one.message.wire_size).sum();
        let numbered: Vec<_> = all.iter().enumerate().collect();
        // Each thread can pass the budget by one message.
        let read = store::parallel::map_within(
            store::parallel::THREADS_MAX,
            &numbered,
            octets,
            extract_within_budget,
        );
        let read: Vec<_> = read.into_iter().map_while(|extracted| extracted).collect();

        let new =
            || all.iter().zip(&read).filter_map(|(one, read)| Some((one.message.entry, read.as_ref().ok()?)));
        if !self.cache.as_ref().is_some_and(|cache| cache.insert_all(new())) {
            for (entry, described) in new() {
                self.recent.insert(entry, described);
            }
        }
        read
    }

    fn extract(&self, now: Now, mailbox: MailboxId, one: &ToRead<'_>) -> Result<CachedFields, ReadError> {
        let ToRead { message, fields, body } = one;
        let (header, parsed, preview) = if fields.intersects(Fields::OF_BODY) {
            let mut window = self.window(mailbox, message)?;
            let limits = Limits::default();
            let parsed = message::parse_source(&mut window, &limits);
            let header = window.copy(parsed.root.header, limits.header_bytes_max);
            let preview = cache::record::preview_if_wanted(Some(&parsed), *fields, &mut window);
            window.checked((header, Some(parsed), preview))?
        } else {
            (self.header(mailbox, message)?, None, String::new())
        };

        let today = day(now.unix_s());
        let described =
            CachedFields::from_parsed(&header, parsed, &preview, message.wire_size, *fields, today);
        Ok(match body {
            Some(body) => described.with_body_of(body),
            None => described,
        })
    }

    /// Returns, for each message, a header with at least the wanted fields. A header that is too long for the cache is
    /// read only when its turn comes, so do not collect them.
    pub fn headers<'a>(
        &'a self,
        now: Now,
        mailbox: MailboxId,
        messages: &'a [MessageView],
        wanted: Fields,
    ) -> impl Iterator<Item = Result<Bytes, ReadError>> + 'a {
        let cached = self.cached_headers(now, mailbox, messages, wanted);
        cached
            .into_iter()
            .zip(messages)
            .map(move |(cached, message)| self.header_or_read(cached?, mailbox, message))
    }

    fn header_or_read(
        &self,
        cached: Option<Bytes>,
        mailbox: MailboxId,
        message: &MessageView,
    ) -> Result<Bytes, ReadError> {
        cached.map_or_else(|| self.header(mailbox, message).map(Bytes::from), Ok)
    }

    /// `None` stands for a header that is too long for the cache.
    fn cached_headers(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        wanted: Fields,
    ) -> Vec<Result<Option<Bytes>, ReadError>> {
        if wanted == Fields::NONE {
            return vec![Ok(Some(Bytes::new())); messages.len()];
        }
        // A copy does not keep the rest of its record in memory.
        let header = |cached: CachedFields| cached.header(wanted).as_deref().map(Bytes::copy_from_slice);
        self.fetch_fields(now, mailbox, messages, wanted).map(|cached| cached.map(header)).collect()
    }

    /// The messages' sort values, if all are available without I/O.
    pub fn cached_sort_values(
        &self,
        messages: &[MessageView],
        sort_spec: &SortSpec,
    ) -> Option<Vec<SortValues>> {
        if sort_spec.fields().is_empty() {
            return Some(messages.iter().map(|message| sort_spec.sort_values(message, None, b"")).collect());
        }
        self.sort_cache().get(sort_spec, messages)
    }

    /// The sort values of each message, reading headers where necessary.
    pub fn sort_values(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        sort_spec: &SortSpec,
    ) -> Vec<Result<SortValues, ReadError>> {
        if let Some(known) = self.cached_sort_values(messages, sort_spec) {
            return known.into_iter().map(Ok).collect();
        }

        let names = sort_spec.fields();
        let references = sort_spec.needs_references().then_some(&b"references"[..]);
        let headers = self.headers(now, mailbox, messages, Fields::named(names.iter().chain(&references)));
        let place = |(header, message): (Result<Bytes, ReadError>, &MessageView)| {
            let header = header?;
            let envelope = Envelope::from_fields(&header, &names, &Limits::default());
            let references = references.map_or_else(Vec::new, |name| first_field(&header, name));
            Ok(sort_spec.sort_values(message, Some(&envelope), &references))
        };
        let values: Vec<_> = headers.zip(messages).map(place).collect();

        let found = values
            .iter()
            .zip(messages)
            .filter_map(|(place, message)| Some((message.entry, place.as_ref().ok()?)));
        let mut placed = self.sort_cache();
        for (entry, place) in found {
            placed.insert(sort_spec, entry, place);
        }
        drop(placed);
        values
    }

    /// Measures a range of a message without its transfer encodings.
    pub fn decoded_layout(
        &self,
        mailbox: MailboxId,
        message: &MessageView,
        parts: &MimePart,
        span: Span,
    ) -> Result<DecodedLayout, ReadError> {
        let mut window = Window::new(
            self.open(mailbox, message)?,
            usize::try_from(message.wire_size).unwrap_or(usize::MAX),
        );
        let layout = DecodedLayout::of(parts, span, &mut window);
        window.checked(layout)
    }

    fn sort_cache(&self) -> MutexGuard<'_, SortCache> {
        self.sort_cache.lock()
    }

    fn window(&self, mailbox: MailboxId, message: &MessageView) -> Result<Window, ReadError> {
        Ok(Window::new(self.open(mailbox, message)?, parsed_len(message)))
    }

    /// Reads the header block, and no more of the file than is needed to find its end.
    fn header(&self, mailbox: MailboxId, message: &MessageView) -> Result<Vec<u8>, ReadError> {
        Ok(self.open(mailbox, message)?.read_header(parsed_len(message))?)
    }
}

/// The number of bytes of the message that are parsed and searched.
fn parsed_len(message: &MessageView) -> usize {
    usize::try_from(message.wire_size).map_or(PARSE_BYTES_MAX, |size| size.min(PARSE_BYTES_MAX))
}

/// The unfolded value of the first field with this name. Empty if there is none.
fn first_field(header: &[u8], name: &[u8]) -> Vec<u8> {
    let first = message::header::fields_named(header, name).next();
    first.map_or_else(Vec::new, |field| field.unfolded(FIELD_BYTES_MAX))
}
