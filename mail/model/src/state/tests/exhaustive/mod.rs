//! Model checking: all histories of a few operations at two and three sites, under every delivery order.
//!
//! A history lists the operations in order, each with its site and the operations which that site had seen
//! (`history`). For each history, the invariants (`invariants`) must hold at a site that has received
//! everything, whatever the order.
//!
//! Each history only varies the last delivery, which covers every order by induction. Before its last
//! delivery a site has all other operations, and those form a shorter history that was checked separately.
//! State merges are checked in the same way, up to a separate length, for every pair of states that together
//! contain all operations. Duplicate delivery is checked in every history.
//!
//! Symmetric histories are skipped without loss of coverage. They differ from another history only in:
//! - the order of two stamps that are never compared (`History::is_order_symmetric`),
//! - the slots of the sites (`ModelScenario::sites_are_alike`), or
//! - the names of two mailboxes (`Action::like`).
//!
//! Each test's `SearchBounds` sets its depth. `ROOST_MODEL_FURTHER=1` adds one operation, which takes about ten
//! times as long. Longer histories are sampled at random, here and in `histories`.

mod alphabets;
mod clients;
mod explorer;
mod history;
mod mutants;
mod under_test;

use proptest::collection::vec;
use proptest::prelude::*;

pub(super) use explorer::{Case, full_digest};
pub(super) use history::{IssuedOp, ObservedMailbox};

use alphabets::{EVERYTHING, MAILBOXES, MESSAGES, ModelScenario, NAMES, NUMBERS, PLACES, RIGHTS};
use explorer::{Explorer, SearchBounds};

fn check_exhaustively(scene: &'static ModelScenario, reach: SearchBounds) {
    let further = std::env::var("ROOST_MODEL_FURTHER").map_or(0, |further| further.parse().unwrap());
    let reach = SearchBounds { operations: reach.operations + further, ..reach };
    let mut explorer = Explorer::new(under_test::UNMUTATED, scene, reach);
    if let Err(broken) = explorer.explore() {
        panic!("{broken}");
    }
    println!("{}: {} histories of {reach:?}", scene.name, explorer.explored);
}

#[test]
fn two_sites_converge_after_any_six_moves_and_removals() {
    check_exhaustively(&PLACES, SearchBounds { sites: 2, operations: 6, merged: 5 });
}

#[test]
#[ignore = "qualify: explores millions of histories"]
fn three_sites_converge_after_any_six_moves_and_removals() {
    check_exhaustively(&PLACES, SearchBounds { sites: 3, operations: 6, merged: 4 });
}

#[test]
fn invariants_hold_while_a_message_is_moved_flagged_and_removed() {
    check_exhaustively(&MESSAGES, SearchBounds { sites: 2, operations: 4, merged: 4 });
    check_exhaustively(&MESSAGES, SearchBounds { sites: 3, operations: 4, merged: 3 });
}

#[test]
fn invariants_hold_while_two_sites_delete_rename_and_undelete_a_mailbox() {
    check_exhaustively(&MAILBOXES, SearchBounds { sites: 2, operations: 6, merged: 3 });
}

#[test]
fn invariants_hold_while_three_sites_delete_rename_and_undelete_a_mailbox() {
    check_exhaustively(&MAILBOXES, SearchBounds { sites: 3, operations: 4, merged: 3 });
}

#[test]
fn invariants_hold_while_mailboxes_take_each_others_names() {
    check_exhaustively(&NAMES, SearchBounds { sites: 2, operations: 5, merged: 3 });
    check_exhaustively(&NAMES, SearchBounds { sites: 3, operations: 3, merged: 3 });
}

#[test]
fn invariants_hold_while_partitioned_sites_assign_uids() {
    check_exhaustively(&NUMBERS, SearchBounds { sites: 2, operations: 4, merged: 3 });
    check_exhaustively(&NUMBERS, SearchBounds { sites: 3, operations: 3, merged: 2 });
}

#[test]
fn concurrent_acl_writes_never_grant_a_withheld_right() {
    check_exhaustively(&RIGHTS, SearchBounds { sites: 2, operations: 4, merged: 4 });
    check_exhaustively(&RIGHTS, SearchBounds { sites: 3, operations: 3, merged: 3 });
}

#[test]
fn invariants_hold_after_any_three_operations_of_any_kind() {
    check_exhaustively(&EVERYTHING, SearchBounds { sites: 2, operations: 3, merged: 2 });
    check_exhaustively(&EVERYTHING, SearchBounds { sites: 3, operations: 2, merged: 2 });
}

/// Random steps. Each selects a site, the operations that it has seen, and an action.
fn steps() -> impl Strategy<Value = Vec<(u8, u8, u8)>> {
    vec(any::<(u8, u8, u8)>(), 4..11)
}

const AT_RANDOM: SearchBounds = SearchBounds { sites: 3, operations: 0, merged: 0 };

fn check_random_history(scene: &'static ModelScenario, steps: &[(u8, u8, u8)]) -> Result<(), TestCaseError> {
    let mut explorer = Explorer::new(under_test::UNMUTATED, scene, AT_RANDOM);
    explorer.random_walk(steps).map_err(|broken| TestCaseError::fail(broken.to_string()))
}

proptest! {
    #[test]
    fn invariants_hold_in_random_three_site_histories(steps in steps()) {
        check_random_history(&EVERYTHING, &steps)?;
    }

    #[test]
    fn invariants_hold_in_random_three_site_uid_histories(steps in steps()) {
        check_random_history(&NUMBERS, &steps)?;
    }
}
