//! Tests the checkers: each deliberate bug must be detected within a limited number of histories.

use account::api::fencing::Volume;
use cluster_tests::many::{self, FailedHistory};
use cluster_tests::{Mutant, SimPlan};

/// A bug must be detected within this many histories.
const SCHEDULES: u64 = 1_500;

/// Finds a history that fails with the bug and passes without it.
fn assert_detected(volume: Volume, mutant: Mutant) -> FailedHistory {
    first_failure(SimPlan { mutant: Some(mutant), ..SimPlan::new(volume) })
}

/// Asserts that the checkers of one invariant alone detect the bug on a shared volume.
fn assert_detected_by(invariant: &'static str, mutant: Mutant) {
    let found = first_failure(SimPlan {
        mutant: Some(mutant),
        only: Some(invariant),
        ..SimPlan::new(Volume::Shared)
    });
    assert!(found.what.contains(invariant), "{}", found.what);
}

fn first_failure(sick: SimPlan) -> FailedHistory {
    let sound = SimPlan::new(sick.volume);
    let found = |seed| many::run_seed(seed, sick).err().filter(|_| many::run_seed(seed, sound).is_ok());
    let found = (0..SCHEDULES).find_map(found);
    let found = found.unwrap_or_else(|| panic!("{sick:?} is not found"));
    println!("{:?}, judged by {}: history {} finds it", sick.mutant, sick.only.unwrap_or("all"), found.seed);
    found
}

#[test]
fn acknowledging_before_the_sync_is_found_and_the_failure_says_how_to_replay_it() {
    let found = assert_detected(Volume::Private, Mutant::SegmentsNotSynced);
    let seed = found.seed;
    let replay = format!("cargo run -p cluster-tests --release -- --seed {seed} --mode private");
    assert!(found.report.contains(&replay), "{}", found.report);
    assert_detected(Volume::Shared, Mutant::SegmentsNotSynced);
}

#[test]
fn unsynced_directories_are_found() {
    assert_detected(Volume::Private, Mutant::DirectoriesNotSynced);
}

#[test]
fn message_bytes_that_are_not_synced_are_found() {
    assert_detected(Volume::Private, Mutant::BodiesNotSynced);
}

#[test]
fn j1_finds_a_witness_accepted_under_a_stale_epoch() {
    assert_detected_by("J1", Mutant::StaleEpochAccepted);
}

#[test]
fn j2_finds_acknowledging_before_the_witness() {
    assert_detected_by("J2", Mutant::AcknowledgedBeforeWitness);
}

#[test]
fn j3_finds_uids_that_are_used_again() {
    assert_detected_by("J3", Mutant::OldWitnessRead);
}

#[test]
fn j4_finds_a_fenced_owner_whose_changes_are_accepted() {
    assert_detected_by("J4", Mutant::StaleEpochAccepted);
}

#[test]
fn j5_finds_a_takeover_from_a_stale_witness() {
    assert_detected_by("J5", Mutant::OldWitnessRead);
}

#[test]
fn j6_finds_a_read_after_the_lease_and_a_read_after_a_hand_over() {
    assert_detected_by("J6", Mutant::LeaseIgnored);
    assert_detected_by("J6", Mutant::ReadsWhileHandingOver);
}

#[test]
fn j7_finds_a_hand_over_that_never_ends() {
    assert_detected_by("J7", Mutant::HandOverNeverEnds);
}

#[test]
fn j8_finds_unlinking_before_the_witness() {
    assert_detected_by("J8", Mutant::UnlinkedBeforeWitness);
}

#[test]
fn a_delivery_whose_key_is_ignored_is_found() {
    let found = assert_detected(Volume::Private, Mutant::KeyDropped);
    assert!(found.what.contains("nothing_twice"), "{}", found.what);
}
