//! A backup that fails says so, degrades the verdict, and harms no earlier one.

use std::time::Duration;

use testkit::databases::DatabaseProcess;

use super::create::{restored_subjects, save};
use super::fixture::{TO_DIRECTORY, back_up, lose_site, shell, start, to_bucket};
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};

const CREATE: &[&str] = &["backup", "create", "-A"];

#[track_caller]
fn wait_for_problem(node: &Node, reason: &str) {
    eventually(reason, || {
        let verdict = node.roost(&["check"]);
        (verdict.code != 0 && verdict.stdout.contains(reason)).then_some(())
    });
}

#[track_caller]
fn wait_until_well(node: &Node) {
    eventually("the verdict has no word of backups", || {
        (!node.roost(&["check"]).stdout.contains("backup")).then_some(())
    });
}

fn saved_node(section: &str) -> Node {
    let node = start("", section);
    save(&node, ADA, "one");
    back_up(&node);
    node
}

#[test]
fn an_unmounted_or_damaged_destination_is_reported_until_it_is_put_right() {
    let mut node = saved_node(TO_DIRECTORY);
    save(&node, ADA, "two");

    shell(&node, "mv backup away && mkdir -m 777 backup");
    node.roost(CREATE).fails(74);
    node.kill();
    node.start_again();
    wait_for_problem(&node, "the last backup failed");
    shell(&node, "rmdir backup && mv away backup");
    back_up(&node);
    wait_until_well(&node);

    shell(&node, "truncate -s 40 backup/accounts/*/*/bodies-00000001*");
    node.roost(&["backup", "check"]).fails(65);
    wait_for_problem(&node, "the backups are damaged");
    back_up(&node);
    node.roost(&["backup", "check"]).ok();
    wait_until_well(&node);
    assert_eq!(restored_subjects(&mut node), ["one", "two"]);
}

#[test]
fn an_outage_of_the_bucket_harms_no_earlier_backup() {
    let Some(mut server) = DatabaseProcess::minio(false) else { return };
    let mut node = saved_node(&to_bucket(server.port));

    server.stop();
    save(&node, ADA, "two");
    node.roost(CREATE).fails(74);
    wait_for_problem(&node, "the last backup failed");

    server.start();
    eventually("the bucket is back", || (node.roost(&["backup", "check"]).code == 0).then_some(()));
    assert_eq!(restored_subjects(&mut node), ["one"]);
}

#[test]
fn an_empty_site_does_not_bury_its_backups() {
    let mut node = saved_node(TO_DIRECTORY);
    lose_site(&mut node);
    save(&node, ADA, "early");

    assert!(node.roost(CREATE).fails(65).contains("--force"));
    node.roost(&["backup", "prune"]).ok();
    assert_eq!(restored_subjects(&mut node), ["one"]);
}

#[test]
fn a_backup_is_late_after_two_intervals() {
    let mut node = saved_node(&format!("{TO_DIRECTORY}every = \"1m\"\n"));
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };

    shell(&node, "mv backup away");
    clock.set_ahead(Duration::from_secs(600));
    wait_for_problem(&node, "the backup is late");

    shell(&node, "mv away backup");
    back_up(&node);
    wait_until_well(&node);
}

#[test]
fn an_account_that_never_got_a_journal_is_no_failure() {
    let mut node = saved_node(TO_DIRECTORY);
    save(&node, GRACE, "never committed");
    node.stop();
    // An interrupted first login leaves the catalog's entry, but neither a journal nor a witness.
    shell(&node, "rm -r state mail/example.org/grace");
    node.start_again();

    back_up(&node);
}
