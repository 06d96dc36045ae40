//! Reads a request, or says why it is none (RFC 8620 §3.3, §3.6.1).

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::Object;
use crate::limits::{CALLS_MAX, JSON_DEPTH_MAX, JSON_VALUES_MAX, REQUEST_BYTES_MAX};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    pub(super) using: Vec<String>,
    /// The name, the arguments and the call id of each.
    pub(super) method_calls: Vec<(String, Object, String)>,
    pub(super) created_ids: Option<BTreeMap<String, String>>,
}

/// Why a whole request is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum Problem {
    NotJson(String),
    NotRequest(String),
    UnknownCapability(String),
    /// Holds the limit's name.
    Limit(&'static str),
}

impl Problem {
    /// Problem details (RFC 7807), without the status.
    pub fn to_json(&self) -> Value {
        let (kind, detail) = match self {
            Self::NotJson(why) => ("notJSON", why.clone()),
            Self::NotRequest(why) => ("notRequest", why.clone()),
            Self::UnknownCapability(name) => {
                ("unknownCapability", format!("this server does not offer {name}"))
            }
            Self::Limit(name) => ("limit", format!("the request exceeds {name}")),
        };
        let mut details = json!({ "type": format!("urn:ietf:params:jmap:error:{kind}"), "detail": detail });
        if let Self::Limit(name) = self {
            details["limit"] = (*name).into();
        }
        details
    }
}

impl Request {
    pub fn parse(text: &[u8], options: &crate::Options) -> Result<Self, Problem> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        check_shape(text)?;
        let value: Value =
            serde_json::from_slice(text).map_err(|error| Problem::NotJson(error.to_string()))?;
        if !value.is_object() {
            return Err(Problem::NotRequest("a request is an object".to_owned()));
        }
        let request: Self =
            serde_json::from_value(value).map_err(|error| Problem::NotRequest(error.to_string()))?;

        // Some clients name submission in every request, whether or not they can send.
        let offered = [options.capabilities(), vec![crate::session::SUBMISSION]].concat();
        if let Some(unknown) = request.using.iter().find(|name| !offered.contains(&name.as_str())) {
            return Err(Problem::UnknownCapability(unknown.clone()));
        }
        if request.method_calls.len() > CALLS_MAX {
            return Err(Problem::Limit("maxCallsInRequest"));
        }
        Ok(request)
    }
}

/// Checks the size, the depth and the number of values before any memory is spent on them.
fn check_shape(text: &[u8]) -> Result<(), Problem> {
    if text.len() > REQUEST_BYTES_MAX {
        return Err(Problem::Limit("maxSizeRequest"));
    }

    let mut depth = 0_usize;
    let mut values = 0;
    let mut in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => drop(bytes.next()),
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                values += 1;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if depth > JSON_DEPTH_MAX {
            return Err(Problem::Limit("maxDepthRequest"));
        }
        if values > JSON_VALUES_MAX {
            return Err(Problem::Limit("maxValuesInRequest"));
        }
    }
    Ok(())
}
