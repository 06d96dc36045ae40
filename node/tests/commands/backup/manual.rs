//! Runs the commands of the manual's pages on backups and recovery, with only their paths and ages replaced.

use super::fixture::{back_up, lose_site, shell, start};
use crate::fixtures::node::{ADA, CliOutput, Node};

const BACKUPS: &str = include_str!("../../../../docs/operate/backups.md");
const RECOVERY: &str = include_str!("../../../../docs/recover/backup-and-restore.md");
const FILE_BACKUPS: &str = include_str!("../../../../docs/recover/file-backups.md");
const LOST_STATE: &str = include_str!("../../../../docs/recover/lost-state.md");

/// The `roost` commands after a prompt in a section. A test fails if the section gains or loses one.
#[track_caller]
fn commands<const N: usize>(page: &'static str, heading: &str) -> [&'static str; N] {
    let (_, rest) = page.split_once(&format!("## {heading}\n")).unwrap();
    let typed = rest.split("\n## ").next().unwrap().lines();
    typed.filter_map(|line| Some(line.split_once("# roost ")?.1)).collect::<Vec<_>>().try_into().unwrap()
}

fn run(node: &Node, command: &str) -> CliOutput {
    let command = command
        .replace("--config /etc/roost/roost.toml", "")
        .replace("--at 3d", "--at 0s")
        .replace("/srv/restore", node.path("copy").to_str().unwrap());
    let config = node.path("roost.toml");

    let mut words = vec!["--config", config.to_str().unwrap()];
    words.extend(command.split_whitespace());
    crate::fixtures::node::run(&words, b"")
}

fn save(node: &Node, mailbox: &str) -> u64 {
    node.save(ADA, mailbox, &format!("From: grace@example.org\r\nSubject: for {mailbox}\r\n\r\nhello\r\n"))
}

/// Starts a node with the manual's configuration, and a message each in INBOX and Projects.
fn start_with_mail() -> Node {
    let section = BACKUPS.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    // A scheduled backup could come between a test's loss and its restore.
    let node = start("", &section.replace("/srv/backup/roost", "backup").replace("every =", "# every ="));

    node.roost(&["mailbox", "create", ADA, "Projects"]).ok();
    save(&node, "INBOX");
    save(&node, "Projects");
    node
}

fn listing(node: &Node) -> String {
    node.roost(&["fetch", ADA, "mailbox uid hdr.subject", "all"]).ok()
}

#[track_caller]
fn assert_brings_projects_back(node: &Node, [dry_run, command]: [&str; 2]) {
    node.roost(&["mailbox", "delete", ADA, "Projects"]).ok();
    run(node, dry_run).ok();
    assert!(!listing(node).contains("Projects"));

    run(node, command).ok();
    assert_eq!(node.count_in("Projects"), 1);
}

#[test]
fn deleted_mail_returns() {
    let node = start_with_mail();
    for command in commands::<4>(BACKUPS, "Commands") {
        run(&node, command).ok();
    }
    assert_brings_projects_back(&node, commands(RECOVERY, "Mail was just deleted"));

    let [list, dry_run, restore, restore_below] = commands(RECOVERY, "Mail has been missing for longer");
    assert!(run(&node, list).ok().contains(ADA));
    assert_brings_projects_back(&node, [dry_run, restore]);

    run(&node, restore_below).ok();
    assert_eq!(["Restored/INBOX", "Restored/Projects"].map(|name| node.count_in(name)), [1, 1]);
}

#[test]
fn a_deleted_user_returns() {
    let node = start_with_mail();
    let before = listing(&node);
    let [restore, restore_deleted] = commands(RECOVERY, "A user was deleted by mistake");
    let users = node.read("users");

    back_up(&node);
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    node.set_users(users.replace(ADA, "other@example.org"));
    run(&node, restore).ok();
    node.set_users(&users);
    assert_eq!(listing(&node), before);

    back_up(&node);
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert!(node.deliver_to(ADA, "later").starts_with("250 "));
    run(&node, restore).fails(77);
    run(&node, restore_deleted).ok();
    assert_eq!(node.inbox_subjects(ADA), ["later", "for INBOX"]);
}

#[test]
fn a_lost_site_returns() {
    let mut node = start_with_mail();
    let before = listing(&node);
    back_up(&node);
    let seen_uid = save(&node, "INBOX");

    lose_site(&mut node);
    // The node has kept its files. `joining::total_loss` starts with none.
    assert!(RECOVERY.contains("start the node and run `roost restore -A`"));
    run(&node, "restore -A").ok();
    assert_eq!(listing(&node), before);
    assert!(save(&node, "INBOX") > seen_uid + 1_000_000);

    node.kill();
    let [extract] = commands(RECOVERY, "You need the mail without Roost");
    run(&node, extract).ok();
    assert_eq!(
        shell(&node, "grep -rh ^Subject copy | sort"),
        "Subject: for INBOX\r\nSubject: for Projects\r\n"
    );
}

#[test]
fn a_copy_of_the_files_gives_back_messages_and_the_site() {
    let mut node = start_with_mail();
    let before = listing(&node);
    node.stop();
    shell(&node, "cp -a mail copy");
    node.start_again();
    let seen_uid = save(&node, "INBOX");

    let [dry_run, restore, import] = commands(FILE_BACKUPS, "Restoring messages");
    assert_brings_projects_back(&node, [dry_run, restore]);
    run(&node, import).ok();
    assert_eq!(node.count_in("Restored/Projects"), 1);

    node.stop();
    shell(&node, "rm -r mail state && mv copy mail");
    let [rebuild] = commands(LOST_STATE, "All nodes lost their state");
    let [restored, verify] = commands(FILE_BACKUPS, "Restoring a site");
    run(&node, rebuild).ok();
    run(&node, restored).ok();
    node.start_again();

    run(&node, verify).ok();
    assert_eq!(listing(&node), before);
    assert!(save(&node, "INBOX") > seen_uid);
}
