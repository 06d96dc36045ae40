//! Mailbox access rights and access control lists (RFC 4314).
//!
//! Invariants:
//! - A user has all rights in their own account. No ACL, and no merge of ACLs, can lock them out.
//! - Other users have only the rights that the ACL grants. Negative rights (`-name`) override every grant.
//! - An ACL from another site or program may contain any letters. Unknown letters grant nothing.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Flag, SystemFlag};

mod identifier;

pub use identifier::{AclSubject, BadIdentifier, Identifier};

/// An access right (RFC 4314 §2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum Right {
    /// See that the mailbox exists.
    Lookup = 1,
    /// SELECT, STATUS, FETCH, SEARCH, and COPY from the mailbox.
    Read = 1 << 1,
    /// Set and clear `\Seen`.
    Seen = 1 << 2,
    /// Set and clear flags other than `\Seen` and `\Deleted`.
    Write = 1 << 3,
    /// APPEND, and COPY into the mailbox.
    Insert = 1 << 4,
    /// Send mail to the mailbox's own address.
    Post = 1 << 5,
    /// Create child mailboxes, and rename other mailboxes to become children.
    Create = 1 << 6,
    /// Delete or rename the mailbox.
    Delete = 1 << 7,
    /// Set and clear `\Deleted`.
    Trash = 1 << 8,
    Expunge = 1 << 9,
    /// SETACL, DELETEACL, GETACL, LISTRIGHTS.
    Administer = 1 << 10,
}

impl Right {
    /// All rights, in the conventional order.
    pub const ALL: [Self; 11] = [
        Self::Lookup,
        Self::Read,
        Self::Seen,
        Self::Write,
        Self::Insert,
        Self::Post,
        Self::Create,
        Self::Delete,
        Self::Trash,
        Self::Expunge,
        Self::Administer,
    ];

    /// The right needed to set or clear a flag (RFC 4314 §4).
    pub fn to_change(flag: &Flag) -> Self {
        match flag {
            Flag::System(SystemFlag::Seen) => Self::Seen,
            Flag::System(SystemFlag::Deleted) => Self::Trash,
            Flag::System(SystemFlag::Answered | SystemFlag::Flagged | SystemFlag::Draft)
            | Flag::Keyword(_) => Self::Write,
        }
    }

    pub fn letter(self) -> char {
        match self {
            Self::Lookup => 'l',
            Self::Read => 'r',
            Self::Seen => 's',
            Self::Write => 'w',
            Self::Insert => 'i',
            Self::Post => 'p',
            Self::Create => 'k',
            Self::Delete => 'x',
            Self::Trash => 't',
            Self::Expunge => 'e',
            Self::Administer => 'a',
        }
    }

    /// The right's name in Dovecot's `doveadm`.
    pub fn dovecot(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Read => "read",
            Self::Seen => "write-seen",
            Self::Write => "write",
            Self::Insert => "insert",
            Self::Post => "post",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Trash => "write-deleted",
            Self::Expunge => "expunge",
            Self::Administer => "admin",
        }
    }

    pub fn of_dovecot(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.dovecot() == word)
    }
}

/// A set of rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rights(u16);

/// How to change the rights of an identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RightsUpdate {
    /// Replacing them with the empty set removes the identifier from the ACL.
    Replace,
    Add,
    Remove,
}

/// A letter that does not denote a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a right: use l r s w i p k x t e a, or the obsolete c and d")]
pub struct NoSuchRight(pub char);

impl Rights {
    pub const NONE: Self = Self(0);
    pub const ALL: Self = Self((1 << 11) - 1);

    pub fn of(rights: &[Right]) -> Self {
        rights.iter().fold(Self::NONE, |all, right| all | Self::from(*right))
    }

    /// Parses rights letters. RFC 2086 clients send `c` for `kx` and `d` for `te` (RFC 4314 §2.1.1).
    pub fn parse(letters: &str) -> Result<Self, NoSuchRight> {
        letters.chars().try_fold(Self::NONE, |all, letter| {
            let meant = Self::of_letter(letter).ok_or(NoSuchRight(letter))?;
            Ok(all | meant)
        })
    }

    fn of_letter(letter: char) -> Option<Self> {
        match letter {
            'c' => Some(Self::of(&[Right::Create, Right::Delete])),
            'd' => Some(Self::of(&[Right::Trash, Right::Expunge])),
            letter => Right::ALL.into_iter().find(|right| right.letter() == letter).map(Self::from),
        }
    }

    pub fn contains(self, right: Right) -> bool {
        self.0 & right as u16 != 0
    }

    pub fn contains_any(self, rights: Self) -> bool {
        self.0 & rights.0 != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn without(self, rights: Self) -> Self {
        Self(self.0 & !rights.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Right> {
        Right::ALL.into_iter().filter(move |right| self.contains(*right))
    }
}

impl From<Right> for Rights {
    fn from(right: Right) -> Self {
        Self(right as u16)
    }
}

impl std::ops::BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for right in self.iter() {
            write!(f, "{}", right.letter())?;
        }
        Ok(())
    }
}

/// A user whose access is being checked.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AclPrincipal {
    /// Canonical user name.
    pub user: String,
    /// The user's groups as named in the user database, without `$`.
    pub groups: Vec<String>,
}

/// Identifiers that match every user. ACLs from other servers use both. They are equivalent here, because
/// Roost has no anonymous access.
const EVERYBODY: [&str; 2] = ["anyone", "authenticated"];

/// The group of the users who have the same domain as the account's user. It names no domain, so it follows a rename.
pub const SAME_DOMAIN: &str = "@domain";

/// `None` for a name without a domain.
pub fn domain_of(user: &str) -> Option<&str> {
    user.rsplit_once('@').map(|(_, domain)| domain)
}

impl AclPrincipal {
    /// This user as a guest in the account of `owner`.
    pub fn visiting(mut self, owner: &str) -> Self {
        self.groups.retain(|group| group != SAME_DOMAIN);
        if domain_of(&self.user) == domain_of(owner) {
            self.groups.push(SAME_DOMAIN.to_owned());
        }
        self
    }

    /// Whether an ACL identifier, without its `-`, matches this user. Groups are written `$name`, as in
    /// Dovecot.
    fn is_matched_by(&self, identifier: &str) -> bool {
        EVERYBODY.contains(&identifier)
            || !identifier.starts_with('$') && identifier == self.user
            || identifier.strip_prefix('$').is_some_and(|group| self.groups.iter().any(|of| of == group))
    }
}

/// A mailbox's ACL: the rights granted or denied to each identifier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessList(Vec<(String, Rights)>);

impl AccessList {
    /// Returns the effective rights of a user to whom the account does not belong.
    pub fn rights_of(&self, who: &AclPrincipal) -> Rights {
        let mut granted = Rights::NONE;
        let mut taken = Rights::NONE;
        for (identifier, rights) in &self.0 {
            match identifier.strip_prefix('-') {
                Some(identifier) if who.is_matched_by(identifier) => taken = taken | *rights,
                None if who.is_matched_by(identifier) => granted = granted | *rights,
                Some(_) | None => {}
            }
        }
        granted.without(taken)
    }

    pub fn get(&self, identifier: &str) -> Option<Rights> {
        self.iter().find(|(known, _)| *known == identifier).map(|(_, rights)| rights)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Rights)> {
        self.0.iter().map(|(identifier, rights)| (identifier.as_str(), *rights))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Builds the list from a mailbox's ACL registers. Letters unknown to this release are dropped.
impl<'a> FromIterator<(&'a str, String)> for AccessList {
    fn from_iter<I: IntoIterator<Item = (&'a str, String)>>(lists: I) -> Self {
        let known =
            |letters: String| letters.chars().filter_map(Rights::of_letter).fold(Rights::NONE, |a, b| a | b);
        let of_each = lists.into_iter().map(|(identifier, letters)| (identifier.to_owned(), known(letters)));
        Self(of_each.filter(|(_, rights)| !rights.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[(&'static str, &str)]) -> AccessList {
        entries.iter().map(|(identifier, rights)| (*identifier, (*rights).to_owned())).collect()
    }

    fn who(user: &str, groups: &[&str]) -> AclPrincipal {
        AclPrincipal { user: user.into(), groups: groups.iter().map(|group| (*group).to_owned()).collect() }
    }

    #[test]
    fn rights_parse_and_print_as_letters() {
        assert_eq!(Rights::ALL.to_string(), "lrswipkxtea");
        assert_eq!(Rights::parse("lrswipkxtea"), Ok(Rights::ALL));
        assert_eq!(Rights::parse("arl").unwrap().to_string(), "lra");
        assert_eq!(Rights::parse("cd").unwrap().to_string(), "kxte", "what clients of RFC 2086 send");
        assert_eq!(Rights::parse("lrq"), Err(NoSuchRight('q')));
        assert_eq!(Rights::parse(""), Ok(Rights::NONE));
    }

    #[test]
    fn user_group_and_anyone_rights_are_combined() {
        let list = list(&[("anyone", "l"), ("$staff", "rs"), ("bob", "w"), ("eve", "a"), ("staff", "x")]);
        assert_eq!(list.rights_of(&who("bob", &["staff"])).to_string(), "lrsw");
        assert_eq!(list.rights_of(&who("carol", &["guests"])).to_string(), "l");
        assert_eq!(
            list.rights_of(&who("$staff", &[])).to_string(),
            "l",
            "a user named like a group is not its member"
        );
    }

    #[test]
    fn negative_rights_override_all_grants() {
        let list = list(&[("$staff", "lrswa"), ("-bob", "wa"), ("-$guests", "r")]);
        assert_eq!(list.rights_of(&who("bob", &["staff"])).to_string(), "lrs");
        assert_eq!(list.rights_of(&who("bob", &["staff", "guests"])).to_string(), "ls");
        assert_eq!(list.rights_of(&who("-bob", &[])), Rights::NONE);
    }

    #[test]
    fn unknown_letters_are_ignored() {
        let list = list(&[("bob", "lrZ9"), ("carol", "Z")]);
        assert_eq!(list.rights_of(&who("bob", &[])).to_string(), "lr");
        assert_eq!(list.get("carol"), None);
    }
}
