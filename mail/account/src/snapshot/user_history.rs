//! Translates between the ACL identifiers in the journal and the present names of their users.
//!
//! A stored identifier stands for one person for ever. A plain name is that name's first user, and `NAME TIME` is
//! its user after it was freed at that time. No user name has a space. A rename or deletion therefore writes
//! nothing to an ACL, and cannot undo a revocation at another site or be undone by a restore.

use model::rights::{AclSubject, Identifier};

/// The renames and deletions of other users. Times are in UNIX microseconds. No method blocks.
pub trait UserHistory: Send + Sync {
    /// Changes whenever another result may have changed. It is 0 while no name has been freed.
    fn version(&self) -> u64;

    /// When a rename or deletion last freed the name, or 0.
    fn freed_at_us(&self, name: &str) -> u64;

    /// The present name of the user who had `name` at that time, or `None` after that user's deletion.
    fn user_today(&self, name: &str, at_us: u64) -> Option<String>;
}

/// A history without renames and deletions.
pub struct UnchangedUsers;

impl UserHistory for UnchangedUsers {
    fn version(&self) -> u64 {
        0
    }

    fn freed_at_us(&self, _name: &str) -> u64 {
        0
    }

    fn user_today(&self, name: &str, _at_us: u64) -> Option<String> {
        Some(name.to_owned())
    }
}

/// The identifier as clients see it, or `None` if its user was deleted.
pub(crate) fn shown_identifier(users: &dyn UserHistory, stored: &str) -> Option<String> {
    let Identifier { subject: AclSubject::User(user), is_negative } = Identifier::of_stored(stored) else {
        return Some(stored.to_owned());
    };
    let dated = user.split_once(' ').and_then(|(name, at_us)| Some((name, at_us.parse().ok()?)));
    let (name, at_us) = dated.unwrap_or((&user, 0));

    let subject = AclSubject::User(users.user_today(name, at_us)?);
    Some(Identifier { subject, is_negative }.to_string())
}

/// The identifier for a new entry. It is plain if possible.
pub(crate) fn stored_identifier(users: &dyn UserHistory, shown: &str) -> String {
    if let AclSubject::User(name) = Identifier::of_stored(shown).subject
        && users.user_today(&name, 0).as_ref() != Some(&name)
    {
        return format!("{shown} {}", users.freed_at_us(&name));
    }
    shown.to_owned()
}
