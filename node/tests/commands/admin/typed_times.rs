//! Times, durations and quota rules as people type them.

use crate::fixtures::node::{ADA, CliOutput, Node};

fn check_config(node: &Node) -> CliOutput {
    node.roost(&["config", "check", node.path("roost.toml").to_str().unwrap()])
}

#[test]
fn minutes_that_may_mean_months_get_a_warning_where_they_do_no_harm() {
    let node = Node::start();
    assert!(node.roost(&["restore", ADA, "--at", "3M"]).stderr.contains("3 minutes"));
}

#[test]
fn undo_takes_the_time_that_activity_prints() {
    let node = Node::start();
    node.deliver_to(ADA, "one");
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();

    let activity = node.roost(&["activity", ADA]).ok();
    let printed =
        activity.lines().filter_map(|line| line.get(..19)).filter(|time| time.starts_with("20")).min();
    for time in ["2026-12-31T09:30Z", "2026-12-31 09:30 +0100", "1h30m", "2h ago", "yesterday"] {
        node.roost(&["undo", ADA, "--since", time, "--dry-run"]).ok();
    }
    node.roost(&["undo", ADA, "--since", printed.expect(&activity), "--include-operator"]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
}

#[test]
fn the_check_names_a_line_whose_quota_rule_is_invalid() {
    let node = Node::prepare();
    node.set_users(format!("{ADA}:{{PLAIN}}x::::::userdb_quota_rule=*:storage=1.5G\n"));

    let checked = check_config(&node);
    let text = checked.stdout + &checked.stderr;
    assert!(text.contains("1.5G"), "{text}");
}

#[test]
fn no_form_of_expunge_takes_an_implausible_time() {
    let node = Node::start();
    node.save(ADA, "INBOX", "Subject: stays\n\nhello\n");

    for [key, time] in [["since", "20261201"], ["before", "202612011200"], ["savedbefore", "9999-12-31"]] {
        node.roost(&["expunge", ADA, "mailbox", "INBOX", key, time]).fails(64);
        node.roost(&["doveadm", "expunge", "-u", ADA, "mailbox", "INBOX", key, time]).fails(64);
        node.roost(&["doveadm", "expunge", "-A", "mailbox", "INBOX", key, time]).fails(64);
    }
    assert_eq!(node.roost(&["doveadm", "search", "-u", ADA, "smaller", "1M"]).ok().lines().count(), 1);
}
