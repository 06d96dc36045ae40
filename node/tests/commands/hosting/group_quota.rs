//! A full group is treated as a full account.

use super::{ALAN, PASSWORD, Panel, save};
use crate::admin::quota_reports::policy;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::user_databases::deliver;

#[test]
fn a_full_group_gets_the_replies_and_the_warning_of_a_full_account() {
    let mut node = Node::prepare().with_listen("quota_policy = 'unix:run/policy'");
    let member = |user| format!("{user}:{{PLAIN}}secret::::::quota_group=%d quota_group_rule=*:messages=3");
    node.set_users(format!(
        "{} quota_rule=*:messages=100\n{}\n{}\n",
        member(ADA),
        member(GRACE),
        member(ALAN)
    ));
    node.write("warn", "#!/bin/sh\necho \"$@\" >> @DIR@/run/warned\n");
    let warn = node.path("warn");
    node.add_sections(&format!(
        "[[quota.warning]]\nresource = 'messages'\npercent = 100\ncommand = [{warn:?}, '%u']"
    ));
    node.start_again();

    let fitting = [(GRACE, "one"), (GRACE, "two"), (ALAN, "one")];
    assert_eq!(fitting.map(|(user, subject)| deliver(&node, user, subject)), [250; 3]);
    // Grace's account counts although it is closed.
    node.stop();
    node.start_again();
    assert_eq!(deliver(&node, ADA, "last"), 250);
    assert_eq!([ADA, GRACE, ALAN].map(|user| deliver(&node, user, "more")), [552, 552, 250]);
    eventually("the warning", || (node.read("run/warned") == format!("{ADA}\n")).then_some(()));

    let mut postfix = node.connect("policy");
    assert_eq!(
        [ADA, ALAN].map(|user| policy(&mut postfix, "RCPT", user, 10)),
        ["552 5.2.2 Mailbox is full", "DUNNO"]
    );
    let refusals = node.roost(&["activity", ADA, "--only", "mail"]).ok();
    assert!(refusals.contains("quota policy"), "{refusals}");

    let mut imap = node.connect("imap");
    imap.request(&format!("a LOGIN {ADA} secret"), "a OK");
    let roots = imap.request("b GETQUOTAROOT INBOX", "b OK");
    for root in
        [r#""User quota" "Group quota""#, r#""User quota" (MESSAGE 1 100)"#, r#""Group quota" (MESSAGE 3 3)"#]
    {
        assert!(roots.contains(root), "{roots}");
    }
    imap.request("c APPEND INBOX {1+}\r\nx", "c NO [OVERQUOTA]");

    node.roost(&["expunge", GRACE, "mailbox", "INBOX", "uid", "1"]).ok();
    assert_eq!(deliver(&node, ADA, "again"), 250);
}

#[test]
fn a_group_counts_the_accounts_on_other_nodes() {
    let Some(panel) = Panel::start() else { return };
    panel.sql("UPDATE domain SET rule = '*:messages=2'");
    let first = panel.first_node().started();
    let _second = first.invite("node");
    first.verdict(0, "2 of 2 nodes ready");
    for (user, node) in [(ADA, 1), (GRACE, 2)] {
        first.roost(&format!("cluster move {user} {node}")).ok();
    }

    let mut imap = first.log_in(ADA, PASSWORD);
    ["one", "two"].iter().for_each(|subject| save(&first, GRACE, "INBOX", subject));
    eventually("the other node's sum arrives", || {
        imap.request("b GETQUOTAROOT INBOX", "b OK").contains("(MESSAGE 2 2)").then_some(())
    });
    assert!(!first.accepts(ADA, "three"));

    panel.sql("UPDATE domain SET rule = '*:messages=3'");
    assert!(first.accepts(ADA, "three"));
}
