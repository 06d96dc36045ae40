//! The net below the operations holds by itself: with a bug in one of them, no message is destroyed, and the verdict is
//! not well. These tests need the `seeded-bugs` feature.

use super::deletion::deliver;
use super::shell;
use super::volumes::wait_for_verdict;
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, Node};

const MESSAGES: usize = 25;

fn restart_with_bug(node: &mut Node, bug: &str) {
    node.stop();
    node.start_again_with_env(&[("ROOST_SEEDED_BUG", bug)]);
}

/// Gives Ada read mail in the folder that the bugs affect, and more in her INBOX.
fn fill_skipped(node: &Node) {
    node.roost(&["mailbox", "create", "-u", ADA, "Skipped"]).ok();
    for number in 0..MESSAGES {
        node.save(ADA, "Skipped", &format!("Subject: skipped\r\n\r\n{number}\r\n"));
        deliver(node, ADA, &format!("first{number}"));
        deliver(node, ADA, &format!("second{number}"));
    }
    node.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "Skipped"]).ok();
}

fn count_skipped(node: &Node, directory: &str) -> usize {
    shell(node, &format!("grep -rl 'Subject: skipped' {directory}")).lines().count()
}

#[test]
fn a_move_that_skips_a_directory_destroys_nothing() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let mut node = Node::start();
    node.set_users(mounts.user(ADA, "v/ada"));
    fill_skipped(&node);
    restart_with_bug(&mut node, "move-skips-directory");

    node.set_users(mounts.user(ADA, "w/ada"));
    for _ in 0..2 {
        node.roost(&["account", "relocate", ADA]).fails(73);
        node.roost(&["quota", "recalc", ADA]).ok();
    }
    assert_eq!(count_skipped(&node, &mounts.path("v/ada/Maildir")), MESSAGES);
    wait_for_verdict(&node, "may have the only copy");
}

#[test]
fn a_deletion_of_the_wrong_home_destroys_nothing() {
    let bystander = "bystander@example.org";
    let mut node = Node::start();
    node.set_users(format!("{ADA}:{{PLAIN}}x\n{bystander}:{{PLAIN}}x\n"));
    for user in [ADA, bystander] {
        deliver(&node, user, "old");
    }
    restart_with_bug(&mut node, "delete-wrong-home");

    node.roost(&["account", "delete", ADA, "--yes", "--now"]).fails(75);
    assert_eq!(node.inbox_subjects(bystander), ["old"]);
    wait_for_verdict(&node, "is not proven to belong to the deleted account");
}

#[test]
fn a_rescan_that_sees_an_empty_folder_destroys_nothing() {
    let mut node = Node::start();
    fill_skipped(&node);
    restart_with_bug(&mut node, "rescan-sees-nothing");
    shell(&node, "touch mail/example.org/ada/Maildir/.Skipped/cur");

    node.roost(&["quota", "recalc", ADA]).ok();
    node.roost(&["purge", ADA]).ok();
    assert_eq!(node.count_in("Skipped"), MESSAGES);
    assert_eq!(count_skipped(&node, "mail/example.org/ada/Maildir"), MESSAGES);
    assert_ne!(node.roost(&["check"]).code, 0);

    node.restart_adding("");
    assert_eq!(
        node.roost(&["fetch", ADA, "text", "mailbox", "Skipped"]).ok().matches("Subject: ").count(),
        MESSAGES
    );
}
