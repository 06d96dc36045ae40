//! The order of `Email/query` (RFC 8621 §4.4.2).
//!
//! Ties are broken by `receivedAt` and then by id, in the direction of the last comparator, so all sites agree.

use std::collections::BTreeMap;

use account::{Fields, MessageView};
use message::header::fields_named;
use model::{Flag, MailboxId, MessageId};

use super::get::unless_gone;
use super::thread_keyword::{Quantity, ThreadKeyword};
use super::{flag_of, header};
use crate::index::{Email, Index};
use crate::scope::Scope;
use crate::standard::query::{Comparator, SortValue};
use crate::{Error, Host, Result};

pub(crate) const SORT_PROPERTIES: [&str; 9] = [
    "receivedAt",
    "size",
    "from",
    "to",
    "subject",
    "sentAt",
    "hasKeyword",
    "allInThreadHaveKeyword",
    "someInThreadHaveKeyword",
];
/// The number of headers that are read at a time.
const BATCH: usize = 1024;

enum Key {
    ReceivedAt,
    Size,
    Address(&'static str),
    Subject,
    SentAt,
    HasKeyword(Flag),
    InThread(ThreadKeyword),
}

pub(super) struct Sort {
    comparators: Vec<Comparator>,
    keys: Vec<Key>,
}

impl Sort {
    pub(super) fn new(comparators: Vec<Comparator>) -> Result<Self> {
        Comparator::check_all(&comparators, &SORT_PROPERTIES)?;
        let key_of = |by: &Comparator| {
            let flag = || {
                by.keyword
                    .as_deref()
                    .and_then(flag_of)
                    .ok_or_else(|| Error::invalid_arguments("the sort needs a keyword"))
            };
            Ok(match by.property.as_str() {
                "receivedAt" => Key::ReceivedAt,
                "size" => Key::Size,
                "from" => Key::Address("from"),
                "to" => Key::Address("to"),
                "subject" => Key::Subject,
                "sentAt" => Key::SentAt,
                "hasKeyword" => Key::HasKeyword(flag()?),
                "allInThreadHaveKeyword" => Key::InThread(ThreadKeyword::new(Quantity::All, flag()?)),
                _ => Key::InThread(ThreadKeyword::new(Quantity::Some, flag()?)),
            })
        };
        Ok(Self { keys: comparators.iter().map(key_of).collect::<Result<_>>()?, comparators })
    }

    /// Without a sort, the newest Email comes first.
    pub(super) fn are_ties_ascending(&self) -> bool {
        self.comparators.last().is_some_and(Comparator::is_ascending)
    }

    /// Whether the order of ties is the whole order.
    pub(super) fn is_by_date(&self) -> bool {
        matches!(self.keys.as_slice(), [] | [Key::ReceivedAt])
    }

    pub(super) fn uses_keywords(&self) -> bool {
        self.keys.iter().any(|key| matches!(key, Key::HasKeyword(_) | Key::InThread(..)))
    }

    pub(super) fn uses_threads(&self) -> bool {
        self.keys.iter().any(|key| matches!(key, Key::InThread(..)))
    }

    fn fields(&self) -> Fields {
        Fields::named(self.keys.iter().filter_map(|key| match key {
            Key::Address(field) => Some(*field),
            Key::Subject => Some("subject"),
            Key::SentAt => Some("date"),
            Key::ReceivedAt | Key::Size | Key::HasKeyword(_) | Key::InThread(..) => None,
        }))
    }

    /// Sorts Emails that are in the order of ties. Blocking.
    pub(super) fn sort(
        &self,
        host: &dyn Host,
        scope: &Scope,
        index: &Index,
        emails: &[(MessageId, Email)],
    ) -> Result<Vec<(MessageId, Email)>> {
        let mut by_mailbox: BTreeMap<MailboxId, Vec<(model::Uid, usize)>> = BTreeMap::new();
        for (position, (_, email)) in emails.iter().enumerate() {
            let first = &email.placements[0];
            by_mailbox.entry(first.mailbox).or_default().push((first.uid, position));
        }

        let reader = host.reader()?;
        let mut sorted = Vec::with_capacity(emails.len());
        for (mailbox, mut members) in by_mailbox {
            let Some(view) = scope.view(mailbox) else { continue };
            let mut find = view.finder();
            members.sort_unstable();
            for batch in members.chunks(BATCH) {
                let (messages, positions): (Vec<MessageView>, Vec<usize>) =
                    batch.iter().filter_map(|(uid, position)| Some((find(*uid)?, *position))).unzip();
                for (position, header) in
                    positions.into_iter().zip(reader.headers(host.now(), mailbox, &messages, self.fields()))
                {
                    let header = unless_gone(header)?.unwrap_or_default();
                    sorted.push((self.values(index, &emails[position].1, &header), position));
                }
            }
        }

        sorted.sort_unstable_by(|one, other| {
            Comparator::compare(&self.comparators, &one.0, &other.0).then(one.1.cmp(&other.1))
        });
        Ok(sorted.into_iter().map(|(_, position)| emails[position].clone()).collect())
    }

    fn values(&self, index: &Index, email: &Email, header: &[u8]) -> Vec<SortValue> {
        let value = |(key, by): (&Key, &Comparator)| match key {
            Key::ReceivedAt => SortValue::Number(email.received()),
            Key::Size => SortValue::Number(email.size as i64),
            Key::Address(field) => {
                let first = fields_named(header, field.as_bytes())
                    .last()
                    .and_then(|field| header::addresses(&field).into_iter().next());
                by.text(&first.map(|address| address.name.unwrap_or(address.email)).unwrap_or_default())
            }
            Key::Subject => SortValue::Text(
                message::Subject::of(&header::unfolded(header, "subject").unwrap_or_default()).base,
            ),
            Key::SentAt => {
                let date = header::unfolded(header, "date").and_then(|value| message::date::parse(&value));
                SortValue::Number(date.map_or(email.received(), |date| date.unix))
            }
            Key::HasKeyword(flag) => SortValue::Number(email.has(flag).into()),
            Key::InThread(keyword) => SortValue::Number(keyword.holds(index, email.thread).into()),
        };
        self.keys.iter().zip(&self.comparators).map(value).collect()
    }
}
