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
//! - the order of two stamps that are never compared (`History::is_told_elsewhere`),
//! - the slots of the sites (`Scene::sites_are_alike`), or
//! - the names of two mailboxes (`Action::like`).
//!
//! Each test's `Reach` sets its depth. `ROOST_MODEL_FURTHER=1` adds one operation, which takes about ten
//! times as long. Longer histories are sampled at random, here and in `histories`.

mod alphabets;
mod clients;
mod explorer;
mod history;
mod judged;
mod mutants;

use proptest::collection::vec;
use proptest::prelude::*;

pub(super) use explorer::{Case, memory};
pub(super) use history::{Issued, Named};

use alphabets::{EVERYTHING, MAILBOXES, MESSAGES, NAMES, NUMBERS, PLACES, RIGHTS, Scene};
use explorer::{Explorer, Reach};

fn hold(scene: &'static Scene, reach: Reach) {
    let further = std::env::var("ROOST_MODEL_FURTHER").map_or(0, |further| further.parse().unwrap());
    let reach = Reach { operations: reach.operations + further, ..reach };
    let mut explorer = Explorer::new(judged::HONEST, scene, reach);
    if let Err(broken) = explorer.explore() {
        panic!("{broken}");
    }
    println!("{}: {} histories of {reach:?}", scene.name, explorer.explored);
}

#[test]
fn two_sites_agree_where_a_message_is_whatever_six_moves_and_removals_they_make() {
    hold(&PLACES, Reach { sites: 2, operations: 6, merged: 5 });
}

#[test]
#[ignore = "soak: explores millions of histories"]
fn three_sites_agree_where_a_message_is_whatever_six_moves_and_removals_they_make() {
    hold(&PLACES, Reach { sites: 3, operations: 6, merged: 4 });
}

#[test]
fn invariants_hold_while_a_message_is_moved_flagged_and_removed() {
    hold(&MESSAGES, Reach { sites: 2, operations: 4, merged: 4 });
    hold(&MESSAGES, Reach { sites: 3, operations: 4, merged: 3 });
}

#[test]
fn invariants_hold_while_two_sites_delete_rename_and_bring_back_a_mailbox() {
    hold(&MAILBOXES, Reach { sites: 2, operations: 6, merged: 3 });
}

#[test]
fn invariants_hold_while_three_sites_delete_rename_and_bring_back_a_mailbox() {
    hold(&MAILBOXES, Reach { sites: 3, operations: 4, merged: 3 });
}

#[test]
fn invariants_hold_while_mailboxes_take_each_others_names() {
    hold(&NAMES, Reach { sites: 2, operations: 5, merged: 3 });
    hold(&NAMES, Reach { sites: 3, operations: 3, merged: 3 });
}

#[test]
fn invariants_hold_while_sites_that_see_nobody_number_messages() {
    hold(&NUMBERS, Reach { sites: 2, operations: 4, merged: 3 });
    hold(&NUMBERS, Reach { sites: 3, operations: 3, merged: 2 });
}

#[test]
fn nobody_gets_a_right_that_somebody_withheld() {
    hold(&RIGHTS, Reach { sites: 2, operations: 4, merged: 4 });
    hold(&RIGHTS, Reach { sites: 3, operations: 3, merged: 3 });
}

#[test]
fn invariants_hold_after_any_three_operations_of_any_kind() {
    hold(&EVERYTHING, Reach { sites: 2, operations: 3, merged: 2 });
    hold(&EVERYTHING, Reach { sites: 3, operations: 2, merged: 2 });
}

/// Random steps. Each selects a site, the operations that it has seen, and an action.
fn steps() -> impl Strategy<Value = Vec<(u8, u8, u8)>> {
    vec(any::<(u8, u8, u8)>(), 4..11)
}

const AT_RANDOM: Reach = Reach { sites: 3, operations: 0, merged: 0 };

fn hold_at_random(scene: &'static Scene, steps: &[(u8, u8, u8)]) -> Result<(), TestCaseError> {
    let mut explorer = Explorer::new(judged::HONEST, scene, AT_RANDOM);
    explorer.wander(steps).map_err(|broken| TestCaseError::fail(broken.to_string()))
}

proptest! {
    #[test]
    fn invariants_hold_at_three_sites_whatever_they_do(steps in steps()) {
        hold_at_random(&EVERYTHING, &steps)?;
    }

    #[test]
    fn invariants_hold_at_three_sites_however_they_number_messages(steps in steps()) {
        hold_at_random(&NUMBERS, &steps)?;
    }
}
