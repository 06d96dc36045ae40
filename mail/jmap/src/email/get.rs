//! `Email/get` and `Email/parse`.
//!
//! A list of messages is served from the index and the field cache. Only the properties with body parts read messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use account::{CachedFields, Fields, MessageView, ReadError};
use message::header::{fields, header_len};
use model::{MailboxId, MessageId};
use serde::Deserialize;
use serde_json::Value;

use super::body::{Body, BodyArguments, Roles, parse_message};
use super::budget::{Budget, Caller};
use super::header::{HeaderProperty, all_fields, lossy};
use crate::blob::{message_blob, read_message};
use crate::index::{Email, Order};
use crate::standard::get::{Found, GetArguments, check_count, distinct_properties};
use crate::standard::{email_id, object, set_of, utc_date};
use crate::{Account, Error, Host, Object, Result, Work};

const METADATA: [&str; 7] = ["id", "blobId", "threadId", "mailboxIds", "keywords", "size", "receivedAt"];
const DEFAULT_CONTENT: [&str; 17] = [
    "messageId",
    "inReplyTo",
    "references",
    "sender",
    "from",
    "to",
    "cc",
    "bcc",
    "replyTo",
    "subject",
    "sentAt",
    "hasAttachment",
    "preview",
    "bodyValues",
    "textBody",
    "htmlBody",
    "attachments",
];

#[derive(Deserialize)]
pub(crate) struct Arguments {
    #[serde(flatten)]
    standard: GetArguments,
    #[serde(flatten)]
    body: BodyArguments,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ParseArguments {
    blob_ids: Vec<String>,
    properties: Option<Vec<String>>,
    #[serde(flatten)]
    body: BodyArguments,
}

/// Where a property comes from.
enum Source {
    Index,
    Field(HeaderProperty),
    Header,
    Preview,
    HasAttachment,
    Body,
}

struct Properties {
    wanted: Vec<(String, Source)>,
    body: BodyArguments,
    budget: Budget,
}

/// An Email, and the entry from which it is read.
pub(super) struct Located {
    pub(super) id: MessageId,
    pub(super) email: Email,
    pub(super) mailbox: MailboxId,
    pub(super) message: MessageView,
}

impl Properties {
    fn new(
        names: Option<Vec<String>>,
        defaults: &[&str],
        body: BodyArguments,
        caller: &Caller,
    ) -> Result<Self> {
        let names = names.unwrap_or_else(|| defaults.iter().map(|name| (*name).to_owned()).collect());
        let names = distinct_properties(names)?;
        let body = body.checked()?;

        let source_of = |name: &str| match name {
            _ if METADATA.contains(&name) => Some(Source::Index),
            "headers" => Some(Source::Header),
            "preview" => Some(Source::Preview),
            "hasAttachment" => Some(Source::HasAttachment),
            "bodyStructure" | "bodyValues" | "textBody" | "htmlBody" | "attachments" => Some(Source::Body),
            _ => HeaderProperty::of_email(name).map(Source::Field),
        };
        let wanted = names.into_iter().map(|name| match source_of(&name) {
            Some(source) => Ok((name, source)),
            None => Err(Error::invalid_arguments(format!("an Email has no property {name}"))),
        });
        Ok(Self { wanted: wanted.collect::<Result<_>>()?, body, budget: Budget::of(caller) })
    }

    fn needs_body(&self) -> bool {
        self.wanted.iter().any(|(_, source)| matches!(source, Source::Body))
    }

    fn header_fields(&self) -> Fields {
        let each = self.wanted.iter().map(|(_, source)| match source {
            Source::Field(property) => Fields::named([&property.field]),
            Source::Header => Fields::HEADER,
            Source::Index | Source::Preview | Source::HasAttachment | Source::Body => Fields::NONE,
        });
        each.fold(Fields::NONE, |all, more| all | more)
    }

    fn cached_fields(&self) -> Fields {
        let each = self.wanted.iter().map(|(_, source)| match source {
            Source::Preview => Fields::PREVIEW,
            Source::HasAttachment => Fields::PARTS,
            Source::Index | Source::Field(_) | Source::Header | Source::Body => Fields::NONE,
        });
        each.fold(self.header_fields(), |all, more| all | more)
    }

    /// `metadata` gives the properties that do not come from the message.
    fn of_message(&self, wire: &[u8], blob: &str, metadata: impl Fn(&str) -> Value) -> Result<Object> {
        let budget = &self.budget;
        let root = parse_message(wire);
        let header = root.header.of(wire);
        let body = Body::new(wire, &root, blob, &self.body, budget);
        self.describe(|name, source| match source {
            Source::Index => budget.charge(metadata(name)),
            Source::Field(property) => property.value(header, budget),
            Source::Header => all_fields(header, budget),
            Source::Preview => budget.charge(message::preview::preview(&root, &mut &*wire)),
            Source::HasAttachment => budget.charge(Roles::of(&root).has_attachment()),
            Source::Body => body.property(name),
        })
    }

    fn of_cached(&self, located: &Located, header: &[u8], cached: Option<&CachedFields>) -> Result<Object> {
        let budget = &self.budget;
        self.describe(|name, source| match source {
            Source::Index => budget.charge(located.metadata(name)),
            Source::Field(property) => property.value(header, budget),
            Source::Header => all_fields(header, budget),
            Source::Preview => {
                budget.charge(cached.map(|cached| lossy(cached.preview())).unwrap_or_default())
            }
            Source::HasAttachment => budget.charge(cached.is_some_and(has_attachment)),
            Source::Body => Ok(Value::Null),
        })
    }

    fn describe(&self, value: impl Fn(&str, &Source) -> Result<Value>) -> Result<Object> {
        self.budget.object(self.wanted.iter().map(|(name, source)| Ok((name.as_str(), value(name, source)?))))
    }

    /// Passes each Email's properties to `take`. A message whose file is missing looks empty, so that lists still load.
    fn read_all(
        &self,
        host: &dyn Host,
        all: &[Located],
        mut take: impl FnMut(MessageId, Object) -> Result<()>,
    ) -> Result<()> {
        if self.needs_body() {
            return all.iter().try_for_each(|one| {
                let wire = unless_gone(read_message(&host.reader()?, one.mailbox, &one.message))?
                    .unwrap_or_default();
                take(one.id, self.of_message(&wire, &message_blob(one.id), |name| one.metadata(name))?)
            });
        }

        let wanted = self.cached_fields();
        if wanted == Fields::NONE {
            return all.iter().try_for_each(|one| take(one.id, self.of_cached(one, b"", None)?));
        }

        let reader = host.reader()?;
        let header_fields = self.header_fields();
        for same in all.chunk_by(|one, next| one.mailbox == next.mailbox) {
            let messages: Vec<MessageView> = same.iter().map(|one| one.message.clone()).collect();
            for (one, cached) in
                same.iter().zip(reader.fetch_fields(host.now(), same[0].mailbox, &messages, wanted))
            {
                let cached = unless_gone(cached)?;
                // The cache leaves out a header that is very long.
                let from_file = || {
                    reader
                        .headers(host.now(), one.mailbox, std::slice::from_ref(&one.message), header_fields)
                        .next()
                };
                let header = cached
                    .as_ref()
                    .and_then(|cached| cached.header(header_fields).map(Ok).or_else(from_file));
                let header = header.map(unless_gone).transpose()?.flatten().unwrap_or_default();
                take(one.id, self.of_cached(one, &header, cached.as_ref())?)?;
            }
        }
        Ok(())
    }
}

pub(super) fn has_attachment(cached: &CachedFields) -> bool {
    cached.parts.as_deref().is_some_and(|root| Roles::of(root).has_attachment())
}

pub(super) fn unless_gone<T>(read: std::result::Result<T, ReadError>) -> Result<Option<T>> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(ReadError::Gone) => Ok(None),
        Err(error @ (ReadError::Failed(_) | ReadError::Unavailable(_))) => Err(error.into()),
    }
}

impl Located {
    fn metadata(&self, name: &str) -> Value {
        match name {
            "id" => self.id.to_string().into(),
            "blobId" => message_blob(self.id).into(),
            "threadId" => self.email.thread.to_string().into(),
            "mailboxIds" => set_of(self.email.mailboxes()),
            "keywords" => set_of(self.email.keywords()),
            "size" => self.email.size.into(),
            _ => utc_date(self.email.received()).into(),
        }
    }
}

/// The Emails of a call, at one state.
pub(super) struct Selection {
    pub(super) state: String,
    pub(super) ids: Vec<String>,
    /// Those that exist, by mailbox.
    pub(super) found: Vec<Located>,
}

impl Selection {
    pub(super) fn bytes(&self) -> u64 {
        self.found.iter().map(|one| one.email.size).sum()
    }
}

impl Account {
    /// `None` selects all Emails.
    pub(super) async fn select(&self, ids: Option<Vec<String>>) -> Result<Selection> {
        self.with_index(move |_, scope, index| {
            let all = || {
                check_count(index.len()).map(|()| {
                    index.emails.by_date(None, Order::OldestFirst).map(|(id, _)| id.to_string()).collect()
                })
            };
            let ids: Vec<String> = ids.map_or_else(all, Ok)?;
            let locate = |id: MessageId| {
                let email = index.emails.email(id)?;
                let (mailbox, message) = email.source(scope)?;
                Some(Located { id, email, mailbox, message })
            };

            let mut found: Vec<Located> = ids.iter().filter_map(|id| locate(email_id(id)?)).collect();
            found.sort_by_key(|one| (one.mailbox, one.message.uid));
            Ok(Selection { state: scope.state(), ids, found })
        })
        .await
    }

    pub(crate) async fn get_emails(&self, arguments: Arguments) -> Result<Value> {
        let ids = arguments.standard.ids(self)?;
        let defaults = [&METADATA[..], &DEFAULT_CONTENT].concat();
        let caller = Caller::of(self);
        let properties = Properties::new(arguments.standard.properties, &defaults, arguments.body, &caller)?;
        let selection = self.select(ids).await?;

        let work = if properties.needs_body() { Work::Read(selection.bytes()) } else { Work::Lookup };
        self.blocking(work, move |host| {
            let mut described = BTreeMap::new();
            properties.read_all(host, &selection.found, |id, mut email| {
                email.insert("id".to_owned(), id.to_string().into());
                described.insert(id, Value::Object(email));
                Ok(())
            })?;

            let mut found = Found::default();
            for id in selection.ids {
                let email = email_id(&id).and_then(|id| described.remove(&id));
                found.add(id, email);
            }
            Ok(found.into_response(selection.state))
        })
        .await
    }

    /// The properties of one Email, as `Email/get` gives them.
    pub(super) async fn email_properties(&self, id: MessageId, names: Vec<String>) -> Result<Value> {
        let standard = GetArguments { ids: Some(vec![id.to_string()]), properties: Some(names) };
        let mut response = self.get_emails(Arguments { standard, body: BodyArguments::default() }).await?;
        Ok(response["list"].get_mut(0).map(Value::take).unwrap_or_default())
    }

    pub(crate) async fn parse_emails(&self, arguments: ParseArguments) -> Result<Value> {
        let caller = Caller::of(self);
        let properties =
            Arc::new(Properties::new(arguments.properties, &DEFAULT_CONTENT, arguments.body, &caller)?);
        let mut parsed = Object::new();
        let mut not_parsable = Vec::new();
        let mut not_found = Vec::new();

        for id in self.distinct_ids(&arguments.blob_ids)? {
            let Some(content) = self.download(&id).await? else {
                not_found.push(id);
                continue;
            };
            if !is_message(&content) {
                not_parsable.push(id);
                continue;
            }

            let properties = Arc::clone(&properties);
            let blob = id.clone();
            let describe = move |_: &dyn Host| properties.of_blob(&content, &blob);
            parsed.insert(id, self.blocking(Work::Lookup, describe).await?.into());
        }

        let or_null = |ids: Vec<String>| if ids.is_empty() { Value::Null } else { ids.into() };
        let parsed = if parsed.is_empty() { Value::Null } else { parsed.into() };
        Ok(object([
            ("parsed", parsed),
            ("notParsable", or_null(not_parsable)),
            ("notFound", or_null(not_found)),
        ]))
    }
}

impl Properties {
    fn of_blob(&self, content: &[u8], blob: &str) -> Result<Object> {
        self.of_message(&message::wire::convert(content), blob, |name| match name {
            "blobId" => blob.into(),
            "size" => content.len().into(),
            _ => Value::Null,
        })
    }
}

/// All properties of a message that is in no mailbox.
pub(crate) fn describe_message(content: &[u8]) -> Result<Object> {
    let mut body = BodyArguments::default();
    body.fetch_all_body_values = true;
    let names = [&DEFAULT_CONTENT[..], &["bodyStructure", "headers"]].concat();
    let caller = Caller::default();
    Properties::new(None, &names, body, &caller)?.of_blob(content, "U")
}

/// Whether a blob begins with a header field, or with the line that an mbox puts before it.
pub(super) fn is_message(content: &[u8]) -> bool {
    let start = message::wire::convert(&content[..content.len().min(4096)]);
    let mut all = fields(&start[..header_len(&start)]).skip(start.starts_with(b"From ").into());
    all.next().is_some_and(|field| !field.name.is_empty() && field.name.iter().all(u8::is_ascii_graphic))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn properties(names: &[&str], body: Value, caller: &Caller) -> Properties {
        Properties::new(None, names, serde_json::from_value(body).unwrap(), caller).unwrap()
    }

    #[test]
    fn a_repeated_property_is_computed_once() {
        let level =
            |depth| format!("Content-Type: multipart/mixed; boundary=b{depth}x\r\n\r\n--b{depth}x\r\n");
        let nested: String = (0..39).map(level).collect();
        let caller = Caller::default();
        let describe = |names| {
            let wanted = properties(&["bodyStructure"; 2], json!({ "bodyProperties": names }), &caller);
            wanted.of_blob(nested.as_bytes(), "U").unwrap()
        };

        assert_eq!(describe(vec!["subParts", "type", "subParts"]), describe(vec!["type", "subParts"]));
    }

    #[test]
    fn a_header_with_very_many_fields_is_refused_while_it_is_described() {
        let message = format!("{}\r\ntext", "X: a@b\r\n".repeat(250_000));
        let caller = Caller::default();
        for (name, body) in [
            ("headers", json!({})),
            ("header:X:asAddresses:all", json!({})),
            ("textBody", json!({ "bodyProperties": ["headers"] })),
        ] {
            let refused = properties(&[name], body, &caller).of_blob(message.as_bytes(), "U").unwrap_err();
            assert_eq!(refused.to_json()["type"], "requestTooLarge", "{name}");
        }
    }

    #[test]
    fn nothing_is_described_for_a_caller_that_has_left() {
        let wanted = properties(&["subject"], json!({}), &Caller::default());
        assert!(wanted.of_blob(b"Subject: x\r\n\r\n", "U").is_err());
    }
}
