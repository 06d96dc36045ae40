//! Quota limits from the configuration and from the user database.

use serde_json::json;

use crate::fixtures::node::{ADA, GRACE, Node};

/// Rewrites the passwd-file with these extra fields for Ada.
fn set_ada_fields(node: &Node, fields: &str) {
    let users = format!("{ADA}:{{PLAIN}}secret::::::{fields}\n{GRACE}:{{PLAIN}}hopper::::::\n");
    std::fs::write(node.path("users"), users).unwrap();
}

#[test]
fn dovecot_quota_rules_in_the_user_database_are_enforced() {
    let node = Node::start();
    let get = |user| node.roost(&["quota", "get", user, "--json"]).json();
    assert_eq!(get(ADA)["storage"], json!({ "used": 0, "limit": null, "percent": null }));
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");

    set_ada_fields(&node, "userdb_quota_rule=*:storage=1M:messages=2 userdb_quota_rule2=Trash:messages=+1");
    for (queue_id, answer) in [("1", "250 "), ("2", "250 "), ("3", "552 5.2.2 ")] {
        let output = node.deliver_to(ADA, queue_id);
        assert!(output.starts_with(answer), "{output}");
    }
    // The limit also applies to a session that logged in before it was set.
    let reply = client.request("b GETQUOTAROOT INBOX", "b OK ");
    assert!(reply.contains("* QUOTAROOT \"INBOX\" \"User quota\"\r\n"), "{reply}");
    assert!(reply.contains("* QUOTA \"User quota\" (STORAGE 1 1024 MESSAGE 2 2)\r\n"), "{reply}");
    client.request("c CREATE Trash", "c OK ");
    client.request("d APPEND INBOX {1+}\r\nx", "d NO [OVERQUOTA]");
    client.request("e APPEND Trash {1+}\r\nx", "e OK ");

    assert_eq!(get(ADA)["messages"], json!({ "used": 3, "limit": 2, "percent": 150 }));
    for upkeep in [["quota", "recalc", "-A"], ["index", "rebuild", "-A"]] {
        assert_eq!(node.roost(&upkeep).ok(), "total: 2 accounts, 2 done\n");
    }
    let recounted = node.roost(&["quota", "recalc", "-A", "--json"]).json();
    assert_eq!(recounted[ADA], get(ADA));

    let all = node.roost(&["quota", "get", "-A"]).ok();
    assert!(all.contains(&format!("{ADA} messages: 3 of 2, 150 %\n")), "{all}");
    assert!(all.contains(&format!("{GRACE} storage: 0 bytes, no limit\n")), "{all}");
}

#[test]
fn an_invalid_quota_rule_is_logged_once_and_defers_mail_but_no_login() {
    let node = Node::start();
    set_ada_fields(&node, "quota_rule=*:storage=lots");
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    for queue_id in ["1", "2"] {
        assert!(node.deliver_to(ADA, queue_id).starts_with("451 "));
    }
    assert_eq!(node.log().matches("in the user database: quota_rule=*:storage=lots").count(), 1);
}

#[test]
fn a_delivery_succeeds_if_only_its_second_copy_exceeds_the_quota() {
    let node = Node::prepare().with_sections("[quota]\nmessages = 1").started();
    let script = b"require \"fileinto\"; fileinto \"Archive\"; keep;";
    node.roost_with(&["sieve", "put", ADA, "both", "--activate"], script).ok();
    node.roost(&["mailbox", "create", ADA, "Archive"]).ok();
    assert!(node.deliver_to(ADA, "1").starts_with("250 "));
    assert!(node.log().contains("but not in INBOX"), "{}", node.log());
    assert!(node.deliver_to(ADA, "2").starts_with("552 "));
}

#[test]
fn full_tempfail_defers_mail_that_exceeds_the_quota() {
    let node = Node::prepare().with_sections("[quota]\nmessages = 1\nfull_tempfail = true").started();
    assert!(node.deliver_to(ADA, "1").starts_with("250 "));
    let output = node.deliver_to(ADA, "2");
    assert!(output.starts_with("452 4.2.2 "), "{output}");
}
