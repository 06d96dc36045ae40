//! Shared mailboxes: on one node, between accounts with different owners, and across two sites.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::pair;

fn ada(node: &Node) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA)
}

fn grace(node: &Node) -> Session {
    Session::login_with(&Endpoint::Unix(node.path("run/imap")), GRACE, "hopper")
}

const PLANS: &str = "shared/grace@example.org/Plans";

/// Returns the selectable mailboxes that LIST reports.
fn listed(client: &mut Session) -> Vec<String> {
    let answer = client.request("LIST \"\" *");
    let name = |line: &str| line.rsplit(' ').next().unwrap().trim_matches('"').to_owned();
    answer
        .lines()
        .filter(|line| line.starts_with("* LIST") && !line.contains("\\Noselect"))
        .map(name)
        .collect()
}

fn subjects(client: &mut Session) -> Vec<String> {
    let answer = client.request("FETCH 1:* (BODY.PEEK[HEADER.FIELDS (SUBJECT)])");
    answer
        .lines()
        .filter_map(|line| line.strip_prefix("Subject: "))
        .map(|text| text.trim().to_owned())
        .collect()
}

#[test]
fn a_mailbox_is_shared_read_written_and_taken_back() {
    let node = Node::start();
    let (mut ada, mut grace) = (ada(&node), grace(&node));
    grace.request("CREATE Plans");
    grace.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: plan\r\n\r\nof grace\r\n");
    assert_eq!(listed(&mut ada), ["INBOX"]);
    ada.try_request(&format!("SELECT {PLANS}")).unwrap_err();
    grace.request(&format!("SETACL Plans {ADA} lrswite"));
    // Ada's existing session sees the mailbox without a new login.
    eventually("listed", || (listed(&mut ada) == ["INBOX", PLANS]).then_some(()));
    ada.request(&format!("SELECT {PLANS}"));
    assert_eq!(subjects(&mut ada), ["plan"]);
    // Transfer messages in both directions between the shared mailbox and Ada's INBOX.
    assert!(ada.request("COPY 1 INBOX").contains("COPYUID"));
    ada.request("SELECT INBOX");
    assert_eq!(subjects(&mut ada), ["plan"]);
    ada.append("INBOX", "\\Flagged", "02-Jan-2026 00:00:00 +0000", "Subject: answer\r\n\r\nof ada\r\n");
    assert!(ada.request(&format!("MOVE 2 {PLANS}")).contains("COPYUID"));
    assert_eq!(subjects(&mut ada), ["plan"]);
    grace.request("SELECT Plans");
    assert_eq!(subjects(&mut grace), ["plan", "answer"]);
    assert!(grace.request("FETCH 2 (FLAGS INTERNALDATE)").contains("\" 2-Jan-2026"));
    assert!(grace.request("FETCH 2 (FLAGS)").contains("\\Flagged"));
    assert!(ada.request(&format!("MYRIGHTS {PLANS}")).contains("lrswite"));
    ada.try_request(&format!("SETACL {PLANS} {ADA} a")).unwrap_err();
    grace.request(&format!("DELETEACL Plans {ADA}"));
    eventually("gone", || (listed(&mut ada) == ["INBOX"]).then_some(()));
    ada.try_request(&format!("STATUS {PLANS} (MESSAGES)")).unwrap_err();
}

#[test]
fn mailboxes_are_shared_among_accounts_of_different_nodes() {
    let nodes = Nodes::start(12);
    let owner = |number: usize| nodes.owner(1, &user(number));
    let session = |node: usize, number: usize| {
        Session::login_as(&Endpoint::Unix(nodes.path(&format!("a{node}/run/imap"))), &user(number))
    };
    for number in 0..12 {
        session(1, number).request("CREATE Plans");
    }
    let other = (1..12).find(|other| owner(*other) != owner(0)).expect("twelve accounts, three nodes");
    let mut bob = session(1, other);
    bob.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: far\r\n\r\nfar\r\n");
    bob.request(&format!("SETACL Plans {} lrswi", user(0)));
    let plans = format!("shared/{}/Plans", user(other));
    for edge in 1..=3 {
        let mut alice = session(edge, 0);
        eventually("listed", || listed(&mut alice).contains(&plans).then_some(()));
        alice.request(&format!("SELECT {plans}"));
        assert_eq!(subjects(&mut alice)[0], "far");
        alice.request("COPY 1 Plans");
        alice.request("SELECT Plans");
        alice.request(&format!("COPY {edge} {plans}"));
        assert_eq!(subjects(&mut alice), vec!["far"; edge]);
    }
    bob.request("SELECT Plans");
    assert_eq!(subjects(&mut bob), ["far"; 4]);
}

#[test]
fn a_shared_mailbox_is_one_at_both_sites() {
    let sites = pair([("", ""), ("", "")]);
    let mut grace = grace(&sites.a);
    grace.request("CREATE Plans");
    grace.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: plan\r\n\r\nof grace\r\n");
    grace.request(&format!("SETACL Plans {ADA} lrswite"));
    let mut ada = ada(&sites.b);
    eventually("listed at b", || (listed(&mut ada) == ["INBOX", PLANS]).then_some(()));
    eventually("there with its message", || {
        let status = ada.request(&format!("STATUS {PLANS} (MESSAGES)"));
        status.contains("MESSAGES 1").then_some(())
    });
    ada.request(&format!("SELECT {PLANS}"));
    ada.request("STORE 1 +FLAGS (\\Answered)");
    ada.append(PLANS, "", "02-Jan-2026 00:00:00 +0000", "Subject: answer\r\n\r\nof ada\r\n");
    grace.request("SELECT Plans");
    eventually("the answer is at a", || {
        grace.request("NOOP");
        (subjects(&mut grace) == ["plan", "answer"]).then_some(())
    });
    assert!(grace.request("FETCH 1 FLAGS").contains("\\Answered"));
    ada.request("NOOP");
    assert_eq!(subjects(&mut ada), ["plan", "answer"], "and nothing is there twice");
}
