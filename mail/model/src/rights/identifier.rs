//! ACL identifiers, in IMAP syntax and in Dovecot's syntax.
//!
//! Invariants:
//! - An ACL refers to a user by the canonical login name. Input is converted to that form or rejected.
//! - A user name without a domain gets the domain of the account's user.

use std::fmt;

use crate::user::{UserName, UserNameError, saslprep};

/// The identifier of an ACL entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identifier {
    pub subject: AclSubject,
    /// True for negative rights, which override every grant (RFC 4314 §2).
    pub is_negative: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclSubject {
    /// The user to whom the account belongs. Never stored in an ACL.
    Owner,
    Anyone,
    /// Occurs in ACLs from other servers. Equivalent to `Anyone`, because Roost has no anonymous access.
    Authenticated,
    Group(String),
    User(String),
}

/// Why a string is not a valid ACL identifier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadIdentifier {
    #[error(transparent)]
    User(#[from] UserNameError),
    #[error("a group's name is not empty and has no control characters")]
    Group,
    #[error("{0:?} is not a valid identifier: write user=NAME, group=NAME, anyone, authenticated or owner")]
    Unknown(String),
}

const ANYONE: &str = "anyone";
const AUTHENTICATED: &str = "authenticated";
const OWNER: &str = "owner";

impl Identifier {
    /// Grants rights to the group [`SAME_DOMAIN`](super::SAME_DOMAIN).
    pub fn same_domain() -> Self {
        Self { subject: AclSubject::Group(super::SAME_DOMAIN.to_owned()), is_negative: false }
    }

    /// Parses an identifier that is already stored in an ACL, without validating it.
    pub fn of_stored(identifier: &str) -> Self {
        let (is_negative, name) = without_dash(identifier);
        let subject = match (name, name.strip_prefix('$')) {
            (ANYONE, _) => AclSubject::Anyone,
            (AUTHENTICATED, _) => AclSubject::Authenticated,
            (_, Some(group)) => AclSubject::Group(group.to_owned()),
            (_, None) => AclSubject::User(name.to_owned()),
        };
        Self { subject, is_negative }
    }

    /// Parses an identifier from an IMAP client, such as a user name or `$group`.
    pub fn of_client(text: &str, owner: &str) -> Result<Self, BadIdentifier> {
        let (is_negative, name) = without_dash(text);
        let subject = match (name, name.strip_prefix('$')) {
            (ANYONE, _) => AclSubject::Anyone,
            (AUTHENTICATED, _) => AclSubject::Authenticated,
            (OWNER, _) => AclSubject::Owner,
            (_, Some(group)) => AclSubject::group(group)?,
            (_, None) => AclSubject::user(name, owner)?,
        };
        Ok(Self { subject, is_negative })
    }

    /// Parses the syntax of Dovecot's ACL files and `doveadm`: `user=bob`, `group=staff`.
    pub fn of_dovecot(text: &str, owner: &str) -> Result<Self, BadIdentifier> {
        let (is_negative, name) = without_dash(text);
        let subject = match (name, name.split_once('=')) {
            (ANYONE | "anonymous", _) => AclSubject::Anyone,
            (AUTHENTICATED, _) => AclSubject::Authenticated,
            (OWNER, _) => AclSubject::Owner,
            (_, Some(("user", user))) => AclSubject::user(user, owner)?,
            (_, Some(("group", group))) => AclSubject::group(group)?,
            (_, Some(_) | None) => return Err(BadIdentifier::Unknown(name.to_owned())),
        };
        Ok(Self { subject, is_negative })
    }
}

fn without_dash(text: &str) -> (bool, &str) {
    text.strip_prefix('-').map_or((false, text), |name| (true, name))
}

impl AclSubject {
    fn user(text: &str, owner: &str) -> Result<Self, BadIdentifier> {
        let domain = owner.split_once('@').map(|(_, domain)| domain);
        let name = UserName::parse(&saslprep(text), domain)?;
        Ok(if name.as_str() == owner { Self::Owner } else { Self::User(name.as_str().to_owned()) })
    }

    fn group(text: &str) -> Result<Self, BadIdentifier> {
        let name = saslprep(text);
        let is_name = !name.is_empty() && !name.chars().any(char::is_control);
        if is_name { Ok(Self::Group(name.into_owned())) } else { Err(BadIdentifier::Group) }
    }

    /// Formats the subject in the syntax that [`Identifier::of_dovecot`] parses.
    pub fn dovecot(&self) -> String {
        match self {
            Self::Owner => OWNER.to_owned(),
            Self::Anyone => ANYONE.to_owned(),
            Self::Authenticated => AUTHENTICATED.to_owned(),
            Self::Group(group) => format!("group={group}"),
            Self::User(user) => format!("user={user}"),
        }
    }
}

/// The form used in stored ACLs and in IMAP.
impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_negative { "-" } else { "" })?;
        match &self.subject {
            AclSubject::Owner => f.write_str(OWNER),
            AclSubject::Anyone => f.write_str(ANYONE),
            AclSubject::Authenticated => f.write_str(AUTHENTICATED),
            AclSubject::Group(group) => write!(f, "${group}"),
            AclSubject::User(user) => f.write_str(user),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADA: &str = "ada@example.org";

    #[test]
    fn user_identifiers_are_normalized_to_the_login_name() {
        for (typed, listed) in [
            ("Bob", "bob@example.org"),
            ("bob@Other.org", "bob@other.org"),
            ("-bob", "-bob@example.org"),
            ("\u{fb01}nn", "finn@example.org"),
            ("$Staff", "$Staff"),
            ("anyone", "anyone"),
            ("-authenticated", "-authenticated"),
            ("ADA", "owner"),
            ("owner", "owner"),
        ] {
            let identifier = Identifier::of_client(typed, ADA).unwrap();
            assert_eq!(identifier.to_string(), listed);
            if identifier.subject != AclSubject::Owner {
                assert_eq!(Identifier::of_stored(listed), identifier);
            }
            let dovecot = identifier.subject.dovecot();
            assert_eq!(
                Identifier::of_dovecot(&dovecot, ADA).unwrap().subject,
                identifier.subject,
                "{dovecot}"
            );
        }
    }

    #[test]
    fn invalid_identifiers_are_rejected() {
        for typed in ["", "-", "$", "a b", "a\nb", "$a\0", "a@b@c"] {
            assert!(Identifier::of_client(typed, ADA).is_err(), "{typed:?}");
        }
        for typed in ["", "bob", "user=", "group=", "users=bob", "-", "user=a b"] {
            assert!(Identifier::of_dovecot(typed, ADA).is_err(), "{typed:?}");
        }
    }
}
