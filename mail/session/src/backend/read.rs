//! Reads of message bytes, and of data derived from them.

use std::sync::Arc;

use account::reader::query::Query;
use account::reader::sort::{SortOutput, SortSpec, SortValues};
use account::snapshot::MessageView;
use bytes::Bytes;
use model::MailboxId;

use crate::Description;

/// A read of message data, served from the cache if possible and otherwise from the message file.
#[derive(Debug)]
pub enum Read {
    /// Get the given fields of each message, in the order of `messages`. If they take much memory, the reply covers
    /// only the first messages, but at least one.
    Describe { mailbox: MailboxId, messages: Vec<MessageView>, fields: account::Fields },
    /// Read up to `length` bytes of a message in wire format, starting at `offset`. Sequential reads of one
    /// message are cheap.
    Octets { mailbox: MailboxId, message: MessageView, offset: u64, length: u32 },
    /// Read whole messages, stopping at the first that is unreadable or has the wrong length. Reply:
    /// `Octets`, with the messages concatenated.
    Whole { mailbox: MailboxId, messages: Vec<MessageView> },
    /// Measure a range of a message without its transfer encodings. Reply: `Layout`.
    Layout {
        mailbox: MailboxId,
        message: Box<MessageView>,
        parts: Arc<message::MimePart>,
        span: message::Span,
    },
    /// Use the text index to exclude messages of the view from the query's text keys. Reply: `Narrowed`.
    Narrow { view: Arc<account::MailboxView>, query: Arc<Query> },
    /// Test each message against the query.
    Search { mailbox: MailboxId, messages: Vec<MessageView>, query: Arc<Query> },
    /// Get the values needed to sort or thread each message.
    SortValues { mailbox: MailboxId, messages: Vec<MessageView>, sort_spec: Arc<SortSpec> },
    /// Sort or thread the messages. This reads nothing, but may be slow.
    Sort { values: Vec<SortValues>, sort_spec: Arc<SortSpec> },
}

#[derive(Debug)]
pub enum ReadReply {
    Described(Vec<Result<Description, ReadFailed>>),
    Octets(Result<Bytes, ReadFailed>),
    Layout(Result<Arc<message::binary::DecodedLayout>, ReadFailed>),
    /// A query with the same matches in the view.
    Narrowed(Arc<Query>),
    /// Whether each requested message matches the query.
    Found(Vec<Result<bool, ReadFailed>>),
    /// The sort values of each requested message.
    SortValues(Vec<Result<SortValues, ReadFailed>>),
    Sorted(Result<SortOutput, ReadFailed>),
}

/// Why bytes could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadFailed {
    /// The message file was removed by another program or has already been purged.
    Gone,
    /// The disk failed.
    Failed(String),
    /// The volume is not responding, so the read was not started.
    Unavailable(String),
}
