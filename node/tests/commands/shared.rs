//! Shared mailboxes: on one node, between accounts with different owners, and across two sites.

use crate::node::{ADA, GRACE, Node, eventually};
use crate::nodes::{Nodes, user};
use crate::old_server::{Place, Session};
use crate::pair::pair;

fn ada(node: &Node) -> Session {
    Session::begin_as(&Place::Unix(node.path("run/imap")), ADA)
}

fn grace(node: &Node) -> Session {
    Session::begin_with(&Place::Unix(node.path("run/imap")), GRACE, "hopper")
}

const PLANS: &str = "shared/grace@example.org/Plans";

/// Returns the selectable mailboxes that LIST reports.
fn listed(client: &mut Session) -> Vec<String> {
    let answer = client.ask("LIST \"\" *");
    let name = |line: &str| line.rsplit(' ').next().unwrap().trim_matches('"').to_owned();
    answer
        .lines()
        .filter(|line| line.starts_with("* LIST") && !line.contains("\\Noselect"))
        .map(name)
        .collect()
}

fn subjects(client: &mut Session) -> Vec<String> {
    let answer = client.ask("FETCH 1:* (BODY.PEEK[HEADER.FIELDS (SUBJECT)])");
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
    grace.ask("CREATE Plans");
    grace.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: plan\r\n\r\nof grace\r\n");
    assert_eq!(listed(&mut ada), ["INBOX"]);
    ada.try_ask(&format!("SELECT {PLANS}")).unwrap_err();
    grace.ask(&format!("SETACL Plans {ADA} lrswite"));
    // Ada's existing session sees the mailbox without a new login.
    eventually("listed", || (listed(&mut ada) == ["INBOX", PLANS]).then_some(()));
    ada.ask(&format!("SELECT {PLANS}"));
    assert_eq!(subjects(&mut ada), ["plan"]);
    // Transfer messages in both directions between the shared mailbox and Ada's INBOX.
    assert!(ada.ask("COPY 1 INBOX").contains("COPYUID"));
    ada.ask("SELECT INBOX");
    assert_eq!(subjects(&mut ada), ["plan"]);
    ada.append("INBOX", "\\Flagged", "02-Jan-2026 00:00:00 +0000", "Subject: answer\r\n\r\nof ada\r\n");
    assert!(ada.ask(&format!("MOVE 2 {PLANS}")).contains("COPYUID"));
    assert_eq!(subjects(&mut ada), ["plan"]);
    grace.ask("SELECT Plans");
    assert_eq!(subjects(&mut grace), ["plan", "answer"]);
    assert!(grace.ask("FETCH 2 (FLAGS INTERNALDATE)").contains("\" 2-Jan-2026"));
    assert!(grace.ask("FETCH 2 (FLAGS)").contains("\\Flagged"));
    assert!(ada.ask(&format!("MYRIGHTS {PLANS}")).contains("lrswite"));
    ada.try_ask(&format!("SETACL {PLANS} {ADA} a")).unwrap_err();
    grace.ask(&format!("DELETEACL Plans {ADA}"));
    eventually("gone", || (listed(&mut ada) == ["INBOX"]).then_some(()));
    ada.try_ask(&format!("STATUS {PLANS} (MESSAGES)")).unwrap_err();
}

#[test]
fn mailboxes_are_shared_among_accounts_of_different_nodes() {
    let nodes = Nodes::start(12);
    let owner = |number: usize| nodes.owner(1, &user(number));
    let session = |node: usize, number: usize| {
        Session::begin_as(&Place::Unix(nodes.path(&format!("a{node}/run/imap"))), &user(number))
    };
    for number in 0..12 {
        session(1, number).ask("CREATE Plans");
    }
    let other = (1..12).find(|other| owner(*other) != owner(0)).expect("twelve accounts, three nodes");
    let mut bob = session(1, other);
    bob.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: far\r\n\r\nfar\r\n");
    bob.ask(&format!("SETACL Plans {} lrswi", user(0)));
    let plans = format!("shared/{}/Plans", user(other));
    for edge in 1..=3 {
        let mut alice = session(edge, 0);
        eventually("listed", || listed(&mut alice).contains(&plans).then_some(()));
        alice.ask(&format!("SELECT {plans}"));
        assert_eq!(subjects(&mut alice)[0], "far");
        alice.ask("COPY 1 Plans");
        alice.ask("SELECT Plans");
        alice.ask(&format!("COPY {edge} {plans}"));
        assert_eq!(subjects(&mut alice), vec!["far"; edge]);
    }
    bob.ask("SELECT Plans");
    assert_eq!(subjects(&mut bob), ["far"; 4]);
}

#[test]
fn a_shared_mailbox_is_one_at_both_sites() {
    let sites = pair([("", ""), ("", "")]);
    sites.a.wait_for_other(true);
    let mut grace = grace(&sites.a);
    grace.ask("CREATE Plans");
    grace.append("Plans", "", "01-Jan-2026 00:00:00 +0000", "Subject: plan\r\n\r\nof grace\r\n");
    grace.ask(&format!("SETACL Plans {ADA} lrswite"));
    let mut ada = ada(&sites.b);
    eventually("listed at b", || (listed(&mut ada) == ["INBOX", PLANS]).then_some(()));
    eventually("there with its message", || {
        let status = ada.ask(&format!("STATUS {PLANS} (MESSAGES)"));
        status.contains("MESSAGES 1").then_some(())
    });
    ada.ask(&format!("SELECT {PLANS}"));
    ada.ask("STORE 1 +FLAGS (\\Answered)");
    ada.append(PLANS, "", "02-Jan-2026 00:00:00 +0000", "Subject: answer\r\n\r\nof ada\r\n");
    grace.ask("SELECT Plans");
    eventually("the answer is at a", || {
        grace.ask("NOOP");
        (subjects(&mut grace) == ["plan", "answer"]).then_some(())
    });
    assert!(grace.ask("FETCH 1 FLAGS").contains("\\Answered"));
    ada.ask("NOOP");
    assert_eq!(subjects(&mut ada), ["plan", "answer"], "and nothing is there twice");
}
