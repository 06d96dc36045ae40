//! The values that are extracted from a message to sort or thread it.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Arc, LazyLock};

use message::{Address, Envelope, Subject};
use model::Uid;

use super::{SortField, SortSpec};
use crate::snapshot::MessageView;

/// Maximum ids kept from a `References:` field. The newest are kept, because they are the nearest ancestors.
pub(super) const REFERENCES_MAX: usize = 500;

/// The hash of a Message-ID; threading only needs equality. The key is random for each process, so a sender
/// cannot construct a collision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct MessageIdHash(u64);

impl MessageIdHash {
    fn of(id: &[u8]) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(KEY.hash_one(id))
    }
}

/// Pass-through hasher for [`MessageIdHash`], which is already a hash.
#[derive(Default)]
pub(super) struct PassThroughHasher(u64);

impl Hasher for PassThroughHasher {
    fn write(&mut self, octets: &[u8]) {
        for octet in octets {
            self.0 = self.0.rotate_left(8) ^ u64::from(*octet);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The UID and sort values of one message. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortValues {
    pub(super) uid: Uid,
    pub(super) by: SortData,
}

/// The values that messages are compared by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SortData {
    /// The common case of a single numeric key.
    Number(i64),
    /// One value for each sort key.
    Values(Arc<[SortScalar]>),
    Thread(Arc<ThreadFields>),
}

/// The value of one sort key. All values of a key have the same variant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortScalar {
    Number(i64),
    /// Text, already folded for collation.
    Text(Box<str>),
}

/// The header values that threading uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ThreadFields {
    /// UNIX seconds.
    pub sent: i64,
    pub subject: Subject,
    pub id: Option<MessageIdHash>,
    /// The ids of the message's ancestors, oldest first.
    pub references: Box<[MessageIdHash]>,
}

impl SortValues {
    /// The same values under the message's current UID.
    pub(crate) fn with_uid(&self, uid: Uid) -> Self {
        Self { uid, ..self.clone() }
    }

    /// Approximate memory use in bytes.
    pub(crate) fn weight(&self) -> usize {
        let text = |value: &SortScalar| match value {
            SortScalar::Number(_) => 0,
            SortScalar::Text(text) => text.len(),
        };
        let apart = match &self.by {
            SortData::Number(_) => 0,
            SortData::Values(values) => {
                values.iter().map(|value| size_of::<SortScalar>() + text(value)).sum()
            }
            SortData::Thread(fields) => {
                size_of::<ThreadFields>() + fields.subject.base.len() + size_of_val(&*fields.references)
            }
        };
        size_of::<Self>() + apart
    }
}

impl SortSpec {
    /// The header fields needed, in lower case. Empty if the snapshot has all the values.
    pub(crate) fn fields(&self) -> Vec<&'static [u8]> {
        match self {
            Self::Sorted(keys) => keys.iter().filter_map(|key| field(key.by)).collect(),
            Self::BySubject | Self::ByReferences | Self::ByReplies => {
                vec![b"date", b"subject", b"in-reply-to", b"message-id"]
            }
        }
    }

    /// Whether `References:` is needed. It is not part of the envelope.
    pub(crate) fn needs_references(&self) -> bool {
        matches!(self, Self::ByReferences | Self::ByReplies)
    }

    /// Extracts a message's sort values. `envelope` may be `None` if no header field is needed. `references`
    /// is the unfolded `References:` field.
    pub fn sort_values(
        &self,
        view: &MessageView,
        envelope: Option<&Envelope>,
        references: &[u8],
    ) -> SortValues {
        let none = Envelope::default();
        let envelope = envelope.unwrap_or(&none);
        let by = match self {
            Self::Sorted(keys) => {
                let values: Arc<[SortScalar]> =
                    keys.iter().map(|key| value(key.by, view, envelope)).collect();
                match *values {
                    [SortScalar::Number(number)] => SortData::Number(number),
                    _ => SortData::Values(values),
                }
            }
            Self::BySubject | Self::ByReferences | Self::ByReplies => {
                SortData::Thread(Arc::new(thread_fields(view, envelope, references)))
            }
        };
        SortValues { uid: view.uid, by }
    }
}

fn field(by: SortField) -> Option<&'static [u8]> {
    match by {
        SortField::Arrival | SortField::Size => None,
        SortField::Date => Some(b"date"),
        SortField::Subject => Some(b"subject"),
        SortField::Cc => Some(b"cc"),
        SortField::From | SortField::DisplayFrom => Some(b"from"),
        SortField::To | SortField::DisplayTo => Some(b"to"),
    }
}

fn value(by: SortField, view: &MessageView, envelope: &Envelope) -> SortScalar {
    match by {
        SortField::Arrival => SortScalar::Number(view.internal_date),
        SortField::Date => SortScalar::Number(sent(view, envelope)),
        SortField::Size => SortScalar::Number(i64::try_from(view.wire_size).unwrap_or(i64::MAX)),
        SortField::Subject => SortScalar::Text(subject(envelope).base.into()),
        SortField::Cc => mailbox(&envelope.cc),
        SortField::From => mailbox(&envelope.from),
        SortField::To => mailbox(&envelope.to),
        SortField::DisplayFrom => display(&envelope.from),
        SortField::DisplayTo => display(&envelope.to),
    }
}

/// RFC 5256 §2.2: the internal date replaces a missing or invalid date.
fn sent(view: &MessageView, envelope: &Envelope) -> i64 {
    let date = envelope.date.as_deref().and_then(message::date::parse);
    date.map_or(view.internal_date, |date| date.unix)
}

fn subject(envelope: &Envelope) -> Subject {
    envelope.subject.as_deref().map(Subject::of).unwrap_or_default()
}

fn text(octets: &[u8]) -> SortScalar {
    SortScalar::Text(message::collation::folded(&message::decode::undeclared(octets)).into())
}

fn mailbox(addresses: &[Address]) -> SortScalar {
    text(addresses.first().and_then(|address| address.mailbox.as_deref()).unwrap_or_default())
}

/// RFC 5957 §3: the decoded display name if there is one, otherwise `mailbox@host`.
fn display(addresses: &[Address]) -> SortScalar {
    let Some(address) = addresses.first() else { return text(b"") };
    let name = address.name.as_deref().map(message::words::decode).filter(|name| !name.trim().is_empty());
    if let Some(name) = name {
        return text(name.as_bytes());
    }
    let mailbox = address.mailbox.as_deref().unwrap_or_default();
    match &address.host {
        Some(host) => text(&[mailbox, b"@", host.as_slice()].concat()),
        None => text(mailbox),
    }
}

/// RFC 5256 §3: without usable `References:`, the first identifier of `In-Reply-To:` is the only one.
fn thread_fields(view: &MessageView, envelope: &Envelope, references: &[u8]) -> ThreadFields {
    let id = |id: Vec<u8>| MessageIdHash::of(&id);
    let mut ids: Vec<MessageIdHash> = message::ids(references).map(id).collect();
    ids.drain(..ids.len().saturating_sub(REFERENCES_MAX));
    if ids.is_empty() {
        let answered = envelope.in_reply_to.as_deref().and_then(|value| message::ids(value).next());
        ids.extend(answered.map(id));
    }

    let own = envelope.message_id.as_deref().and_then(|value| message::ids(value).next());
    ThreadFields {
        sent: sent(view, envelope),
        subject: subject(envelope),
        id: own.map(id),
        references: ids.into(),
    }
}
