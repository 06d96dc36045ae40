//! Status, metrics and log lines for a peer site that is behind, or whose lag is not yet known.

use crate::fixtures::clock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const LATE: &str = "a peer site is more than a minute behind";
const CAUGHT_UP: &str = "another site has caught up";
const MESSAGES: usize = 40;

impl Node {
    fn site_b_metric(&self, number: &str) -> f64 {
        self.metric(&format!("roost_replication_{number}"), "site=b")
    }
}

/// Takes over a minute, because that is the alarm's threshold.
#[test]
#[ignore = "qualify: waits for an alarm that takes a minute"]
fn the_lag_alarm_fires_after_a_minute_and_clears_when_the_peer_catches_up() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "before").starts_with("250 "));
    eventually("both have it", || (b.inbox_count(ADA) == 1).then_some(()));
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    for number in 0..MESSAGES {
        assert!(a.deliver_to(ADA, &format!("m{number}")).starts_with("250 "));
    }
    let half = eventually("half of the time is over", || {
        let status = a.peer_status();
        (status["lag_seconds"].as_f64()? > 30.0).then_some(status)
    });
    assert_eq!(half["behind"][0]["user"], ADA);
    assert!(half["behind"][0]["changes"].as_u64().unwrap() >= MESSAGES as u64, "{half}");
    assert!(!a.log().contains(LATE));
    eventually("it is late", || a.log().contains(LATE).then_some(()));
    assert!(a.site_b_metric("lag_seconds") > 60.0);
    assert_eq!(a.site_b_metric("accounts_behind"), 1.0);
    let waiting = ["accounts_behind", "lag_seconds"]
        .map(|number| a.metric(&format!("roost_replication_level_{number}"), "site=b level=waiting"));
    assert!(waiting[0] == 1.0 && waiting[1] > 60.0, "{waiting:?}");
    assert_eq!(a.peer_status()["levels"][0]["level"], "waiting");
    assert!(a.site_b_metric("changes_behind") >= MESSAGES as f64);

    b.roost(&["replication", "resume", "a"]).ok();
    eventually("it has caught up", || a.log().contains(CAUGHT_UP).then_some(()));
    assert_eq!(b.inbox_count(ADA), MESSAGES + 1, "nothing is missing any more");
    eventually("the metrics show it", || {
        (a.site_b_metric("accounts_behind") == 0.0 && a.site_b_metric("changes_behind") == 0.0).then_some(())
    });
    assert_eq!([LATE, CAUGHT_UP].map(|line| a.log().matches(line).count()), [1, 1], "each is logged once");
    assert!(a.site_b_metric("sent_operations_total") > MESSAGES as f64);
    let sent = |class| a.metric("roost_replication_sent_bytes_total", &format!("site=b class={class}"));
    assert!(sent("fresh") + sent("bulk") > (MESSAGES * "Subject: m0\r\n\r\nhello\r\n".len()) as f64);
    assert!(a.site_b_metric("round_trip_seconds") > 0.0);
}

#[test]
fn the_lag_and_the_start_of_an_outage_outlast_a_restart() {
    let Some(_) = clock::library() else { return };
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    b.kill();
    a.wait_for_peers(false);
    assert!(a.deliver_to(ADA, "left behind").starts_with("250 "));

    let down_since = |node: &Node| {
        let health: serde_json::Value =
            serde_json::from_str(&node.roost(&["check", "--json"]).stdout).ok()?;
        health["nodes"][0]["sites"][0]["down_since"].as_i64()
    };
    let since = eventually("an outage", || down_since(&a));
    eventually("its record", || {
        std::fs::read_to_string(a.path("state/outages")).ok()?.contains(&since.to_string()).then_some(())
    });

    a.stop();
    clock::start_ahead(&mut a, 5);
    assert_eq!(eventually("an outage", || down_since(&a)), since);
    eventually("its age", || (a.peer_status()["lag_seconds"].as_f64()? > 5.0 * 3600.0).then_some(()));
}

#[test]
fn after_a_restart_lag_is_reported_as_unknown_until_all_accounts_are_scanned() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    b.kill();
    a.wait_for_peers(false);
    assert!(a.deliver_to(ADA, "left behind").starts_with("250 "));
    a.stop();
    // Make one account impossible to scan.
    let home = a.path("mail/example.org/grace");
    std::fs::write(&home, "no directory").unwrap();
    a.start_again();
    let status = |node: &Node| node.roost(&["replication", "status"]).ok();
    let known = format!("node 1 has looked at 1 of its 2 accounts since it owns them ({GRACE}: ");
    let output = eventually("one was looked at", || {
        let output = status(&a);
        assert!(!output.contains("no account is behind"), "{output}");
        output.contains(&known).then_some(output)
    });
    assert!(
        output.contains(ADA) && output.ends_with("whether other accounts are behind is not known yet\n"),
        "{output}"
    );
    assert_eq!(a.peer_status()["looked"]["all"], false);

    std::fs::remove_file(home).unwrap();
    b.start_again();
    eventually("all are known not to be", || status(&a).ends_with("\nno account is behind\n").then_some(()));
    assert_eq!(b.inbox_count(ADA), 1);
}

/// The second attempt comes 10 s after the first. The third would come 20 s after the second.
#[test]
fn a_failed_scan_is_retried_as_soon_as_the_account_is_opened() {
    let Pair { mut a, b: _b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    a.stop();
    let home = a.path("mail/example.org/grace");
    std::fs::write(&home, "no directory").unwrap();
    a.start_again();
    let started = std::time::Instant::now();
    let tries = || a.log().matches("account cannot be opened").count();
    let mut early = 0;
    eventually("it is tried again", || {
        let tries = tries();
        early = if started.elapsed().as_secs() < 8 { tries } else { early };
        (early > 0 && tries > early).then_some(())
    });
    std::fs::remove_file(home).unwrap();
    let repaired = std::time::Instant::now();
    assert!(a.deliver_to(GRACE, "two").starts_with("250 "));
    eventually("all were looked at", || (a.peer_status()["looked"]["all"] == true).then_some(()));
    assert!(repaired.elapsed().as_secs() < 18, "{:?}", repaired.elapsed());
}

/// Leaves site a with a pending body: site b replicates a message whose file has been deleted.
pub(crate) fn replicate_without_body(a: &Node, b: &Node) {
    a.wait_for_peers(true);
    b.roost(&["replication", "pause", "a"]).ok();
    assert!(b.deliver_to(ADA, "lost").starts_with("250 "));
    for file in std::fs::read_dir(b.path("mail/example.org/ada/mdbox/storage")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    b.roost(&["replication", "resume", "a"]).ok();
    eventually("site a waits for it", || {
        let waits = a.metric("roost_replication_hollow_entries", "") == 1.0;
        (waits && a.metric("roost_replication_hollow_seconds", "") > 0.0).then_some(())
    });
}

#[test]
fn pending_bodies_are_counted_with_their_age_and_hidden_from_clients() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    replicate_without_body(&a, &b);
    assert_eq!(a.inbox_count(ADA), 0, "clients do not see a message without a body");
}
