//! An account's record together with what is true only at this site.

use std::path::PathBuf;

use model::user::UserName;
use serde::{Deserialize, Serialize};

use crate::{AccountRecord, Generation};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub record: AccountRecord,
    /// This site has removed the files of all earlier generations.
    pub applied: Generation,
    /// The last placement, which may be that of a removed generation. See [`Self::stored`].
    pub placement: Option<Placement>,
}

/// Where this site stores an account. The greatest placement wins a merge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Placement {
    pub generation: Generation,
    /// Counts the changes of the placement. With 0, the home has no copy of the entry yet.
    pub version: u32,
    /// The record's [`AccountRecord::named_at_us`] when this site last carried out a rename.
    pub named_at_us: u64,
    /// The user for whom the account was last opened, if that was not its name: an alias, or one with
    /// `userdb_account`.
    pub alias: Option<UserName>,
    /// Relative to `mail.root`, if it lies below that.
    pub home: PathBuf,
    /// True if no user database named this home when the account was put there.
    pub is_default_home: bool,
    /// The store, if a mail location names it. Relative to the home, if it lies below that.
    pub store: Option<PathBuf>,
    /// The user's own mail location, in Dovecot's syntax.
    pub mail: Option<String>,
}

impl From<AccountRecord> for Entry {
    fn from(record: AccountRecord) -> Self {
        Self { record, applied: 0, placement: None }
    }
}

impl Entry {
    /// Where this site has files of the account. While a deletion is pending, they are the deleted generation's.
    pub fn stored(&self) -> Option<&Placement> {
        self.placement.as_ref().filter(|placement| placement.generation >= self.applied)
    }

    /// Whether this site may still have files of a deleted generation.
    pub fn is_deletion_pending(&self) -> bool {
        self.applied < self.record.generation()
    }

    /// Whether the home may still have to follow a rename.
    pub fn is_rename_pending(&self) -> bool {
        self.stored().is_some_and(|placement| placement.named_at_us != self.record.named_at_us())
    }

    /// The name under which this site lists the account.
    pub fn user(&self) -> &UserName {
        match self.stored() {
            Some(Placement { alias: Some(alias), .. }) if !self.is_rename_pending() => alias,
            Some(_) | None => self.record.name(),
        }
    }

    /// Merges another entry of the same key.
    pub fn merge(&mut self, other: Self) {
        self.record.merge(other.record);
        self.applied = self.applied.max(other.applied);
        self.placement = self.placement.take().max(other.placement);
    }
}
