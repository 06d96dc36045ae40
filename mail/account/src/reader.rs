//! Reading messages: bytes, what was parsed out of them, and searches. From any thread, never waiting for the owner.
//!
//! Invariants
//! - What a snapshot shows can be read for as long as the hold keeps it (L-UN): a message that was expunged meanwhile is
//!   still served to whoever began to look at it.
//! - What was parsed is a copy of what the bytes say: bounded in memory, rebuilt whenever it is not as expected.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use message::search::Needle;
use message::{Envelope, Limits, Part};
use model::{EntryId, MailboxId};
use store::body::Body;
use store::format::Format;
use store::index::cache::Cache;

use crate::arrange::{Arrangement, Place};
use crate::described::{Described, HEADER_BYTES_MAX};
use crate::feed::Held;
use crate::placed::Placed;
use crate::search::Query;
use crate::snapshot::MessageView;

/// Of descriptions kept in memory for one account, by their [`weight`]: what its clients look at right now and the cache did not
/// take.
const DESCRIBED_BYTES_MAX: usize = 256 * 1024;
/// A description in memory against its record, at most: its parts are many small pieces.
const IN_MEMORY: usize = 4;
/// Octets of one message that are parsed and searched. What lies beyond is served, not looked into.
const PARSE_BYTES_MAX: usize = 256 << 20;
/// Octets of one field that are looked at to put a message in its place.
const FIELD_BYTES_MAX: usize = 64 * 1024;

/// Why a message cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Removed behind our back, or already swept.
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
    cache: Option<Arc<Cache>>,
    lately: Arc<Mutex<Lately>>,
    placed: Arc<Mutex<Placed>>,
}

/// Descriptions made lately, oldest first: no order to be kept at every use.
#[derive(Default)]
struct Lately {
    known: HashMap<EntryId, Described>,
    /// With the weight of each.
    order: VecDeque<(EntryId, usize)>,
    bytes: usize,
}

impl Lately {
    /// The oldest make room. One that is too heavy by itself is not kept.
    fn insert(&mut self, entry: EntryId, described: &Described, weight: usize) {
        if weight > DESCRIBED_BYTES_MAX / 4 || self.known.contains_key(&entry) {
            return;
        }
        self.known.insert(entry, described.clone());
        self.order.push_back((entry, weight));
        self.bytes += weight;
        while self.bytes > DESCRIBED_BYTES_MAX
            && let Some((old, weight)) = self.order.pop_front()
        {
            self.known.remove(&old);
            self.bytes -= weight;
        }
    }
}

fn weight(described: &Described) -> usize {
    described.record().len() * IN_MEMORY
}

impl Reader {
    pub fn new(format: Arc<dyn Format>, cache: Option<Arc<Cache>>) -> Self {
        Self { format, cache, lately: Arc::default(), placed: Arc::default() }
    }

    /// Opens a message's bytes.
    pub fn open(&self, mailbox: MailboxId, message: &MessageView) -> Result<Body, ReadError> {
        Ok(self.format.open(mailbox, &message.base)?)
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
        let mut all = Vec::new();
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

    /// Envelope, structure and header, and the parts if they are wanted. Reads the file only if nobody has asked before.
    pub fn describe(
        &self,
        mailbox: MailboxId,
        message: &MessageView,
        parts: bool,
    ) -> Result<Described, ReadError> {
        if let Some(known) = self.known(message, parts) {
            return Ok(known);
        }
        let wire = self.wire(mailbox, message)?;
        let mut described = self.parse(message, &wire);
        if !parts {
            described.parts = None;
        }
        Ok(described)
    }

    /// Whether the query holds, for each message.
    pub fn search(
        &self,
        mailbox: MailboxId,
        messages: &[MessageView],
        query: &Query,
    ) -> Vec<Result<bool, ReadError>> {
        let prepared = Prepared::of(query);
        messages
            .iter()
            .map(|message| match query.decide(message) {
                Some(answer) => Ok(answer),
                None => Search { reader: self, mailbox, message, wire: None }.holds(&prepared),
            })
            .collect()
    }

    /// The places of messages, if all are known and nothing must be read.
    pub fn known_places(&self, messages: &[MessageView], arrangement: &Arrangement) -> Option<Vec<Place>> {
        if arrangement.fields().is_empty() {
            return Some(messages.iter().map(|message| arrangement.place(message, None, b"")).collect());
        }
        self.placed().get(arrangement, messages)
    }

    /// What must be known of a message to put it in its place among others.
    pub fn place(
        &self,
        mailbox: MailboxId,
        message: &MessageView,
        arrangement: &Arrangement,
    ) -> Result<Place, ReadError> {
        let known = self.known_places(std::slice::from_ref(message), arrangement);
        if let Some(known) = known.and_then(|mut known| known.pop()) {
            return Ok(known);
        }
        let header = Search { reader: self, mailbox, message, wire: None }.header()?;
        let envelope = Envelope::of_fields(&header, &arrangement.fields(), &Limits::default());
        let references =
            if arrangement.needs_references() { first_field(&header, b"references") } else { Vec::new() };
        let place = arrangement.place(message, Some(&envelope), &references);
        self.placed().keep(arrangement, message.entry, &place);
        Ok(place)
    }

    fn placed(&self) -> MutexGuard<'_, Placed> {
        self.placed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self, message: &MessageView, parts: bool) -> Option<Described> {
        let record = self.cache.as_ref().and_then(|cache| cache.get(message.entry));
        let known = record.and_then(|record| Described::read(record, message.wire_size, parts));
        known.or_else(|| self.lately().known.get(&message.entry).cloned())
    }

    fn wire(&self, mailbox: MailboxId, message: &MessageView) -> Result<Bytes, ReadError> {
        Ok(self.open(mailbox, message)?.read_all(PARSE_BYTES_MAX)?.into())
    }

    fn parse(&self, view: &MessageView, wire: &[u8]) -> Described {
        let message = message::parse(wire, &Limits::default());
        let header = message.root.header.of(wire);
        let header = (header.len() <= HEADER_BYTES_MAX).then_some(header);
        let described = Described::new(message, view.wire_size, header);
        let is_kept = self.cache.as_ref().is_some_and(|cache| cache.put(view.entry, described.record()));
        if !is_kept {
            self.lately().insert(view.entry, &described, weight(&described));
        }
        described
    }

    fn lately(&self) -> MutexGuard<'_, Lately> {
        self.lately.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A query whose texts are ready to be looked for.
enum Prepared<'a> {
    And(Vec<Prepared<'a>>),
    Or(Vec<Prepared<'a>>),
    Not(Box<Prepared<'a>>),
    Header(&'a str, Needle),
    Body(Needle),
    Text(Needle),
    Sent {
        day: i64,
        before: bool,
    },
    /// The snapshot answers it.
    Known(&'a Query),
}

impl<'a> Prepared<'a> {
    fn of(query: &'a Query) -> Self {
        match query {
            Query::And(all) => Self::And(Self::cheapest_first(all)),
            Query::Or(any) => Self::Or(Self::cheapest_first(any)),
            Query::Not(query) => Self::Not(Box::new(Self::of(query))),
            Query::Header { name, contains } => Self::Header(name, Needle::new(contains)),
            Query::Body(text) => Self::Body(Needle::new(text)),
            Query::Text(text) => Self::Text(Needle::new(text)),
            Query::SentFrom(day) => Self::Sent { day: *day, before: false },
            Query::SentBefore(day) => Self::Sent { day: *day, before: true },
            Query::All
            | Query::None
            | Query::Uids(_)
            | Query::Flag(_)
            | Query::LargerThan(_)
            | Query::SmallerThan(_)
            | Query::ReceivedFrom(_)
            | Query::ReceivedBefore(_)
            | Query::SavedFrom(_)
            | Query::SavedBefore(_)
            | Query::ModSeqFrom(_)
            | Query::Message(_) => Self::Known(query),
        }
    }

    fn cheapest_first(queries: &'a [Query]) -> Vec<Self> {
        let mut prepared: Vec<_> = queries.iter().map(Self::of).collect();
        prepared.sort_by_key(Self::cost);
        prepared
    }

    /// 0 from the snapshot, 1 from the description, 2 from the whole message.
    fn cost(&self) -> u8 {
        match self {
            Self::Known(_) => 0,
            Self::Header(..) | Self::Sent { .. } => 1,
            Self::Body(_) | Self::Text(_) => 2,
            Self::And(parts) | Self::Or(parts) => parts.iter().map(Self::cost).max().unwrap_or(0),
            Self::Not(part) => part.cost(),
        }
    }
}

/// One message being searched.
struct Search<'a> {
    reader: &'a Reader,
    mailbox: MailboxId,
    message: &'a MessageView,
    wire: Option<Bytes>,
}

impl Search<'_> {
    /// Depth is that of the query, which its parser bounds.
    fn holds(&mut self, query: &Prepared<'_>) -> Result<bool, ReadError> {
        match query {
            Prepared::Known(query) => Ok(query.decide(self.message).unwrap_or(false)),
            Prepared::Not(query) => Ok(!self.holds(query)?),
            Prepared::And(all) => {
                for query in all {
                    if !self.holds(query)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Prepared::Or(any) => {
                for query in any {
                    if self.holds(query)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Prepared::Sent { day, before } => self.was_sent(*day, *before),
            Prepared::Header(name, needle) => self.has_header(name, needle),
            Prepared::Body(needle) => {
                let (parts, wire) = self.read()?;
                Ok(parts.is_some_and(|parts| needle.is_in_body(&parts, &wire)))
            }
            Prepared::Text(needle) => {
                let (parts, wire) = self.read()?;
                Ok(parts.is_some_and(|parts| needle.is_in_message(&parts, &wire)))
            }
        }
    }

    /// RFC 3501 §6.4.4: the date as the header has it, "disregarding time and timezone".
    fn was_sent(&mut self, day: i64, before: bool) -> Result<bool, ReadError> {
        let envelope = Envelope::of_fields(&self.header()?, &[b"date"], &Limits::default());
        let sent = envelope.date.as_deref().and_then(message::date::parse).map(message::date::Date::day);
        Ok(sent.is_some_and(|sent| if before { sent < day } else { sent >= day }))
    }

    fn has_header(&mut self, name: &str, needle: &Needle) -> Result<bool, ReadError> {
        Ok(needle.is_in_field(&self.header()?, name.as_bytes()))
    }

    /// The header block, of the message's own octets only if it was not kept.
    fn header(&mut self) -> Result<Bytes, ReadError> {
        let described = self.reader.describe(self.mailbox, self.message, false)?;
        if let Some(header) = described.header() {
            return Ok(header);
        }
        let wire = self.wire()?;
        Ok(wire.slice_ref(described.header_span().of(&wire)))
    }

    /// The message's octets, read once.
    fn wire(&mut self) -> Result<Bytes, ReadError> {
        if let Some(wire) = &self.wire {
            return Ok(wire.clone());
        }
        let wire = self.reader.wire(self.mailbox, self.message)?;
        Ok(self.wire.insert(wire).clone())
    }

    /// The message's octets with their tree of parts, which is there when it is asked for.
    fn read(&mut self) -> Result<(Option<Arc<Part>>, Bytes), ReadError> {
        let wire = self.wire()?;
        let known = self.reader.known(self.message, true);
        let described = known.unwrap_or_else(|| self.reader.parse(self.message, &wire));
        Ok((described.parts, wire))
    }
}

/// The unfolded value of the first field of this name; empty without one.
fn first_field(header: &[u8], name: &[u8]) -> Vec<u8> {
    let first = message::header::fields_named(header, name).next();
    first.map_or_else(Vec::new, |field| field.unfolded(FIELD_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_descriptions_make_room_and_a_huge_one_is_not_kept() {
        let mut lately = Lately::default();
        let message = message::parse(b"Subject: x\r\n\r\n", &Limits::default());
        let described = Described::new(message, 14, None);
        let entry = |number: u8| EntryId::from_bytes([number; 16]);
        for number in 0..5 {
            lately.insert(entry(number), &described, DESCRIBED_BYTES_MAX / 4);
        }
        lately.insert(entry(9), &described, DESCRIBED_BYTES_MAX / 4 + 1);
        let kept: Vec<_> = (0..10).filter(|number| lately.known.contains_key(&entry(*number))).collect();
        assert_eq!(kept, [1, 2, 3, 4]);
        assert_eq!((lately.order.len(), lately.bytes), (4, DESCRIBED_BYTES_MAX));
    }
}
