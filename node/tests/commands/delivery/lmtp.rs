//! LMTP as an MTA uses it: addresses in any spelling, the added header fields, retries and the log.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::pair;
use crate::mta::Mta;

const SENDER: &str = "shop@example.com";

fn node_with(config: &str) -> Node {
    Node::prepare().with_sections(config).started()
}

fn put(node: &Node, script: &str) {
    node.roost_with(&["sieve", "put", ADA, "rules", "--activate"], script.as_bytes()).ok();
}

fn message(id: &str) -> String {
    format!("Received: by mx id {id}\r\nMessage-ID: <{id}@example.com>\r\nTo: {ADA}\r\n\r\nconfidential\r\n")
}

/// Runs one transaction, and returns the reply for each recipient.
#[track_caller]
fn send(node: &Node, from: &str, to: &[&str], message: &str) -> Vec<String> {
    let mut mta = node.connect("lmtp");
    mta.read_until("\r\n");
    mta.request("LHLO mx.example.org", "250 ");
    mta.read_until("\r\n");
    let recipients = to.iter().map(|to| format!("RCPT TO:<{to}>"));
    for command in [format!("MAIL FROM:<{from}> SIZE=100")].into_iter().chain(recipients) {
        let reply = mta.request(&command, "\r\n");
        assert!(reply.starts_with("250 "), "{command}: {reply}");
    }
    mta.request("DATA", "\r\n");
    mta.send_line(&format!("{message}."));
    to.iter().map(|_| mta.read_until("\r\n")).collect()
}

#[track_caller]
fn deliver(node: &Node, from: &str, to: &[&str], message: &str) {
    let replies = send(node, from, to, message);
    assert!(replies.iter().all(|reply| reply.starts_with("250 ")), "{replies:?}");
}

/// The messages in one of Ada's mailboxes.
fn stored(node: &Node, mailbox: &str) -> Vec<String> {
    let mut client = Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA);
    client.request(&format!("EXAMINE {mailbox}"));
    let fetched = client.request("UID FETCH 1:* BODY.PEEK[]");
    let literal = |rest: &str| {
        let (size, rest) = rest.split_once("}\r\n").unwrap();
        rest[..size.parse().unwrap()].to_owned()
    };
    fetched.split("BODY[] {").skip(1).map(literal).collect()
}

#[test]
fn a_malformed_sender_gets_its_mail_delivered_and_no_answer() {
    let mta = Mta::start();
    let node = node_with(&format!("[sieve]\nsubmission = \"{}\"\n", mta.address));
    put(&node, "require \"vacation\"; vacation \"Away\";");
    let senders = ["\"\"@example.com", "feed:news@example.com", "two words@example.com", "a@example..com"];
    for sender in senders {
        deliver(&node, sender, &[ADA], &format!("To: {ADA}\r\n\r\nhello\r\n"));
    }
    let first_lines: Vec<_> =
        stored(&node, "INBOX").iter().map(|text| text.lines().next().unwrap().to_owned()).collect();
    assert_eq!(first_lines, senders.map(|sender| format!("Return-Path: <{sender}>")));
    assert_eq!(mta.sent(), []);
}

#[test]
fn the_detail_of_a_recipient_may_hold_anything() {
    let node = Node::start();
    put(
        &node,
        "require [\"envelope\", \"subaddress\", \"fileinto\", \"mailbox\"];\
         if envelope :detail :matches \"to\" \"x*y\" { fileinto :create \"Detail\"; }",
    );
    let locals = ["\"ada+x..y\"", "ada+x..y", "\"ada+x y\"", "ada+x:y", "\"ada+x@y\"", "\"ada+x\\\"y\""];
    for local in locals {
        deliver(&node, SENDER, &[&format!("{local}@example.org")], "Subject: x\r\n");
    }
    assert_eq!(stored(&node, "Detail").len(), locals.len());
}

#[test]
fn delivery_adds_the_sender_and_a_lone_recipient() {
    let node = Node::start();
    deliver(&node, SENDER, &["ada+bills@example.org"], &message("A"));
    deliver(&node, "", &[GRACE, ADA], &message("B"));
    let expected = [
        format!("Return-Path: <{SENDER}>\r\nDelivered-To: ada+bills@example.org\r\n{}", message("A")),
        format!("Return-Path: <>\r\n{}", message("B")),
    ];
    assert_eq!(stored(&node, "INBOX"), expected);
    node.roost(&["verify", "-A"]).ok();
}

#[test]
fn the_added_fields_are_configurable_and_a_retry_is_stored_once_whatever_they_were() {
    let mut node = node_with("[lmtp]\nheaders = []\n");
    deliver(&node, SENDER, &[ADA], &message("A"));
    node.stop();
    node.reconfigure("info", "[lmtp]\nheaders = [\"Received\"]\n");
    node.start_again();
    for id in ["A", "B"] {
        deliver(&node, SENDER, &[ADA], &message(id));
    }
    deliver(&node, SENDER, &[ADA, GRACE], &message("B"));
    let [first, second] = stored(&node, "INBOX").try_into().unwrap();
    assert_eq!(first, message("A"));
    let (hop, date) = second.strip_suffix(&message("B")).unwrap().split_once("; ").unwrap();
    assert!(hop.starts_with("Received: from mx.example.org (["), "{hop}");
    assert!(hop.ends_with(&format!(" with LMTP\r\n\tfor <{ADA}>")), "{hop}");
    assert!(message::date::parse(date.as_bytes()).is_some(), "{date}");
}

#[test]
fn a_retry_is_stored_once_whatever_its_other_recipients_are() {
    let node = Node::start();
    for (id, attempts) in [("A", [&[ADA, GRACE][..], &[ADA]]), ("B", [&[ADA], &[GRACE, ADA]])] {
        attempts.iter().for_each(|to| deliver(&node, SENDER, to, &message(id)));
    }
    assert_eq!(stored(&node, "INBOX").len(), 2);
    // A different message that reuses a queue ID is not a retry.
    deliver(&node, SENDER, &[ADA], &(message("A") + "more\r\n"));
    assert_eq!(stored(&node, "INBOX").len(), 3);
}

#[test]
fn a_retry_at_a_site_that_has_not_heard_of_the_first_attempt_is_shown_once() {
    let pair = pair([("", ""), ("", "")]);
    deliver(&pair.a, SENDER, &[ADA], &message("first"));
    eventually("the account is at both sites", || (pair.b.inbox_count(ADA) == 1).then_some(()));
    pair.b.roost(&["replication", "pause", "a"]).ok();
    pair.a.wait_for_peers(false);
    deliver(&pair.a, SENDER, &[ADA, GRACE], &message("twice"));
    deliver(&pair.b, SENDER, &[ADA], &message("twice"));
    deliver(&pair.a, SENDER, &[ADA], &message("last-a"));
    deliver(&pair.b, SENDER, &[ADA], &message("last-b"));
    pair.b.roost(&["replication", "resume", "a"]).ok();
    for site in [&pair.a, &pair.b] {
        eventually("each message is shown once", || {
            let all = stored(site, "INBOX");
            let count = |id: &str| all.iter().filter(|text| text.ends_with(&message(id))).count();
            (["first", "twice", "last-a", "last-b"].map(count) == [1; 4]).then_some(())
        });
    }
}

#[test]
fn sieve_sees_the_added_fields_and_redirect_leaves_them_out() {
    let mta = Mta::start();
    let node = node_with(&format!("[sieve]\nsubmission = \"{}\"\n", mta.address));
    put(
        &node,
        &format!(
            "require [\"fileinto\", \"mailbox\", \"editheader\"];\
             if allof (address \"Return-Path\" \"{SENDER}\", header \"Delivered-To\" \"{ADA}\") {{ fileinto :create \"Shop\"; }}\
             redirect \"one@example.net\"; addheader \"X-Seen\" \"yes\"; redirect \"two@example.net\"; keep;"
        ),
    );
    let text = format!("Delivered-To: list@example.com\r\n{}", message("A"));
    deliver(&node, SENDER, &[ADA], &text);
    let sent: Vec<_> = mta.sent().into_iter().map(|(_, _, text)| text + "\n").collect();
    let expected = ["", "X-Seen: yes\n"]
        .map(|added| format!("X-Sieve-Redirected-From: {ADA}\n{added}{}", text.replace("\r\n", "\n")));
    assert_eq!(sent, expected);
    // The copy with the edited header is recognised in a retry, too.
    deliver(&node, SENDER, &[ADA, GRACE], &text);
    assert_eq!((stored(&node, "Shop").len(), stored(&node, "INBOX").len()), (1, 1));
}

#[test]
fn each_recipient_has_one_line_in_the_log() {
    let node = Node::start();
    put(
        &node,
        "require [\"fileinto\", \"mailbox\", \"reject\"];\
         if header :contains \"Message-ID\" \"filed\" { fileinto :create \"Bills\"; }\
         elsif header :contains \"Message-ID\" \"dropped\" { discard; } else { reject \"no\"; }",
    );
    deliver(&node, SENDER, &[ADA, GRACE], &message("filed"));
    deliver(&node, SENDER, &[ADA], &message("dropped"));
    send(&node, SENDER, &[ADA], &message("refused"));
    let log = node.log();
    for (user, id, wanted) in [
        (ADA, "filed", "mailbox=\"Bills\" sieve=\"fileinto Bills\""),
        (GRACE, "filed", "mailbox=\"INBOX\""),
        (ADA, "dropped", "sieve=\"discard\""),
        (ADA, "refused", "sieve=\"reject\" reply=\"550 5.7.1\""),
    ] {
        let is_about = |line: &&str| line.contains(user) && line.contains(&format!("<{id}@example.com>"));
        let lines: Vec<_> = log.lines().filter(is_about).collect();
        assert!(matches!(lines[..], [line] if line.ends_with(wanted)), "{user} {id}: {lines:?}");
    }
    assert!(!log.contains("confidential"));
}

#[test]
fn replies_are_ascii() {
    let node = Node::start();
    put(&node, "require \"reject\"; reject \"Écrivez au secrétariat\";");
    let replies = send(&node, SENDER, &[ADA, "grace+café@example.org"], &message("A"));
    assert!(replies[0].starts_with("550 5.7.1 ") && replies[0].contains("crivez au secr"), "{replies:?}");
    assert!(replies[1].starts_with("250 ") && replies.concat().is_ascii(), "{replies:?}");
}
