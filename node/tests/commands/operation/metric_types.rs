//! `/metrics` exposes totals as counters and durations as histograms.

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::Session;

fn start() -> Node {
    Node::prepare().with_listen("admin_http = [\"127.0.0.1:0\"]").started()
}

#[track_caller]
fn value(page: &str, series: &str) -> f64 {
    let found = page.lines().find_map(|line| line.strip_prefix(&format!("roost_{series} ")));
    found.unwrap_or_else(|| panic!("no {series} in {page}")).parse().unwrap()
}

#[test]
fn witness_totals_are_counters_and_their_durations_a_histogram() {
    let nodes = Nodes::start(1);
    nodes.save(1, &user(0), "Subject: x\r\n\r\nx\r\n");
    let page = eventually("a batch is committed", || {
        (1..=3)
            .map(|id| nodes.http_get(id, "/metrics"))
            .find(|page| value(page, "witness_committed_batches_total") > 0.0)
    });
    for counter in [
        "witness_committed_batches",
        "witness_committed_records",
        "witness_unanswered_records",
        "witness_stale_records",
    ] {
        assert!(page.contains(&format!("# TYPE roost_{counter} counter\n")), "{counter} in {page}");
    }
    assert!(page.contains("# TYPE roost_witness_batch_duration_seconds histogram\n"), "{page}");
    let duration = |part: &str| value(&page, &format!("witness_batch_duration_seconds_{part}"));
    assert!(duration("sum") > 0.0 && value(&page, "witness_committed_records_total") > 0.0);
    assert_eq!(duration("count"), duration("bucket{le=\"+Inf\"}"));
    assert!(duration("bucket{le=\"0.001\"}") <= duration("bucket{le=\"1.0\"}"));
}

#[test]
fn a_sessions_bytes_and_command_latencies_are_counted() {
    let node = start();
    let mut session = Session::login(&node.imap());
    session.request("NOOP");
    // A command is counted before the next one is read.
    session.request("NOOP");
    let page = node.http_get("/metrics");
    let of_imap = |series: &str| value(&page, &format!("{series}{{protocol=\"imap\"}}"));
    let sent = format!("x LOGIN {ADA} secret\r\nx NOOP\r\nx NOOP\r\n");
    assert_eq!(of_imap("sessions_received_bytes_total"), sent.len() as f64);
    assert!(of_imap("sessions_sent_bytes_total") > 0.0);
    assert!((2.0..=3.0).contains(&of_imap("commands_latency_seconds_count")), "{page}");
}
