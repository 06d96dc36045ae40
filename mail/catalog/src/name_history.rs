//! Who has had a name, for data that refers to users by name, such as ACLs and subscriptions.
//!
//! A deletion or a rename *frees* a name. A name and a time therefore stand for one person: the user of the account
//! that next freed the name, or else the name's present user, who need not have an account yet.

use std::collections::{BTreeMap, BTreeSet};

use model::user::UserName;

use crate::{AccountRecord, AccountRef, DeletionCause, Generation, NamingCause, Table};

/// Two sites can merge two accounts into each other, so a chain of merges needs a limit.
const MERGES_MAX: usize = 16;

/// The end of an account's use of a name.
struct Freeing {
    name: UserName,
    at_us: u64,
    account: AccountRef,
    /// Whether release 0.2.0 may have made the change.
    is_imported: bool,
}

/// For each name, the keys of the accounts that have freed it, except the key that equals the name.
#[derive(Default)]
pub(crate) struct FreedNames {
    keys: BTreeMap<UserName, BTreeSet<UserName>>,
    version: u64,
}

impl FreedNames {
    pub(crate) fn add(&mut self, record: &AccountRecord) {
        if !record.namings.is_empty() {
            self.version += 1;
        }
        for Freeing { name, .. } in freeings(record) {
            if name != record.key {
                self.keys.entry(name).or_default().insert(record.key.clone());
            }
        }
    }
}

impl Table {
    /// Changes whenever a result of [`Self::user_today`] may have changed.
    pub fn history_version(&self) -> u64 {
        self.freed.version
    }

    /// When the name was last freed, or 0. With the name, this time stands for its present user.
    pub fn freed_at_us(&self, name: &UserName) -> u64 {
        self.freeings_of(name).map(|freeing| freeing.at_us).max().unwrap_or(0)
    }

    /// The present name of the user who had `name` at `at_us`, or `None` if that user's account was deleted.
    ///
    /// Under release 0.2.0, references did not follow a rename, and had no time. If that release has served the name's
    /// next user, they may be meant for that user, and stay in force.
    pub fn user_today(&self, name: &UserName, at_us: u64) -> Option<UserName> {
        let counts = |freeing: &Freeing| {
            freeing.at_us > at_us && !(freeing.is_imported && self.was_used_before_upgrade(name))
        };
        match self.freeings_of(name).filter(counts).min_by_key(|freeing| freeing.at_us) {
            Some(Freeing { is_imported: true, .. }) => None,
            Some(Freeing { account, .. }) => self.name_today(account),
            None => Some(name.clone()),
        }
    }

    /// Whether an account that is older than the catalog had the name at the upgrade.
    fn was_used_before_upgrade(&self, name: &UserName) -> bool {
        self.former_keys(name).chain(self.renamed(name)).any(|key| {
            let record = self.entry(key).record;
            let is_old = record.exists() && record.created.is_some_and(|created| created.at_us == 0);
            is_old && record.former_names(record.generation()).next().unwrap_or(record.name()) == name
        })
    }

    fn name_today(&self, mut account: AccountRef) -> Option<UserName> {
        for _ in 0..MERGES_MAX {
            let record = self.entry(&account.key).record;
            let mut deletions = record.deletions.iter().filter(|deletion| !deletion.is_hand_back());
            let Some(deletion) = deletions.find(|deletion| deletion.at_us > account.generation) else {
                // Until a conflict over the name is resolved, it leads to another person.
                let has_name = self.renamed(record.name()).is_none_or(|key| *key == record.key);
                return has_name.then(|| record.name().clone());
            };

            // A merge moves mail. Only a rename shows that both accounts were one person's.
            let DeletionCause::Merged { into } = &deletion.cause else { return None };
            let is_same_user = self.entry(&into.key).record.namings.iter().any(|naming| {
                naming.replaces(&account)
                    || matches!(&naming.cause, NamingCause::Renamed { successor, .. } if *successor == account.key)
            });
            if !is_same_user {
                return None;
            }
            account = into.clone();
        }
        None
    }

    pub(crate) fn former_keys<'a>(&'a self, name: &'a UserName) -> impl Iterator<Item = &'a UserName> {
        self.freed.keys.get(name).into_iter().flatten().chain([name])
    }

    fn freeings_of<'a>(&'a self, name: &'a UserName) -> impl Iterator<Item = Freeing> {
        let all = self.former_keys(name).flat_map(|key| freeings(&self.entry(key).record));
        all.filter(move |freeing| freeing.name == *name)
    }
}

impl AccountRecord {
    /// The names from which a generation was renamed, oldest first. Release 0.2.0 recorded none.
    pub fn former_names(&self, generation: Generation) -> impl Iterator<Item = &UserName> {
        self.namings.iter().filter_map(move |naming| {
            let NamingCause::Renamed { from, .. } = &naming.cause else { return None };
            (naming.generation == generation).then_some(from)
        })
    }

    fn has_left(&self, name: &UserName, generation: Generation) -> bool {
        self.former_names(generation).any(|former| former == name)
    }
}

/// The names that a record has freed. Each time is later than the claim that it ends, whatever the clocks said.
fn freeings(record: &AccountRecord) -> Vec<Freeing> {
    let account = |generation| AccountRef { key: record.key.clone(), generation };
    let mut freeings = Vec::new();

    let mut previous = &record.key;
    let mut successors = BTreeSet::new();
    for naming in &record.namings {
        let freed = match &naming.cause {
            // Two sites can make the same rename.
            NamingCause::Renamed { from, successor, .. } => successors.insert(successor).then_some(from),
            NamingCause::Imported if record.has_left(previous, naming.generation) => None,
            NamingCause::Imported | NamingCause::Displaced { .. } => {
                (*previous != naming.name).then_some(previous)
            }
            NamingCause::Inherited | NamingCause::Successor => None,
        };
        freeings.extend(freed.map(|name| Freeing {
            name: name.clone(),
            at_us: naming.at_us.max(naming.generation.saturating_add(1)),
            account: account(naming.generation),
            is_imported: naming.cause == NamingCause::Imported,
        }));
        previous = &naming.name;
    }

    for deletion in &record.deletions {
        let naming = record.namings.iter().rfind(|naming| naming.generation < deletion.at_us);
        let own = naming.map_or(&record.key, |naming| &naming.name);
        let names =
            if deletion.users.is_empty() { std::slice::from_ref(own) } else { deletion.users.as_slice() };
        freeings.extend(names.iter().map(|name| Freeing {
            name: name.clone(),
            at_us: deletion.at_us.max(naming.map_or(0, |naming| naming.at_us.saturating_add(1))),
            account: account(deletion.of),
            is_imported: deletion.seen.is_none() && deletion.cause == DeletionCause::Command,
        }));
    }
    freeings
}

#[cfg(test)]
mod tests {
    use model::SiteId;

    use super::*;

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    fn renaming(table: &Table, from: &str, to: &str, now_us: u64) -> AccountRecord {
        let record = table.named(&name(from)).record;
        table.rename(
            &record.key,
            [&name(from), &name(to)],
            record.successor_key(&name(from)).unwrap(),
            now_us,
        )
    }

    fn rename(table: &mut Table, from: &str, to: &str, now_us: u64) {
        table.merge(renaming(table, from, to, now_us).into());
    }

    fn delete(table: &mut Table, key: &str, now_us: u64, cause: DeletionCause) {
        let mut record = table.entry(&name(key)).record;
        record.delete(now_us, SiteId::new(1), Some(Vec::new()), cause);
        table.merge(record.into());
    }

    #[test]
    fn a_user_who_is_handed_back_stays_the_same_person() {
        let mut table = Table::default();
        rename(&mut table, "ada", "lovelace", 10);
        let mut record = table.entry(&name("ada")).record;
        record.hand_back(20, SiteId::new(1).unwrap(), Vec::new());
        assert!(record.is_handed_back());
        table.merge(record.into());
        assert_eq!([today(&table, "ada", 5), today(&table, "lovelace", 15)], ["lovelace"; 2]);

        delete(&mut table, "ada", 30, DeletionCause::Command);
        assert!(!table.entry(&name("ada")).record.is_handed_back());
        assert_eq!([today(&table, "ada", 5), today(&table, "lovelace", 15)], ["nobody"; 2]);
    }

    fn today(table: &Table, user: &str, at_us: u64) -> String {
        table.user_today(&name(user), at_us).map_or("nobody".into(), |user| user.to_string())
    }

    #[test]
    fn a_reference_follows_its_user_when_two_users_swap_names() {
        let mut table = Table::default();
        rename(&mut table, "ada", "spare", 10);
        rename(&mut table, "bob", "ada", 20);
        rename(&mut table, "spare", "bob", 30);

        assert_eq!(["ada", "bob", "eve"].map(|user| today(&table, user, 0)), ["bob", "ada", "eve"]);
        assert_eq!(today(&table, "ada", table.freed_at_us(&name("ada"))), "ada");
    }

    #[test]
    fn a_deletion_ends_the_references_to_all_names_even_if_the_clock_went_back() {
        let mut table = Table::default();
        rename(&mut table, "bob", "robert", 20);
        rename(&mut table, "ada", "bob", 30);
        delete(&mut table, "ada", 10, DeletionCause::Command);

        assert_eq!(today(&table, "ada", 0), "nobody");
        assert_eq!(today(&table, "bob", 20), "nobody");
        assert_eq!(today(&table, "bob", table.freed_at_us(&name("bob"))), "bob");
    }

    #[test]
    fn a_rename_that_two_sites_made_frees_the_name_once() {
        let mut table = Table::default();
        for record in [10, 20].map(|now_us| renaming(&table, "ada", "lovelace", now_us)) {
            table.merge(record.into());
        }
        assert_eq!([0, 10].map(|at_us| today(&table, "ada", at_us)), ["lovelace", "ada"]);
    }

    #[test]
    fn a_reference_follows_a_merge_only_if_a_rename_caused_it() {
        let mut table = Table::default();
        rename(&mut table, "ada", "lovelace", 10);
        let into = table.entry(&name("ada")).record.current();
        for key in ["lovelace", "bob"] {
            delete(&mut table, key, 20, DeletionCause::Merged { into: into.clone() });
        }
        assert_eq!(["lovelace", "bob"].map(|user| today(&table, user, 0)), ["lovelace", "nobody"]);
    }

    #[test]
    fn a_name_that_the_previous_release_has_reused_keeps_its_references() {
        for (created_us, expected) in [(0, ["ada", "bob"]), (20, ["nobody", "nobody"])] {
            let [mut renamed, mut ada, mut bob] =
                ["ada", "ada~10", "bob"].map(|key| AccountRecord::new(name(key)));
            renamed.create(0);
            renamed.claim(name("lovelace"), 10, NamingCause::Imported);
            ada.claim(name("ada"), 10, NamingCause::Imported);
            bob.delete(10, None, None, DeletionCause::Command);

            let mut table = Table::default();
            for mut record in [renamed, ada, bob] {
                record.create(created_us);
                table.merge(record.into());
            }
            assert_eq!(["ada", "bob"].map(|user| today(&table, user, 0)), expected);
        }
    }
}
