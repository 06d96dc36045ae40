//! What is kept of a message so that it can be put in its place.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Arc, LazyLock};

use message::{Address, Envelope, Subject};
use model::Uid;

use super::{Arrangement, By};
use crate::snapshot::MessageView;

/// Identifiers kept of one `References:` field, the newest: they are the nearest in the conversation.
pub(super) const REFERENCES_MAX: usize = 500;

/// A message identifier, by its hash: all that counts is which are the same. The key is drawn when the process begins, so that nobody
/// can write two that are taken for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Id(u64);

impl Id {
    fn of(id: &[u8]) -> Self {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(KEY.hash_one(id))
    }
}

/// Finds an [`Id`] in a map by what it is, a hash.
#[derive(Default)]
pub(super) struct AsItIs(u64);

impl Hasher for AsItIs {
    fn write(&mut self, octets: &[u8]) {
        octets.iter().for_each(|octet| self.0 = self.0.rotate_left(8) ^ u64::from(*octet));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// One message, as far as its place depends on it. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub(super) uid: Uid,
    pub(super) by: Measure,
}

/// What a message is compared by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    /// Of a sort with one key that is a number, which most are.
    Number(i64),
    /// One a key of a sort.
    Values(Arc<[Value]>),
    Said(Arc<Said>),
}

/// In the order in which they are compared; of one key all are of one kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Number(i64),
    /// In the form in which texts are compared.
    Text(Box<str>),
}

/// What a message says of its conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Said {
    /// UNIX seconds.
    pub sent: i64,
    pub subject: Subject,
    pub id: Option<Id>,
    /// What it answers, the oldest first.
    pub references: Box<[Id]>,
}

impl Place {
    /// The same message under the number that it has now.
    pub(crate) fn of(&self, uid: Uid) -> Self {
        Self { uid, ..self.clone() }
    }

    /// Octets that it takes in memory, about.
    pub(crate) fn weight(&self) -> usize {
        let text = |value: &Value| match value {
            Value::Number(_) => 0,
            Value::Text(text) => text.len(),
        };
        let apart = match &self.by {
            Measure::Number(_) => 0,
            Measure::Values(values) => values.iter().map(|value| size_of::<Value>() + text(value)).sum(),
            Measure::Said(said) => {
                size_of::<Said>() + said.subject.base.len() + size_of_val(&*said.references)
            }
        };
        size_of::<Self>() + apart
    }
}

impl Arrangement {
    /// Header fields that the place of a message depends on, in lower case; none: the snapshot says enough.
    pub(crate) fn fields(&self) -> Vec<&'static [u8]> {
        match self {
            Self::Sorted(keys) => keys.iter().filter_map(|key| field(key.by)).collect(),
            Self::BySubject | Self::ByReferences => vec![b"date", b"subject", b"in-reply-to", b"message-id"],
        }
    }

    /// Whether `References:` is wanted, which the envelope does not have.
    pub(crate) fn needs_references(&self) -> bool {
        *self == Self::ByReferences
    }

    /// The place of a message. Without an envelope where none is needed; `references` is the unfolded value of that field.
    pub fn place(&self, view: &MessageView, envelope: Option<&Envelope>, references: &[u8]) -> Place {
        let none = Envelope::default();
        let envelope = envelope.unwrap_or(&none);
        let by = match self {
            Self::Sorted(keys) => {
                let values: Arc<[Value]> = keys.iter().map(|key| value(key.by, view, envelope)).collect();
                match *values {
                    [Value::Number(number)] => Measure::Number(number),
                    _ => Measure::Values(values),
                }
            }
            Self::BySubject | Self::ByReferences => Measure::Said(Arc::new(said(view, envelope, references))),
        };
        Place { uid: view.uid, by }
    }
}

fn field(by: By) -> Option<&'static [u8]> {
    match by {
        By::Arrival | By::Size => None,
        By::Date => Some(b"date"),
        By::Subject => Some(b"subject"),
        By::Cc => Some(b"cc"),
        By::From | By::DisplayFrom => Some(b"from"),
        By::To | By::DisplayTo => Some(b"to"),
    }
}

fn value(by: By, view: &MessageView, envelope: &Envelope) -> Value {
    match by {
        By::Arrival => Value::Number(view.internal_date),
        By::Date => Value::Number(sent(view, envelope)),
        By::Size => Value::Number(i64::try_from(view.wire_size).unwrap_or(i64::MAX)),
        By::Subject => Value::Text(subject(envelope).base.into()),
        By::Cc => mailbox(&envelope.cc),
        By::From => mailbox(&envelope.from),
        By::To => mailbox(&envelope.to),
        By::DisplayFrom => display(&envelope.from),
        By::DisplayTo => display(&envelope.to),
    }
}

/// RFC 5256 §2.2: a date that is missing or cannot be read is the internal date.
fn sent(view: &MessageView, envelope: &Envelope) -> i64 {
    let date = envelope.date.as_deref().and_then(message::date::parse);
    date.map_or(view.internal_date, |date| date.unix)
}

fn subject(envelope: &Envelope) -> Subject {
    envelope.subject.as_deref().map(Subject::of).unwrap_or_default()
}

fn text(octets: &[u8]) -> Value {
    Value::Text(message::collation::folded(&message::decode::undeclared(octets)).into())
}

fn mailbox(addresses: &[Address]) -> Value {
    text(addresses.first().and_then(|address| address.mailbox.as_deref()).unwrap_or_default())
}

/// RFC 5957 §3: the decoded name if there is one, else the address as people write it.
fn display(addresses: &[Address]) -> Value {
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
fn said(view: &MessageView, envelope: &Envelope, references: &[u8]) -> Said {
    let id = |id: Vec<u8>| Id::of(&id);
    let mut ids: Vec<Id> = message::ids(references).map(id).collect();
    ids.drain(..ids.len().saturating_sub(REFERENCES_MAX));
    if ids.is_empty() {
        let answered = envelope.in_reply_to.as_deref().and_then(|value| message::ids(value).next());
        ids.extend(answered.map(id));
    }
    let own = envelope.message_id.as_deref().and_then(|value| message::ids(value).next());
    Said { sent: sent(view, envelope), subject: subject(envelope), id: own.map(id), references: ids.into() }
}
