//! Header fields as properties, in their parsed forms (RFC 8621 §4.1.2, §4.1.3).

use chrono::{DateTime, FixedOffset, SecondsFormat};
use message::header::{Field, fields, fields_named};
use message::{Address, words};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use unicode_normalization::UnicodeNormalization as _;

use super::budget::Budget;
use crate::Result;

const VALUE_BYTES_MAX: usize = 256 << 10;
const ADDRESSES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Raw,
    Text,
    Addresses,
    GroupedAddresses,
    MessageIds,
    Date,
    Urls,
}

const FORMS: [(&str, Form); 7] = [
    ("asRaw", Form::Raw),
    ("asText", Form::Text),
    ("asAddresses", Form::Addresses),
    ("asGroupedAddresses", Form::GroupedAddresses),
    ("asMessageIds", Form::MessageIds),
    ("asDate", Form::Date),
    ("asURLs", Form::Urls),
];

/// The fields of RFC 5322 and RFC 2369, with the one form that each has beside raw and text. Others have all forms.
const DEFINED_FIELDS: [(&str, Form); 6] = [
    ("subject comments keywords", Form::Text),
    (
        "from sender reply-to to cc bcc resent-from resent-sender resent-reply-to resent-to resent-cc resent-bcc",
        Form::Addresses,
    ),
    ("message-id in-reply-to references resent-message-id", Form::MessageIds),
    ("date resent-date", Form::Date),
    ("list-help list-unsubscribe list-subscribe list-post list-owner list-archive", Form::Urls),
    ("received return-path", Form::Raw),
];

const SHORTHANDS: [(&str, &str, Form); 11] = [
    ("messageId", "Message-ID", Form::MessageIds),
    ("inReplyTo", "In-Reply-To", Form::MessageIds),
    ("references", "References", Form::MessageIds),
    ("sender", "Sender", Form::Addresses),
    ("from", "From", Form::Addresses),
    ("to", "To", Form::Addresses),
    ("cc", "Cc", Form::Addresses),
    ("bcc", "Bcc", Form::Addresses),
    ("replyTo", "Reply-To", Form::Addresses),
    ("subject", "Subject", Form::Text),
    ("sentAt", "Date", Form::Date),
];

#[derive(Clone, Debug)]
pub(crate) struct HeaderProperty {
    pub(crate) field: String,
    pub(crate) form: Form,
    /// Whether it lists all instances of the field, instead of the last.
    pub(crate) is_all: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EmailAddress {
    pub(crate) name: Option<String>,
    pub(crate) email: String,
}

impl EmailAddress {
    /// The addresses that a user has pasted into `email`, as in `Carol Smith <carol@example.net>, dave@example.net`.
    pub(crate) fn unpasted(self) -> Vec<Self> {
        let pasted = self.email.trim_matches(|letter: char| letter.is_whitespace() || ",;".contains(letter));
        let one = |name: &str, email: &str| {
            let name = Some(name.trim().to_owned()).filter(|name| !name.is_empty());
            vec![Self { name: self.name.clone().or(name), email: email.trim().to_owned() }]
        };
        if !pasted.contains(['<', ',']) || pasted.contains(char::is_control) {
            return one("", pasted);
        }

        match Address::exact_list(pasted.as_bytes(), ADDRESSES_MAX)
            .map(|all| Vec::from_iter(all.iter().map(address)))
        {
            Some(all) if all.len() > 1 => all,
            Some(all) => {
                all.iter().flat_map(|only| one(only.name.as_deref().unwrap_or(""), &only.email)).collect()
            }
            // The name lacks the quotes that a comma in it needs.
            None => match pasted.strip_suffix('>').and_then(|rest| rest.split_once('<')) {
                Some((name, email)) if !name.contains('@') => one(name, email),
                Some(_) | None => one("", pasted),
            },
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AddressGroup {
    pub(crate) name: Option<String>,
    pub(crate) addresses: Vec<EmailAddress>,
}

impl HeaderProperty {
    /// Reads `header:NAME[:asFORM][:all]`.
    pub(crate) fn parse(property: &str) -> Option<Self> {
        let mut parts = property.strip_prefix("header:")?.split(':').peekable();
        let field = parts
            .next()
            .filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()))?;
        let form = match parts.next_if(|part| *part != "all") {
            Some(name) => FORMS.iter().find(|(known, _)| *known == name)?.1,
            None => Form::Raw,
        };
        let is_all = parts.next_if_eq(&"all").is_some();

        let lists = |names: &str| names.split(' ').any(|name| name.eq_ignore_ascii_case(field));
        let own = DEFINED_FIELDS.iter().find(|(names, _)| lists(names)).map(|(_, own)| *own);
        let ungrouped = if form == Form::GroupedAddresses { Form::Addresses } else { form };
        let is_allowed = matches!(form, Form::Raw | Form::Text) || own.is_none_or(|own| own == ungrouped);
        (is_allowed && parts.next().is_none()).then(|| Self { field: field.to_owned(), form, is_all })
    }

    /// Also reads the shorthands of an Email, such as `subject`.
    pub(crate) fn of_email(property: &str) -> Option<Self> {
        let shorthand = SHORTHANDS.iter().find(|(name, ..)| *name == property);
        let shorthand =
            shorthand.map(|(_, field, form)| Self { field: (*field).to_owned(), form: *form, is_all: false });
        shorthand.or_else(|| Self::parse(property))
    }

    pub(super) fn value(&self, header: &[u8], budget: &Budget) -> Result<Value> {
        let all = fields_named(header, self.field.as_bytes());
        if self.is_all {
            return budget.list(all.map(|field| self.form.value(&field)));
        }
        budget.charge(all.last().map_or(Value::Null, |field| self.form.value(&field)))
    }
}

impl Form {
    fn value(self, field: &Field<'_>) -> Value {
        let unfolded = || field.unfolded(VALUE_BYTES_MAX);
        let unless_empty = |list: Vec<String>| if list.is_empty() { Value::Null } else { list.into() };
        match self {
            Self::Raw => raw(field.value).into(),
            Self::Text => text(&unfolded()).into(),
            Self::Addresses => json!(addresses(field)),
            Self::GroupedAddresses => json!(groups(&unfolded())),
            Self::MessageIds => unless_empty(message::ids(&unfolded()).map(|id| lossy(&id)).collect()),
            Self::Date => date(&unfolded()).into(),
            Self::Urls => unless_empty(urls(&lossy(&unfolded()))),
        }
    }
}

pub(crate) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn raw(value: &[u8]) -> String {
    lossy(value.strip_suffix(b"\r\n").unwrap_or(value)).replace('\0', "")
}

/// The `headers` property.
pub(super) fn all_fields(header: &[u8], budget: &Budget) -> Result<Value> {
    let named = fields(header).filter(|field| !field.name.is_empty());
    budget.list(named.map(|field| json!({ "name": lossy(field.name), "value": raw(field.value) })))
}

fn text(unfolded: &[u8]) -> String {
    let mut decoded = words::decode(unfolded);
    decoded.retain(|letter| !letter.is_control() || letter == '\t');
    if decoded.is_ascii() { decoded } else { decoded.nfc().collect() }
}

/// The last instance of a field, unfolded.
pub(crate) fn unfolded(header: &[u8], name: &str) -> Option<Vec<u8>> {
    fields_named(header, name.as_bytes()).last().map(|field| field.unfolded(VALUE_BYTES_MAX))
}

pub(crate) fn subject(header: &[u8]) -> String {
    unfolded(header, "subject").map(|value| text(&value)).unwrap_or_default()
}

pub(crate) fn addresses(field: &Field<'_>) -> Vec<EmailAddress> {
    groups(&field.unfolded(VALUE_BYTES_MAX)).into_iter().flat_map(|group| group.addresses).collect()
}

fn groups(unfolded: &[u8]) -> Vec<AddressGroup> {
    let mut groups: Vec<AddressGroup> = Vec::new();
    let mut is_open = false;
    for entry in message::addresses(unfolded, ADDRESSES_MAX) {
        if entry.host.is_none() {
            is_open = entry.mailbox.is_some();
            groups.extend(
                entry.mailbox.map(|name| AddressGroup { name: Some(text(&name)), addresses: Vec::new() }),
            );
            continue;
        }

        match groups.last_mut().filter(|last| is_open || last.name.is_none()) {
            Some(group) => group.addresses.push(address(&entry)),
            None => groups.push(AddressGroup { name: None, addresses: vec![address(&entry)] }),
        }
    }
    groups
}

pub(crate) fn address(entry: &Address) -> EmailAddress {
    let name = entry.name.as_deref().map(|name| text(name).trim().to_owned()).filter(|name| !name.is_empty());
    let email = match entry.parts() {
        Some((local, domain)) if local.iter().any(|byte| b" \t\"(),:;<>@[\\]".contains(byte)) => {
            format!("\"{}\"@{}", lossy(local).replace('\\', "\\\\").replace('"', "\\\""), lossy(domain))
        }
        Some((local, domain)) => format!("{}@{}", lossy(local), lossy(domain)),
        None if entry.is_malformed() => String::new(),
        None => entry.mailbox.as_deref().map(lossy).unwrap_or_default(),
    };
    EmailAddress { name, email }
}

fn date(unfolded: &[u8]) -> Option<String> {
    let date = message::date::parse(unfolded)?;
    let zone = FixedOffset::east_opt(date.zone_minutes.checked_mul(60)?)?;
    Some(
        DateTime::from_timestamp(date.unix, 0)?
            .with_timezone(&zone)
            .to_rfc3339_opts(SecondsFormat::Secs, true),
    )
}

/// RFC 2369 §2.
fn urls(value: &str) -> Vec<String> {
    let bracketed = value.split('<').skip(1).filter_map(|rest| rest.split_once('>'));
    bracketed.map(|(url, _)| url.split_whitespace().collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::email::budget::Caller;

    fn value(property: &str, header: &str) -> Value {
        HeaderProperty::of_email(property)
            .unwrap()
            .value(header.as_bytes(), &Budget::of(&Caller::default()))
            .unwrap()
    }

    #[test]
    fn addresses_outside_groups_form_groups_without_a_name() {
        let header = "To: \" Ada \" <ada@x>, Team: =?utf-8?q?Gr=C3=A4ce?= <g@x>;, \"a b\"@x, Nobody:;\r\n";
        let expected = json!([
            { "name": null, "addresses": [{ "name": "Ada", "email": "ada@x" }] },
            { "name": "Team", "addresses": [{ "name": "Gräce", "email": "g@x" }] },
            { "name": null, "addresses": [{ "name": null, "email": "\"a b\"@x" }] },
            { "name": "Nobody", "addresses": [] },
        ]);
        assert_eq!(value("header:to:asGroupedAddresses", header), expected);
        assert_eq!(value("to", header).as_array().unwrap().len(), 3);
    }

    #[test]
    fn each_form_parses_the_last_instance_or_all() {
        let header = "X: one\r\nX: two\r\n three\r\nDate: 2 Jan 2026 03:04:05 +0130\r\nList-Post: <mailto:l@x> (list)\r\n";
        assert_eq!(value("header:x", header), " two\r\n three");
        assert_eq!(value("header:X:asText:all", header), json!(["one", "two three"]));
        assert_eq!(value("sentAt", header), "2026-01-02T03:04:05+01:30");
        assert_eq!(value("header:List-Post:asURLs", header), json!(["mailto:l@x"]));
        assert_eq!(value("header:X:asMessageIds", header), Value::Null);
        assert_eq!(value("header:Y:all", header), json!([]));
    }

    #[test]
    fn a_defined_field_has_only_its_own_form() {
        for property in
            ["header:From:asDate", "header:Received:asURLs", "header:", "header:X:all:asText", "header:X:as"]
        {
            assert!(HeaderProperty::parse(property).is_none(), "{property}");
        }
    }
}
