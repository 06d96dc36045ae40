//! Replication lag as the peer site's clients see it (I10).

use std::time::{Duration, Instant};

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::{Session, number_after};
use crate::fixtures::pair::{Pair, pair};

const MESSAGES: usize = 100;
const CUT_MESSAGES: usize = 200;

fn wait_for(client: &mut Session, messages: usize) {
    eventually("its clients see all", || {
        let shown = client.request("STATUS INBOX (MESSAGES)");
        (number_after(&shown, "MESSAGES ") as usize == messages).then_some(())
    });
}

fn deliver(site: &Node, number: usize) {
    let output = site.deliver_to(ADA, &format!("m{number}"));
    assert!(output.starts_with("250 "), "{output}");
}

#[test]
fn the_other_site_is_less_than_a_second_behind_and_has_everything_soon_after_a_cut() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    let mut client = Session::login(&b.imap());
    // The first delivery creates the account at the peer, so it is not measured.
    deliver(&a, 0);
    wait_for(&mut client, 1);
    let lag = |number: usize| {
        deliver(&a, number);
        let acknowledged = Instant::now();
        wait_for(&mut client, number + 1);
        acknowledged.elapsed()
    };
    let mut lags: Vec<Duration> = (1..=MESSAGES).map(lag).collect();
    lags.sort_unstable();
    // `bench compare-sites` measures the 99th percentile.
    let p90 = lags[MESSAGES * 9 / 10 - 1];
    testkit::time_limit("replication lag, 90th percentile", p90, Duration::from_secs(1));

    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    let cut = Instant::now();
    (0..CUT_MESSAGES).for_each(|number| deliver(&a, 1000 + number));
    let cut = cut.elapsed();
    b.roost(&["replication", "resume", "a"]).ok();
    let healed = Instant::now();
    wait_for(&mut client, 1 + MESSAGES + CUT_MESSAGES);
    let took = healed.elapsed();
    testkit::time_limit("catching up after a pause", took, cut / 10 + Duration::from_secs(10));
}
