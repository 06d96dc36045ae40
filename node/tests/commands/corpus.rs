//! Runs the fuzz targets that parse files on their seed corpora and on random mutations of the seeds.

use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::killed::files;

mod targets;

/// File name prefix of the seeds that libFuzzer found by crashing a target.
const FOUND: &str = "found-";
/// Number of mutations tried for each seed.
const CHANGES: usize = 50;

#[test]
fn whatever_is_changed_in_one_file_of_a_store_it_is_read_to_its_end() {
    let mut stores = files(&fuzz("corpus/store"));
    stores.retain(|path, _| !path.file_name().unwrap().to_str().unwrap().starts_with(FOUND));
    let stores = stores.into_values().filter(|seed| seed.starts_with(b"\n--8<-- "));
    let messages: Vec<_> = stores.map(|seed| store::exercise::whole(&seed)).collect();
    assert!(
        messages.len() >= 3 && messages.iter().all(|count| *count > Some(0)),
        "they are sound: {messages:?}"
    );
    run("store");
}

#[test]
fn whatever_is_changed_in_a_file_of_our_own_it_is_read_to_its_end() {
    let frees = |seed: &Vec<u8>| store::exercise::notes::expunged(seed).unwrap() > 0;
    assert!(seeds("notes").iter().any(frees), "one is a list by which something is purged");
    ["journal", "state", "pages", "cache", "notes", "volume", "voter"].into_iter().for_each(run);
}

#[test]
fn whatever_is_changed_in_a_file_of_the_operators_it_is_read_to_its_end() {
    ["config", "users"].into_iter().for_each(run);
}

#[test]
fn every_fuzz_target_is_compiled_here_and_its_manifest_has_it_with_the_room_that_it_calls() {
    let manifest: toml::Table = std::fs::read_to_string(fuzz("Cargo.toml")).unwrap().parse().unwrap();
    let bins = manifest["bin"].as_array().unwrap();
    let sources = files(&fuzz("fuzz_targets"));
    assert_eq!([bins.len(), sources.len()], [targets::ALL.len(); 2]);
    for (name, _) in targets::ALL {
        let bin = bins.iter().find(|bin| bin["name"].as_str() == Some(name)).unwrap();
        let source = std::fs::read_to_string(fuzz(bin["path"].as_str().unwrap())).unwrap();
        let words = source.split_once("|data: &[u8]|").unwrap().1.split([' ', '(']);
        let room =
            words.filter_map(|word| word.split_once("::")).find(|(room, _)| *room != "String").unwrap().0;
        let path = manifest["dependencies"].get(room).unwrap_or_else(|| panic!("{name} calls {room}"));
        assert!(fuzz(path["path"].as_str().unwrap()).exists());
    }
}

fn fuzz(below: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../mail/codec/fuzz").join(below)
}

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let seeds = files(&fuzz("corpus").join(target));
    assert!(!seeds.is_empty(), "no corpus for {target}");
    seeds.into_values().collect()
}

fn run(target: &str) {
    let (_, exercise) = targets::ALL.iter().find(|(name, _)| *name == target).unwrap();
    let mut random = StdRng::seed_from_u64(testkit::seed(6));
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
