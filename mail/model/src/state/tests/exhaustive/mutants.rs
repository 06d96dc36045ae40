//! Mutation tests of the model checker: each plausible bug must be caught by the invariant that it breaks.
//!
//! The first five mutants are the ones that were used to validate the replication design.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::alphabets::{EVERYTHING, MAILBOXES, MESSAGES, ModelScenario, NAMES, NUMBERS, RIGHTS};
use super::explorer::{Explorer, SearchBounds};
use super::under_test::{ModelUnderTest, UNMUTATED, greatest_validity, merge_whole};
use crate::state::{AccountState, Applied};
use crate::uid_allocation::{UidAuthority, next_own};
use crate::version::Head;
use crate::{Op, Record, UidValidity, VersionVector};

/// A mutant must be caught within this many operations.
const OPERATIONS_MAX: usize = 4;

/// Asserts that this invariant alone catches the mutant, and prints a shortest failing history.
fn assert_caught_by(tag: &'static str, scene: &'static ModelScenario, mutant: ModelUnderTest) {
    let broken = (1..=OPERATIONS_MAX).find_map(|operations| {
        let reach = SearchBounds { sites: 2, operations, merged: operations };
        Explorer::new(mutant, scene, reach).only(tag).explore().err()
    });
    let broken = broken.unwrap_or_else(|| panic!("{tag} does not find it"));
    assert_eq!(broken.invariant, tag);
    println!("{broken}");
}

#[test]
fn a_home_that_ignores_its_uid_limit_is_caught() {
    // Beyond its limit, a home would have to know all UIDs that other sites have assigned. The real one
    // switches to its own blocks.
    let next_uid = |numbering, last: u32, site| match numbering {
        UidAuthority::Ours(_) => last.checked_add(1),
        UidAuthority::Home | UidAuthority::Instead(_) | UidAuthority::Heir(_) => numbering.next(last, site),
    };
    assert_caught_by("I3", &NUMBERS, ModelUnderTest { next_uid, ..UNMUTATED });
}

#[test]
fn a_site_that_ignores_the_horizon_is_caught() {
    let next_uid = |numbering, last, site| match numbering {
        UidAuthority::Instead(_) => next_own(last, site),
        UidAuthority::Ours(_) | UidAuthority::Home | UidAuthority::Heir(_) => numbering.next(last, site),
    };
    assert_caught_by("I3", &NUMBERS, ModelUnderTest { next_uid, ..UNMUTATED });
}

#[test]
fn consecutive_uids_at_a_non_home_site_are_caught() {
    let next_uid = |numbering, last: u32, site| match numbering {
        UidAuthority::Instead(_) | UidAuthority::Heir(_) => last.checked_add(1),
        UidAuthority::Ours(_) | UidAuthority::Home => numbering.next(last, site),
    };
    assert_caught_by("I3", &NUMBERS, ModelUnderTest { next_uid, ..UNMUTATED });
}

#[test]
fn a_merge_that_resurrects_removed_entries_is_caught() {
    let merge = |state: &mut AccountState, theirs: &AccountState| {
        let seen = std::mem::take(&mut state.facts.seen);
        merge_whole(state, theirs);
        state.facts.seen.join(&seen);
    };
    assert_caught_by("I8", &MESSAGES, ModelUnderTest { merge, ..UNMUTATED });
}

fn expunge_all(state: &mut AccountState, record: &Record, digest: u64) -> Applied {
    let mut greedy = record.clone();
    if let Op::Expunge { entries } = &mut greedy.op {
        entries.iter_mut().for_each(|(entry, observed)| *observed = state.observed_tags(*entry));
    }
    state.apply(&greedy, digest)
}

#[test]
fn an_expunge_of_unobserved_tags_is_caught() {
    assert_caught_by("I7", &MESSAGES, ModelUnderTest { apply: expunge_all, ..UNMUTATED });
}

#[test]
fn random_histories_catch_an_expunge_of_unobserved_tags() {
    let mut runner = TestRunner::deterministic();
    let found = (0..2000).any(|_| {
        let steps = super::steps().new_tree(&mut runner).unwrap().current();
        let mutant = ModelUnderTest { apply: expunge_all, ..UNMUTATED };
        Explorer::new(mutant, &EVERYTHING, super::AT_RANDOM).random_walk(&steps).is_err()
    });
    assert!(found, "no history shows it");
}

#[test]
fn a_deletion_that_hides_unobserved_entries_is_caught() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let mut greedy = record.clone();
        if let Op::MailboxDelete { context, .. } = &mut greedy.op {
            context.join(state.version());
        }
        state.apply(&greedy, digest)
    };
    assert_caught_by("I7", &MAILBOXES, ModelUnderTest { apply, ..UNMUTATED });
}

#[test]
fn a_version_vector_ahead_of_its_state_is_caught() {
    let merge = |state: &mut AccountState, theirs: &AccountState| {
        let mut boastful = theirs.clone();
        boastful.facts.seen.join(&state.facts.seen);
        merge_whole(state, &boastful);
    };
    assert_caught_by("I1", &MESSAGES, ModelUnderTest { merge, ..UNMUTATED });
}

#[test]
fn applying_a_duplicate_operation_is_caught() {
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
    assert_caught_by("I2", &MESSAGES, ModelUnderTest { apply, ..UNMUTATED });
}

#[test]
fn applying_an_operation_before_its_predecessor_is_caught() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let applied = state.apply(record, digest);
        if applied != Applied::Gap {
            return applied;
        }
        state.facts.seen.raise(record.dot.rid(), Head { seq: record.dot.seq() - 1, chain: 0 });
        state.apply(record, digest)
    };
    assert_caught_by("I9", &MESSAGES, ModelUnderTest { apply, ..UNMUTATED });
}

#[test]
fn showing_a_late_message_is_caught() {
    let apply = |state: &mut AccountState, record: &Record, digest| {
        let mut deaf = record.clone();
        if let Op::UidLate { tags, .. } = &mut deaf.op {
            tags.clear();
        }
        state.apply(&deaf, digest)
    };
    assert_caught_by("I4", &NUMBERS, ModelUnderTest { apply, ..UNMUTATED });
}

#[test]
fn a_uidvalidity_that_two_sites_can_assign_is_caught() {
    let new_validity = |state: &AccountState, _| {
        let last = greatest_validity(state).map_or(0, UidValidity::get);
        UidValidity::new(last + 1).unwrap()
    };
    assert_caught_by("I5", &NAMES, ModelUnderTest { new_validity, ..UNMUTATED });
}

#[test]
fn a_last_writer_wins_acl_is_caught() {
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
    assert_caught_by("I13", &RIGHTS, ModelUnderTest { apply, ..UNMUTATED });
}
