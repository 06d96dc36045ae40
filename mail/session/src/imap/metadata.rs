//! GETMETADATA and SETMETADATA (RFC 5464), and LIST-METADATA (RFC 9590).
//!
//! `/private` and `/shared` entries are both stored in the account. Guests can access only `/shared` (see
//! `guest`). A mailbox's special use is exposed as `/private/specialuse` (RFC 6154 §5).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use account::api::metadata::{Annotation, VALUE_BYTES_MAX};
use account::snapshot::metadata::{KeyError, MetadataKey};
use account::{Change, Request, Snapshot};
use codec::imap::metadata::{Depth, GetMetadata, MetadataValue, SetMetadata};
use codec::imap::{Code, Encoder, Tag, WireMailbox};
use model::rights::Right;
use model::{MailboxName, SpecialUse};

use super::list::mailboxes_matching;
use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, TaggedReply, bad, no, ok};

const SPECIAL_USE: &str = "/private/specialuse";

/// A GETMETADATA that is waiting for a fresh snapshot.
pub(super) struct MetadataQuery {
    subject: MetadataSubject,
    get: GetMetadata,
}

enum MetadataSubject {
    Server,
    Mailbox(MailboxName),
    /// Each mailbox that matches the name as a LIST pattern, as in Dovecot.
    Matching,
}

/// An entry, and its value if it has one.
type EntryValue = (String, Option<Arc<[u8]>>);

impl Imap {
    pub(super) fn get_metadata(&mut self, get: GetMetadata) -> StartResult {
        let name = self.name_or_server(&get.mailbox);
        let exists = matches!(&name, Ok(Some(name)) if self.id_of(name).is_some());
        let has_wildcard = get.mailbox.as_bytes().iter().any(|byte| matches!(byte, b'*' | b'%'));
        let subject = if has_wildcard && !exists {
            MetadataSubject::Matching
        } else {
            name?.map_or(MetadataSubject::Server, MetadataSubject::Mailbox)
        };

        // An empty change returns a snapshot that includes the changes of all sessions.
        let mailbox = match &subject {
            MetadataSubject::Mailbox(name) => Some(name.clone()),
            MetadataSubject::Server | MetadataSubject::Matching => None,
        };
        let rescan = Request::Change(Change::Annotate { mailbox, changes: Vec::new() });
        self.request_account(rescan, OnReply::Metadata(Box::new(MetadataQuery { subject, get })))
    }

    pub(super) fn metadata_answered(&mut self, tag: &Tag, wanted: &MetadataQuery) {
        let Some(user) = &self.user else { return };
        let MetadataQuery { subject, get } = wanted;
        let snapshot = Arc::clone(&user.snapshot);
        let names = match subject {
            MetadataSubject::Server => vec![None],
            MetadataSubject::Mailbox(name) => vec![Some(name.clone())],
            MetadataSubject::Matching => mailboxes_matching(&snapshot, &get.mailbox, self.options.names)
                .filter(|(_, view)| self.rights_in(view.id).contains(Right::Lookup))
                .map(|(name, _)| Some(name.clone()))
                .collect(),
        };

        let longest = names.into_iter().map(|name| self.write_metadata(&snapshot, name, get)).max();
        // "the server MUST include a tagged OK response [...] with METADATA LONGENTRIES" (RFC 5464 §4.2.1).
        let code = longest.filter(|longest| *longest > 0).map(Code::MetadataLongEntries);
        self.finish(tag, ok("Getmetadata completed").with(code), UpdateMode::Any);
    }

    /// Returns the length of the longest value that MAXSIZE has left out, or 0.
    fn write_metadata(&mut self, snapshot: &Snapshot, name: Option<MailboxName>, get: &GetMetadata) -> u64 {
        let mut found = find_entries(snapshot, name.as_ref(), &get.entries, get.depth);

        let mut longest = 0;
        if let Some(max_size) = get.max_size {
            found.retain(|(_, value)| {
                let length = value.as_ref().map_or(0, |value| value.len() as u64);
                let is_long = length > u64::from(max_size);
                longest = longest.max(if is_long { length } else { 0 });
                !is_long
            });
        }

        let last = found.len().saturating_sub(1);
        let values = found.into_iter().enumerate().collect();
        let names = self.options.names;
        self.out.lines(values, move |out, (index, (entry, value)): (usize, EntryValue)| {
            let entry = entry.as_str();
            let value = value.as_deref();
            let value = MetadataValue { entry, value, is_first: index == 0, is_last: index == last };
            Encoder::new(out, names).metadata(name.as_ref(), value);
        });
        longest
    }

    pub(super) fn set_metadata(&mut self, set: SetMetadata) -> StartResult {
        let mailbox = self.name_or_server(&set.mailbox)?;
        let change = |(entry, value)| annotation(mailbox.as_ref(), entry, value);
        let changes = set.values.into_iter().map(change).collect::<Result<_, _>>()?;
        self.request_account(
            Change::Annotate { mailbox, changes },
            OnReply::RespondOk("Setmetadata completed"),
        )
    }

    /// "An empty mailbox name means the server" (RFC 5464 §4.1).
    fn name_or_server(&self, mailbox: &WireMailbox) -> Result<Option<MailboxName>, TaggedReply> {
        if mailbox.as_bytes().is_empty() { Ok(None) } else { self.name(mailbox).map(Some) }
    }
}

/// Writes the METADATA response after a LIST line, including entries that have no value (RFC 9590 §3).
pub(super) fn write_listed(
    encoder: &mut Encoder<'_>,
    snapshot: &Snapshot,
    name: &MailboxName,
    entries: &[String],
) {
    let found = find_entries(snapshot, Some(name), entries, Depth::Zero);
    let last = found.len().saturating_sub(1);
    for (index, (entry, value)) in found.iter().enumerate() {
        let value = value.as_deref();
        let value = MetadataValue { entry, value, is_first: index == 0, is_last: index == last };
        encoder.metadata(Some(name), value);
    }
}

/// At depth 0, returns each named entry with or without a value. At other depths, returns the matching
/// entries that have values, without duplicates.
fn find_entries(
    snapshot: &Snapshot,
    name: Option<&MailboxName>,
    entries: &[String],
    depth: Depth,
) -> Vec<EntryValue> {
    let values = values(snapshot, name);
    let levels = match depth {
        Depth::Zero => {
            let value = |entry: &String| values.get(entry.to_ascii_lowercase().as_str()).map(Arc::clone);
            return entries.iter().map(|entry| (entry.clone(), value(entry))).collect();
        }
        Depth::One => 1,
        Depth::Infinity => usize::MAX,
    };

    let mut found = BTreeSet::new();
    for entry in entries {
        let entry = entry.to_ascii_lowercase();
        let top = entry.trim_end_matches('/');
        let from = (Bound::Included(top), Bound::Unbounded);
        let beginning =
            values.range::<str, _>(from).map(|(key, _)| *key).take_while(|key| key.starts_with(top));
        found.extend(beginning.filter(|key| {
            let rest = &key[top.len()..];
            (rest.is_empty() || rest.starts_with('/')) && rest.matches('/').count() <= levels
        }));
    }
    found.into_iter().map(|key| (key.to_owned(), values.get(key).map(Arc::clone))).collect()
}

/// All metadata of a mailbox, or of the server if `name` is `None`.
fn values<'a>(snapshot: &'a Snapshot, name: Option<&MailboxName>) -> BTreeMap<&'a str, Arc<[u8]>> {
    let entry = name.and_then(|name| snapshot.by_name(name));
    let view = entry.and_then(|entry| entry.view.as_ref());
    let mut values = BTreeMap::new();
    if name.is_none() || view.is_some() {
        let of = view.map(|view| view.id);
        let set = snapshot.metadata.values(of);
        values.extend(set.map(|(key, value)| (key.as_str(), Arc::clone(value))));
    }
    if let Some(purpose) = entry.and_then(|entry| entry.special_use) {
        values.insert(SPECIAL_USE, purpose.as_str().as_bytes().into());
    }
    values
}

/// Validates one SETMETADATA entry and converts it to a change, or returns the error response.
fn annotation(
    mailbox: Option<&MailboxName>,
    entry: String,
    value: Option<Vec<u8>>,
) -> Result<Annotation, TaggedReply> {
    if mailbox.is_some() && entry.eq_ignore_ascii_case(SPECIAL_USE) {
        let purpose = value.map(|value| {
            let purpose = std::str::from_utf8(&value).ok().and_then(|text| SpecialUse::parse(text.trim()));
            // As in CREATE, reject the uses that denote virtual mailboxes.
            let purpose = purpose.filter(|purpose| !matches!(purpose, SpecialUse::All | SpecialUse::Flagged));
            purpose.ok_or_else(|| no(Code::UseAttr, "No such special use here"))
        });
        return Ok(Annotation::SpecialUse(purpose.transpose()?));
    }

    let key = MetadataKey::new(&entry).map_err(|error| match error {
        KeyError::Reserved => no(Code::NoPerm, error.to_string()),
        KeyError::Nowhere | KeyError::BadCharacter | KeyError::TooLong => bad(error.to_string()),
    })?;
    if value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
        let code = Code::MetadataMaxSize(VALUE_BYTES_MAX as u64);
        return Err(no(code, "Metadata value is too long"));
    }
    Ok(Annotation::Value { key, value })
}
