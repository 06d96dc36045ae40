//! Evaluates search queries. Header fields come from the cache, and bodies are read from their files in
//! parallel.
//!
//! Invariants:
//! - A body is read only if no cheaper key decides the result. Its file is opened and parsed once.
//! - Searching a body adds nothing to the cache.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use message::collation::Accents;
use message::search::Needle;
use message::source::Source;
use message::{Envelope, Limits, MimePart};
use model::MailboxId;
use store::body::Body;
use store::parallel;

use super::attachments::{self, AttachmentText, AttachmentTexts, Coverage};
use super::window::Window;
use super::{PARSE_BYTES_MAX, ReadError, Reader};
use crate::api::now::Now;
use crate::reader::cache::fields::Fields;
use crate::reader::query::Query;
use crate::reader::thread_id::ThreadId;
use crate::snapshot::MessageView;
use crate::snapshot::thread_rule::ThreadRule;

/// The cost of a search key that needs the whole message.
const WHOLE_MESSAGE: u8 = 2;

/// Held by whoever waits for a search on another thread.
#[derive(Default)]
pub struct Searcher(Arc<()>);

impl Reader {
    /// A reader whose searches fail at their next key once `searcher` is dropped.
    pub fn for_searcher(self, searcher: &Searcher) -> Self {
        Self { searcher: Some(Arc::downgrade(&searcher.0)), ..self }
    }

    /// Passes all text that a search can match to `take`, for an index.
    pub fn searchable_text(
        &self,
        mailbox: MailboxId,
        message: &MessageView,
        take: &mut dyn FnMut(message::search::Region, &str),
    ) -> Result<Coverage, ReadError> {
        let mut window = self.window(mailbox, message)?;
        let root = message::parse_source(&mut window, &Limits::default()).root;
        message::search::searchable_text(&root, &mut window, take);

        let extracted = attachments::text_of(self.attachments.as_deref(), message, &root, &mut window)?;
        take(message::search::Region::Body, &message::collation::folded(&extracted.text));
        take(message::search::Region::Body, "\n");
        window.checked(extracted.coverage)
    }

    /// Returns whether each message matches. Callers can omit messages that [`Query::decide`] has already
    /// answered.
    pub fn search(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        query: &Query,
    ) -> Vec<Result<bool, ReadError>> {
        self.search_within(usize::MAX, now, mailbox, messages, query)
    }

    /// Like [`Self::search`], but matches bodies on at most this many threads.
    pub fn search_within(
        &self,
        threads_max: usize,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
        query: &Query,
    ) -> Vec<Result<bool, ReadError>> {
        let prepared = PreparedQuery::of(query, self.accents);
        let headers = self.cached_headers(now, mailbox, messages, prepared.fields());
        let each: Vec<_> = messages.iter().zip(headers).collect();
        let thread_rule = self.thread_rule();
        let holds = |(message, header): &(&MessageView, Result<Option<Bytes>, ReadError>)| {
            let searcher = self.searcher.as_ref();
            check_waiting(searcher)?;

            let header = &self.header_or_read(header.clone()?, mailbox, message)?;
            let open = &mut || self.window(mailbox, message);
            let attachments = self.attachments.as_deref();
            Search { open, message, header, searcher, attachments, extracted: None, thread_rule, whole: None }
                .is_match(&prepared)
        };

        if prepared.cost() < WHOLE_MESSAGE {
            return each.iter().map(holds).collect();
        }
        parallel::map_within(
            threads_max,
            &each,
            messages.iter().map(|message| message.wire_size).sum(),
            holds,
        )
    }
}

impl Query {
    /// Whether a message that is in no account matches. Accents always matter.
    pub fn matches(&self, message: &MessageView, body: Body) -> Result<bool, ReadError> {
        let header = body.read_header(PARSE_BYTES_MAX)?;
        let mut window = Some(Window::new(body, PARSE_BYTES_MAX));
        let open = &mut || window.take().ok_or(ReadError::Gone);
        Search {
            open,
            message,
            header: &header,
            searcher: None,
            attachments: None,
            extracted: None,
            thread_rule: Default::default(),
            whole: None,
        }
        .is_match(&PreparedQuery::of(self, Accents::Matter))
    }
}

/// A query with compiled search strings and its cheapest keys first.
enum PreparedQuery<'a> {
    And(Vec<PreparedQuery<'a>>),
    Or(Vec<PreparedQuery<'a>>),
    Not(Box<PreparedQuery<'a>>),
    Header(&'a str, Needle),
    Body(Needle),
    Text(Needle),
    Thread(ThreadId),
    Sent {
        day: i64,
        before: bool,
    },
    /// A key that the snapshot alone can answer.
    Known(&'a Query),
}

impl<'a> PreparedQuery<'a> {
    fn of(query: &'a Query, accents: Accents) -> Self {
        match query {
            Query::And(all) => Self::And(Self::cheapest_first(all, accents)),
            Query::Or(any) => Self::Or(Self::cheapest_first(any, accents)),
            Query::Not(query) => Self::Not(Box::new(Self::of(query, accents))),
            Query::Header { name, contains } => Self::Header(name, Needle::new(contains, accents)),
            Query::Body(text) => Self::Body(Needle::new(text, accents)),
            Query::Text(text) => Self::Text(Needle::new(text, accents)),
            Query::Thread(id) => Self::Thread(*id),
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

    fn cheapest_first(queries: &'a [Query], accents: Accents) -> Vec<Self> {
        let mut prepared: Vec<_> = queries.iter().map(|query| Self::of(query, accents)).collect();
        prepared.sort_by_key(Self::cost);
        prepared
    }

    /// The header fields that the query needs.
    fn fields(&self) -> Fields {
        match self {
            Self::Header(name, _) => Fields::named([name]),
            Self::Thread(_) => ThreadId::fields(),
            Self::Sent { .. } => Fields::named(["date"]),
            Self::Known(_) | Self::Body(_) | Self::Text(_) => Fields::NONE,
            Self::And(parts) | Self::Or(parts) => {
                parts.iter().fold(Fields::NONE, |all, part| all | part.fields())
            }
            Self::Not(part) => part.fields(),
        }
    }

    /// 0 if the snapshot is enough, 1 if header fields are needed, otherwise [`WHOLE_MESSAGE`].
    fn cost(&self) -> u8 {
        match self {
            Self::Known(_) => 0,
            Self::Header(..) | Self::Thread(_) | Self::Sent { .. } => 1,
            Self::Body(_) | Self::Text(_) => WHOLE_MESSAGE,
            Self::And(parts) | Self::Or(parts) => parts.iter().map(Self::cost).max().unwrap_or(0),
            Self::Not(part) => part.cost(),
        }
    }
}

fn check_waiting(searcher: Option<&Weak<()>>) -> Result<(), ReadError> {
    if searcher.is_some_and(|searcher| searcher.strong_count() == 0) {
        return Err(ReadError::Unavailable("the client has left".to_owned()));
    }
    Ok(())
}

/// One message being searched.
struct Search<'a> {
    /// Called at most once.
    open: &'a mut dyn FnMut() -> Result<Window, ReadError>,
    message: &'a MessageView,
    /// A header with at least the fields that the query needs.
    header: &'a [u8],
    searcher: Option<&'a Weak<()>>,
    attachments: Option<&'a dyn AttachmentTexts>,
    /// The text of the attachments, once a key has needed it.
    extracted: Option<AttachmentText>,
    thread_rule: ThreadRule,
    whole: Option<(MimePart, Window)>,
}

impl Search<'_> {
    /// Recurses to the depth of the query, which the parser bounds.
    fn is_match(&mut self, query: &PreparedQuery<'_>) -> Result<bool, ReadError> {
        check_waiting(self.searcher)?;
        match query {
            PreparedQuery::Known(query) => Ok(query.decide(self.message).unwrap_or(false)),
            PreparedQuery::Not(query) => Ok(!self.is_match(query)?),
            PreparedQuery::And(all) => {
                for query in all {
                    if !self.is_match(query)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            PreparedQuery::Or(any) => {
                for query in any {
                    if self.is_match(query)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            PreparedQuery::Thread(id) => {
                Ok(self.thread_rule.thread_of(self.message.message, self.message.internal_date, self.header)
                    == *id)
            }
            PreparedQuery::Sent { day, before } => Ok(self.was_sent(*day, *before)),
            PreparedQuery::Header(name, needle) => Ok(needle.is_in_field(self.header, name.as_bytes())),
            PreparedQuery::Body(needle) => self.scan(needle, Needle::is_in_body),
            PreparedQuery::Text(needle) => self.scan(needle, Needle::is_in_message),
        }
    }

    /// RFC 3501 §6.4.4: the date as the header has it, "disregarding time and timezone".
    fn was_sent(&self, day: i64, before: bool) -> bool {
        let envelope = Envelope::from_fields(self.header, &[b"date"], &Limits::default());
        let sent = envelope.date.as_deref().and_then(message::date::parse).map(message::date::Date::day);
        sent.is_some_and(|sent| if before { sent < day } else { sent >= day })
    }

    /// Runs a search over the message's tree of parts and its octets, and then over the text of its attachments.
    fn scan(
        &mut self,
        needle: &Needle,
        search: fn(&Needle, &MimePart, &mut dyn Source) -> bool,
    ) -> Result<bool, ReadError> {
        let (root, window) = match &mut self.whole {
            Some(whole) => whole,
            unread @ None => {
                let mut window = (self.open)()?;
                unread.insert((message::parse_source(&mut window, &Limits::default()).root, window))
            }
        };
        if search(needle, root, window) {
            return window.checked(true);
        }

        // `window` keeps the error of a read.
        let extract =
            || attachments::text_of(self.attachments, self.message, root, window).unwrap_or_default();
        let extracted = self.extracted.get_or_insert_with(extract);
        let found = needle.is_in_str(&extracted.text);
        if !found && extracted.coverage == Coverage::ExtractorDown {
            return Err(ReadError::Unavailable("the extractor of attachments is down".to_owned()));
        }
        window.checked(found)
    }
}
