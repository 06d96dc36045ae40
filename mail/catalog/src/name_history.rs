//! Who has had a name, for data that refers to users by name, such as ACLs and subscriptions.
//!
//! A deletion or a rename *frees* a name. A name and a time therefore stand for one person: the user of the account
//! that next freed the name, or else the name's present user, who need not have an account yet.

use std::collections::{BTreeMap, BTreeSet};

use model::user::UserName;

use crate::{AccountRecord, AccountRef, DeletionCause, NamingCause, Table};

/// Two sites can merge two accounts into each other, so a chain of merges needs a limit.
const MERGES_MAX: usize = 16;

/// The end of an account's use of a name.
struct Freeing {
    name: UserName,
    at_us: u64,
    account: AccountRef,
    /// Whether release 0.2.0 made the change.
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
        for Freeing { name, .. } in freeings(record) {
            self.version += 1;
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
    /// Release 0.2.0 left it to the operator to correct references, and did not date them. Its changes before
    /// `upgraded_us` are ignored, so that an upgrade changes nobody's access.
    pub fn user_today(&self, name: &UserName, at_us: u64, upgraded_us: u64) -> Option<UserName> {
        let counts = |freeing: &Freeing| {
            freeing.at_us > at_us && !(freeing.is_imported && freeing.at_us < upgraded_us)
        };
        match self.freeings_of(name).filter(counts).min_by_key(|freeing| freeing.at_us) {
            Some(freeing) => self.name_today(freeing.account),
            None => Some(name.clone()),
        }
    }

    fn name_today(&self, mut account: AccountRef) -> Option<UserName> {
        for _ in 0..MERGES_MAX {
            let record = self.entry(&account.key).record;
            let mut deletions = record.deletions.iter();
            let Some(deletion) = deletions.find(|deletion| deletion.at_us > account.generation) else {
                // Until a conflict over the name is resolved, it leads to another person.
                let has_name = self.renamed(record.name()).is_none_or(|key| *key == record.key);
                return has_name.then(|| record.name().clone());
            };

            // A merge moves mail. Only a rename shows that both accounts were one person's.
            let DeletionCause::Merged { into } = &deletion.cause else { return None };
            let is_same_user = self.entry(&into.key).record.namings.iter().any(|naming| {
                matches!(&naming.cause, NamingCause::Renamed { successor, replaces, .. }
                    if *successor == account.key || *replaces == account)
            });
            if !is_same_user {
                return None;
            }
            account = into.clone();
        }
        None
    }

    fn freeings_of<'a>(&'a self, name: &'a UserName) -> impl Iterator<Item = Freeing> {
        let keys = self.freed.keys.get(name).into_iter().flatten().chain([name]);
        keys.flat_map(|key| freeings(&self.entry(key).record)).filter(move |freeing| freeing.name == *name)
    }
}

impl AccountRecord {
    /// The earlier names of the current generation.
    pub fn former_names(&self) -> impl Iterator<Item = UserName> {
        let own =
            freeings(self).into_iter().filter(|freeing| freeing.account.generation == self.generation());
        own.map(|freeing| freeing.name)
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
            NamingCause::Imported | NamingCause::Displaced => (*previous != naming.name).then_some(previous),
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
        freeings.push(Freeing {
            name: naming.map_or(&record.key, |naming| &naming.name).clone(),
            at_us: deletion.at_us.max(naming.map_or(0, |naming| naming.at_us.saturating_add(1))),
            account: account(deletion.of),
            is_imported: deletion.site.is_none(),
        });
    }
    freeings
}

#[cfg(test)]
mod tests {
    use model::SiteId;

    use super::*;

    const UPGRADED_US: u64 = 100;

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
        record.delete(now_us, SiteId::new(1), None, cause);
        table.merge(record.into());
    }

    fn today(table: &Table, user: &str, at_us: u64) -> String {
        table.user_today(&name(user), at_us, UPGRADED_US).map_or("nobody".into(), |user| user.to_string())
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
    fn changes_of_the_previous_release_count_only_after_the_upgrade() {
        for (at_us, expected) in [(UPGRADED_US - 1, ["ada", "bob"]), (UPGRADED_US, ["lovelace", "nobody"])] {
            let mut ada = AccountRecord::new(name("ada"));
            ada.claim(name("lovelace"), at_us, NamingCause::Imported);
            let mut bob = AccountRecord::new(name("bob"));
            bob.delete(at_us, None, None, DeletionCause::Command);

            let mut table = Table::default();
            table.merge(ada.into());
            table.merge(bob.into());
            assert_eq!(["ada", "bob"].map(|user| today(&table, user, 0)), expected);
        }
    }
}
