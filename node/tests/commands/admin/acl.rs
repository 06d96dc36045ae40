//! `roost acl`: managing mailbox access rights.

use serde_json::json;

use crate::fixtures::node::{ADA, Node, eventually};

const OWNER: &str = "lookup read write-seen write insert post create delete write-deleted expunge admin";

#[test]
fn rights_are_set_added_removed_and_shown_to_clients() {
    let node = Node::start();
    let acl = |words: &[&str]| node.roost(&[&["acl", words[0], ADA, "INBOX"], &words[1..]].concat());
    assert_eq!(acl(&["get"]).ok(), format!("ID     RIGHTS\nowner  {OWNER}\n"));
    assert_eq!(acl(&["set", "user=Bob", "read", "lookup"]).ok(), "user=bob@example.org: lookup read\n");
    assert_eq!(acl(&["add", "user=bob", "w", "i"]).ok(), "user=bob@example.org: lookup read write insert\n");
    assert_eq!(acl(&["remove", "user=bob", "read", "insert"]).ok(), "user=bob@example.org: lookup write\n");
    acl(&["set", "group=staff", "all"]).ok();
    acl(&["set", "anyone", "lookup", "-write"]).ok();
    // An identifier with a leading `-` sets only the negative rights.
    assert_eq!(acl(&["set", "-anyone", "write", "post"]).ok(), "anyone: lookup -write -post\n");
    let shown = acl(&["get", "--json"]).json();
    let bob = json!({ "id": "user=bob@example.org", "rights": ["lookup", "write"], "taken_away": [] });
    let anyone = json!({ "id": "anyone", "rights": ["lookup"], "taken_away": ["write", "post"] });
    assert_eq!([&shown[1], &shown[3]], [&anyone, &bob]);

    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    let output = client.request("b GETACL INBOX", "b OK ");
    let expected = "* ACL \"INBOX\" ada@example.org lrswipkxteacd $staff lrswipkxteacd -anyone wp anyone l bob@example.org lw\r\n";
    assert!(output.contains(expected), "{output}");

    assert_eq!(acl(&["rights"]).ok(), format!("{OWNER}\n"));
    assert_eq!(acl(&["rights", "bob"]).ok(), "lookup\n");
    assert_eq!(acl(&["rights", "eve", "--group", "staff", "--json"]).json()[1], "read");
    let users = std::fs::read_to_string(node.path("users")).unwrap();
    std::fs::write(node.path("users"), users.trim_end().to_owned() + "acl_groups=guests,staff\n").unwrap();
    eventually("grace is in the group", || (acl(&["rights", "grace"]).ok() != "lookup\n").then_some(()));
    assert_eq!(acl(&["delete", "-anyone"]).ok(), "anyone: lookup\n");
    for id in ["anyone", "group=staff", "user=bob", "user=nobody"] {
        assert!(acl(&["delete", id]).ok().ends_with(": not in the list any more\n"));
    }
    assert_eq!(acl(&["rights", "bob"]).ok(), "none\n");
}

#[test]
fn invalid_acl_commands_are_refused_with_a_reason() {
    let node = Node::start();
    let acl = |words: &[&str]| node.roost(&[&["acl", words[0], ADA], &words[1..]].concat());
    for words in [
        &["set", "INBOX", "bob", "read"][..],
        &["set", "INBOX", "user=bob", "wirte"],
        &["set", "INBOX", "-user=bob", "-read"],
        &["set", "../x", "user=bob", "read"],
    ] {
        acl(words).fails(64);
    }
    for id in ["owner", "user=ada", "-user=ada@example.org"] {
        assert!(acl(&["set", "INBOX", id, "read"]).fails(65).contains("always has all rights"));
    }
    for words in [&["get", "Nowhere"][..], &["add", "Nowhere", "anyone", "l"], &["rights", "Nowhere", "bob"]]
    {
        acl(words).fails(68);
    }
}
