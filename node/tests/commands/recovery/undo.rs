//! `roost undo`, the mail that is kept for it, and `roost purge` on a full volume.

use std::process::Command;

use serde_json::{Value, json};

use crate::fixtures::clock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually, has_root};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};
use crate::migration::dsync::{DATE, letter};

/// Stores 110 messages in INBOX and 10 in Projects.
fn fill(node: &Node) -> Session {
    let mut client =
        eventually("the login succeeds", || Session::try_login(&node.imap(), ADA, "secret").ok());
    client.request("CREATE Projects");
    for number in 0..120 {
        client.append(
            if number < 110 { "INBOX" } else { "Projects" },
            "\\Flagged work",
            DATE,
            &letter(number),
        );
    }
    client
}

fn remove_everything(mut client: Session) {
    for mailbox in ["Projects", "INBOX"] {
        client.request(&format!("SELECT {mailbox}"));
        client.request("STORE 1:* +FLAGS.SILENT (\\Deleted)");
        client.request("EXPUNGE");
    }
    client.request("DELETE Projects");
}

fn mail(node: &Node) -> Value {
    let fields = "mailbox date.received text";
    node.roost(&["fetch", "--json", ADA, fields, "flagged", "keyword", "work", "undeleted"]).json()
}

#[test]
fn a_mass_removal_survives_a_kill_and_is_undone_once_for_both_sites() {
    if clock::library().is_none() {
        return;
    }
    let Pair { mut a, mut b, _pki } = pair([("", ""); 2]);
    let client = fill(&a);
    let before = mail(&a);
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();
    remove_everything(client);
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();

    a.kill();
    b.kill();
    clock::start_ahead(&mut a, 2);
    clock::start_ahead(&mut b, 2);
    b.wait_for_peers(true);
    assert!(b.roost(&["purge", ADA]).ok().contains("can still be restored"));

    let undo =
        |node: &Node, words: &[&str]| node.roost(&[&["undo", "--json", "--since"], words].concat()).json();
    assert_eq!(undo(&b, &["1h", ADA])["mailboxes"], json!([]));
    let expected = json!([
        { "mailbox": "INBOX", "recreated": false, "messages": 110 },
        { "mailbox": "Projects", "recreated": true, "messages": 10 },
    ]);
    assert_eq!(undo(&a, &["3h", ADA, "--dry-run"])["mailboxes"], expected);
    assert_eq!(undo(&b, &["3h", "-A"])[ADA]["mailboxes"], expected);

    for node in [&a, &b] {
        eventually("the mail is back", || (mail(node) == before).then_some(()));
        assert_eq!(undo(node, &["3h", ADA])["messages"], 0);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn undo_fails_for_a_bad_time_and_for_mail_that_is_no_longer_kept() {
    let node = Node::prepare().with_mail("hold = \"0s\"").started();
    node.save(ADA, "INBOX", &letter(1));
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();

    for time in ["soon", "2999-01-01"] {
        node.roost(&["undo", "-A", "--since", time]).fails(64);
    }
    let output = node.roost(&["undo", ADA, "--since", "1h"]);
    assert_eq!(output.code, 65);
    assert!(output.stderr.contains("no longer kept"), "{}", output.stderr);
}

#[test]
fn undelete_finds_a_mass_removal_with_the_default_settings() {
    let node = Node::start();
    remove_everything(fill(&node));
    assert_eq!(node.roost(&["undelete", ADA, "mailbox", "INBOX"]).ok(), "110 are back\n");
}

#[test]
fn both_undelete_commands_recreate_a_mailbox_that_was_emptied_first() {
    let node = Node::prepare().with_mail("hold_expunged = \"7d\"").started();
    let client = fill(&node);
    let before = mail(&node);
    remove_everything(client);
    assert_eq!(node.roost(&["undelete", ADA, "all"]).ok(), "120 are back\n");
    assert_eq!(mail(&node), before);

    remove_everything(Session::login(&node.imap()));
    node.roost(&["mailbox", "undelete", ADA, "Projects"]).ok();
    assert_eq!(node.count_in("Projects"), 0);
}

#[test]
fn the_first_purge_after_the_hold_frees_a_mass_removal() {
    if clock::library().is_none() {
        return;
    }
    let mut node = Node::prepare().with_mail("format = \"mdbox\"\nhold = \"1h\"").started();
    remove_everything(fill(&node));

    node.stop();
    clock::start_ahead(&mut node, 2);
    assert_ne!(node.roost(&["purge", ADA, "--json"]).json()["bytes"], 0);
    assert_eq!(node.roost(&["undo", ADA, "--since", "3h"]).code, 65);
}

fn purge_frees_a_full_volume(format: &str) {
    if !has_root() {
        return;
    }
    let mut node = Node::start();
    node.stop();
    node.edit_config(
        "[mail]",
        &format!("[limits]\nvolume_reserve_percent = 50\n[mail]\nformat = \"{format}\""),
    );
    let script =
        "cp -a mail copy && mount -t tmpfs -o size=16m tmpfs mail && cp -a copy/. mail && exec \"$0\" \"$@\"";
    let directory = node.path("");
    node.start_again_under(
        Command::new("unshare").args(["--mount", "sh", "-c", script]).current_dir(directory),
    );

    node.save(GRACE, "INBOX", &letter(1));
    node.roost(&["hold", "set", GRACE, "--reason", "audit"]).ok();
    for megabytes in [4, 3, 2] {
        node.save(ADA, "INBOX", &(letter(2) + &format!("{:998}\r\n", "").repeat(megabytes * 1000)));
    }
    let saves = || node.roost_with(&["save", ADA], letter(3).as_bytes()).code == 0;
    eventually("the volume is full", || (!saves()).then_some(()));

    node.roost(&["expunge", "-A", "mailbox", "INBOX", "all"]).ok();
    assert_eq!(node.roost(&["purge", GRACE, "--json"]).json()["bytes"], 0);
    let freed = node.roost(&["purge", "-A", "--json"]).json();
    assert!(freed[ADA]["bytes"].as_u64().unwrap() > 8_000_000, "{freed}");
    eventually("mail is accepted again", || saves().then_some(()));
    assert_eq!(node.roost(&["undelete", GRACE, "all"]).ok(), "1 is back\n");
}

#[test]
fn purge_frees_a_full_maildir_volume_at_once() {
    purge_frees_a_full_volume("maildir");
}

#[test]
fn purge_frees_a_full_mdbox_volume_at_once() {
    purge_frees_a_full_volume("mdbox");
}
