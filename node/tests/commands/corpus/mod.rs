//! Runs the fuzz targets  on their seed corpora and on random mutations of the seeds.

use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::migration::killed::files;

mod targets;

/// File name prefix of the seeds that libFuzzer found by crashing a target.
const REGRESSION_PREFIX: &str = "found-";
/// Number of mutations tried for each seed.
const MUTATIONS: usize = 50;

#[test]
fn mutated_store_files_cause_no_panic() {
    let mut stores = files(&fuzz_path("corpus/store"));
    stores.retain(|path, _| !path.file_name().unwrap().to_str().unwrap().starts_with(REGRESSION_PREFIX));
    let stores = stores.into_values().filter(|seed| seed.starts_with(b"\n--8<-- "));
    let messages: Vec<_> = stores.map(|seed| store::fuzz::whole(&seed)).collect();
    assert!(
        messages.len() >= 3 && messages.iter().all(|count| *count > Some(0)),
        "they are sound: {messages:?}"
    );
    run("store");
}

#[test]
fn mutated_roost_state_files_cause_no_panic() {
    let frees = |seed: &Vec<u8>| store::fuzz::notes::expunged(seed).unwrap() > 0;
    assert!(seeds("notes").iter().any(frees), "one is a list by which something is purged");
    ["journal", "state", "pages", "cache", "notes", "volume", "voter", "backup"].into_iter().for_each(run);
}

#[test]
fn mutated_network_input_causes_no_panic() {
    ["mta_auth", "sasl", "imap_client", "connection", "submission"].into_iter().for_each(run);
}

#[test]
fn mutated_requests_are_executed_within_their_budget() {
    ["jmap", "imap_search"].into_iter().for_each(run);
}

#[test]
fn mutated_config_and_passwd_files_cause_no_panic() {
    ["config", "users"].into_iter().for_each(run);
}

#[test]
fn every_fuzz_target_is_compiled_here_and_is_in_the_manifest_with_its_dependency() {
    let manifest: toml::Table = std::fs::read_to_string(fuzz_path("Cargo.toml")).unwrap().parse().unwrap();
    let bins = manifest["bin"].as_array().unwrap();
    let sources = files(&fuzz_path("fuzz_targets"));
    assert_eq!([bins.len(), sources.len()], [targets::ALL.len(); 2]);
    for (name, _) in targets::ALL {
        let bin = bins.iter().find(|bin| bin["name"].as_str() == Some(name)).unwrap();
        let source = std::fs::read_to_string(fuzz_path(bin["path"].as_str().unwrap())).unwrap();
        let words = source.split_once("|data: &[u8]|").unwrap().1.split([' ', '(']);
        let room =
            words.filter_map(|word| word.split_once("::")).find(|(room, _)| *room != "String").unwrap().0;
        let path = manifest["dependencies"].get(room).unwrap_or_else(|| panic!("{name} calls {room}"));
        assert!(fuzz_path(path["path"].as_str().unwrap()).exists());
    }
}

fn fuzz_path(below: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz").join(below)
}

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let seeds = files(&fuzz_path("corpus").join(target));
    assert!(!seeds.is_empty(), "no corpus for {target}");
    seeds.into_values().collect()
}

fn run(target: &str) {
    let (_, exercise) = targets::ALL.iter().find(|(name, _)| *name == target).unwrap();
    let mut random = StdRng::seed_from_u64(testkit::seed(6));
    for seed in seeds(target) {
        exercise(&seed);
        for _ in 0..MUTATIONS {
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
