//! What a name leads to after concurrent commands, and the table's indexes.

use super::{commit, create, delete, name, rename, stored};
use crate::{DeletionCause, NameConflict, Table};

#[test]
fn a_late_rename_does_not_take_the_account_of_the_next_user() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    commit(&mut b, create(&mut a, "ada", 1));
    delete(&mut a, "ada", 2);
    let next = create(&mut a, "ada", 3);

    commit(&mut a, rename(&mut b, "ada", "lovelace", 4));
    assert_ne!(a.named(&name("lovelace")).record.key, next.key);
}

#[test]
fn the_same_rename_at_two_sites_is_one_rename() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    commit(&mut b, create(&mut a, "ada", 1));
    rename(&mut a, "ada", "lovelace", 2);
    let next = create(&mut a, "ada", 3);

    commit(&mut a, rename(&mut b, "ada", "lovelace", 4));
    assert_eq!(a.named(&name("ada")).record.key, next.key);
    assert_eq!(a.name_conflicts(), []);
}

#[test]
fn an_early_account_is_merged_only_while_the_name_is_the_renamed_users() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    let ada = create(&mut a, "ada", 1);
    rename(&mut a, "ada", "lovelace", 2);
    let early = commit(&mut a, create(&mut b, "lovelace", 3));
    assert_eq!(a.name_conflicts(), [NameConflict::Merge { from: early.current(), into: ada.current() }]);

    delete(&mut a, "lovelace", 4);
    assert!(matches!(&a.name_conflicts()[..], [NameConflict::Displace(record)] if record.key == early.key));
}

#[test]
fn an_account_from_between_a_merge_and_its_rename_is_merged_too() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    let ada = commit(&mut b, create(&mut a, "ada", 1));
    let mut early = commit(&mut b, create(&mut a, "lovelace", 2));
    let renamed = rename(&mut a, "ada", "lovelace", 3);
    early.delete(4, None, None, DeletionCause::Merged { into: ada.current() });

    commit(&mut b, early);
    let second = create(&mut b, "lovelace", 5);
    commit(&mut b, renamed);
    assert_eq!(b.name_conflicts(), [NameConflict::Merge { from: second.current(), into: ada.current() }]);
}

#[test]
fn a_rename_ahead_of_the_user_database_merges_only_a_later_account() {
    for (created_us, is_merged) in [(2, false), (4, true)] {
        let [mut a, mut b]: [Table; 2] = Default::default();
        commit(&mut b, create(&mut a, "ada", 1));
        create(&mut b, "grace", created_us);

        let mut renamed = rename(&mut a, "ada", "grace", 3);
        renamed.precede_user_database();
        commit(&mut b, renamed);
        assert_eq!(matches!(&b.name_conflicts()[..], [NameConflict::Merge { .. }]), is_merged);
        assert_eq!(b.name_conflicts().len(), 1);
    }
}

#[test]
fn an_older_account_that_a_rename_did_not_know_of_is_not_merged() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    create(&mut b, "grace", 1);
    create(&mut a, "ada", 2);
    commit(&mut b, rename(&mut a, "ada", "grace", 3));
    assert!(matches!(&b.name_conflicts()[..], [NameConflict::Displace(_)]));
}

#[test]
fn a_successor_that_arrives_before_its_rename_displaces_nobody() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    commit(&mut b, create(&mut a, "ada", 1));
    rename(&mut a, "ada", "lovelace", 2);
    commit(&mut b, create(&mut a, "ada", 3));
    assert_eq!(b.name_conflicts(), []);
}

#[test]
fn two_people_who_were_given_one_name_keep_their_accounts_apart() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    let ada = create(&mut a, "ada", 1);
    create(&mut b, "grace", 1);
    rename(&mut a, "ada", "boss", 2);
    commit(&mut a, rename(&mut b, "grace", "boss", 3));
    assert!(matches!(&a.name_conflicts()[..], [NameConflict::Displace(record)] if record.key == ada.key));
}

#[test]
fn a_name_never_falls_back_to_an_account_that_has_lost_it() {
    let [mut a, mut b]: [Table; 2] = Default::default();
    let ada = create(&mut a, "ada", 2);
    delete(&mut a, "ada", 3);
    create(&mut a, "ada", 4);
    commit(&mut a, rename(&mut b, "grace", "ada", 5));
    let Some(NameConflict::Displace(displaced)) = a.name_conflicts().pop() else { panic!("no conflict") };
    commit(&mut a, displaced);

    commit(&mut a, delete(&mut Table::default(), "grace", 6));
    assert_ne!(a.named(&name("ada")).record.key, ada.key);
}

#[test]
fn a_replaced_row_no_longer_counts_as_memory() {
    let mut changed = Table::default();
    create(&mut changed, "ada", 1);
    delete(&mut changed, "ada", 2);
    create(&mut changed, "ada", 3);

    let mut fresh = Table::default();
    fresh.merge(changed.entry(&name("ada")));
    assert_eq!(changed.heap_bytes(), fresh.heap_bytes());
}

#[test]
fn many_accounts_are_listed_in_order_and_take_at_most_200_bytes_each() {
    // Just above a power of two, the vector of rows wastes the most.
    const ACCOUNTS: usize = 2053;
    let user = |number: usize| format!("ada.lovelace.{number:06}");
    let mut table = Table::default();
    for number in 0..ACCOUNTS {
        table.merge(stored(&user(number * 997 % ACCOUNTS)));
    }
    assert!(table.heap_bytes() <= 200 * ACCOUNTS, "{}", table.heap_bytes() / ACCOUNTS);

    for number in 500..1000 {
        delete(&mut table, &user(number), 1);
    }
    let listed: Vec<_> =
        table.accounts_after(name(&user(99)).as_str()).map(|entry| entry.record.key).collect();
    assert_eq!(
        listed,
        (100..500).chain(1000..ACCOUNTS).map(|number| name(&user(number))).collect::<Vec<_>>()
    );
    assert_eq!(table.in_home(format!("example.org/{}/", user(7)).as_ref()), [stored(&user(7))]);
}
