//! Mail under a legal hold at two sites: after a reset, and after the loss of its files.

use std::time::Duration;

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

use super::*;
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::eventually;
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

/// Leaves one message visible, one expunged, and one in a deleted mailbox.
fn keep_mail(a: &Node, b: &Node) {
    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    for (mailbox, subject) in [("INBOX", "visible"), ("INBOX", "quince"), ("Work", "damson")] {
        a.save(ADA, mailbox, &format!("Subject: {subject}\r\n\r\nmarmalade\r\n"));
    }

    a.roost(&["hold", "set", ADA, "--reason", "case"]).ok();
    a.roost(&["expunge", ADA, "mailbox", "INBOX", "subject", "quince"]).ok();
    Session::login(&imap(a)).request("DELETE Work");
    sync(b);
}

fn sync(b: &Node) {
    eventually("the sites match", || {
        (b.roost(&["dsync", "sync", ADA, "--with", "a"]).code == 0).then_some(())
    });
}

fn reset(node: &mut Node) {
    node.stop();
    shell(node, "rm -r mail state");
    node.start_again();
}

fn export(node: &Node) -> CliOutput {
    let to = node.path("mail/.export").display().to_string();
    let output = node.roost(&["export", ADA, "body", "marmalade", "--retained", "--json", "--to", &to]);
    shell(node, "rm -rf mail/.export");
    output
}

#[test]
fn a_reset_site_gets_the_held_mail_and_encrypts_it() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    keep_mail(a, b);
    b.roost(&["replication", "pause", "a"]).ok();
    a.edit_config("[mail]\n", &format!("[mail]\n{}", encryption_keys(&a.path("site"), P256)));
    reset(a);
    assert_ne!(export(a).code, 0);

    b.roost(&["replication", "resume", "a"]).ok();
    sync(b);
    assert_eq!(export(a).json()["messages"], 3);
    assert_no_clear_text(a);
}

#[test]
fn held_objects_outlive_a_reset_and_a_purge() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let Pair { a, b, .. } = &mut prepared_pair([("", ""); 2]);
    let bucket = bucket_keys(([127, 0, 0, 1], server.port).into());
    a.add_mail_keys(&format!("format = \"objects\"\nobjects.cache = \"0\"\n{bucket}"));
    start_sites([a, b]);
    keep_mail(a, b);

    b.roost(&["replication", "pause", "a"]).ok();
    reset(a);
    let early_purge = a.roost(&["purge", ADA]);
    b.roost(&["replication", "resume", "a"]).ok();
    sync(b);

    let Some(clock) = FakeWallClock::attach(a) else { return };
    a.wait_for_peers(true);
    clock.set_ahead(Duration::from_secs(600));
    a.roost(&["purge", ADA]).ok();
    b.stop();
    assert_eq!(export(a).json()["messages"], 3);
    assert_eq!(a.roost(&["verify", ADA, "--json"]).json()["kept"], 2);
    early_purge.fails(75);
}

#[test]
fn a_lost_kept_file_is_reported_until_the_peer_has_replaced_it() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    keep_mail(a, b);
    shell(a, &format!("rm $(grep -rl quince {HOME}/.roost/hold)"));
    assert!(a.roost(&["verify", ADA]).stdout.contains("INBOX, kept mail"));
    a.roost(&["verify", ADA, "--repair"]).ok();

    b.roost(&["replication", "pause", "a"]).ok();
    shell(a, &format!("rm $(grep -rl damson {HOME}/.roost/hold)"));
    assert_eq!(export(a).code, 65);
    eventually("the verdict names the loss", || {
        a.roost(&["check"]).stdout.contains("files are missing").then_some(())
    });

    b.roost(&["replication", "resume", "a"]).ok();
    sync(b);
    assert_eq!(export(a).json()["messages"], 3);
}

#[test]
fn mail_that_was_destroyed_before_the_hold_arrived_is_not_awaited() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    a.save(ADA, "INBOX", "Subject: visible\r\n\r\nmarmalade\r\n");
    sync(b);

    b.roost(&["replication", "pause", "a"]).ok();
    b.roost(&["hold", "set", ADA, "--reason", "case"]).ok();
    a.save(ADA, "INBOX", "Subject: quince\r\n\r\nmarmalade\r\n");
    a.roost(&["expunge", ADA, "mailbox", "INBOX", "subject", "quince"]).ok();
    shell(a, &format!("rm $(grep -rl quince {HOME}/.roost/hold)"));

    b.roost(&["replication", "resume", "a"]).ok();
    sync(b);
    assert_eq!(export(b).json()["messages"], 1);
    assert!(b.log().contains("no peer site keeps"));
}
