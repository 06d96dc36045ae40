//! Unused accounts stay in memory up to `limits.account_memory`, and what that costs and still notices.

use std::time::Duration;

use super::fsync_count::deliver;
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::nodes::user;
use crate::fixtures::traced::{Traced, is_possible};

const SPACING: Duration = Duration::from_secs(540);

fn start(mail: &str, sections: &str) -> Node {
    Node::prepare()
        .with_mail(mail)
        .with_listen("admin_http = [\"127.0.0.1:0\"]")
        .with_sections(sections)
        .started()
}

fn metric(node: &Node, name: &str) -> u64 {
    let page = node.http_get("/metrics");
    let value = page.lines().find_map(|line| line.strip_prefix(&format!("roost_accounts_{name} ")));
    value.unwrap().parse().unwrap()
}

#[track_caller]
fn wait_until_resting(node: &Node, accounts: u64) {
    eventually("the accounts rest", || (metric(node, "resting") == accounts).then_some(()));
}

/// Advances the clock by nine minutes, once the node has seen that the account is in use.
fn let_rest(node: &Node, clock: &FakeWallClock, round: u32) {
    wait_until_resting(node, 0);
    clock.set_ahead(round * SPACING);
    wait_until_resting(node, 1);
}

fn open_mail_files(node: &Node) -> usize {
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets
        .filter(|path| ["/example.org/", "/cache/"].iter().any(|part| path.to_str().unwrap().contains(part)))
        .count()
}

#[test]
fn a_spaced_delivery_stays_within_its_budget() {
    if !is_possible() {
        return;
    }
    for (format, syncs) in [("maildir", 4), ("mdbox", 2)] {
        let mut node = start(&format!("format = \"{format}\""), "");
        let Some(clock) = FakeWallClock::attach(&mut node) else { return };
        deliver(&node, &[ADA], 10);
        node.roost(&["fetch", ADA, "imap.envelope", "all"]).ok();
        assert!(open_mail_files(&node) > 0);
        let_rest(&node, &clock, 1);

        let traced = Traced::attach(&node, None);
        deliver(&node, &[ADA], 10);
        let_rest(&node, &clock, 2);
        // The gauge rises when the rest begins, and the descriptors go when it has finished.
        eventually("the files are closed", || (open_mail_files(&node) == 0).then_some(()));
        let trace = traced.finish(false);

        assert!(
            trace.syncs_below("/example.org/").len() <= syncs,
            "{:#?}",
            trace.syncs_below("/example.org/")
        );
        assert_eq!(metric(&node, "opened_total"), 1, "{format}");

        node.kill();
        node.start_again();
        assert_eq!(node.count_in("INBOX"), 2);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn the_least_recently_used_accounts_are_closed_for_memory() {
    const USERS: usize = 60;
    let node = start("", "[limits]\naccount_memory = \"1M\"\n");
    node.set_users(
        (0..USERS).map(|number| format!("{}:{{PLAIN}}secret\n", user(number))).collect::<String>(),
    );
    deliver(&node, &[&user(0)], 1);
    let mut session = node.connect("imap");
    session.read_until("* OK");
    session.request(&format!("a LOGIN {} secret", user(0)), "a OK");

    for number in 1..USERS {
        deliver(&node, &[&user(number)], 1);
    }
    eventually("accounts are closed", || {
        let is_within = (1 << 19..=1 << 20).contains(&metric(&node, "memory_bytes"));
        (is_within && metric(&node, "owned") < USERS as u64 / 2).then_some(())
    });

    let opens = |number| {
        let before = metric(&node, "opened_total");
        assert_eq!(node.inbox_subjects(&user(number)), ["alone"]);
        metric(&node, "opened_total") - before
    };
    assert_eq!([opens(USERS - 1), opens(0), opens(1)], [0, 0, 1]);
}

#[test]
fn a_resting_account_notices_other_programs_and_its_removed_home() {
    let mut node = start("", "");
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    deliver(&node, &[ADA], 1);
    let_rest(&node, &clock, 1);

    node.write("mail/example.org/ada/Maildir/new/1700000000.1.mx", "Subject: outside\n\nx\n");
    let mut client = node.connect("imap");
    client.read_until("* OK");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK");
    assert!(client.request("b STATUS INBOX (MESSAGES)", "b OK").contains("(MESSAGES 2)"));
    client.request("c LOGOUT", "c OK");
    let_rest(&node, &clock, 2);

    std::fs::remove_dir_all(node.path("mail/example.org/ada")).unwrap();
    assert!(node.roost(&["check"]).stdout.contains("its home or journal is gone"));
    assert_ne!(node.roost_with(&["save", ADA], b"Subject: lost\r\n\r\nx\r\n").code, 0);
}
