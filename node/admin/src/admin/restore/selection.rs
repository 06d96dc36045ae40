//! Decides which backup belongs to which account. Blocking.
//!
//! Names always go by the newest catalog, also with `--at`, because that is who the user database lets in.
//!
//! Invariants:
//! - Only `--deleted` gives a deleted account's mail to a later account of its name.
//! - A deletion that only the backup knows does not end an older account that this site has.

use std::collections::BTreeSet;

use auth::{UserName, UserRecord};
use backup::{AccountKey, Repository};
use catalog::{AccountRecord, DeletionCause, Entry, Generation, Table};
use model::AccountId;
use model::user_pattern;

use super::RestoreOptions;
use crate::admin::users::is_pattern;
use crate::admin::{AdminError, ErrorKind};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Own,
    /// The backup is that of a deleted account which had the name. Only its mail is restored.
    FormerUser,
}

pub struct Selection {
    /// The account that gets the mail.
    pub entry: Entry,
    pub backup: AccountKey,
    pub(super) relation: Relation,
    /// True if this site has no files of that account.
    pub(super) is_absent: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) selected: Vec<Selection>,
    /// What this site's catalog has to get.
    pub(super) records: Vec<AccountRecord>,
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
}

pub struct Selector {
    repository: Repository,
    options: RestoreOptions,
    /// This site's catalog together with the backup's.
    table: Table,
    /// The accounts that this site has.
    stored: BTreeSet<AccountKey>,
    /// The accounts that have files in the backup.
    saved: BTreeSet<AccountKey>,
    pub problems: Vec<String>,
    notes: Vec<String>,
}

impl Selector {
    pub fn read(
        repository: Repository,
        local: Vec<Entry>,
        options: &RestoreOptions,
    ) -> Result<Self, AdminError> {
        let catalog = repository.catalog_at(None)?;
        let mut table = Table::default();
        let mut stored = BTreeSet::new();
        for entry in local {
            if has_files(&entry) {
                stored.insert(AccountKey::of(&entry));
            }
            table.merge(entry);
        }

        let mut notes = Vec::new();
        for saved in catalog.table.entries() {
            let local = table.entry(&saved.record.key);
            if !stored.contains(&AccountKey::of(&local)) {
                table.merge(saved);
            } else if let Some(record) = reconcile(&local, saved.record, &mut notes) {
                table.merge(record.into());
            }
        }

        let problems = catalog.problems.iter().map(ToString::to_string).collect();
        let saved = catalog.accounts.into_iter().collect();
        Ok(Self { repository, options: options.clone(), table, stored, saved, problems, notes })
    }

    /// Where a name or an account's id leads. `found` is its user, who was looked up without the backup's catalog.
    pub fn entry_of(&self, name: &UserName, found: Option<&UserRecord>) -> Result<Entry, AdminError> {
        if let Some(entry) = AccountId::parse_hex(name.local()).and_then(|id| self.table.get(id)) {
            return Ok(entry);
        }

        let entry = match found {
            Some(user) if user.account != user.user && self.table.renamed(&user.user).is_none() => {
                self.table.entry(&user.account)
            }
            Some(user) => self.table.named(&user.user),
            None => self.spelt_otherwise(name).unwrap_or_else(|| self.table.named(name)),
        };
        if entry.record.created.is_none() && !self.problems.is_empty() {
            return Err(AdminError::new(
                ErrorKind::Data,
                format!("{name} is not found: {}", self.problems.join("; ")),
            ));
        }
        if entry.record.created.is_none() && found.is_none() {
            return Err(AdminError::new(ErrorKind::NoUser, format!("no backup has an account {name}")));
        }
        Ok(entry)
    }

    /// The one account whose name is `name` in another spelling, such as a domain in Punycode.
    fn spelt_otherwise(&self, name: &UserName) -> Option<Entry> {
        if self.table.named(name).record.created.is_some() || is_pattern(name.as_str()) {
            return None;
        }
        let is_meant = |entry: &Entry| {
            entry.record.created.is_some() && user_pattern::matches(name.as_str(), entry.user().as_str())
        };
        let mut found = self.table.entries().filter(is_meant);
        found.next().filter(|_| found.next().is_none())
    }

    /// Plans the restore of one account, or of all.
    pub(super) fn plan(self, wanted: Option<Entry>) -> Result<Plan, AdminError> {
        let mut plan = Plan::default();
        let records = self.table.entries().map(|entry| entry.record);
        if let Some(entry) = wanted {
            let mut former = self.former_accounts(&entry);
            former.retain(|account| !lineage(&entry.record).contains(account));
            if !self.options.deleted && self.first_saved(former)?.is_some() {
                let user = entry.user();
                plan.notes.push(format!(
                    "{user}: a deleted account of this name has a backup too; --deleted restores its mail"
                ));
            }

            plan.selected.push(self.select(entry)?);
            // An ACL must not pass to the next user of a name.
            plan.records.extend(records.filter(|record| !record.namings.is_empty()));
        } else {
            self.select_all(&mut plan)?;
            plan.records.extend(records);
        }

        plan.records.extend(plan.selected.iter().map(|one| one.entry.record.clone()));
        plan.problems.extend(self.problems);
        plan.notes.extend(self.notes);
        Ok(plan)
    }

    pub fn select(&self, entry: Entry) -> Result<Selection, AdminError> {
        if !self.options.deleted
            && let Some(backup) = self.first_saved(lineage(&entry.record))?
        {
            return Ok(self.selection(entry, backup, Relation::Own));
        }

        let user = entry.user();
        let Some(backup) = self.first_saved(self.former_accounts(&entry))? else {
            let whose = if self.options.deleted { "a deleted account of " } else { "" };
            let when = self.options.at.map(|at| format!(" from {at} or earlier")).unwrap_or_default();
            return Err(AdminError::new(
                ErrorKind::NotFound,
                format!("there is no backup of {whose}{user}{when}"),
            ));
        };
        if !self.options.deleted {
            let message = format!(
                "the backup of {user} is that of a deleted account, and the name has had another account since. \
                 If you want the deleted account's mail, add --deleted"
            );
            return Err(AdminError::new(ErrorKind::NotPermitted, message));
        }

        let relation =
            if lineage(&entry.record).contains(&backup) { Relation::Own } else { Relation::FormerUser };
        Ok(self.selection(entry, backup, relation))
    }

    fn select_all(&self, plan: &mut Plan) -> Result<(), AdminError> {
        for entry in self.table.entries() {
            if !entry.record.exists() && !self.revives(&entry.record) {
                continue;
            }

            let mut candidates = lineage(&entry.record);
            candidates.retain(|account| self.saved.contains(account));
            let current = AccountKey::of(&entry);
            // In the usual case, listing the backups is left to the account's owner.
            let backup = if candidates == [current] { Some(current) } else { self.first_saved(candidates)? };

            let lacking = format!("{}: the account has no backup", entry.user());
            match backup {
                Some(backup) => plan.selected.push(self.selection(entry, backup, Relation::Own)),
                // The name was deleted again before its next account had a backup.
                None if !entry.record.exists()
                    && self.first_saved(self.former_accounts(&entry))?.is_some() =>
                {
                    plan.selected.push(self.select(entry)?)
                }
                None if has_files(&entry) && !self.stored.contains(&current) => plan.problems.push(lacking),
                None => plan.notes.push(lacking),
            }
        }
        Ok(())
    }

    /// Whether `-A` brings back a deleted account.
    fn revives(&self, record: &AccountRecord) -> bool {
        let Some(deletion) = record.deletions.last() else { return false };
        self.options.deleted
            && self.options.at_us().is_none_or(|at_us| deletion.at_us > at_us)
            && !matches!(deletion.cause, DeletionCause::Merged { .. })
            && self.table.named(record.name()).record.key == record.key
    }

    fn selection(&self, mut entry: Entry, backup: AccountKey, relation: Relation) -> Selection {
        match relation {
            Relation::Own => entry.record.revive(backup.generation),
            Relation::FormerUser => entry.record.create(crate::time::unix_us()),
        }
        Selection { is_absent: !self.stored.contains(&AccountKey::of(&entry)), entry, backup, relation }
    }

    /// The deleted accounts that had the entry's name, starting with the last.
    fn former_accounts(&self, entry: &Entry) -> Vec<AccountKey> {
        let mut former = BTreeSet::new();
        for Entry { record, .. } in self.table.entries() {
            for deletion in &record.deletions {
                let naming = record.namings.iter().rfind(|naming| naming.generation < deletion.at_us);
                if naming.map_or(&record.key, |naming| &naming.name) == entry.record.name() {
                    former.insert((deletion.at_us, AccountKey { id: record.id(), generation: deletion.of }));
                }
            }
        }
        former.into_iter().rev().map(|(_, account)| account).collect()
    }

    /// The first of these accounts that has a backup which is old enough.
    fn first_saved(&self, accounts: Vec<AccountKey>) -> Result<Option<AccountKey>, AdminError> {
        let at_us = self.options.at_us().unwrap_or(u64::MAX);
        for account in accounts {
            if self.repository.backups(account)?.iter().any(|backup| backup.time_us <= at_us) {
                return Ok(Some(account));
            }
        }
        Ok(None)
    }
}

/// While a deletion is pending, the placement is that of the name's former account.
fn has_files(entry: &Entry) -> bool {
    entry.stored().is_some() && !entry.is_deletion_pending()
}

/// The backup's record of an account that this site has, as far as it may be merged.
fn reconcile(local: &Entry, mut saved: AccountRecord, notes: &mut Vec<String>) -> Option<AccountRecord> {
    let user = local.user();
    let created_us = local.record.created.map_or(0, |created| created.at_us);
    let generation = local.record.generation();
    if saved.generation() > generation.max(created_us) {
        notes.push(format!("{user}: the backup says that this account was deleted; it stays"));
        return None;
    }

    // The empty site has given a renamed account's id to the next user of its old name. A deletion that has seen
    // nothing keeps that user's mail, and frees the id.
    let is_unknown_rename = (local.record.named_at_us() + 1..created_us).contains(&saved.named_at_us());
    if saved.generation() == generation && is_unknown_rename && saved.name() != user {
        saved.delete(crate::time::unix_us(), None, Some(Vec::new()), DeletionCause::Command);
        saved.revive(generation);
    }

    if saved.generation() > generation {
        notes.push(format!(
            "{user}: any mail from before the restore moves to a ~kept account; see `roost account merge`"
        ));
    }
    Some(saved)
}

/// The last generation that was stored, and the one that a restore has continued with it.
pub(super) fn lineage(record: &AccountRecord) -> Vec<AccountKey> {
    let last: Option<Generation> = record.created.map(|created| created.generation);
    let generations = last.into_iter().chain(record.revived_from());
    generations.map(|generation| AccountKey { id: record.id(), generation }).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backup::{Directory, IfMissing};
    use catalog::Placement;
    use nfs_compat::DiskFs;
    use store::transform::Encoding;

    use super::*;

    #[test]
    fn a_name_that_was_deleted_and_used_again_has_lost_no_backup() {
        let mut record = AccountRecord::new(UserName::parse("ada@example.org", None).unwrap());
        record.create(1);
        record.delete(2, None, None, DeletionCause::Command);
        record.create(3);
        let placement = Placement {
            generation: 0,
            version: 1,
            named_at_us: 0,
            alias: None,
            home: "example.org/ada".into(),
            is_default_home: true,
            store: None,
            mail: None,
        };
        let entry = Entry { record, applied: 0, placement: Some(placement) };

        let directory = tempfile::tempdir().unwrap();
        let tree = Arc::new(Directory::new(Arc::new(DiskFs::new()), directory.path().into()));
        let backups =
            Repository::open_for_writing(tree, Encoding::default(), "a", IfMissing::Create).unwrap();
        let Ok(plan) =
            Selector::read(backups, vec![entry], &RestoreOptions::default()).and_then(|all| all.plan(None))
        else {
            panic!("there is no plan");
        };

        assert_eq!(plan.problems, [""; 0]);
        assert_eq!(plan.notes, ["ada@example.org: the account has no backup"]);
    }
}
