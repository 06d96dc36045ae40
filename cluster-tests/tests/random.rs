//! Random histories, one per seed. Each must satisfy J1 to J8 and I1 to I6.
//!
//! The soak runs 1,000 histories on a private volume, 1,000 on a shared one and 200 on one that loses
//! synced data. The merge check runs a small share of them, and the seeds in `seeds.txt`. For a million
//! histories, use a release build:
//!
//! ```text
//! cargo run -p cluster-tests --release -- --mode shared --seed N --schedules 1000000
//! ```

use account::api::fencing::Volume;
use cluster_tests::{SimPlan, many};

/// The number of histories of each kind.
fn schedules() -> u64 {
    testkit::size("ROOST_SCHEDULES", 150, 1_000)
}

fn assert_all_pass(plan: SimPlan, schedules: u64) {
    for seed in testkit::seeds(schedules) {
        if let Err(found) = many::run_seed(seed, plan) {
            panic!("{}", found.report);
        }
    }
}

fn assert_repeats(plan: SimPlan, seed: u64) {
    let play = || many::run_seed(seed, plan).map_or_else(|found| found.report, |played| played.history);
    let first = play();
    let second = play();
    if first != second {
        let differ = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        panic!("seed {seed} on a {} volume has two histories: {differ:?}", plan.mode());
    }
}

#[test]
fn an_account_on_a_private_volume_survives_random_faults() {
    assert_all_pass(SimPlan::new(Volume::Private), schedules());
}

#[test]
fn an_account_on_a_shared_volume_survives_random_faults() {
    assert_all_pass(SimPlan::new(Volume::Shared), schedules());
}

/// On a server that loses synced data, the account either has every change or goes offline and reports the
/// loss.
#[test]
fn data_loss_by_the_file_server_is_never_silent() {
    let plan = SimPlan { loses: true, ..SimPlan::new(Volume::Shared) };
    assert_all_pass(plan, schedules().div_ceil(5));
    let is_offline = |seed: u64| {
        many::run_seed(seed, plan).is_ok_and(|played| played.history.contains("offline (durability)"))
    };
    assert!((0..200).any(is_offline), "no history lost anything");
}

/// Each line of `seeds.txt` has `mode lease seed`, followed by the bug that the seed found.
#[test]
fn regression_seeds_pass() {
    let mut played = 0;
    for line in include_str!("seeds.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let plan = words.next().and_then(SimPlan::named);
        let lease = words.next().and_then(|lease| lease.strip_suffix('s')?.parse().ok());
        let plan = plan.and_then(|plan| plan.with_lease(lease?));
        let seed = words.next().and_then(|seed| seed.parse().ok());
        let (Some(plan), Some(seed)) = (plan, seed) else { panic!("seeds.txt: {line}") };
        if let Err(found) = many::run_seed(seed, plan) {
            panic!("{}", found.report);
        }
        assert_repeats(plan, seed);
        played += 1;
    }
    assert!(played > 0, "seeds.txt has seeds");
}

#[test]
fn the_same_seed_produces_an_identical_history() {
    for volume in [Volume::Private, Volume::Shared] {
        for seed in testkit::seeds(testkit::size("ROOST_REPLAYED_SCHEDULES", 15, 60)) {
            assert_repeats(SimPlan::new(volume), seed);
        }
    }
}
