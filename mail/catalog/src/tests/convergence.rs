//! Three sites with unrelated clocks change the same names, and get each other's records in any order.

use proptest::prelude::*;
use proptest::sample::Index;

use super::{commit, create, delete, name, rename};
use crate::{AccountRecord, DeletionCause, NameConflict, Table};

const USERS: [&str; 4] = ["ada", "grace", "lovelace", "hopper"];

#[derive(Clone, Debug)]
enum Action {
    Create(&'static str),
    Delete(&'static str),
    Rename(&'static str, &'static str),
    Receive(Index),
    ResolveConflicts,
    Reset,
}

fn action() -> impl Strategy<Value = Action> {
    let user = || prop::sample::select(&USERS[..]);
    prop_oneof![
        6 => user().prop_map(Action::Create),
        3 => user().prop_map(Action::Delete),
        5 => (user(), user()).prop_map(|(from, to)| Action::Rename(from, to)),
        10 => any::<Index>().prop_map(Action::Receive),
        2 => Just(Action::ResolveConflicts),
        1 => Just(Action::Reset),
    ]
}

fn resolve_conflicts(site: &mut Table, now_us: u64, sent: &mut Vec<AccountRecord>) {
    for conflict in site.name_conflicts() {
        let record = match conflict {
            NameConflict::Displace(record) => record,
            NameConflict::Merge { from, into } => {
                let mut record = site.entry(&from.key).record;
                record.delete(now_us, None, None, DeletionCause::Merged { into });
                record
            }
        };
        sent.push(commit(site, record));
    }
}

fn act(site: &mut Table, action: Action, now_us: u64, sent: &mut Vec<AccountRecord>) {
    match action {
        Action::Create(user) => sent.push(create(site, user, now_us)),
        Action::Delete(user) => {
            sent.push(delete(site, user, now_us));
            assert!(!site.named(&name(user)).record.exists(), "a deletion frees the name");
        }
        Action::Rename(from, to) if from == to || site.named(&name(to)).record.exists() => {}
        Action::Rename(from, to) => {
            let record = rename(site, from, to, now_us);
            assert_eq!(site.named(&name(to)).record.key, record.key, "whatever the clock says");
            assert_ne!(site.named(&name(from)).record.key, record.key, "a rename frees the name");
            sent.push(record);
        }
        Action::Receive(_) if sent.is_empty() => {}
        Action::Receive(index) => drop(commit(site, index.get(sent).clone())),
        Action::ResolveConflicts => resolve_conflicts(site, now_us, sent),
        Action::Reset => *site = Table::default(),
    }
}

fn records(site: &Table) -> Vec<AccountRecord> {
    (0..=u8::MAX).flat_map(|shard| site.shard(shard)).map(|entry| entry.record).collect()
}

proptest! {
    #[test]
    fn three_sites_converge_in_any_order_of_arrival(
        steps in prop::collection::vec((0..3usize, action(), 2..50u64), 1..50),
        order in prop::collection::vec(any::<Index>(), 61),
    ) {
        let mut sites: [Table; 3] = Default::default();
        let mut sent = Vec::new();
        for (site, action, now_us) in steps {
            act(&mut sites[site], action, now_us, &mut sent);
        }

        let mut order = order.iter().cycle();
        for _ in 0..3 {
            let round = std::mem::take(&mut sent);
            for (now_us, site) in (60..).zip(&mut sites) {
                let mut arriving = round.clone();
                while !arriving.is_empty() {
                    commit(site, arriving.swap_remove(order.next().unwrap().index(arriving.len())));
                }
                resolve_conflicts(site, now_us, &mut sent);
            }
        }
        prop_assert_eq!(sent, [], "resolving conflicts must end");

        for site in &sites {
            prop_assert_eq!(records(site), records(&sites[0]));
            prop_assert_eq!(site.digests(), sites[0].digests());
            for user in USERS.map(name) {
                let record = site.named(&user).record;
                prop_assert_eq!(&record, &sites[0].named(&user).record);
                prop_assert_eq!(record.name(), &user, "a name leads to no account that has another name");
            }
            for entry in site.accounts_after("") {
                prop_assert_eq!(&site.named(entry.user()), &entry, "each account is reached by its name");
            }
        }
    }
}
