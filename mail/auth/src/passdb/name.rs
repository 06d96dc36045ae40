//! Normalizes user names so that different spellings compare equal.
//!
//! An account keeps the spelling used in the database, because its id and its home are derived from that
//! name.

use std::borrow::Cow;

use model::user::{UserName, saslprep};

/// The name in lower case and composed characters, with its domain in ASCII (RFC 5890 §2.3.2.1).
pub(super) fn folded(name: &UserName) -> Cow<'_, str> {
    if name.as_str().is_ascii() {
        return Cow::Borrowed(name.as_str());
    }
    let local = saslprep(name.local()).to_lowercase();
    let Some(domain) = name.domain() else { return Cow::Owned(local) };
    let ascii = |label: &str| match punycode::encode(label) {
        Ok(encoded) if !label.is_ascii() => format!("xn--{encoded}"),
        Ok(_) | Err(()) => label.to_owned(),
    };
    let labels: Vec<String> = saslprep(domain).to_lowercase().split('.').map(ascii).collect();
    Cow::Owned(format!("{local}@{}", labels.join(".")))
}
