//! The canonical form of a user name, used throughout Roost.
//!
//! Invariants:
//! - ASCII letters are in lower case. A name without a domain gets the default realm, if one is configured.
//! - The name is safe to use as a path component: it cannot escape its parent directory.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization as _;

use crate::AccountId;

/// The maximum length of a mail address (RFC 5321 §4.5.3.1), with some margin.
pub const USER_BYTES_MAX: usize = 320;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct UserName(Arc<str>);

/// Why a string is not a valid user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserNameError {
    #[error("a user name is 1 to {USER_BYTES_MAX} bytes")]
    Length,
    #[error("a user name has no spaces, control characters or slashes")]
    Character,
    #[error(
        "a user name has one @ at most, and something on both sides of it that does not start with a dot"
    )]
    Part,
    #[error("a user name has no two dots in a row")]
    Dots,
}

impl UserName {
    pub fn parse(text: &str, default_realm: Option<&str>) -> Result<Self, UserNameError> {
        let mut name = text.to_ascii_lowercase();
        if let Some(realm) = default_realm.filter(|realm| !realm.is_empty() && !name.contains('@')) {
            if name.is_empty() {
                return Err(UserNameError::Length);
            }
            name = format!("{name}@{}", realm.to_ascii_lowercase());
        }

        if name.is_empty() || name.len() > USER_BYTES_MAX {
            return Err(UserNameError::Length);
        }
        if name.chars().any(|c| c.is_control() || c.is_whitespace() || matches!(c, '/' | '\\')) {
            return Err(UserNameError::Character);
        }
        if name.contains("..") {
            return Err(UserNameError::Dots);
        }

        let parts: Vec<&str> = name.split('@').collect();
        if parts.len() > 2 || parts.iter().any(|part| part.is_empty() || part.starts_with('.')) {
            return Err(UserNameError::Part);
        }
        Ok(Self(name.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn local(&self) -> &str {
        self.0.split_once('@').map_or(&*self.0, |(local, _)| local)
    }

    pub fn domain(&self) -> Option<&str> {
        self.0.split_once('@').map(|(_, domain)| domain)
    }

    /// The name without the accents, letter case and invisible characters that a database's collation may ignore.
    pub fn unaccented(&self) -> Option<Self> {
        if self.0.is_ascii() {
            return Some(self.clone());
        }

        let mut plain = String::new();
        for character in self.0.nfkd().flat_map(char::to_lowercase) {
            match character {
                'ß' => plain.push_str("ss"),
                'æ' => plain.push_str("ae"),
                'œ' => plain.push_str("oe"),
                'đ' | 'ð' => plain.push('d'),
                'ħ' => plain.push('h'),
                'ı' => plain.push('i'),
                'ł' => plain.push('l'),
                'ø' => plain.push('o'),
                _ if character.is_ascii() || character.is_alphanumeric() => plain.push(character),
                _ => {}
            }
        }
        Self::parse(&plain.nfc().collect::<String>(), None).ok()
    }
}

impl TryFrom<String> for UserName {
    type Error = UserNameError;

    fn try_from(text: String) -> Result<Self, UserNameError> {
        Self::parse(&text, None)
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Applies the SASLprep mappings (RFC 4013 §2) to a name or password: normalizes to NFKC, maps non-ASCII
/// spaces to spaces, and drops soft hyphens and joiners.
///
/// Characters that SASLprep prohibits are kept. They are harmless in a password, and `UserName::parse`
/// rejects control characters and whitespace in a name.
pub fn saslprep(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    let is_dropped = |c: &char| matches!(c, '\u{ad}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' | '\u{fe00}'..='\u{fe0f}');
    let kept = text.chars().filter(|c| !is_dropped(c));
    kept.map(|c| if c.is_whitespace() && !c.is_ascii() { ' ' } else { c }).nfkc().collect()
}

/// The namespace for account ids. All sites that replicate with each other derive ids from the same name.
const FEDERATION: &str = "roost";

/// Derives an account's id from its account name, which may differ from the user name.
pub fn account_id(name: &UserName) -> AccountId {
    AccountId::derive(FEDERATION, name.as_str(), 0)
}

/// Follows the local part in the name of an account that has the mail which a deletion spared.
pub const KEPT_MARK: &str = "~kept-";
/// Follows the local part in the name of the temporary copy of an account whose home was removed.
pub const REMOVED_MARK: &str = "~removed-";

/// The user whose mail a kept account or a temporary copy has, and whose rules therefore apply to it. Any other
/// name is returned as it is.
pub fn original_name(user: &str) -> Cow<'_, str> {
    let (local, domain) = user.split_at(user.find('@').unwrap_or(user.len()));
    match [KEPT_MARK, REMOVED_MARK].iter().filter_map(|mark| local.find(mark)).min() {
        Some(end) => format!("{}{domain}", &local[..end]).into(),
        None => user.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_lower_case_and_gets_the_realm_it_lacks() {
        let name = UserName::parse("Ada@Example.ORG", Some("other.org")).unwrap();
        assert_eq!(
            (name.as_str(), name.local(), name.domain()),
            ("ada@example.org", "ada", Some("example.org"))
        );
        assert_eq!(UserName::parse("Ada", Some("Example.org")).unwrap().as_str(), "ada@example.org");
        assert_eq!(UserName::parse("Ada", None).unwrap().domain(), None);
        assert_eq!(UserName::parse("ünal@example.org", None).unwrap().local(), "ünal");
    }

    #[test]
    fn unsafe_or_malformed_names_are_rejected() {
        for text in [
            "", "@", "a@", "@b", "a@b@c", "a/b", "../a", "a..b", ".", ".roost", "a@.b", "a b", "a\0", "a\n",
            "a\\b", "a\u{a0}b", "a\u{85}",
        ] {
            assert!(UserName::parse(text, None).is_err(), "{text:?}");
        }
        assert!(UserName::parse("", Some("example.org")).is_err());
        assert!(UserName::parse(&"a".repeat(USER_BYTES_MAX + 1), None).is_err());
    }
}
