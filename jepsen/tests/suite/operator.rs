//! Two sites under an operator who takes `ROOST_OPERATOR_STEPS` random actions. `ROOST_OPERATOR_ACTIONS` restricts
//! them, so that a recorded seed keeps its history when actions are added.

use jepsen::operator::{self, Options};
use jepsen::server::Kind;

use crate::hosts;

fn options(seed: u64, steps: u64) -> Options {
    let actions = std::env::var("ROOST_OPERATOR_ACTIONS").unwrap_or_default();
    let actions = actions.split_terminator(',').map(str::to_owned).collect();
    Options {
        seed: Some(testkit::seed(seed)),
        steps,
        runs: 1,
        actions,
        disaster: false,
        volumes: false,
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
fn each_command_has_an_action_or_a_reason() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return Ok(());
    }

    let unlisted = operator::unlisted_commands()?;
    assert!(unlisted.is_empty(), "give {unlisted:?} a row in jepsen/src/operator/commands.rs");
    Ok(())
}

#[test]
#[ignore = "soak: it repeats the first run, and ends in a disaster"]
fn two_destroyed_sites_return_with_their_uids_from_a_backup_in_s3() -> anyhow::Result<()> {
    if testkit::storage::minio_program().is_none() {
        return Ok(());
    }
    run(&Options { disaster: true, ..options(1, testkit::size("ROOST_OPERATOR_STEPS", 6, 20)) })
}

#[test]
#[ignore = "soak: it restarts members all the time"]
fn a_site_that_is_well_outlives_any_member_whatever_the_operator_has_changed() -> anyhow::Result<()> {
    run(&Options { machines: true, ..options(3, testkit::size("ROOST_OPERATOR_STEPS", 3, 12)) })
}

/// Takes only these actions. The seed is fixed, because they need its configuration.
fn run_actions(seed: u64, steps: u64, actions: &str) -> anyhow::Result<()> {
    let actions = actions.split(',').map(str::to_owned).collect();
    run(&Options { seed: Some(seed), actions, ..options(seed, steps) })
}

fn has_dovecot() -> bool {
    Kind::Dovecot.missing().inspect(|why| testkit::skip(why)).is_none()
}

#[test]
#[ignore = "qualify: each step waits for two audits"]
fn a_store_around_the_home_outlives_its_former_domain() -> anyhow::Result<()> {
    run_actions(163, 6, "rename-domain,hold,delete-former,remove-directories")
}

#[test]
#[ignore = "qualify: each step waits for an audit"]
fn an_account_is_still_replicated_after_a_rename_out_of_the_pattern() -> anyhow::Result<()> {
    run_actions(65, 3, "rename-domain,audit")
}

#[test]
#[ignore = "qualify: a refusal takes until the cut is noticed"]
fn an_account_keeps_semi_require_after_a_rename_out_of_the_pattern() -> anyhow::Result<()> {
    run_actions(35, 2, "rename-domain,cut")
}

#[test]
#[ignore = "qualify: it restarts a cluster twice"]
fn a_cluster_whose_state_is_reverted_keeps_its_mail_and_uids() -> anyhow::Result<()> {
    run_actions(22, 1, "revert-state")
}

#[test]
#[ignore = "soak: it restarts a site, and waits for two audits"]
fn a_rebuild_ignores_old_copies_of_homes() -> anyhow::Result<()> {
    run_actions(55, 1, "rebuild")
}

#[test]
#[ignore = "soak: it restarts nodes all the time"]
fn a_command_that_is_interrupted_at_any_file_call_can_be_repeated() -> anyhow::Result<()> {
    let actions = "add,recreate,rename,delete,undelete,merge,rename-domain,delete-domain,hold,release,convert,altmove,\
                   purge,edit-mailbox,sort,tend-cluster,backup-create,kill-at-call,pause-at-call,freeze-at-call";
    run_actions(testkit::seed(67), 30, actions)
}

#[test]
#[ignore = "qualify: it needs three restarts and MinIO"]
fn a_trial_copy_deletes_no_objects() -> anyhow::Result<()> {
    if testkit::storage::minio_program().is_none() {
        return Ok(());
    }
    run_actions(30, 1, "trial-copy")
}

#[test]
#[ignore = "qualify: it switches between the servers three times"]
fn a_site_goes_back_to_dovecot_and_switches_again() -> anyhow::Result<()> {
    if !has_dovecot() {
        return Ok(());
    }
    run_actions(32, 1, "go-back")?;
    run_actions(32, 1, "start-dovecot")
}

#[test]
#[ignore = "qualify: each step waits for two audits"]
fn a_deleted_account_returns_until_it_is_destroyed() -> anyhow::Result<()> {
    run_actions(5, 5, "delete,undelete,delete-now")
}

/// The mounts need private namespaces, and so a process of their own.
fn run_with_volumes(seed: u64, steps: u64, arguments: &[&str]) -> anyhow::Result<()> {
    let seed = seed.to_string();
    let steps = steps.to_string();
    let common = ["operator", "--volumes", "--seed", &seed, "--steps", &steps];
    hosts::run(jepsen::hosts::missing(), &[&common, arguments].concat())
}

#[test]
#[ignore = "soak: each move is slowed down, so that it lasts"]
fn a_user_who_moves_to_another_volume_has_one_whole_home_despite_kills() -> anyhow::Result<()> {
    let steps = testkit::size("ROOST_OPERATOR_STEPS", 4, 20);
    run_with_volumes(
        testkit::seed(163),
        steps,
        &["--actions", "relocate,relocate-kill,rename,delete,recreate"],
    )
}

#[test]
#[ignore = "soak: it repeats the first run, with volumes"]
fn an_operator_with_several_volumes_neither_loses_nor_exposes_mail() -> anyhow::Result<()> {
    run_with_volumes(testkit::seed(1), testkit::size("ROOST_OPERATOR_STEPS", 20, 30), &[])
}

#[test]
#[ignore = "soak: each move is slowed down, so that it lasts"]
fn a_folder_that_gets_the_name_of_another_during_a_move_keeps_its_mail() -> anyhow::Result<()> {
    run_with_volumes(67, 2, &["--actions", "relocate"])
}

#[test]
#[ignore = "soak: it starts a third site"]
fn a_clone_of_a_site_changes_nothing_at_the_live_sites() -> anyhow::Result<()> {
    run_with_volumes(25, 1, &["--actions", "clone"])
}

#[test]
#[ignore = "soak: most steps restart a site"]
fn homes_outlive_what_an_operator_does_in_a_shell() -> anyhow::Result<()> {
    let actions = "copy-home,link,rsync-home,move-home,late-volume,late-home,mount-again,change-mount-point";
    run_with_volumes(testkit::seed(66), 8, &["--actions", actions])
}
