//! Reading messages: bytes, what was parsed out of them, and searches. From any thread, never waiting for the owner.
//!
//! Invariants
//! - What a snapshot shows can be read for as long as the hold keeps it (L-UN): a message that was expunged meanwhile is
//!   still served to whoever began to look at it.
//! - What was parsed is a copy of what the bytes say: bounded in memory, rebuilt whenever it is not as expected.
//! - A body is parsed and searched through a window of fixed size, so a large message takes no more memory than a small one.

mod recent;
mod searching;
mod window;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use message::source::Source;
use message::{Envelope, Limits};
use model::MailboxId;
use store::body::Body;
use store::format::Format;

use crate::arrange::{Arrangement, Place};
use crate::described::Described;
use crate::feed::Held;
use crate::field_cache::{FieldCache, day};
use crate::fields::Fields;
use crate::placed::Placed;
use crate::setup::Now;
use crate::shares;
use crate::snapshot::MessageView;
use crate::unread::{Unread, open_whole};
use recent::Recent;

/// A cached description of more than this is kept decoded while its message is downloaded.
const DECODED_BYTES_MIN: usize = 8 << 10;
use window::Window;

/// Octets of one message that are parsed and searched. What lies beyond is served, not looked into.
const PARSE_BYTES_MAX: usize = 256 << 20;
/// Octets of one field that are looked at to put a message in its place.
const FIELD_BYTES_MAX: usize = 64 * 1024;

/// Why a message cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Removed or cut off behind our back, or already swept.
    #[error("the message is gone")]
    Gone,
    /// The disk failed.
    #[error("the message cannot be read: {0}")]
    Failed(String),
    /// The volume that it was moved to is not mounted.
    #[error("the message cannot be read now: {0}")]
    Unavailable(String),
}

impl From<nfs_compat::Error> for ReadError {
    fn from(error: nfs_compat::Error) -> Self {
        if store::format::dbox::is_out_of_reach(&error) {
            tracing::warn!(%error, "a message is unavailable");
            return Self::Unavailable(error.to_string());
        }
        if error.is_not_found() { Self::Gone } else { Self::Failed(error.to_string()) }
    }
}

/// A hand for reading. Cloning is cheap.
#[derive(Clone)]
pub struct Reader {
    format: Arc<dyn Format>,
    unread: Arc<Unread>,
    cache: Option<Arc<FieldCache>>,
    recent: Arc<Recent>,
    placed: Arc<Mutex<Placed>>,
}

/// A message whose file is to be read for these fields.
struct ToRead<'a> {
    message: &'a MessageView,
    fields: Fields,
    /// What is known of its body, if that is not read.
    body: Option<Described>,
}

impl Reader {
    pub(crate) fn new(format: Arc<dyn Format>, cache: Option<Arc<FieldCache>>, unread: Arc<Unread>) -> Self {
        Self { format, unread, cache, recent: Arc::default(), placed: Arc::default() }
    }

    /// Opens a message's bytes, if they are all there. If not, the owner hears of it.
    pub fn open(&self, mailbox: MailboxId, message: &MessageView) -> Result<Body, ReadError> {
        open_whole(&*self.format, mailbox, message).map_err(|error| self.unread.note(message.entry, error))
    }

    /// Whether messages, or the cache, could not be read: the owner is to look at that in its next [`tick`](crate::Owner::tick).
    pub fn has_unread(&self) -> bool {
        !self.unread.is_empty() || self.cache.as_ref().is_some_and(|cache| cache.has_damage())
    }

    pub(crate) fn format(&self) -> Arc<dyn Format> {
        Arc::clone(&self.format)
    }

    /// Opens bytes that are to travel.
    pub fn open_held(&self, held: &Held) -> Result<Body, ReadError> {
        Ok(self.format.open(held.mailbox, &held.base)?)
    }

    /// Messages' octets, one behind the other, up to the first that cannot be read or is not as long as it should be.
    pub fn whole(&self, mailbox: MailboxId, messages: &[MessageView]) -> Vec<u8> {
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

    /// These fields of each message. Only files are read of which the cache does not have them, several at a time.
    pub fn describe(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        wanted: Fields,
    ) -> Vec<Result<Described, ReadError>> {
        let (known, worth) = self.known(now, messages, wanted);
        let is_enough = |known: &Described| known.has(wanted);
        let unknown = messages.iter().zip(&known).filter(|(_, known)| !known.as_ref().is_some_and(is_enough));
        let to_read = |(message, known): (_, &Option<Described>)| {
            let fields = wanted | worth | known.as_ref().map_or(Fields::NONE, Described::fields);
            // No body is read only because somebody else may ask for what it tells, or has.
            let has_body = |known: &Described| known.fields().meets(Fields::OF_BODY);
            match wanted.meets(Fields::OF_BODY) {
                true => ToRead { message, fields, body: None },
                false => ToRead {
                    message,
                    fields: fields.without(Fields::OF_BODY),
                    body: known.clone().filter(has_body),
                },
            }
        };
        let mut read = self.read(now, mailbox, &unknown.map(to_read).collect::<Vec<_>>()).into_iter();
        known
            .into_iter()
            .filter_map(|known| known.filter(is_enough).map(Ok).or_else(|| read.next()))
            .collect()
    }

    /// What there is of each message, enough or not, and which fields are worth keeping.
    fn known(&self, now: Now, messages: &[MessageView], wanted: Fields) -> (Vec<Option<Described>>, Fields) {
        // Each piece of a download asks for the parts again, and decoding many parts from the cache costs more than the piece.
        let download = if let [message] = messages { Some(message.entry) } else { None };
        let download = download.filter(|_| wanted.meets(Fields::PARTS));
        if let Some(described) =
            download.and_then(|entry| self.recent.get(entry)).filter(|known| known.has(wanted))
        {
            return (vec![Some(described)], Fields::NONE);
        }
        let nothing = || (vec![None; messages.len()], Fields::NONE);
        let (mut known, worth) =
            self.cache.as_ref().map_or_else(nothing, |cache| cache.ask(now, messages, wanted));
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

    /// Reads the fields of each from its file, and keeps them.
    fn read(&self, now: Now, mailbox: MailboxId, all: &[ToRead<'_>]) -> Vec<Result<Described, ReadError>> {
        let whole = all.iter().filter(|one| one.fields.meets(Fields::OF_BODY));
        let read = shares::map(all, whole.map(|one| one.message.wire_size).sum(), |one| {
            let ToRead { message, fields, body } = one;
            let (header, parsed) = if fields.meets(Fields::OF_BODY) {
                let (mut window, limits) = (self.window(mailbox, message)?, Limits::default());
                let parsed = message::parse_source(&mut window, &limits);
                let header = window.copy(parsed.root.header, limits.header_bytes_max);
                window.checked((header, Some(parsed)))?
            } else {
                (self.header(mailbox, message)?, None)
            };
            let described =
                Described::of_parsed(&header, parsed, message.wire_size, *fields, day(now.unix_s()));
            Ok(body.iter().fold(described, Described::with_body_of))
        });
        let new =
            || all.iter().zip(&read).filter_map(|(one, read)| Some((one.message.entry, read.as_ref().ok()?)));
        if !self.cache.as_ref().is_some_and(|cache| cache.keep(new())) {
            new().for_each(|(entry, described)| self.recent.insert(entry, described));
        }
        read
    }

    /// Of each message a header that has these fields, and maybe others.
    fn headers(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        wanted: Fields,
    ) -> Vec<Result<Bytes, ReadError>> {
        if wanted == Fields::NONE {
            return vec![Ok(Bytes::new()); messages.len()];
        }
        let header = |(described, message): (Result<Described, ReadError>, &MessageView)| match described?
            .header(wanted)
        {
            Some(header) => Ok(header),
            None => self.header(mailbox, message).map(Bytes::from),
        };
        self.describe(now, mailbox, messages, wanted).into_iter().zip(messages).map(header).collect()
    }

    /// The places of messages, if all are known and nothing must be read.
    pub fn known_places(&self, messages: &[MessageView], arrangement: &Arrangement) -> Option<Vec<Place>> {
        if arrangement.fields().is_empty() {
            return Some(messages.iter().map(|message| arrangement.place(message, None, b"")).collect());
        }
        self.placed().get(arrangement, messages)
    }

    /// What must be known of each message to put it in its place among others.
    pub fn places(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        arrangement: &Arrangement,
    ) -> Vec<Result<Place, ReadError>> {
        if let Some(known) = self.known_places(messages, arrangement) {
            return known.into_iter().map(Ok).collect();
        }
        let (names, references) =
            (arrangement.fields(), arrangement.needs_references().then_some(&b"references"[..]));
        let headers = self.headers(now, mailbox, messages, Fields::named(names.iter().chain(&references)));
        let place = |(header, message): (Result<Bytes, ReadError>, &MessageView)| {
            let header = header?;
            let envelope = Envelope::of_fields(&header, &names, &Limits::default());
            let references = references.map_or_else(Vec::new, |name| first_field(&header, name));
            Ok(arrangement.place(message, Some(&envelope), &references))
        };
        let places: Vec<_> = headers.into_iter().zip(messages).map(place).collect();
        let found = places
            .iter()
            .zip(messages)
            .filter_map(|(place, message)| Some((message.entry, place.as_ref().ok()?)));
        let mut placed = self.placed();
        found.for_each(|(entry, place)| placed.keep(arrangement, entry, place));
        drop(placed);
        places
    }

    fn placed(&self) -> MutexGuard<'_, Placed> {
        self.placed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn window(&self, mailbox: MailboxId, message: &MessageView) -> Result<Window, ReadError> {
        Ok(Window::new(self.open(mailbox, message)?, parsed_len(message)))
    }

    /// The header block, and no more of the file than it takes to find its end.
    fn header(&self, mailbox: MailboxId, message: &MessageView) -> Result<Vec<u8>, ReadError> {
        Ok(self.open(mailbox, message)?.read_header(parsed_len(message))?)
    }
}

/// Octets of a message that are looked into.
fn parsed_len(message: &MessageView) -> usize {
    usize::try_from(message.wire_size).map_or(PARSE_BYTES_MAX, |size| size.min(PARSE_BYTES_MAX))
}

/// The unfolded value of the first field of this name; empty without one.
fn first_field(header: &[u8], name: &[u8]) -> Vec<u8> {
    let first = message::header::fields_named(header, name).next();
    first.map_or_else(Vec::new, |field| field.unfolded(FIELD_BYTES_MAX))
}
