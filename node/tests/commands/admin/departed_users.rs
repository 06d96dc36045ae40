//! Commands on accounts that have no user, and on names that have no account.

use serde_json::{Value, json};
use testkit::storage::{P256, encryption_keys};

use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const ONLY_GRACE: &str = "grace@example.org:{PLAIN}hopper\n";
const MESSAGE: &str = "Subject: old\r\n\r\nhello\r\n";

/// The name and `has_user` of each listed account.
fn list(node: &Node, options: &[&str]) -> Value {
    let listed = node.roost(&[&["account", "list", "--json"], options].concat()).json();
    listed.as_array().unwrap().iter().map(|entry| json!([entry["user"], entry["has_user"]])).collect()
}

fn export(node: &Node, user: &str) -> CliOutput {
    node.roost(&["export", user, "all", "--json", "--to", node.path("mail/exported").to_str().unwrap()])
}

#[test]
fn an_account_without_a_user_is_listed_and_gets_the_new_key() {
    let node = Node::prepare();
    let [old, new] = ["old", "new"].map(|name| encryption_keys(&node.path(name), P256));
    node.write("users", &format!("{ADA}:{{PLAIN}}x::::@DIR@/mail/people/1\n"));
    let mut node = node.with_mail(&old).started();
    node.save(ADA, "INBOX", MESSAGE);
    node.set_users(ONLY_GRACE);

    assert_eq!(list(&node, &[]), json!([[ADA, false], [GRACE, true]]));
    assert_eq!(list(&node, &["--limit", "1"]), list(&node, &[ADA]));
    assert_eq!(list(&node, &["--limit", "1", "--after", ADA]), json!([[GRACE, true]]));

    node.restart_with(&old, &new.replace("private_keys = [", "private_keys = [\"old.key\", "));
    assert_eq!(node.roost(&["convert", "-A", "--to", "maildir", "--json"]).json()[ADA]["converted"], 1);
    node.restart_with("\"old.key\", ", "");
    node.roost(&["verify", ADA]).ok();
    assert!(node.roost(&["doveadm", "quota", "get", "-A"]).ok().contains(ADA));
    assert_eq!(export(&node, ADA).json()["messages"], 1);
    node.roost(&["password", "add", ADA, "phone"]).fails(77);

    // Her name now leads to Grace, so only the id names her account.
    node.set_users(format!("{ONLY_GRACE}{ADA}:::::::user={GRACE}\n"));
    let listed = node.roost(&["account", "list", "--json"]).json();
    assert_eq!(node.inbox_subjects(listed[0]["account"].as_str().unwrap()), ["old"]);
}

#[test]
fn no_account_is_opened_without_its_settings_during_an_outage() {
    let node = Node::start();
    node.save(ADA, "INBOX", MESSAGE);
    std::fs::remove_file(node.path("users")).unwrap();

    let quotas = node.roost(&["quota", "get", "-A"]);
    assert_eq!(quotas.stdout, "");
    assert!(quotas.fails(75).contains(ADA));
}

#[test]
fn a_wildcard_changes_no_mail_of_an_account_without_a_user() {
    let node = Node::start();
    for user in [ADA, GRACE] {
        node.roost(&["mailbox", "create", user, "Old"]).ok();
        node.save(user, "INBOX", MESSAGE);
    }
    node.set_users(ONLY_GRACE);

    for command in [
        "flags add -A \\Seen mailbox INBOX all",
        "move -A Old mailbox INBOX all",
        "expunge -u *@example.org mailbox INBOX all",
        "doveadm expunge -A mailbox INBOX all",
        "mailbox delete -A Old",
    ] {
        let printed = node.roost(&command.split(' ').collect::<Vec<_>>()).ok();
        assert!(!printed.contains(ADA), "{command}");
        assert_eq!(printed.contains("total: 1 account, "), !command.starts_with("doveadm"), "{command}");
    }
    assert_eq!([ADA, GRACE].map(|user| node.inbox_count(user)), [1, 0]);

    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
    assert_eq!(node.inbox_count(ADA), 0);
}

#[test]
fn a_share_outlives_an_earlier_deletion_that_only_a_note_records() {
    let mut node = Node::start();
    let listed = node.roost(&["account", "list", GRACE, "--json"]).json();
    node.save(ADA, "INBOX", MESSAGE);
    node.set_users(format!("{ADA}:{{PLAIN}}x\n"));
    let note = format!("mail/.roost/deleted/{}", listed[0]["account"].as_str().unwrap());
    node.write(&note, "1700000000000000\n1\n");
    node.restart_adding("");

    node.roost(&["acl", "set", ADA, "INBOX", "user=grace", "read"]).ok();
    node.set_users(format!("{ONLY_GRACE}{ADA}:{{PLAIN}}x\n"));
    node.save(GRACE, "INBOX", MESSAGE);
    assert_eq!(node.roost(&["acl", "rights", ADA, "INBOX", GRACE]).ok().trim(), "read");
}

#[test]
fn a_hold_on_a_departed_user_binds_the_other_site_at_once() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    a.save(ADA, "INBOX", MESSAGE);
    eventually("site b has the message", || (b.inbox_count(ADA) == 1).then_some(()));
    a.set_users(ONLY_GRACE);
    b.set_users(ONLY_GRACE);
    a.restart_adding("");
    a.wait_for_peers(true);

    a.roost(&["hold", "set", ADA, "--reason", "case 7"]).ok();
    b.roost(&["account", "delete", ADA, "--yes"]).fails(77);
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();
    a.roost(&["hold", "release", ADA]).ok();
    b.roost(&["account", "delete", ADA, "--yes"]).ok();
    b.roost(&["quota", "get", ADA]).fails(67);
}

#[test]
fn holds_follow_a_rename_and_a_command_that_finds_nothing_fails() {
    let node = Node::start();
    let lovelace = "lovelace@example.org";
    node.roost(&["hold", "set", "adaa@example.org", "--reason", "typo"]).fails(67);
    assert!(!node.path("mail/example.org/adaa").exists());

    node.roost(&["hold", "set", ADA, "--reason", "case 7"]).ok();
    node.roost(&["account", "rename", ADA, lovelace]).ok();
    assert_eq!(node.roost(&["hold", "list", "--json"]).json()[0]["user"], lovelace);
    export(&node, ADA).fails(67);
    node.roost(&["hold", "release", ADA]).fails(67);
    node.roost(&["hold", "release", lovelace]).ok();
    node.roost(&["hold", "release", lovelace]).fails(68);
}

#[test]
fn the_verdict_names_a_kept_account_unless_it_is_held() {
    let node = Node::start();
    let kept = "ada~kept-1@example.org";
    node.save(ADA, "INBOX", MESSAGE);
    node.set_users(ONLY_GRACE);
    let verdict = || node.roost(&["check"]).stdout;
    assert!(!verdict().contains("ada"));

    node.roost(&["account", "rename", ADA, kept]).ok();
    assert!(verdict().contains(&format!("account merge {kept}")), "{}", verdict());
    node.roost(&["hold", "set", kept, "--reason", "case 7"]).ok();
    assert!(!verdict().contains("ada"));
}
