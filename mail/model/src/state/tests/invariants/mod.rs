//! The replication invariants, one per file. Each must hold at a site that has received every operation of a
//! history.
//!
//! The table lists the tests of each invariant, in this module and at higher levels:
//!
//! | invariant | here | elsewhere |
//! |---|---|---|
//! | I1 acknowledged mail is not lost | `acknowledged_stays` | `account`: `tests::sites`; `cluster-tests`: `acked_is_visible`; `jepsen`: `set` |
//! | I2 no message is shown twice | `shown_once` | `cluster-tests`: `nothing_twice`; `jepsen`: `set` |
//! | I3 a UID identifies one message | `uid_names_one` | `account`: `tests::sites`; `cluster-tests`: `uid_names_one`; `jepsen`: `uid` |
//! | I4 UIDs ascend | `uids_ascend` | `account`: `tests::sites`; `cluster-tests`: `uidnext_never_falls` |
//! | I5 a name and UIDVALIDITY identify one mailbox | `unique_uidvalidity` | `cluster-tests`: `uidvalidity_never_falls` |
//! | I6 mod-sequences increase, and clients that switch sites miss nothing | | `account`: `tests::sites::hopping`, `tests::roaming`; `cluster-tests`: `modseq_rises` |
//! | I7 equal operation sets give equal states | `convergence` | `model`: `histories`, `pairs`; `account`: `tests::sites` |
//! | I8 expunged mail stays expunged | `gone_stays_gone` | `account`: `tests::sites`; `cluster-tests`: `nothing_from_nowhere` |
//! | I9 dots have no gaps | `dots_without_gaps` | `model`: `version` |
//! | I10 replication lag is bounded | | `node`: `lag`; measured by `bench compare-sites` |
//! | I11 a failing account does not delay others | | `node`: `modes`, `policy` |
//! | I12 a peer's changes are applied only if policy allows | | `node`: `sites::policy`, `modes`, `policy` |
//! | I13 least privilege | `least_privilege` | |
//!
//! For each check here, `exhaustive::mutants` has a seeded bug that the check catches on its own.
//! [`ELSEWHERE`] names the tests of the invariants that cannot be checked on an account's state alone.

mod acknowledged_stays;
mod convergence;
mod dots_without_gaps;
mod gone_stays_gone;
mod least_privilege;
mod shown_once;
mod uid_names_one;
mod uids_ascend;
mod unique_uidvalidity;

use super::exhaustive::Case;

pub(super) struct Invariant {
    pub(super) tag: &'static str,
    pub(super) check: fn(&mut Case<'_>) -> Result<(), String>,
}

pub(super) static OF_STATES: [Invariant; 9] = [
    Invariant { tag: "I1", check: acknowledged_stays::check },
    Invariant { tag: "I2", check: shown_once::check },
    Invariant { tag: "I3", check: uid_names_one::check },
    Invariant { tag: "I4", check: uids_ascend::check },
    Invariant { tag: "I5", check: unique_uidvalidity::check },
    Invariant { tag: "I7", check: convergence::check },
    Invariant { tag: "I8", check: gone_stays_gone::check },
    Invariant { tag: "I9", check: dots_without_gaps::check },
    Invariant { tag: "I13", check: least_privilege::check },
];

/// The tag, test name and source file for each invariant that is tested outside this crate. I6 concerns the
/// mod-sequences that a site assigns to incoming changes. I10 to I12 concern timing, other accounts and peer
/// policy.
static ELSEWHERE: [(&str, &str, &str); 9] = [
    ("I6", "check", include_str!("../../../../../../cluster-tests/src/invariants/modseq_rises.rs")),
    (
        "I6",
        "a_roaming_client_matches_each_site_despite_conflicting_changes",
        include_str!("../../../../../account/src/owner/tests/sites/hopping.rs"),
    ),
    (
        "I10",
        "the_other_site_is_less_than_a_second_behind_and_has_everything_soon_after_a_cut",
        include_str!("../../../../../../node/tests/commands/sites/lag.rs"),
    ),
    (
        "I11",
        "an_account_that_one_site_cannot_open_holds_up_no_other",
        include_str!("../../../../../../node/tests/commands/sites/modes.rs"),
    ),
    (
        "I11",
        "a_message_that_takes_long_on_a_narrow_link_holds_up_no_other",
        include_str!("../../../../../../node/tests/commands/sites/policy.rs"),
    ),
    (
        "I12",
        "a_policy_limits_users_direction_and_roles",
        include_str!("../../../../../../replication/src/peer/policy.rs"),
    ),
    (
        "I12",
        "nothing_is_taken_from_a_site_that_is_not_configured",
        include_str!("../../../../../../node/tests/commands/sites/modes.rs"),
    ),
    (
        "I12",
        "a_site_that_only_gets_mail_changes_nothing_where_it_comes_from",
        include_str!("../../../../../../node/tests/commands/sites/policy.rs"),
    ),
    (
        "I12",
        "what_a_third_site_did_is_taken_only_from_who_may_pass_it_on",
        include_str!("../../../../../../node/tests/commands/sites/policy.rs"),
    ),
];

#[test]
fn every_invariant_has_a_test() {
    for (tag, test, file) in &ELSEWHERE {
        assert!(file.contains(&format!("fn {test}(")), "{tag}: there is no {test} any more");
    }
    let judged = OF_STATES.iter().map(|invariant| invariant.tag).chain(ELSEWHERE.iter().map(|one| one.0));
    let judged: Vec<_> = judged.collect();
    for number in 1..=13 {
        assert!(judged.contains(&format!("I{number}").as_str()), "nobody judges I{number}");
    }
}
