//! Time-based alarms about a peer site. The log lines must match the text that the operator documentation
//! lists.

use std::time::Duration;

use super::lag_status::replicate_without_body;
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const HEALTH: &str = include_str!("../../../../docs/reference/health.md");
const HOUR: Duration = Duration::from_secs(3600);

impl Node {
    /// Returns the log lines that contain `words`. Panics unless `words` is a row of the documented alarm
    /// table.
    #[track_caller]
    pub(crate) fn alarms(&self, words: &str) -> Vec<String> {
        assert!(HEALTH.contains(&format!("\n| {words} |")), "docs/reference/health.md lacks: {words}");
        self.log().lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
    }

    /// Waits until the alarm has been logged exactly `times` times, and returns the last line.
    pub(crate) fn wait_for_alarm(&self, words: &str, times: usize) -> String {
        let mut lines = eventually(words, || Some(self.alarms(words)).filter(|lines| lines.len() >= times));
        assert_eq!(lines.len(), times, "{lines:?}");
        let last = lines.remove(times - 1);
        assert!(last.contains(" WARN "), "{last}");
        last
    }
}

#[test]
fn a_peer_clock_more_than_five_seconds_ahead_raises_an_alarm() {
    const AHEAD: &str = "another site's clock is ahead of this node's";
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    let Some(clock) = FakeWallClock::attach(&mut b) else { return };
    // Heartbeat latency can make the measured skew too small, but never too large.
    let is_measured = |seconds: u32| {
        clock.set_ahead(Duration::from_secs(seconds.into()));
        let about = f64::from(seconds - 1)..=f64::from(seconds);
        eventually("site a says by how much", || {
            about.contains(&a.metric("roost_replication_clock_ahead_seconds", "site=b")).then_some(())
        });
    };
    is_measured(4);
    assert_eq!(a.alarms(AHEAD), [""; 0]);
    is_measured(8);
    assert!(a.wait_for_alarm(AHEAD, 1).contains("site=\"b\""));
    is_measured(30);
    assert_eq!(a.alarms(AHEAD).len(), 1, "it is said once");
    assert_eq!(b.metric("roost_replication_clock_ahead_seconds", "site=a"), 0.0);
    assert_eq!(b.alarms(AHEAD), [""; 0]);
}

#[test]
fn a_peer_that_lags_for_days_raises_an_alarm_each_day() {
    const DAYS: &str = "a peer site is a day or more behind";
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    b.kill();
    let Some(clock) = FakeWallClock::attach(&mut a) else { return };
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    let lag_s = || a.metric("roost_replication_lag_seconds", "site=b");
    eventually("site b is behind", || (lag_s() > 0.0).then_some(()));
    clock.set_ahead(23 * HOUR);
    a.wait_for_alarm("a peer site is more than a minute behind", 1);
    assert_eq!(a.alarms(DAYS), [""; 0]);
    for days in [1, 2] {
        clock.set_ahead((24 * days + 1) * HOUR);
        let line = a.wait_for_alarm(DAYS, days as usize);
        assert!(line.contains(&format!("site=\"b\" days={days} accounts=")), "{line}");
        assert!(lag_s() > (24 * days * HOUR).as_secs_f64());
    }
}

/// The node checks every ten seconds, and this test needs two checks.
#[test]
fn a_body_pending_for_ten_minutes_raises_an_alarm() {
    const PENDING: &str = "message bodies from a peer site have been pending for more than ten minutes";
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    let Some(clock) = FakeWallClock::attach(&mut a) else { return };
    replicate_without_body(&a, &b);
    assert_eq!(a.alarms(PENDING), [""; 0]);
    clock.set_ahead(Duration::from_secs(601));
    assert!(a.metric("roost_replication_hollow_seconds", "") > 600.0);
    assert!(a.wait_for_alarm(PENDING, 1).contains(ADA));
    b.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
    let is_over = || a.log().contains("no message bodies are overdue any longer");
    eventually("it is said to be over", || is_over().then_some(()));
}
