//! Two sites under an operator who takes `ROOST_OPERATOR_STEPS` random actions. `ROOST_OPERATOR_ACTIONS` restricts
//! them, so that a recorded seed keeps its history when actions are added.

use jepsen::operator::{self, Options};
use jepsen::server::Kind;

fn options(seed: u64, steps: u64) -> Options {
    let actions = std::env::var("ROOST_OPERATOR_ACTIONS").unwrap_or_default();
    let actions = actions.split_terminator(',').map(str::to_owned).collect();
    Options {
        seed: Some(testkit::seed(seed)),
        steps,
        runs: 1,
        actions,
        disaster: false,
        machines: false,
        keep: false,
    }
}

fn run(options: &Options) -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return Ok(());
    }
    operator::run(options)
}

#[test]
fn an_operator_who_follows_the_manual_neither_loses_nor_exposes_mail() -> anyhow::Result<()> {
    run(&options(58_315, testkit::size("ROOST_OPERATOR_STEPS", 20, 40)))
}

#[test]
fn two_destroyed_sites_return_with_their_uids_from_a_backup_in_s3() -> anyhow::Result<()> {
    if testkit::storage::minio_program().is_none() {
        return Ok(());
    }
    run(&Options { disaster: true, ..options(1, testkit::size("ROOST_OPERATOR_STEPS", 6, 20)) })
}

#[test]
fn a_site_that_is_well_outlives_any_member_whatever_the_operator_has_changed() -> anyhow::Result<()> {
    run(&Options { machines: true, ..options(3, testkit::size("ROOST_OPERATOR_STEPS", 3, 12)) })
}
