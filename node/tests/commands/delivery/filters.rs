//! Sieve scripts installed with `roost sieve put`: replication to a peer site, error logging and crash
//! recovery.

use crate::fixtures::node::{ADA, Node, SocketClient, eventually};
use crate::fixtures::pair::pair;
use crate::mta::Mta;

fn put(node: &Node, script: &str) {
    node.roost_with(&["sieve", "put", ADA, "rules", "--activate"], script.as_bytes()).ok();
}

/// Returns the status lines of the non-empty mailboxes.
fn nonempty_mailboxes(node: &Node) -> Vec<String> {
    let status = node.roost(&["mailbox", "status", ADA, "messages"]).ok();
    status.lines().filter(|line| !line.ends_with("=0")).map(str::to_owned).collect()
}

#[test]
fn a_script_put_at_one_site_filters_at_the_other() {
    let pair = pair([("", ""), ("", "")]);
    put(
        &pair.a,
        "require [\"fileinto\", \"mailbox\"]; if header \"subject\" \"Q1\" { fileinto :create \"Lists\"; }",
    );
    eventually("the script is at the other site", || {
        (pair.b.roost(&["sieve", "list", ADA]).ok() == "rules (active)\n").then_some(())
    });
    for id in ["Q1", "Q2"] {
        assert!(pair.b.deliver_to(ADA, id).starts_with("250 "));
    }
    let expected = ["INBOX messages=1", "Lists messages=1"];
    eventually("both sites show where the messages are", || {
        [&pair.a, &pair.b].into_iter().all(|site| nonempty_mailboxes(site) == expected).then_some(())
    });
    // The MTA missed the reply, and retries at site a.
    assert!(pair.a.deliver_to(ADA, "Q1").starts_with("250 "));
    assert_eq!(nonempty_mailboxes(&pair.a), expected);
}

/// Users who have been adding rules for twenty years have scripts of this size.
#[test]
fn a_script_of_200_kilobytes_is_active_at_the_other_site_octet_for_octet() {
    let pair = pair([("", ""), ("", "")]);
    let mut script = "require [\"fileinto\", \"mailbox\"];\r\n".to_owned();
    for number in 0.. {
        if script.len() > 200 << 10 {
            break;
        }
        script.push_str(&format!(
            "# Liste {number}: sie schreiben jeden Tag, und niemand wei\u{df} wor\u{fc}ber\n\
             if header :is \"subject\" \"list-{number}\" {{ fileinto :create \"Lists/{number}\"; stop; }}\n\n"
        ));
    }
    let last = script.matches("stop;").count() - 1;
    put(&pair.a, &script);
    eventually("the script is active at the other site", || {
        let listed = pair.b.roost(&["sieve", "list", ADA]).ok();
        (listed == "rules (active)\n").then_some(())
    });
    for site in [&pair.a, &pair.b] {
        let got = site.roost(&["sieve", "get", ADA, "rules"]).ok();
        assert!(got == script, "{} octets of {} came back, or others", got.len(), script.len());
    }
    assert!(pair.b.deliver_to(ADA, &format!("list-{last}")).starts_with("250 "));
    let expected = format!("Lists/{last} messages=1");
    eventually("its last rule is followed there", || {
        nonempty_mailboxes(&pair.b).contains(&expected).then_some(())
    });
}

#[test]
fn a_script_error_is_logged_once_with_user_and_line() {
    let mut node = Node::start();
    put(&node, "require \"fileinto\";\nfileinto \"Nowhere\";\n");
    for id in ["Q1", "Q2"] {
        assert!(node.deliver_to(ADA, id).starts_with("250 "));
    }
    assert_eq!(nonempty_mailboxes(&node), ["INBOX messages=2"]);
    let wanted = format!(
        "Sieve script \"rules\" of {ADA}: line 2: there is no folder \"Nowhere\", so the message goes to INBOX"
    );
    assert_eq!(node.log().matches(&wanted).count(), 1, "{}", node.log());

    let submission = format!("[sieve]\nsubmission = \"{}\"\n", testkit::reserve_port());
    node.restart_adding(&submission);
    put(&node, "redirect \"x@example.org\";");
    node.restart_with(&submission, "");
    assert!(node.deliver_to(ADA, "Q3").starts_with("250 "));
    assert!(node.log().contains("[sieve] has no submission"), "{}", node.log());
    assert_eq!(nonempty_mailboxes(&node), ["INBOX messages=3"]);
}

#[test]
fn a_retry_after_a_crash_during_redirect_is_not_treated_as_a_duplicate() {
    let mta = Mta::start();
    let submission = format!("[sieve]\nsubmission = \"{}\"\n", mta.address);
    let mut node = Node::prepare().with_sections(&submission).started();
    put(
        &node,
        "require [\"duplicate\", \"vacation\"]; if duplicate { discard; stop; } redirect \"x@example.net\"; vacation \"Away\";",
    );
    let hand_over = |node: &Node, id: &str| -> SocketClient {
        let mut sender = node.connect("lmtp");
        sender.read_until("220 ");
        sender.request("LHLO x", "250 ");
        sender.request("MAIL FROM:<grace@example.net>", "250 2.1.0");
        sender.request(&format!("RCPT TO:<{ADA}>"), "250 2.1.5");
        sender.request("DATA", "354 ");
        sender.send_line(&format!(
            "Received: by mx id {id}\r\nMessage-ID: <1@example.net>\r\nTo: {ADA}\r\n\r\nhello\r\n."
        ));
        sender
    };
    let silence = mta.silence.lock();
    let broken_off = hand_over(&node, "Q1");
    mta.wait_for_rcpt();
    node.kill();
    drop((silence, broken_off));
    node.start_again();
    // A copy with a different queue ID is already treated as a duplicate.
    hand_over(&node, "Q2").read_until("250 ");
    assert!(mta.sent().is_empty());
    for _ in 0..2 {
        hand_over(&node, "Q1").read_until("250 ");
        let to: Vec<String> = mta.sent().into_iter().map(|(_, to, _)| to).collect();
        assert_eq!(to, ["<x@example.net>", "<grace@example.net>"]);
    }
}
