//! Uses strace to count the fsync calls of a delivery that is not batched with others.

use crate::fixtures::node::{ADA, GRACE, Node};
use crate::fixtures::traced::{Trace, Traced, is_possible};

const DELIVERIES: usize = 4;

pub(super) fn deliver(node: &Node, recipients: &[&str], lines: usize) {
    let mut client = node.connect("lmtp");
    client.read_until("220 ");
    client.request("LHLO test", "250 ");
    client.request("MAIL FROM:<list@example.net>", "250 ");
    recipients.iter().for_each(|user| drop(client.request(&format!("RCPT TO:<{user}>"), "250 ")));
    client.request("DATA", "354 ");
    let body = format!("{:078}\r\n", rand::random::<u64>()).repeat(lines);
    client.send_line(&format!("Subject: alone\r\n\r\n{body}.\r\nQUIT"));
    let output = client.read_until("221 ");
    assert_eq!(output.matches("250 2.").count(), recipients.len(), "{output}");
}

/// The syncs on the mail volume, except those of the mark that a node may leave every ten seconds.
fn syncs_of_mail(trace: &Trace) -> Vec<&String> {
    let (of_mark, others): (Vec<_>, Vec<_>) =
        trace.syncs_below("/mail/").into_iter().partition(|line| line.contains("/.roost/marks"));
    assert!(of_mark.len() <= 2, "{of_mark:#?}");
    others
}

#[test]
fn a_delivery_takes_two_syncs_per_recipient_whatever_its_size() {
    if !is_possible() {
        return;
    }
    for format in ["maildir", "mdbox"] {
        let node = Node::prepare().with_mail(&format!("format = \"{format}\"")).started();
        // Create the accounts before counting.
        deliver(&node, &[ADA, GRACE], 1);
        for (recipients, lines) in
            [(&[ADA][..], 10), (&[ADA], 4000), (&[ADA, GRACE], 10), (&[ADA, GRACE], 4000)]
        {
            let traced = Traced::attach(&node, None);
            (0..DELIVERIES).for_each(|_| deliver(&node, recipients, lines));
            let trace = traced.finish(false);
            std::fs::remove_dir_all(node.path("trace")).unwrap();
            let (of_mail, of_log) = (syncs_of_mail(&trace), trace.syncs_below("/raft/log/"));
            assert_eq!(of_mail.len(), 2 * DELIVERIES * recipients.len(), "{format}, {lines}: {of_mail:#?}");
            // A voter writes a marker to the Raft log once a minute.
            assert!(of_log.len() <= 1, "{of_log:#?}");
        }
        node.roost(&["verify", "-A"]).ok();
    }
}

#[test]
fn opening_a_maildir_adds_no_sync_to_a_delivery() {
    if !is_possible() {
        return;
    }
    let mut node = Node::start();
    let users: Vec<_> = (0..30).map(|number| format!("u{number}@example.org")).collect();
    let deliver_each =
        |node: &Node, users: &[String]| users.iter().for_each(|user| deliver(node, &[user], 1));
    node.set_users(users.iter().map(|user| format!("{user}:{{PLAIN}}pw\n")).collect::<String>());
    deliver_each(&node, &users);
    node.stop();
    node.start_again();
    // The first buckets are granted one by one.
    deliver_each(&node, &users[..20]);
    let traced = Traced::attach(&node, None);
    deliver_each(&node, &users[20..]);
    let trace = traced.finish(false);
    let (of_mail, of_log) = (syncs_of_mail(&trace), trace.syncs_below("/raft/log/"));
    assert_eq!(of_mail.len(), 2 * 10, "{of_mail:#?}");
    assert!(of_log.len() <= 1, "{of_log:#?}");
}
