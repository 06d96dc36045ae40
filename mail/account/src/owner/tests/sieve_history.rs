//! The stored history of Sieve actions.

use super::sites::Pair;
use super::world::*;
use crate::api::Change;
use crate::api::fencing::Volume;
use crate::owner::ops::sieve_history::LIST_MAX;
use crate::snapshot::sieve_history::SieveHistoryEntry;

fn memory(list: u8, number: u8, until_s: i64) -> SieveHistoryEntry {
    let mut key = [number; 16];
    key[0] = list;
    SieveHistoryEntry { key, until_s }
}

#[test]
fn sieve_history_is_replicated_and_expires() {
    let mut pair = Pair::new(Volume::Private);
    let [long, short] = [memory(1, 0, i64::MAX), memory(2, 0, i64::MAX - 1)];
    pair.a.run(Change::RecordSieveHistory(vec![long, short]));
    pair.agree();
    for site in [&mut pair.a, &mut pair.b] {
        let snapshot = site.owner().snapshot();
        assert!(snapshot.scripts.sieve_history.contains(long.key, i64::MAX - 1));
        assert!(!snapshot.scripts.sieve_history.contains(short.key, i64::MAX - 1));
        assert_eq!(snapshot.metadata.values(None).count(), 0);
    }
}

#[test]
fn a_full_sieve_history_drops_its_oldest_entry() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let last = u8::try_from(LIST_MAX).unwrap();
    for number in 0..=last {
        world.run(&mut owner, Change::RecordSieveHistory(vec![memory(3, number, i64::MAX)]));
    }
    // The history survives a restart.
    drop(owner);
    let snapshot = world.open().snapshot();
    let holds = |number| snapshot.scripts.sieve_history.contains(memory(3, number, 0).key, 0);
    assert!(!holds(0) && holds(1) && holds(last));
}
