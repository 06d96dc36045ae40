//! The seeds of the fuzz targets that read files, and random changes of them, through the same functions.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::killed::files;

/// Tried of each seed.
const CHANGES: usize = 50;

#[test]
fn whatever_is_changed_in_one_file_of_a_store_it_is_read_to_its_end() {
    let stores = seeds("store").into_iter().filter(|seed| seed.starts_with(b"\n--8<-- "));
    let messages: Vec<_> = stores.map(|seed| store::exercise::whole(&seed)).collect();
    assert!(
        messages.len() >= 3 && messages.iter().all(|count| *count > Some(0)),
        "they are sound: {messages:?}"
    );
    run("store", store::exercise::store);
}

#[test]
fn whatever_is_changed_in_a_file_of_our_own_it_is_read_to_its_end() {
    run("journal", journal::exercise::journal);
    run("state", account::exercise::state);
    run("cache", account::field_cache::exercise::cache);
    run("volume", |data| drop(roost::volume::parse(data, "/mail".as_ref(), "a")));
}

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let seeds = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../mail/codec/fuzz/corpus").join(target));
    assert!(!seeds.is_empty(), "no corpus for {target}");
    seeds.into_values().collect()
}

fn run(target: &str, exercise: fn(&[u8])) {
    // A constant, so that a failure comes back with the same command.
    let mut random = StdRng::seed_from_u64(6);
    for seed in seeds(target) {
        exercise(&seed);
        for _ in 0..CHANGES {
            let mut data = seed.clone();
            for _ in 0..random.random_range(1..4) {
                data[random.random_range(0..seed.len())] = random.random();
            }
            if random.random_ratio(1, 8) {
                data.truncate(random.random_range(0..seed.len()));
            }
            exercise(&data);
        }
    }
}
