//! A volume that is restored to an older state, and the commands with which an operator accepts the data
//! loss.

use std::path::Path;
use std::process::Command;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};

fn message(subject: &str) -> String {
    format!("Subject: {subject}\r\n\r\nbody\r\n")
}

/// Copies a tree, preserving ownership and timestamps.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

/// Replaces Ada's home with `other` while the node is stopped. Returns the new path of the replaced home.
fn swap_home(node: &mut Node, other: &Path, aside: &str) -> std::path::PathBuf {
    node.stop();
    let (home, aside) = (node.path("mail/example.org/ada"), node.path(aside));
    std::fs::rename(&home, &aside).unwrap();
    std::fs::rename(other, &home).unwrap();
    node.start_again();
    aside
}

fn mail(node: &Node) -> Vec<(u64, String)> {
    let found = node.roost(&["fetch", ADA, "uid hdr.subject", "all", "--json"]).json();
    let one = |message: &serde_json::Value| {
        (message["uid"].as_u64().unwrap(), message["hdr.subject"].as_str().unwrap().to_owned())
    };
    found.as_array().unwrap().iter().map(one).collect()
}

fn accept(node: &Node, how: &str) -> serde_json::Value {
    node.roost(&["account", "accept-loss", ADA, how, "--json"]).json()
}

#[test]
fn an_account_that_lost_mail_is_offline_until_the_loss_is_accepted_and_reuses_no_uid() {
    let mut node = Node::start();
    for subject in ["one", "two"] {
        node.save(ADA, "INBOX", &message(subject));
    }
    node.save(GRACE, "INBOX", &message("hers"));
    node.stop();
    let old = node.path("old");
    copy(&node.path("mail/example.org/ada"), &old);
    node.start_again();
    assert_eq!(node.save(ADA, "INBOX", &message("three")), 3);

    let newest = swap_home(&mut node, &old, "newest");
    node.roost(&["fetch", ADA, "uid", "all"]).fails(75);
    eventually("the log names the command", || {
        let log = node.log();
        let line = log.lines().find(|line| line.contains("offline (durability)") && line.contains(ADA))?;
        line.contains("roost account accept-loss").then_some(())
    });
    let explained = node.roost(&["explain", ADA]).ok();
    assert!(explained.contains("roost account accept-loss"), "{explained}");
    for _ in 0..2 {
        let output = accept(&node, "--dry-run");
        let (missing, accepted) = (&output["missing"], &output["accepted"]);
        assert!(missing["witness"]["lsn"].as_u64() > missing["proven_lsn"].as_u64(), "{output}");
        assert_eq!((&missing["messages"], accepted), (&2.into(), &false.into()), "{output}");
        node.roost(&["fetch", ADA, "uid", "all"]).fails(75);
    }
    let output = node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
    assert!(output.contains("2 messages in 1 mailbox") && output.contains("hash"), "{output}");
    assert_eq!(mail(&node), [(1, "one".to_owned()), (2, "two".to_owned())]);
    let four = node.save(ADA, "INBOX", &message("four"));
    assert!(four > 65_536 + 3, "{four}");
    let again = node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
    assert!(again.contains("nothing is missing"), "{again}");
    let hers = node.roost(&["account", "accept-loss", GRACE, "--yes"]).ok();
    assert!(hers.contains("nothing is missing"), "{hers}");

    // Swap the newer copy back in. It lacks the mail saved after the loss was accepted.
    swap_home(&mut node, &newest, "gone-on");
    node.roost(&["fetch", ADA, "uid", "all"]).fails(75);
    accept(&node, "--yes");
    let subjects = ["one", "two", "three"].map(str::to_owned);
    assert_eq!(mail(&node), (1..).zip(subjects).collect::<Vec<_>>());
    let five = node.save(ADA, "INBOX", &message("five"));
    assert!(five > four, "{five} was {four}'s, or could have been");
    node.stop();
    node.start_again();
    assert_eq!(mail(&node).last().unwrap(), &(five, "five".to_owned()));
    assert!(node.roost(&["verify", ADA]).ok().contains("sound: 4 messages"));
}

#[test]
fn a_single_site_restored_from_a_backup_reuses_no_uid() {
    let mut node = Node::start();
    node.save(ADA, "INBOX", &message("one"));
    node.stop();
    let directories = ["mail", "state"];
    let backup = |name: &str| node.path(&format!("backup-{name}"));
    for name in directories {
        copy(&node.path(name), &backup(name));
    }
    node.start_again();
    assert_eq!(node.save(ADA, "INBOX", &message("since")), 2);
    node.stop();
    for name in directories {
        std::fs::remove_dir_all(node.path(name)).unwrap();
        std::fs::rename(node.path(&format!("backup-{name}")), node.path(name)).unwrap();
    }
    node.start_again();
    let output = node.roost(&["account", "restored", "--all"]).ok();
    assert_eq!(output, "total: 2 accounts, 2 done\n");
    let next = node.save(ADA, "INBOX", &message("next"));
    assert!(next > 65_536, "{next}");
    assert_eq!(mail(&node)[0], (1, "one".to_owned()));
}
