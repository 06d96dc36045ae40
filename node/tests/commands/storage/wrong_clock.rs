//! Nothing expires by a clock that has jumped, or that is ahead of another site's.

use std::time::Duration;

use super::*;
use crate::fixtures::clock::{FakeWallClock, library, start_ahead};
use crate::fixtures::node::eventually;
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

const AUTOEXPUNGE: &str = "[[mail.mailbox]]\nname = \"INBOX\"\nautoexpunge = \"14d\"\n";
const JUMP_HOURS: u32 = 200 * 24;

/// Leaves a live message, an expunged one and a deleted mailbox.
fn add_expiring_mail(node: &Node) {
    node.roost(&["mailbox", "create", ADA, "Plans"]).ok();
    for (mailbox, subject) in [("INBOX", "live"), ("INBOX", "removed"), ("Plans", "plan")] {
        node.save(ADA, mailbox, &format!("Subject: {subject}\r\n\r\ntext\r\n"));
    }
    node.roost(&["expunge", ADA, "subject", "removed"]).ok();
    Session::login(&imap(node)).request("DELETE Plans");
}

#[track_caller]
fn assert_purge_removes_nothing(node: &Node) {
    let purged = node.roost(&["purge", ADA]);
    assert_eq!(node.inbox_subjects(ADA), ["live"]);
    assert!(node.roost(&["fetch", "--expunged", ADA, "text", "all"]).ok().contains("removed"));
    assert!(node.roost(&["mailbox", "list", "--deleted", ADA]).ok().contains("Plans"));
    assert!(purged.fails(75).contains("clock"));
}

#[test]
fn a_lone_node_expires_nothing_after_a_step_or_the_next_restart() {
    let mut node = Node::prepare()
        .with_sections(&format!("{AUTOEXPUNGE}[[retention]]\nusers = [\"*\"]\nkeep = \"90d\"\n"));
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    add_expiring_mail(&node);

    clock.set_ahead(Duration::from_secs(3600) * JUMP_HOURS);
    assert_purge_removes_nothing(&node);
    node.roost(&["account", "delete", ADA, "--yes"]).fails(77);
    node.roost(&["expunge", ADA, "savedbefore", "60d"]).fails(75);
    node.roost(&["expunge", ADA, "older", "86400"]).fails(75);
    node.roost(&["expunge", ADA, "savedbefore", "2020-01-01"]).ok();

    node.stop();
    start_ahead(&mut node, JUMP_HOURS);
    assert_purge_removes_nothing(&node);

    node.stop();
    node.start_again();
    node.roost(&["purge", ADA]).ok();
    assert!(node.roost(&["mailbox", "undelete", ADA, "Plans"]).ok().contains("1 message"));
}

#[test]
fn a_node_that_starts_far_ahead_expires_mail_only_once_the_clock_is_confirmed() {
    let Some(_) = library() else { return };
    let mut node = Node::prepare()
        .with_mail("format = \"mdbox\"\nhold_expunged = \"3d\"")
        .with_sections(AUTOEXPUNGE)
        .started();
    add_expiring_mail(&node);

    node.kill();
    start_ahead(&mut node, JUMP_HOURS);
    assert_purge_removes_nothing(&node);

    node.roost(&["purge", "-A", "--trust-clock"]).ok();
    assert_eq!(node.count_in("INBOX"), 0);
    assert_eq!(node.roost(&["mailbox", "list", "--deleted", ADA]).ok(), "");
}

#[test]
fn a_site_expires_nothing_while_it_is_ahead_of_its_peer() {
    let Some(_) = library() else { return };
    let Pair { a, b, .. } = &mut prepared_pair([("", ""); 2]);
    b.add_mail_keys("hold_expunged = \"3d\"");
    b.add_sections(AUTOEXPUNGE);
    start_sites([a, b]);
    add_expiring_mail(b);
    eventually("site a has the mail", || (a.inbox_subjects(ADA) == ["live"]).then_some(()));

    b.stop();
    start_ahead(b, JUMP_HOURS);
    b.wait_for_peers(true);
    assert_purge_removes_nothing(b);

    b.roost(&["purge", ADA, "--trust-clock"]).fails(75);
    assert_purge_removes_nothing(b);
    assert_eq!(a.inbox_subjects(ADA), ["live"]);
}
