//! `roost who`, `kick`, `auth test` and `stats`.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};

#[test]
fn a_session_is_listed_and_can_be_ended() {
    let node = Node::start();
    assert_eq!(node.roost(&["who", "--json"]).ok(), "[]\n");
    let mut imap = node.connect("imap");
    imap.read_until("* OK");
    imap.request(&format!("a LOGIN {ADA} secret"), "a OK");
    imap.request("b SELECT INBOX", "b OK");
    let who = eventually("selected", || {
        let who = node.roost(&["who", "--json", "ada*"]).json();
        (who[0]["mailbox"] == "INBOX").then(|| who[0].clone())
    });
    assert_eq!((&who["protocol"], &who["user"]), (&"imap".into(), &ADA.into()));
    assert!(node.roost(&["who"]).ok().lines().nth(1).unwrap().contains(ADA));
    assert_eq!(node.roost(&["who", "--json", "grace*"]).ok(), "[]\n");
    assert_eq!(node.roost(&["kick", ADA]).ok(), "1 session ended\n");
    imap.read_until("* BYE");
    eventually("gone", || (node.roost(&["who", "--json"]).ok() == "[]\n").then_some(()));
    assert_eq!(node.roost(&["kick", ADA, "--json"]).json()["kicked"], 0);
}

#[test]
fn auth_test_checks_a_password() {
    let node = Node::start();
    assert!(node.roost(&["auth", "test", ADA, "secret"]).ok().contains("may log in"));
    assert_eq!(node.roost(&["auth", "test", "ADA@Example.org", "secret", "--json"]).json()["user"], ADA);
    node.roost(&["auth", "test", ADA, "wrong"]).fails(77);
    node.roost(&["auth", "test", "ghost@example.org", "wrong"]).fails(77);
    // The password may come on standard input.
    node.roost_with(&["auth", "test", ADA], b"secret\n").ok();
    node.roost_with(&["auth", "test", ADA], b"").fails(64);
}

#[test]
fn stats_are_readable() {
    let node = Node::start();
    let stats = node.roost(&["stats"]).ok();
    assert!(stats.contains("ready") && stats.contains("yes"), "{stats}");
    let stats = node.roost(&["stats", "--json"]).json();
    assert_eq!(stats["facts"]["node"], "a1");
    assert!(
        stats["metrics"].as_object().unwrap().keys().any(|name| name.starts_with("roost_raft_term")),
        "{stats}"
    );
}

#[test]
fn a_node_stops_cleanly_when_its_standard_input_closes() {
    let mut node = Node::start();
    assert_eq!(node.stop().code(), Some(0), "{}", node.log());
    assert!(node.log().contains("stopped"));
    node.roost(&["who"]).fails(75);
}

#[test]
fn top_lists_the_accounts_by_their_use_and_the_queues_have_metrics() {
    let node = Node::start();
    for number in 0..10 {
        assert!(node.deliver_to(ADA, &number.to_string()).starts_with("250 "));
    }
    assert!(node.deliver_to(GRACE, "one").starts_with("250 "));

    let top = node.roost(&["top", "--json"]).json();
    let of = |user: &str| top["accounts"].as_array().unwrap().iter().find(|one| one["user"] == user).unwrap();
    assert!(of(ADA)["file_calls"].as_u64() > of(GRACE)["file_calls"].as_u64(), "{top}");
    assert!(of(ADA)["seconds"].as_f64() > Some(0.0) && of(ADA)["memory_bytes"].as_u64() > Some(0), "{top}");
    assert!(of(ADA)["stuck"].is_null(), "{top}");
    assert!(node.roost(&["top"]).ok().contains(ADA), "without a terminal, it prints once");

    let stats = node.roost(&["stats", "--json"]).json();
    for metric in ["roost_queue_waiting", "roost_queue_wait_seconds"] {
        assert!(stats["metrics"][metric]["queue=account"].is_number(), "{stats}");
    }
}
