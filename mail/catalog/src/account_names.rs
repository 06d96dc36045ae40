//! The names by which rules of the configuration select an account.
//!
//! Names belong to a person, so they end with a deletion: the name's next user has only that name. They last through a
//! hand-back and a restore, and a kept account has those of the account whose mail it keeps.

use model::user::{KEPT_MARK, REMOVED_MARK, UserName, original_name};
use model::user_pattern::AccountNames;

use crate::{AccountRecord, Entry, Generation, NamingCause, Table};

impl Table {
    /// The names of the account whose files this site has.
    pub fn names_of(&self, entry: &Entry) -> AccountNames {
        self.names_in(&entry.record, entry.applied, entry.user().as_str())
    }

    /// The names of one generation, which is served as `user`.
    pub fn names_in(&self, record: &AccountRecord, generation: Generation, user: &str) -> AccountNames {
        let mut names = AccountNames::only(user);
        add_own_names(record, generation, &mut names);
        if generation == 0
            && let Some((source, generation)) = self.source_of(&record.key)
        {
            add_own_names(&source, generation, &mut names);
        }
        names
    }

    /// The names of each generation that the record has had.
    pub fn names_by_generation(&self, record: &AccountRecord) -> Vec<AccountNames> {
        let generations = record.deletions.iter().map(|deletion| deletion.at_us).chain([0]);
        let names = |generation| {
            let naming = record.namings.iter().rfind(|naming| naming.generation <= generation);
            self.names_in(record, generation, naming.map_or(&record.key, |naming| &naming.name).as_str())
        };
        generations.map(names).collect()
    }

    /// The deleted generation whose mail a kept account has. The time of the deletion is in its key.
    fn source_of(&self, key: &UserName) -> Option<(AccountRecord, Generation)> {
        let (_, at_us) = [KEPT_MARK, REMOVED_MARK].iter().find_map(|mark| key.local().split_once(mark))?;
        let at_us: u64 = at_us.parse().ok()?;
        let name = UserName::parse(&original_name(key.as_str()), None).ok()?;

        self.former_keys(&name).find_map(|key| {
            let record = self.entry(key).record;
            let generation = record.deletions.iter().find(|deletion| deletion.at_us == at_us)?.of;
            Some((record, generation))
        })
    }
}

fn add_own_names(record: &AccountRecord, generation: Generation, names: &mut AccountNames) {
    let generations = std::iter::successors(Some(generation), |later| continued_by(record, *later));
    for generation in generations {
        // The key of a name's successor was never a name.
        if generation == 0 && (record.namings.is_empty() || !record.key.local().contains('~')) {
            names.add(record.key.as_str());
        }

        for naming in record.namings.iter().filter(|naming| naming.generation == generation) {
            names.add(naming.name.as_str());
            if let NamingCause::Renamed { from, .. } = &naming.cause {
                names.add(from.as_str());
            }
        }
    }
}

/// The earlier generation that had the same user as this one.
fn continued_by(record: &AccountRecord, generation: Generation) -> Option<Generation> {
    let deletion = record.deletions.iter().find(|deletion| deletion.at_us == generation)?;
    let is_last_stored = record.created.is_some_and(|created| created.generation == generation);
    let earlier = if deletion.is_hand_back() {
        Some(deletion.of)
    } else {
        record.revived_from().filter(|_| is_last_stored)
    };
    earlier.filter(|earlier| *earlier < generation)
}

#[cfg(test)]
mod tests {
    use model::SiteId;

    use super::*;
    use crate::DeletionCause;

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    /// An account that was called ada, then byron, and is now called lovelace.
    fn renamed_twice() -> Table {
        let mut table = Table::default();
        for (from, to, now_us) in [("ada", "byron", 10), ("byron", "lovelace", 20)] {
            let successor = table.entry(&name("ada")).record.successor_key(&name(from)).unwrap();
            let renamed = table.rename(&name("ada"), [&name(from), &name(to)], successor, now_us);
            table.merge(renamed.into());
        }
        table
    }

    fn change(table: &mut Table, edit: impl FnOnce(&mut AccountRecord)) {
        let mut record = table.entry(&name("ada")).record;
        edit(&mut record);
        table.merge(Entry { applied: record.generation(), record, placement: None });
    }

    fn names(table: &Table, user: &str) -> String {
        let names = table.names_of(&table.named(&name(user)));
        let mut names: Vec<&str> = names.iter().collect();
        names.sort_unstable();
        names.join(" ")
    }

    #[test]
    fn former_names_stay_with_the_account_and_not_with_their_next_users() {
        let table = renamed_twice();
        let found = ["lovelace", "byron", "ada"].map(|user| names(&table, user));
        assert_eq!(found, ["ada byron lovelace", "byron", "ada"]);
    }

    #[test]
    fn after_a_deletion_only_the_kept_mail_and_a_restored_account_have_the_former_names() {
        let mut table = renamed_twice();
        change(&mut table, |record| record.delete(30, None, Some(Vec::new()), DeletionCause::Command));
        assert_eq!(names(&table, "lovelace"), "lovelace");
        assert_eq!(names(&table, "lovelace~kept-30"), "ada byron lovelace");
        assert_eq!(names(&table, "lovelace~kept-31"), "lovelace");

        change(&mut table, |record| record.revive(0));
        assert_eq!(names(&table, "lovelace"), "ada byron lovelace");
    }

    #[test]
    fn a_hand_back_keeps_the_former_names() {
        let mut table = renamed_twice();
        change(&mut table, |record| record.hand_back(30, SiteId::new(1).unwrap(), Vec::new()));
        assert_eq!(names(&table, "lovelace"), "ada byron lovelace");
    }
}
