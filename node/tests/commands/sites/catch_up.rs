//! A peer that returns, or stays away, costs the healthy site a bounded amount of work.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::user;
use crate::fixtures::pair::{Pair, pair};

/// The streams that may catch up at a time.
const WINDOW: usize = 64;

fn deliver_to_all(node: &Node, users: &[String]) {
    let mut mta = node.connect("lmtp");
    let recipients: String = users.iter().map(|user| format!("RCPT TO:<{user}>\r\n")).collect();
    mta.request(&format!("LHLO x\r\nMAIL FROM:<>\r\n{recipients}DATA"), "354 ");
    mta.send(format!("Subject: large\r\n\r\n{}.\r\nQUIT\r\n", "0123456789abcde\r\n".repeat(4200)).as_bytes());
    let replies = String::from_utf8(mta.read_rest()).unwrap();
    assert_eq!(replies.matches("250 2.0.0").count(), users.len(), "{replies}");
}

fn connected_streams(node: &Node) -> usize {
    let status = node.peer_status();
    status["behind"].as_array().unwrap().iter().filter(|account| account["level"].is_string()).count()
}

#[test]
fn a_returning_peer_catches_up_through_a_window_while_new_mail_goes_first() {
    let Pair { a, mut b, _pki } = pair([("", "bandwidth = \"1K\"\nmode = \"semi-prefer\"\n"), ("", "")]);
    let users: Vec<_> = (0..WINDOW + 30).map(user).collect();
    let listed: String = users
        .iter()
        .map(String::as_str)
        .chain([ADA, GRACE])
        .map(|user| format!("{user}:{{PLAIN}}secret\n"))
        .collect();
    a.set_users(&listed);
    b.set_users(&listed);

    b.stop();
    a.wait_for_peers(false);
    deliver_to_all(&a, &users);
    b.start_again();
    // The bandwidth holds the backlog in place.
    eventually("the window fills", || (connected_streams(&a) >= WINDOW).then_some(()));

    assert!(a.deliver_to(ADA, "new").starts_with("250 "));
    eventually("the new message arrives", || (b.inbox_count(ADA) == 1).then_some(()));
    let connected = connected_streams(&a);
    assert!(connected <= WINDOW + 1, "{connected} streams are connected");

    a.edit_config("bandwidth = \"1K\"\n", "");
    a.roost(&["config", "reload"]).ok();
    b.stop();
    a.wait_for_peers(false);
    b.start_again();
    eventually("the peer has caught up", || a.peer_status()["behind"][0].is_null().then_some(()));
    assert_eq!(b.inbox_count(&users[WINDOW + 29]), 1);
}

/// The verdict then has the summary of the last measurement.
#[test]
fn the_verdict_follows_the_lag_of_more_accounts_than_it_visits() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    let users: Vec<_> = (0..110).map(user).collect();
    let listed: String = users.iter().map(|user| format!("{user}:{{PLAIN}}secret\n")).collect();
    a.set_users(&listed);
    b.set_users(&listed);
    let link = || {
        let health: Value = serde_json::from_str(&a.roost(&["check", "--json"]).stdout).unwrap();
        health["nodes"][0]["sites"][0].clone()
    };
    let lag_s = || link()["lag_seconds"].as_f64().unwrap();

    b.stop();
    a.wait_for_peers(false);
    deliver_to_all(&a, &users);
    let first = eventually("a lag", || Some(lag_s()).filter(|lag_s| *lag_s > 0.0));
    eventually("the lag grows", || (lag_s() > first + 1.0).then_some(()));
    assert_eq!(link()["has_sent_all"], false);

    b.start_again();
    eventually("the lag is gone", || (link()["has_sent_all"] == true && lag_s() == 0.0).then_some(()));
    assert_eq!(b.inbox_count(&users[109]), 1);
}

#[test]
fn only_accounts_with_unsent_changes_are_opened_for_a_peer_that_is_down() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "sent").starts_with("250 "));
    eventually("the peer has it", || a.peer_status()["behind"][0].is_null().then_some(()));
    b.stop();
    assert!(a.deliver_to(GRACE, "unsent").starts_with("250 "));
    a.stop();
    a.start_again();

    // One survey decides on both accounts.
    eventually("the unsent change is listed", || {
        (a.peer_status()["behind"][0]["user"] == GRACE).then_some(())
    });
    eventually("the other is passed over", || (a.peer_status()["looked"]["at"] == 0).then_some(()));
    assert_eq!(a.peer_status()["looked"]["all"], false);
    assert_eq!(a.metric("roost_accounts_opened_total", ""), 1.0);

    b.start_again();
    eventually("the scan is complete", || (a.peer_status()["looked"]["all"] == true).then_some(()));
    eventually("the peer has the message", || (b.inbox_count(GRACE) == 1).then_some(()));
}

#[test]
fn a_lone_node_keeps_its_accounts_open_when_its_lease_is_late() {
    let node = Node::prepare().with_sections("[cluster]\nlease = \"1s\"\n").started();
    assert!(node.deliver_to(ADA, "one").starts_with("250 "));

    let losses = || node.log().matches("the session expired").count();
    let before = losses();
    node.signal(Signal::SIGSTOP);
    // The pause is the fault.
    std::thread::sleep(Duration::from_millis(1500));
    node.signal(Signal::SIGCONT);
    eventually("the lease is lost", || (losses() > before).then_some(()));

    assert!(node.deliver_to(ADA, "two").starts_with("250 "));
    assert_eq!(node.inbox_subjects(ADA), ["one", "two"]);
    assert_eq!(node.metric("roost_accounts_opened_total", ""), 1.0);
}
