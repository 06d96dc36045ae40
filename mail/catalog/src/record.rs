//! The replicated record of an account, and its merge rule.
//!
//! The types are stored and sent with bincode, so their fields and variants must keep their order.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use model::user::{UserName, UserNameError, account_id};
use model::{AccountId, Dot, SiteId};
use serde::{Deserialize, Serialize};

/// Tells apart the successive accounts that have one id. It is the time of the preceding deletion in UNIX
/// microseconds, or 0 for the first.
pub type Generation = u64;

/// An account of the new name that is this much older than a rename is not taken for the renamed user's.
const EARLY_USE_US: u64 = 7 * 24 * 3600 * 1_000_000;

/// See [`AccountRecord::hand_back`].
const HANDED_BACK: &str = "~handed-back";
/// See [`AccountRecord::make_deletion_final`].
const FINAL: &str = "~final";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRecord {
    /// The name that the id is derived from. It never changes.
    pub key: UserName,
    /// The latest generation that any site has stored.
    pub created: Option<Creation>,
    /// The last one is in force. Without any, the account is called by its key.
    pub namings: BTreeSet<Naming>,
    pub deletions: BTreeSet<Deletion>,
    /// The greatest UIDVALIDITY of the deleted generations, which the next one must exceed.
    pub uid_validity: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creation {
    pub generation: Generation,
    pub at_us: u64,
}

/// One generation of one account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccountRef {
    pub key: UserName,
    pub generation: Generation,
}

/// A claim to a name. The generation sorts first, so that a late rename cannot name the next generation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Naming {
    pub generation: Generation,
    /// Of several accounts that claim a name, the latest gets it.
    pub at_us: u64,
    pub name: UserName,
    pub cause: NamingCause,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NamingCause {
    /// A note of release 0.2.0 had this name. The rename was made at `at_us` or earlier.
    Imported,
    /// The deleted generation had this name.
    Inherited,
    /// Another account's rename freed this name.
    Successor,
    /// The account lost its name to another.
    Displaced { from: UserName, successor: UserName },
    Renamed {
        from: UserName,
        /// The key of the account that `from` leads to afterwards.
        successor: UserName,
        /// Where the new name led before. Mail that any site has put there belongs to the renamed user, unless the
        /// generation is the rename's own time ([`AccountRecord::precede_user_database`]).
        replaces: AccountRef,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Deletion {
    /// Also the generation that follows.
    pub at_us: u64,
    pub of: Generation,
    /// The deleting site, if it is known.
    pub site: Option<SiteId>,
    /// The last operation of each replica that the deleting site had. `None` if it could not open the account.
    pub seen: Option<Vec<Dot>>,
    pub cause: DeletionCause,
    /// The names that the deletion frees. Empty stands for the record's name.
    pub users: Vec<UserName>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeletionCause {
    Command,
    MissingHome,
    /// The mail goes to another account.
    Merged {
        into: AccountRef,
    },
}

impl Naming {
    /// Whether this is a rename that takes its name from `account`.
    pub fn replaces(&self, account: &AccountRef) -> bool {
        let NamingCause::Renamed { replaces, .. } = &self.cause else { return false };
        replaces == account
            || self.precedes_user_database() && replaces.key == account.key && account.generation < self.at_us
    }

    fn precedes_user_database(&self) -> bool {
        matches!(&self.cause, NamingCause::Renamed { replaces, .. } if replaces.generation == self.at_us)
    }
}

impl Deletion {
    /// Whether the user has only gone back to another server, with an export of the mail.
    pub fn is_hand_back(&self) -> bool {
        matches!(&self.users[..], [name] if name.as_str() == HANDED_BACK)
    }

    /// Whether no site may keep the files of this generation, or of an earlier one, for an undelete.
    pub fn is_final(&self) -> bool {
        self.users.iter().any(|name| name.as_str() == FINAL)
    }
}

/// Returns `LOCAL~SUFFIX@DOMAIN`, the form of the names that Roost makes up.
pub fn with_suffix(name: &UserName, suffix: &str) -> Result<UserName, UserNameError> {
    UserName::parse(&format!("{}~{suffix}", name.local()), name.domain())
}

impl AccountRecord {
    /// A record that says nothing yet.
    pub fn new(key: UserName) -> Self {
        Self { key, created: None, namings: BTreeSet::new(), deletions: BTreeSet::new(), uid_validity: 0 }
    }

    pub fn id(&self) -> AccountId {
        account_id(&self.key)
    }

    pub fn generation(&self) -> Generation {
        self.deletions.last().map_or(0, |deletion| deletion.at_us)
    }

    pub fn current(&self) -> AccountRef {
        AccountRef { key: self.key.clone(), generation: self.generation() }
    }

    /// Whether any site has stored the current generation.
    pub fn exists(&self) -> bool {
        self.created.is_some_and(|created| created.generation >= self.generation())
    }

    pub fn name(&self) -> &UserName {
        self.namings.last().map_or(&self.key, |naming| &naming.name)
    }

    /// The time of the claim to [`Self::name`]. It is 0 unless a rename gave or freed that name.
    pub fn named_at_us(&self) -> u64 {
        self.namings.last().map_or(0, |naming| naming.at_us)
    }

    /// Whether this looks like the account that the user of `renamed` got by using the new name before the site knew
    /// of the rename at `at_us`.
    pub fn is_early_use_by(&self, renamed: &Self, at_us: u64) -> bool {
        let created_us = |record: &Self| record.created.map_or(0, |created| created.at_us);
        let was_renamed =
            matches!(self.namings.last(), Some(Naming { cause: NamingCause::Renamed { .. }, .. }));
        !was_renamed
            && created_us(self) > created_us(renamed)
            && at_us.saturating_sub(created_us(self)) < EARLY_USE_US
    }

    /// Whether the last rename shows that `other` is an account of the same person.
    pub(crate) fn absorbs(&self, other: &Self) -> bool {
        let Some(naming) = self.namings.last() else { return false };
        let is_later = other.created.is_some_and(|created| created.at_us > naming.at_us);
        // A site can learn of a merge before the rename that has caused it, and then gives the name another account.
        let merge = DeletionCause::Merged { into: self.current() };
        let follows_merge = other.deletions.last().is_some_and(|deletion| {
            deletion.cause == merge
                && naming.replaces(&AccountRef { key: other.key.clone(), generation: deletion.of })
        });

        (follows_merge || naming.replaces(&other.current()))
            && other.is_early_use_by(self, naming.at_us)
            && (is_later || !naming.precedes_user_database())
    }

    /// Notes that the user database still had the old name at the last rename. An account that the new name had by then,
    /// at any site, is another person's.
    pub fn precede_user_database(&mut self) {
        let Some(mut naming) = self.namings.pop_last() else { return };
        if let NamingCause::Renamed { replaces, .. } = &mut naming.cause {
            replaces.generation = naming.at_us;
        }
        self.namings.insert(naming);
    }

    /// Gives the account a name that no user has. Every site computes the same naming, and a real rename that is
    /// still on its way outranks it.
    pub fn displace(&mut self) -> Result<(), UserNameError> {
        let from = self.name().clone();
        let name = with_suffix(&from, &format!("kept-{}", &self.id().to_string()[..8]))?;
        let successor = self.successor_key(&from)?;
        self.claim(name, self.named_at_us().saturating_add(1), NamingCause::Displaced { from, successor });
        Ok(())
    }

    /// Records that the current generation is stored.
    pub fn create(&mut self, now_us: u64) {
        if !self.exists() {
            self.created = Some(Creation { generation: self.generation(), at_us: now_us });
        }
    }

    /// Records that the current generation is stored, and is the deleted generation `of` brought back from a backup.
    ///
    /// The time of creation says so, because the format has no other place: it is the generation's own microsecond,
    /// plus one for each later deletion. No other account is created that soon.
    pub fn revive(&mut self, of: Generation) {
        if let Some(later) = self.deletions.iter().rev().position(|deletion| deletion.of == of) {
            self.create(self.generation() + later as u64);
        }
    }

    /// The argument of [`Self::revive`], if that has created the last generation that was stored.
    pub fn revived_from(&self) -> Option<Generation> {
        let created = self.created?;
        let later = usize::try_from(created.at_us.checked_sub(created.generation)?).ok()?;
        let mut earlier = self.deletions.iter().rev().filter(|deletion| deletion.at_us <= created.generation);
        Some(earlier.nth(later)?.of)
    }

    /// Ends the current generation. The name stays with the next one.
    pub fn delete(
        &mut self,
        now_us: u64,
        site: Option<SiteId>,
        seen: Option<Vec<Dot>>,
        cause: DeletionCause,
    ) {
        let of = self.generation();
        let at_us = now_us.max(of.saturating_add(1));
        self.deletions.insert(Deletion { at_us, of, site, seen, cause, users: Vec::new() });
        self.claim(self.name().clone(), self.named_at_us(), NamingCause::Inherited);
    }

    /// Sets [`Deletion::users`] of the last deletion, which must not be stored yet.
    pub fn set_deleted_users(&mut self, users: Vec<UserName>) {
        if let Some(deletion) = self.deletions.pop_last() {
            self.deletions.insert(Deletion { users, ..deletion });
        }
    }

    /// Makes the last deletion [final](Deletion::is_final). It must have its users, and must not be stored yet.
    ///
    /// The format has no field for this, so the deletion frees one more name, which no user has.
    pub fn make_deletion_final(&mut self) {
        if let Some(mut deletion) = self.deletions.pop_last() {
            deletion.users.extend(UserName::parse(FINAL, None));
            self.deletions.insert(deletion);
        }
    }

    /// Whether a final deletion covers this generation.
    pub fn is_finally_deleted(&self, generation: Generation) -> bool {
        self.deletions.iter().any(|deletion| deletion.is_final() && deletion.of >= generation)
    }

    /// Ends the current generation for a user who goes back to another server. `exported` is what went along.
    ///
    /// The format has no cause for this, so it is a deletion that frees a made-up name instead of the user's. Release
    /// 0.3.0 takes it for a plain deletion, and also keeps the user's rights to other accounts.
    pub fn hand_back(&mut self, now_us: u64, site: SiteId, exported: Vec<Dot>) {
        self.delete(now_us, Some(site), Some(exported), DeletionCause::Command);
        self.set_deleted_users(UserName::parse(HANDED_BACK, None).into_iter().collect());
    }

    /// Whether the current generation follows a hand-back, and so belongs to the same person.
    pub fn follows_hand_back(&self) -> bool {
        self.deletions.last().is_some_and(Deletion::is_hand_back)
    }

    /// Whether another server has the user, because no site has adopted the mail again.
    pub fn is_handed_back(&self) -> bool {
        self.follows_hand_back() && !self.exists()
    }

    /// Adds a naming to the current generation.
    pub fn claim(&mut self, name: UserName, at_us: u64, cause: NamingCause) {
        self.namings.insert(Naming { generation: self.generation(), at_us, name, cause });
    }

    /// The key for the next user of `from`. Two sites that make the same rename get the same key.
    pub fn successor_key(&self, from: &UserName) -> Result<UserName, UserNameError> {
        let history = format!("{} {} {}", self.key, self.generation(), self.named_at_us());
        with_suffix(from, &blake3::hash(history.as_bytes()).to_hex()[..10])
    }

    /// Merges another record of the same key.
    pub fn merge(&mut self, other: Self) {
        let creations = self.created.into_iter().chain(other.created);
        self.created = creations.max_by_key(|created| (created.generation, Reverse(created.at_us)));
        self.namings.extend(other.namings);
        self.deletions.extend(other.deletions);
        self.uid_validity = self.uid_validity.max(other.uid_validity);
    }

    /// The records for the names that this account has freed. They are derived, so that a rename is one change.
    pub(crate) fn successors(&self) -> Vec<Self> {
        let mut records = Vec::new();
        for naming in &self.namings {
            let (from, successor, at_us) = match &naming.cause {
                NamingCause::Renamed { from, successor, .. } => (from, successor, naming.at_us),
                // The weakest claim. It counts only if no other account takes the name.
                NamingCause::Displaced { from, successor } => (from, successor, 1),
                NamingCause::Imported | NamingCause::Inherited | NamingCause::Successor => continue,
            };
            let mut record = Self::new(successor.clone());
            record.claim(from.clone(), at_us, NamingCause::Successor);
            records.push(record);
        }
        records
    }
}
