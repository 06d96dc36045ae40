//! `roost deliver`, and delivery to the mailbox that an address's detail names.

use crate::fixtures::node::{ADA, CliOutput, Node, run};
use crate::fixtures::nodes::{Nodes, user};

fn deliver(node: &Node, words: &[&str], message: &str) -> CliOutput {
    node.roost_with(&[&["deliver", "-d"], words].concat(), message.as_bytes())
}

fn activate(node: &Node, script: &str) {
    node.roost_with(&["sieve", "put", ADA, "main"], script.as_bytes()).ok();
    node.roost(&["sieve", "activate", ADA, "main"]).ok();
}

#[test]
fn a_piped_message_is_stored_once_without_its_from_line() {
    let node = Node::start();
    let message = format!("Received: by mx id A1\nSubject: one\n\n{}end\n", "a long body\n".repeat(20_000));
    for _ in 0..2 {
        deliver(&node, &[ADA, "-m", ""], &format!("From x@example.net Mon Jan  1 00:00:00 2024\n{message}"))
            .ok();
    }
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
    assert!(node.roost(&["fetch", ADA, "size.physical", "all"]).ok().contains(&message.len().to_string()));
    assert!(node.log().contains("x@example.net"));
}

#[test]
fn only_an_unknown_user_or_a_rejection_bounces() {
    let mut node = Node::start();
    let message = "Subject: one\n\nhello\n";
    activate(
        &node,
        r#"require ["envelope", "reject"]; if envelope "from" "-x@example.net" { reject "not you"; }"#,
    );
    assert!(deliver(&node, &[ADA, "-e", "-f", "-x@example.net"], message).fails(77).contains("not you"));
    deliver(&node, &["nobody@example.org"], message).fails(67);
    node.set_users(format!("{ADA}:{{PLAIN}}x::::::userdb_quota_rule=*:bytes=1\n"));
    deliver(&node, &[ADA], message).fails(77);
    node.set_users("");
    deliver(&node, &[ADA], message).fails(75);
    node.stop();
    deliver(&node, &[ADA], message).fails(75);
    run(&["deliver", "--config", "/nonexistent", "-d", ADA], message.as_bytes()).fails(75);
}

#[test]
fn a_detail_or_an_option_selects_an_existing_mailbox() {
    let mut node = Node::start();
    node.roost(&["mailbox", "create", ADA, "Lists"]).ok();
    node.deliver_to("ada+Lists@example.org", "off");
    assert_eq!(node.count_in("INBOX"), 1);
    node.restart_with("[log]", "[lmtp]\ndetail_mailbox = true\n[log]");
    for round in [1, 2] {
        for name in ["Lists", "Missing"] {
            assert!(
                node.deliver_to(&format!("ada+{name}@example.org"), &format!("q{round}")).starts_with("250")
            );
            deliver(&node, &[ADA, "-m", name], &format!("Received: by mx id P{round}\n\nhello\n")).ok();
        }
        assert_eq!([node.count_in("Lists"), node.count_in("INBOX")], [2 * round, 2 * round + 1]);
        activate(&node, "keep;");
    }
}

#[test]
fn any_node_of_a_site_delivers() {
    let (nodes, user) = (Nodes::start(1), user(0));
    nodes.roost(1, &["mailbox", "create", &user, "Lists"]).ok();
    for id in 1..=3 {
        nodes
            .roost_with(
                id,
                &["deliver", "-d", &user, "-m", "Lists"],
                format!("Received: by mx id N{id}\n\nhello\n").as_bytes(),
            )
            .ok();
    }
    assert_eq!(nodes.roost(1, &["fetch", &user, "uid", "mailbox", "Lists"]).ok().matches("uid: ").count(), 3);
}
