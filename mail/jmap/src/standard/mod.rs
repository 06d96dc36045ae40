//! The arguments and responses that the methods of all types share (RFC 8620 §5).

pub(crate) mod filter;
pub(crate) mod get;
pub(crate) mod query;
pub(crate) mod set;
pub(crate) mod small_query;

use chrono::{DateTime, SecondsFormat};
use model::{MailboxId, MessageId};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{Error, Object, Result};

/// Reads a method's arguments. A null stands for the default.
pub(crate) fn parse<T: DeserializeOwned>(mut arguments: Object) -> Result<T> {
    arguments.retain(|_, value| !value.is_null());
    serde_json::from_value(Value::Object(arguments)).map_err(Error::invalid_arguments)
}

/// Reads one property of an object. A null or a missing one gives `None`.
pub(crate) fn property<T: DeserializeOwned>(object: &Object, name: &str) -> Result<Option<T>> {
    let value = object.get(name).unwrap_or(&Value::Null);
    serde::Deserialize::deserialize(value).map_err(|error| Error::invalid_property(name, error))
}

pub(crate) fn required<T: DeserializeOwned>(object: &Object, name: &str) -> Result<T> {
    property(object, name)?.ok_or_else(|| Error::invalid_property(name, "the property is required"))
}

/// Ids are case-sensitive, so only lower case is accepted.
pub(crate) fn parse_id(text: &str) -> Option<[u8; 16]> {
    let mut bytes = [0; 16];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|digit| digit.is_ascii_uppercase())).then_some(bytes)
}

pub(crate) fn email_id(text: &str) -> Option<MessageId> {
    parse_id(text).map(MessageId::from_bytes)
}

pub(crate) fn mailbox_id(text: &str) -> Option<MailboxId> {
    parse_id(text).map(MailboxId::from_bytes)
}

pub(crate) fn utc_date(unix_s: i64) -> String {
    DateTime::from_timestamp(unix_s, 0).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// Returns UNIX seconds.
pub(crate) fn parse_date(text: &str) -> Option<i64> {
    DateTime::parse_from_rfc3339(text).ok().map(|date| date.timestamp())
}

pub(crate) fn date_property(object: &Object, name: &str) -> Result<Option<i64>> {
    let parsed = |text: String| parse_date(&text).ok_or_else(|| Error::invalid_property(name, "not a date"));
    property(object, name)?.map(parsed).transpose()
}

/// A JSON object in which each key has the value true.
pub(crate) fn set_of(keys: impl IntoIterator<Item = impl ToString>) -> Value {
    keys.into_iter().map(|key| (key.to_string(), Value::Bool(true))).collect()
}

/// One level of a JSON Pointer (RFC 6901 §4).
pub(crate) fn unescape(level: &str) -> String {
    level.replace("~1", "/").replace("~0", "~")
}

/// About the memory that a value takes.
pub(crate) fn weight(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
            Value::String(text) => text.len() + escape_bytes(text),
            Value::Array(items) => items.iter().map(weight).sum(),
            Value::Object(object) => {
                let members = object.iter().enumerate();
                members.map(|(position, (name, value))| member_weight(position, name) + weight(value)).sum()
            }
        }
}

/// JSON writes most control characters with six bytes.
fn escape_bytes(text: &str) -> usize {
    5 * text.bytes().filter(|byte| *byte < b' ' && !byte.is_ascii_whitespace()).count()
}

/// The memory for an object's member at this position, without its value.
pub(crate) fn member_weight(position: usize, name: &str) -> usize {
    /// A map allocates room for eleven members at a time, and fills at least about half of it.
    const NODE_BYTES: usize = 11 * (size_of::<String>() + size_of::<Value>());
    const NODE_MEMBERS_MIN: usize = 6;

    name.len() + if position.is_multiple_of(NODE_MEMBERS_MIN) { NODE_BYTES } else { 0 }
}

/// Like `json!` for an object, but moves the values instead of copying them.
pub(crate) fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    members.into_iter().collect()
}
