//! All histories of a few operations at two and at three sites, with every order in which the sites can hear of them.
//!
//! A history says who did what, having heard of what, in which order (`history`). For each of them, whoever has heard of
//! everything is looked at: however it came to that, the invariants must hold (`invariants`).
//!
//! Why this is every order of delivery, though one history looks only at the last step: whoever is about to hear the last thing
//! knows all the others, and they are a shorter history, which was looked at for itself. So if every last step of every history
//! comes to the same, every way does. Whole states in place of operations are merged likewise, out of every two that know
//! everything together, up to a length of their own; what is heard twice is heard in every history.
//!
//! What is left out loses nothing, and stands with its reason where it is left out: histories that are others but for the order of
//! two stamps that nobody compares (`History::is_told_elsewhere`), for the slots of the sites (`Scene::sites_are_alike`), or for the
//! names of two mailboxes (`Action::like`).
//!
//! How far each test goes is its `Reach`. `ROOST_MODEL_FURTHER=1` goes one operation further, which takes about ten times as long.
//! Beyond that histories are random, here and in `histories`.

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

/// Site, what it has heard of, and what it does.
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
