//! Converts a JSON object from a program or a web service to a user's fields.

use auth::Unavailable;
use auth::passdb::UserFields;
use serde_json::{Map, Value};

pub(crate) type JsonObject = Map<String, Value>;

pub(crate) fn object(text: &str) -> Result<JsonObject, Unavailable> {
    serde_json::from_str(text)
        .map_err(|_| Unavailable("the user database's reply is not a JSON object".to_owned()))
}

pub(crate) fn fields(object: &JsonObject) -> UserFields {
    object.iter().filter_map(|(name, value)| Some((name.to_ascii_lowercase(), text(value)?))).collect()
}

/// An array becomes a list with commas. `null` has no text.
pub(crate) fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => Some(items.iter().filter_map(text).collect::<Vec<_>>().join(",")),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => Some(value.to_string()),
    }
}
