//! A backup that fails says so, degrades the verdict, and harms no earlier one.

use std::process::Command;
use std::time::Duration;

use testkit::databases::DatabaseProcess;

use super::create::{backups_of, restored_subjects, save};
use super::fixture::{TO_DIRECTORY, back_up, lose_site, shell, start, to_bucket};
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually, has_root};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::traced::{Traced, is_possible};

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

/// A message that compression leaves larger than 64 KiB.
fn random_message(subject: &str) -> String {
    let lines: String = (0..10_000).map(|_| format!("{:016x}\r\n", rand::random::<u64>())).collect();
    format!("Subject: {subject}\r\n\r\n{lines}")
}

#[test]
fn a_backup_on_the_mail_volume_leaves_room_for_mail() {
    if !has_root() {
        return;
    }
    let mut node = Node::prepare()
        .with_edit("state_dir = \"state\"", "state_dir = \"volume/state\"")
        .with_edit("root = \"mail\"", "root = \"volume/mail\"")
        .with_sections("[backup]\nto = \"volume/backup\"\n");
    shell(&node, "mkdir volume");
    let mount = "mount -t tmpfs -o size=200m,mode=777 tmpfs \"$VOLUME\" && exec \"$0\" \"$@\"";
    node.start_again_under(
        Command::new("unshare").args(["--mount", "sh", "-c", mount]).env("VOLUME", node.path("volume")),
    );
    let volume = format!("/proc/{}/root{}", node.pid(), node.path("volume").display());
    let free_bytes = || {
        let space = nix::sys::statvfs::statvfs(volume.as_str()).unwrap();
        space.blocks_available() * space.fragment_size()
    };

    for number in 0..4 {
        node.save(ADA, "INBOX", &random_message(&number.to_string()));
    }
    // The reserve is 4 MiB, and the backup keeps half as much again.
    shell(&node, &format!("fallocate -l {} {volume}/ballast", free_bytes() - (6 << 20) - (64 << 10)));
    let error = node.roost(CREATE).fails(73);
    assert!(error.contains("the volume also holds mail"), "{error}");
    assert!(free_bytes() > 5 << 20);
    assert!(node.deliver_to(GRACE, "after").starts_with("250 "));

    shell(&node, &format!("rm {volume}/ballast"));
    back_up(&node);
}

#[test]
fn a_full_destination_harms_no_earlier_backup() {
    if !has_root() {
        return;
    }
    let mut node = start("", TO_DIRECTORY);
    node.stop();
    let mount = "mount -t tmpfs -o size=1m,mode=777 tmpfs \"$DESTINATION\" && exec \"$0\" \"$@\"";
    node.start_again_under(
        Command::new("unshare").args(["--mount", "sh", "-c", mount]).env("DESTINATION", node.path("backup")),
    );
    let destination = format!("/proc/{}/root{}", node.pid(), node.path("backup").display());
    save(&node, ADA, "one");
    back_up(&node);

    node.save(ADA, "INBOX", &random_message("two"));
    shell(&node, &format!("cat /dev/zero > {destination}/ballast; truncate -s -32K {destination}/ballast"));
    node.roost(CREATE).fails(73);
    wait_for_problem(&node, "the last backup failed");
    node.roost(&["backup", "check"]).ok();
    assert_eq!(backups_of(&node, ADA), [1]);

    shell(&node, &format!("rm {destination}/ballast"));
    back_up(&node);
    wait_until_well(&node);

    // The mount ends with the process.
    shell(&node, &format!("cp -a {destination}/. backup"));
    assert_eq!(restored_subjects(&mut node), ["one", "two"]);
}

#[test]
fn a_kill_after_any_file_of_a_backup_harms_no_earlier_one() {
    if !is_possible() {
        return;
    }
    let mut node = saved_node(TO_DIRECTORY);
    let account = node.path(shell(&node, "ls -d backup/accounts/*/*").trim());
    let runs = node.path("backup/runs");

    // Each file is followed by a sync of its directory.
    let mut subjects = vec!["one"];
    for (file, directory, sync, backups) in
        [("pack", &account, 1, &[1][..]), ("manifest", &account, 2, &[1, 3]), ("run", &runs, 1, &[1, 3, 4])]
    {
        save(&node, ADA, file);
        subjects.push(file);
        let traced = Traced::kill_at_sync(&node, directory, sync);
        assert_ne!(node.roost(CREATE).code, 0, "{file}");
        traced.finish(true);
        shell(&node, "rm -r trace");

        node.kill();
        node.start_again();
        node.roost(&["backup", "check"]).ok();
        assert_eq!(backups_of(&node, ADA), backups, "{file}");
    }

    back_up(&node);
    node.roost(&["backup", "prune"]).ok();
    node.roost(&["backup", "check"]).ok();
    assert_eq!(restored_subjects(&mut node), subjects);
}

#[test]
fn nodes_with_different_directories_are_told_so() {
    let mut nodes = Nodes::prepare(3, 3, 1);
    for id in 1..=3 {
        nodes.configure(id, 3, "[backup]\nto = \"backup\"\n");
    }
    nodes.start_all();
    nodes.save(1, &user(0), "Subject: one\r\n\r\nx\r\n");
    let owner = nodes.owner(1, &user(0));
    let other = owner % 3 + 1;

    let unmarked = nodes.roost(other, CREATE).fails(74);
    assert!(unmarked.contains(&format!("a{owner}/backup")), "{unmarked}");

    // Each directory now has a marker, so only the missing run of the owner tells them apart.
    nodes.roost(owner, &["backup", "create", "-A", "--force"]).ok();
    assert!(nodes.roost(other, CREATE).fails(78).contains("all nodes need the same directory"));
    assert!(nodes.roost(other, &["check"]).stdout.contains("the last backup failed"));
}
