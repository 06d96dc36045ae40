//! Mutation tests of the model checker: each plausible bug must be caught by the invariant that it breaks.
//!
//! The first five mutants are the ones that were used to validate the replication design.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::alphabets::{EVERYTHING, MAILBOXES, MESSAGES, NAMES, NUMBERS, RIGHTS, Scene};
use super::explorer::{Explorer, Reach};
use super::judged::{HONEST, Judged, greatest_validity, merge_whole};
use crate::numbers::{Numbering, next_own};
use crate::state::{AccountState, Applied};
use crate::version::Head;
use crate::{Op, Record, UidValidity, VersionVector};

/// A mutant must be caught within this many operations.
const OPERATIONS_MAX: usize = 4;

/// Asserts that this invariant alone catches the mutant, and prints a shortest failing history.
fn is_found_by(tag: &'static str, scene: &'static Scene, mutant: Judged) {
    let broken = (1..=OPERATIONS_MAX).find_map(|operations| {
        let reach = Reach { sites: 2, operations, merged: operations };
        Explorer::new(mutant, scene, reach).only(tag).explore().err()
    });
    let broken = broken.unwrap_or_else(|| panic!("{tag} does not find it"));
    assert_eq!(broken.invariant, tag);
    println!("{broken}");
}

#[test]
fn a_home_that_counts_on_where_others_may_have_is_found() {
    // Beyond its limit, a home would have to know all UIDs that other sites have assigned. The real one
    // switches to its own blocks.
    let next_uid = |numbering, last: u32, site| match numbering {
        Numbering::Ours(_) => last.checked_add(1),
        Numbering::Home | Numbering::Instead(_) | Numbering::Heir(_) => numbering.next(last, site),
    };
    is_found_by("I3", &NUMBERS, Judged { next_uid, ..HONEST });
}

#[test]
fn a_site_that_numbers_without_regard_to_the_horizon_is_found() {
    let next_uid = |numbering, last, site| match numbering {
        Numbering::Instead(_) => next_own(last, site),
        Numbering::Ours(_) | Numbering::Home | Numbering::Heir(_) => numbering.next(last, site),
    };
    is_found_by("I3", &NUMBERS, Judged { next_uid, ..HONEST });
}

#[test]
fn a_site_that_counts_on_in_place_of_a_home_that_may_still_count_is_found() {
    let next_uid = |numbering, last: u32, site| match numbering {
        Numbering::Instead(_) | Numbering::Heir(_) => last.checked_add(1),
        Numbering::Ours(_) | Numbering::Home => numbering.next(last, site),
    };
    is_found_by("I3", &NUMBERS, Judged { next_uid, ..HONEST });
}

#[test]
fn a_merge_that_takes_what_this_site_has_removed_is_found() {
    let merge = |state: &mut AccountState, theirs: &AccountState| {
        let seen = std::mem::take(&mut state.facts.seen);
        merge_whole(state, theirs);
        state.facts.seen.join(&seen);
    };
    is_found_by("I8", &MESSAGES, Judged { merge, ..HONEST });
}

fn expunge_all(state: &mut AccountState, record: &Record, digest: u64) -> Applied {
    let mut greedy = record.clone();
    if let Op::Expunge { entries } = &mut greedy.op {
        entries.iter_mut().for_each(|(entry, observed)| *observed = state.observed_tags(*entry));
    }
    state.apply(&greedy, digest)
}

#[test]
fn an_expunge_that_removes_what_it_has_not_seen_is_found() {
    is_found_by("I7", &MESSAGES, Judged { apply: expunge_all, ..HONEST });
}

#[test]
fn random_histories_find_an_expunge_that_removes_what_it_has_not_seen() {
    let mut runner = TestRunner::deterministic();
    let found = (0..2000).any(|_| {
        let steps = super::steps().new_tree(&mut runner).unwrap().current();
        let mutant = Judged { apply: expunge_all, ..HONEST };
        Explorer::new(mutant, &EVERYTHING, super::AT_RANDOM).wander(&steps).is_err()
    });
    assert!(found, "no history shows it");
}

#[test]
fn a_deletion_that_hides_what_it_has_not_seen_is_found() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let mut greedy = record.clone();
        if let Op::MailboxDelete { context, .. } = &mut greedy.op {
            context.join(state.version());
        }
        state.apply(&greedy, digest)
    };
    is_found_by("I7", &MAILBOXES, Judged { apply, ..HONEST });
}

#[test]
fn a_version_that_claims_more_than_its_state_holds_is_found() {
    let merge = |state: &mut AccountState, theirs: &AccountState| {
        let mut boastful = theirs.clone();
        boastful.facts.seen.join(&state.facts.seen);
        merge_whole(state, &boastful);
    };
    is_found_by("I1", &MESSAGES, Judged { merge, ..HONEST });
}

#[test]
fn an_operation_that_is_applied_again_when_it_comes_again_is_found() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let seen = state.facts.seen.clone();
        if !seen.covers(record.dot) {
            return state.apply(record, digest);
        }
        state.facts.seen = VersionVector::default();
        state.facts.seen.raise(record.dot.rid(), Head { seq: record.dot.seq() - 1, chain: 0 });
        let applied = state.apply(record, digest);
        state.facts.seen = seen;
        applied
    };
    is_found_by("I2", &MESSAGES, Judged { apply, ..HONEST });
}

#[test]
fn an_operation_that_is_applied_before_its_predecessor_is_found() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let applied = state.apply(record, digest);
        if applied != Applied::Gap {
            return applied;
        }
        state.facts.seen.raise(record.dot.rid(), Head { seq: record.dot.seq() - 1, chain: 0 });
        state.apply(record, digest)
    };
    is_found_by("I9", &MESSAGES, Judged { apply, ..HONEST });
}

#[test]
fn a_message_that_is_shown_though_it_came_too_late_is_found() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let mut deaf = record.clone();
        if let Op::UidLate { tags, .. } = &mut deaf.op {
            tags.clear();
        }
        state.apply(&deaf, digest)
    };
    is_found_by("I4", &NUMBERS, Judged { apply, ..HONEST });
}

#[test]
fn a_uidvalidity_that_two_sites_can_give_is_found() {
    let new_validity = |state: &AccountState, _| {
        let last = greatest_validity(state).map_or(0, UidValidity::get);
        UidValidity::new(last + 1).unwrap()
    };
    is_found_by("I5", &NAMES, Judged { new_validity, ..HONEST });
}

#[test]
fn a_right_that_the_last_writer_grants_whatever_others_withhold_is_found() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let applied = state.apply(record, digest);
        if let Op::Acl { mailbox, identifier, rights, .. } = &record.op
            && let Some(known) = state.facts.mailboxes.get_mut(mailbox)
        {
            let all = known.acl_observed(identifier);
            if all.iter().all(|dot| *dot <= record.dot) {
                known.join_acl(identifier, rights.as_deref(), &all, record.dot);
            }
        }
        applied
    };
    is_found_by("I13", &RIGHTS, Judged { apply, ..HONEST });
}
