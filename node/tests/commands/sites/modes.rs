//! Relaying between sites, acknowledgement modes and standby sites.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, eventually};
use crate::fixtures::pair::{Pair, addresses, pair, pki, prepared_site, three_sites};

impl Node {
    fn deliver(&self, queue_id: &str) -> String {
        self.deliver_to(ADA, queue_id)
    }

    fn login(&self) -> SocketClient {
        let mut client = self.connect("imap");
        client.read_until("* OK ");
        client.request(&format!("a LOGIN {ADA} secret"), "a ");
        client
    }

    fn count(&self) -> usize {
        self.inbox_count(ADA)
    }
}

#[test]
fn three_sites_have_the_same_mail_though_two_of_them_never_reach_each_other() {
    let pki = pki(&["a", "b", "c"]);
    let ([a, b, c], [nobody]) = (addresses::<3>(), addresses::<1>());
    let seen = [[a, b, nobody], [a, b, c], [nobody, b, c]];
    let start = |own: usize| prepared_site(pki.path(), own, &seen[own], ("", "")).started();
    let sites = [0, 1, 2].map(start);
    for (site, queue_id) in sites.iter().zip(["one", "two", "three"]) {
        assert!(site.deliver(queue_id).starts_with("250 "));
    }
    let inbox = |site: &Node| {
        let fetched = ["fetch", "--json", ADA, "uid guid hdr.subject", "mailbox", "INBOX"];
        site.roost(&fetched).json().as_array().unwrap().clone()
    };
    eventually("all sites have every message under the same UIDs", || {
        let all = sites.each_ref().map(inbox);
        (all[0].len() == 3 && all.iter().all(|one| *one == all[0])).then_some(())
    });
}

/// Both peers receive the message from its origin, and neither relays the body to the other.
#[test]
fn among_three_sites_a_message_goes_over_each_link_once() {
    let (sites, _pki) = three_sites();
    // A heartbeat reply says which sites its sender can reach. Wait for two, because the first may already
    // have been in flight.
    for (site, other) in [(&sites[1], "site=c"), (&sites[2], "site=b")] {
        let round_trip = || site.metric("roost_replication_round_trip_seconds", other);
        for _ in 0..2 {
            let last = round_trip();
            eventually("another heartbeat is answered", || (round_trip() != last).then_some(()));
        }
    }
    let sent = || -> f64 {
        let series = |site: &Node| {
            let stats = site.roost(&["stats", "--json"]).json();
            stats["metrics"]["roost_replication_sent_bytes_total"].as_object().unwrap().clone()
        };
        sites.iter().flat_map(series).filter_map(|(_, octets)| octets.as_f64()).sum()
    };
    let before = sent();
    let text = "All mail and no delete makes a mailbox long and dull.\n".repeat(20_000);
    sites[0].save(ADA, "INBOX", &format!("Subject: long\n\n{text}"));
    eventually("all have it", || sites.iter().all(|site| site.count() == 1).then_some(()));
    eventually("no account is behind", || {
        let told =
            |site: &Node| site.roost(&["replication", "status"]).ok().ends_with("no account is behind\n");
        sites.iter().all(told).then_some(())
    });
    let sent = sent() - before;
    let times = sent / text.len() as f64;
    assert!((2.0..2.5).contains(&times), "{times}");
}

/// Site c has a valid certificate and knows the other sites' addresses.
#[test]
fn nothing_is_taken_from_a_site_that_is_not_configured() {
    let pki = pki(&["a", "b", "c"]);
    let [a, b, c] = addresses::<3>();
    let start = |own, seen: &[_]| prepared_site(pki.path(), own, seen, ("", "")).started();
    let (known, stranger) = (start(0, &[a, b]), start(2, &[a, b, c]));
    known.give_up_refill();
    stranger.give_up_refill();
    assert!(stranger.deliver("foreign").starts_with("250 "));
    let refused = "the certificate is for node 1 of site c, and no CA of that site is configured here";
    eventually("it is refused", || known.log().contains(refused).then_some(()));
    assert_eq!((known.count(), stranger.count()), (0, 1));
}

/// Delivers a message, retrying after 451 as an MTA would. On a busy machine a peer can be silent for two
/// seconds, and is then considered down.
fn deliver_to_both(node: &Node, queue_id: &str) {
    eventually("it is taken", || {
        let output = node.deliver(queue_id);
        assert!(output.starts_with("250 ") || output.starts_with("451 "), "{output}");
        output.starts_with("250 ").then_some(())
    });
}

#[test]
fn semi_require_acknowledges_once_the_peer_has_a_message_and_refuses_while_it_is_down() {
    let Pair { a, mut b, _pki } = pair([("", "mode = \"semi-require\"\n"), ("", "")]);
    for (number, queue_id) in (1..).zip(["one", "two", "three"]) {
        deliver_to_both(&a, queue_id);
        assert_eq!(b.count(), number, "it is there when it is acknowledged, not soon after");
    }
    b.kill();
    a.wait_for_peers(false);
    let output = a.deliver("four");
    assert!(output.starts_with("451 "), "{output}");
    let mut client = a.login();
    client.read_until("OK ");
    client.request("b APPEND INBOX {2+}\r\nhi", "b NO [UNAVAILABLE]");
    client.request("c SELECT INBOX", "* 3 EXISTS");
    client.request("d STORE 1 +FLAGS (\\Seen)", "d OK ");
    b.start_again();
    a.wait_for_peers(true);
    deliver_to_both(&a, "four");
    assert_eq!((a.count(), b.count()), (4, 4));
}

#[test]
fn semi_require_can_be_set_for_individual_users() {
    let ada = "[[replication.accounts]]\nusers = [\"ada@*\"]\nmode = \"semi-require\"\n";
    let Pair { a, mut b, _pki } = pair([("", ada), ("", "")]);
    deliver_to_both(&a, "one");
    assert_eq!(b.count(), 1);
    b.kill();
    a.wait_for_peers(false);
    assert!(a.deliver("two").starts_with("451 "));
    assert!(a.deliver_to(GRACE, "two").starts_with("250 "), "others wait for nobody");
}

#[test]
fn semi_prefer_does_not_wait_for_a_peer_that_is_down() {
    let Pair { a, mut b, _pki } = pair([("", "mode = \"semi-prefer\"\n"), ("", "")]);
    assert!(a.deliver("one").starts_with("250 "));
    eventually("site b has it", || (b.count() == 1).then_some(()));
    b.kill();
    a.wait_for_peers(false);
    let took = ["two", "three", "four"].map(|queue_id| {
        let started = Instant::now();
        assert!(a.deliver(queue_id).starts_with("250 "));
        started.elapsed()
    });
    let fastest = took.into_iter().min().unwrap();
    testkit::time_limit("semi-prefer delivery while the peer is down", fastest, Duration::from_secs(2));
    assert!(a.metric("roost_replication_unconfirmed_total", "") >= 3.0);
    assert!(a.log().contains("no peer site confirmed a new message"), "{}", a.log());
}

#[test]
fn a_standby_in_the_first_slot_is_not_the_uid_home() {
    let Pair { a, b, _pki } = pair([("standby = true\n", ""), ("", "mode = \"standby\"\n")]);
    assert!(b.deliver("one").starts_with("250 "));
    eventually("the standby has it", || (a.count() == 1).then_some(()));
    let home =
        |node: &Node| node.roost(&["uid", "show", ADA, "INBOX", "--json"]).json()["home"]["site"].clone();
    eventually("the site that serves is its home", || (home(&a) == "b" && home(&b) == "b").then_some(()));
}

#[test]
fn semi_prefer_waits_two_seconds_for_a_hung_peer() {
    let Pair { a, b, _pki } = pair([("", "mode = \"semi-prefer\"\n"), ("", "")]);
    assert!(a.deliver("one").starts_with("250 "));
    eventually("site b keeps up", || {
        (b.count() == 1 && a.peer_status()["behind"][0].is_null()).then_some(())
    });
    let started = Instant::now();
    b.signal(Signal::SIGSTOP);
    let output = a.deliver("two");
    let waited = started.elapsed();
    b.signal(Signal::SIGCONT);
    assert!(output.starts_with("250 "), "{output}");
    assert!(waited > Duration::from_millis(1500), "{waited:?}");
    testkit::time_limit("semi-prefer delivery while the peer hangs", waited, Duration::from_secs(10));
    eventually("the site that hung has it, too", || (b.count() == 2).then_some(()));
}

#[test]
fn a_replication_pause_survives_a_restart() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    b.stop();
    b.start_again();
    a.wait_for_peers(false);
    assert!(a.deliver("one").starts_with("250 "));
    assert_eq!(b.peer_status()["up"], false);
    assert_eq!(b.count(), 0);
    b.roost(&["replication", "resume", "a"]).ok();
    eventually("it goes on", || (b.count() == 1).then_some(()));
}

#[test]
fn a_standby_refuses_clients_until_promoted_and_then_has_all_mail() {
    let Pair { mut a, mut b, _pki } = pair([("", "mode = \"standby\"\n"), ("standby = true\n", "")]);
    assert!(a.deliver("one").starts_with("250 "));
    eventually("the standby has it", || (b.count() == 1).then_some(()));
    b.login().read_until("NO [UNAVAILABLE]");
    assert!(b.deliver("two").starts_with("451 "), "the MTA goes elsewhere, or tries again");
    assert!(b.roost(&["replication", "promote", "a"]).fails(64).contains("run this at a node of site a"));
    assert!(a.roost(&["replication", "promote", "a"]).fails(64).contains("is not a standby"));

    a.kill();
    let would = b.roost(&["replication", "promote", "b", "--dry-run"]).ok();
    assert!(would.contains("site b would serve users"), "{would}");
    b.login().read_until("NO [UNAVAILABLE]");
    b.roost(&["replication", "promote", "b"]).ok();
    let mut client = b.login();
    client.read_until("OK ");
    // The message may still be waiting for the peer to assign its UID.
    eventually("its session goes on", || {
        client.request("b SELECT INBOX", "b OK ").contains("* 1 EXISTS").then_some(())
    });
    assert!(b.deliver("three").starts_with("250 "));
    b.stop();
    b.start_again();
    eventually("it is still promoted", || b.deliver("four").starts_with("250 ").then_some(()));

    a.start_again();
    eventually("what came meanwhile is at the site that was away", || (a.count() == 3).then_some(()));
    let mut client = b.login();
    client.read_until("OK ");
    b.roost(&["replication", "demote", "b"]).ok();
    client.read_until("* BYE ");
    b.login().read_until("NO [UNAVAILABLE]");
    assert!(a.deliver("five").starts_with("250 "));
    eventually("the standby follows again", || (b.count() == 4).then_some(()));
}

#[test]
fn a_dry_run_of_demote_changes_nothing() {
    let Pair { a: _a, b, _pki } = pair([("", "mode = \"standby\"\n"), ("standby = true\n", "")]);
    b.roost(&["replication", "promote", "b"]).ok();
    let mut client = b.login();
    client.read_until("OK ");
    let demote = ["replication", "demote", "b", "--dry-run"];
    let would = b.roost(&demote).ok();
    assert!(would.contains("site b would serve nobody, and end the sessions that it has"), "{would}");
    let would = b.roost(&[&demote[..], &["--json"]].concat()).json();
    assert_eq!((&would["dry_run"], &would["serves"]), (&true.into(), &false.into()), "{would}");
    assert!(b.deliver("one").starts_with("250 "));
    // The message may still be waiting for the peer to assign its UID.
    eventually("its session goes on", || {
        client.request("b SELECT INBOX", "b OK ").contains("* 1 EXISTS").then_some(())
    });
    b.login().read_until("OK ");
}

#[test]
fn an_account_that_one_site_cannot_open_holds_up_no_other() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(GRACE, "one").starts_with("250 "));
    eventually("both have it", || (b.inbox_count(GRACE) == 1).then_some(()));
    let home = b.path("mail/example.org/ada");
    std::fs::write(&home, "no directory").unwrap();
    assert!(a.deliver("stuck").starts_with("250 "));
    eventually("site b refuses it", || {
        let behind = a.peer_status()["behind"][0].clone();
        (behind["user"] == ADA && behind["why"].is_string()).then_some(())
    });
    let parked = |node: &Node| node.metric("roost_replication_accounts_parked", "site=b");
    let is_told = |node: &Node| node.log().matches("an account is parked: ").count();
    eventually("an operator hears of it", || (is_told(&a) == 1 && parked(&a) == 1.0).then_some(()));
    assert!(a.deliver_to(GRACE, "two").starts_with("250 "));
    eventually("the other account goes on", || (b.inbox_count(GRACE) == 2).then_some(()));
    std::fs::remove_file(home).unwrap();
    a.roost(&["replication", "retry", ADA]).ok();
    eventually("this account resumes once it is repaired", || (b.count() == 1).then_some(()));
    let over = "an account that was parked is replicated again";
    eventually("that is logged too", || (a.log().contains(over) && parked(&a) == 0.0).then_some(()));
    assert_eq!(is_told(&a), 1);
}

/// The seventh retry comes after 63 s, and the eighth a minute later.
#[test]
#[ignore = "qualify: waits for the longest delay between retries"]
fn a_parked_account_is_sent_as_soon_as_the_peer_opens_it() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(GRACE, "one").starts_with("250 "));
    eventually("site b has the domain's directory", || (b.inbox_count(GRACE) == 1).then_some(()));
    let home = b.path("mail/example.org/ada");
    std::fs::write(&home, "no directory").unwrap();
    assert!(a.deliver("stuck").starts_with("250 "));

    let lag = || a.peer_status()["lag_seconds"].as_f64().unwrap_or_default();
    for seconds in [35.0, 70.0] {
        eventually("the lag grows", || (lag() > seconds).then_some(()));
    }

    std::fs::remove_file(home).unwrap();
    eventually("site b has the message", || {
        assert!(lag() < 100.0, "site a waits for its next retry");
        (b.count() == 1).then_some(())
    });
}

#[test]
fn a_wiped_site_is_refilled_from_its_peer_without_losing_mail() {
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    for queue_id in ["one", "two", "three"] {
        assert!(a.deliver(queue_id).starts_with("250 "));
    }
    eventually("both have it", || (b.count() == 3).then_some(()));
    a.kill();
    for directory in ["mail", "state"] {
        let path = a.path(directory);
        let owner = std::fs::metadata(&path).unwrap();
        std::fs::remove_dir_all(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        std::os::unix::fs::chown(&path, Some(owner.uid()), Some(owner.gid())).unwrap();
    }
    assert!(b.deliver("four").starts_with("250 "));
    a.start_again();
    // Site a accepts mail immediately, however far the refill has progressed.
    assert!(a.deliver("five").starts_with("250 "));
    let fetched = |node: &Node| {
        let all = node.roost(&["fetch", "--json", ADA, "uid hdr.subject", "mailbox", "INBOX"]).json();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let all = all.as_array().unwrap().iter();
        all.map(|one| (text(&one["uid"]), text(&one["hdr.subject"]))).collect::<Vec<_>>()
    };
    let all = eventually("both sites have all", || {
        let (at_a, at_b) = (fetched(&a), fetched(&b));
        (at_a == at_b && at_a.len() == 5).then_some(at_a)
    });
    let kept = [("1", "one"), ("2", "two"), ("3", "three")];
    let kept = kept.map(|(uid, subject)| (uid.to_owned(), subject.to_owned()));
    assert!(
        kept.iter().all(|kept| all.contains(kept)),
        "messages that clients have seen keep their UIDs: {all:?}"
    );
    let subjects: BTreeSet<&str> = all.iter().map(|(_, subject)| subject.as_str()).collect();
    assert_eq!(subjects, BTreeSet::from(["one", "two", "three", "four", "five"]));
    let compared = b.metric("roost_replication_compared_total", "site=a");
    assert!(compared >= 1.0, "what was lost came as a whole: {compared}");
}
