//! Missing or damaged message files, deleted mailboxes and expunged messages: how they are reported and
//! recovered.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fixtures::node::{ADA, Node, SocketClient, eventually};
use crate::fixtures::pair::{Pair, pair};

const MESSAGES: usize = 300;

fn login(node: &Node) -> SocketClient {
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("l LOGIN {ADA} secret"), "l OK ");
    client
}

fn append(client: &mut SocketClient, count: usize) {
    for number in 1..=count {
        let message = format!("Subject: number {number}\r\n\r\nbody {number}\r\n");
        client.request(
            &format!("a{number} APPEND INBOX {{{}+}}\r\n{message}", message.len()),
            &format!("a{number} OK "),
        );
    }
}

/// Returns the UID, flags and text of each message in a mailbox, or `None` if any cannot be read.
fn texts(node: &Node, mailbox: &str) -> Option<Vec<Value>> {
    let fetched = node.roost(&["fetch", "--json", ADA, "uid flags text", "mailbox", mailbox]);
    if fetched.code != 0 {
        return None;
    }
    fetched.json().as_array().cloned()
}

/// Removes all message files of an account's INBOX.
fn remove_files(node: &Node) {
    let maildir = node.path("mail/example.org/ada/Maildir");
    // Pause the node, so that it sees all files disappear at once.
    node.signal(Signal::SIGSTOP);
    // Scan `new` before `cur`, so that a file with a rename in flight is still found.
    for part in ["new", "cur"] {
        for entry in std::fs::read_dir(maildir.join(part)).unwrap() {
            // The file may have been renamed already.
            let _ = std::fs::remove_file(entry.unwrap().path());
        }
    }
    node.signal(Signal::SIGCONT);
}

#[test]
fn missing_message_files_are_restored_from_the_peer_and_clients_see_no_expunge() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    let mut client = login(&a);
    append(&mut client, MESSAGES);
    let before = eventually("both sites have all", || {
        let [at_a, at_b] = [&a, &b].map(|node| texts(node, "INBOX"));
        at_a.filter(|all| all.len() == MESSAGES && at_b.as_ref() == Some(all))
    });
    client.request("s SELECT INBOX", "s OK ");
    remove_files(&a);
    let mut received = client.request("n NOOP", "n OK ");
    eventually("site a has them again", || (texts(&a, "INBOX")? == before).then_some(()));
    assert_eq!(texts(&b, "INBOX").unwrap(), before, "site b has removed nothing");
    received += &client.request("o NOOP", "o OK ");
    assert!(!received.contains("EXPUNGE") && !received.contains("VANISHED"), "{received}");
    let log = a.log();
    let alarm = log.lines().find(|line| line.contains("ALARM: message files are gone")).unwrap();
    assert!(alarm.contains("INBOX") && alarm.contains("roost account accept-loss"), "{alarm}");
}

#[test]
fn accept_loss_expunges_messages_whose_files_were_removed_in_bulk() {
    let node = Node::start();
    append(&mut login(&node), MESSAGES);
    remove_files(&node);
    for _ in 0..2 {
        let output = node.roost(&["account", "accept-loss", ADA, "--dry-run", "--json"]).json();
        assert_eq!(output["without_files"]["INBOX"], MESSAGES, "{output}");
    }
    let verified = node.roost(&["verify", ADA]);
    assert!(verified.code == 65 && verified.stdout.contains("is missing"), "{verified:?}");
    node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
    assert_eq!(texts(&node, "INBOX").unwrap().len(), 0);
    let output = node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
    assert!(output.contains("nothing is missing"), "{output}");
    let next = node.save(ADA, "INBOX", "Subject: next\r\n\r\nbody\r\n");
    assert_eq!(next, MESSAGES as u64 + 1, "no UID is given twice");
}

/// Overwrites `octets` in the first file of the directory that contains them.
fn damage(directory: &Path, octets: &str) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let all = std::fs::read(&path).unwrap();
        if let Some(at) = all.windows(octets.len()).position(|some| some == octets.as_bytes()) {
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            return file.write_all_at(&vec![b'#'; octets.len()], at as u64).unwrap();
        }
    }
    panic!("{octets:?} is nowhere in {directory:?}");
}

/// Site a has a Maildir, site b an mdbox.
#[test]
fn verify_repairs_damaged_messages_from_the_peer() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    append(&mut login(&a), 3);
    let before = eventually("both sites have all", || {
        let [at_a, at_b] = [&a, &b].map(|node| texts(node, "INBOX"));
        at_a.filter(|all| all.len() == 3 && at_b.as_ref() == Some(all))
    });
    damage(&b.path("mail/example.org/ada/mdbox/storage"), "body 2");
    let found = b.roost(&["verify", ADA]);
    assert!(found.code == 65 && found.stdout.contains("UID 2"), "{found:?}");
    let repaired = b.roost(&["verify", ADA, "--repair"]).ok();
    assert!(repaired.contains("sound: 3 messages"), "{repaired}");
    assert_eq!(texts(&b, "INBOX").unwrap(), before);
    assert_eq!(texts(&a, "INBOX").unwrap(), before);
}

#[test]
fn a_deleted_mailbox_is_listed_and_brought_back() {
    let node = Node::start();
    node.roost(&["mailbox", "create", ADA, "Work/Plans"]).ok();
    for number in 1..=3 {
        node.save(ADA, "Work/Plans", &format!("Subject: {number}\r\n\r\nbody\r\n"));
    }
    node.roost(&["expunge", ADA, "mailbox", "Work/Plans", "uid", "1"]).ok();
    node.roost(&["flags", "add", ADA, "\\Flagged", "mailbox", "Work/Plans", "uid", "3"]).ok();
    let before = texts(&node, "Work/Plans").unwrap();
    assert_eq!(before.len(), 2);
    let deleted = || node.roost(&["mailbox", "list", "--deleted", "--json", ADA]).json();
    assert_eq!(deleted(), serde_json::json!([]));
    node.roost(&["mailbox", "delete", ADA, "Work/Plans"]).ok();
    let listed = deleted();
    assert_eq!(
        (&listed[0]["mailbox"], &listed[0]["messages"]),
        (&"Work/Plans".into(), &2.into()),
        "{listed}"
    );
    let week = listed[0]["kept_until"].as_i64().unwrap() - listed[0]["deleted"].as_i64().unwrap();
    assert_eq!(week, 7 * 24 * 60 * 60);

    let output = node.roost(&["mailbox", "undelete", ADA, "Work/Plans"]).ok();
    assert!(output.contains("Work/Plans is back with 2 messages"), "{output}");
    assert_eq!(texts(&node, "Work/Plans").unwrap(), before);
    assert_eq!(deleted(), serde_json::json!([]));
    node.roost(&["mailbox", "undelete", ADA, "Work/Plans"]).fails(68);
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn expunged_messages_are_listed_and_brought_back() {
    let node = Node::prepare().with_mail("hold_expunged = \"7d\"").started();
    let mut client = login(&node);
    append(&mut client, 120);
    client.request("s SELECT INBOX", "s OK ");
    client.request("d STORE 1:110 +FLAGS.SILENT (\\Deleted \\Flagged)", "d OK ");
    client.request("e EXPUNGE", "e OK ");
    let told = |line: &str| line.contains("many messages were removed") && line.contains("110");
    eventually("the log reports it", || node.log().lines().any(told).then_some(()));

    let subjects = |query: &[&str]| {
        let words = [&["fetch", "--expunged", "--json", ADA, "uid hdr.subject"], query].concat();
        let all = node.roost(&words).json();
        let all = all.as_array().unwrap().iter();
        all.map(|one| (one["uid"].as_u64().unwrap(), one["hdr.subject"].to_string())).collect::<Vec<_>>()
    };
    assert_eq!(subjects(&["all"]).len(), 110);
    assert_eq!(subjects(&["text", "body 77"]), [(77, "\"number 77\"".to_owned())]);
    let back = node.roost(&["undelete", ADA, "subject", "number 10"]).ok();
    assert_eq!(back, "11 are back\n", "10, and 100 to 109");
    assert_eq!(subjects(&["all"]).len(), 99);
    node.roost(&["undelete", "--into", "Nowhere", ADA, "uid", "1"]).fails(68);
    node.roost(&["mailbox", "create", ADA, "Back"]).ok();
    node.roost(&["undelete", "--into", "Back", ADA, "uid", "1"]).ok();
    let now = node.roost(&["search", ADA, "flagged", "undeleted"]).ok();
    assert_eq!(now.lines().count(), 12, "{now}");
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn undelete_names_the_setting_if_expunged_messages_are_not_retained() {
    let node = Node::start();
    let why = node.roost(&["undelete", ADA, "all"]).fails(68);
    assert!(why.contains("mail.hold_expunged"), "{why}");
}
