//! `roost release --hand-back` with two sites.

use crate::fixtures::node::{ADA, CliOutput, Node, eventually};
use crate::fixtures::old_server::{Session, account};
use crate::fixtures::pair::{Pair, pair};

fn hand_back(node: &Node) -> CliOutput {
    node.roost(&["release", ADA, "--hand-back", "--to", "maildir", node.path("run/export").to_str().unwrap()])
}

#[test]
fn both_sites_defer_the_user_until_the_export_is_adopted_with_its_changes() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    a.save(ADA, "Work", "Subject: filed\r\n\r\n");
    b.deliver_to(ADA, "before");
    eventually("it is replicated", || (a.inbox_count(ADA) == 1).then_some(()));
    let before = account(&a.imap());

    hand_back(&a).ok();
    for site in [&a, &b] {
        assert!(site.deliver_to(ADA, "early").starts_with('4'));
        assert!(Session::try_login(&site.imap(), ADA, "secret").is_err());
    }

    std::fs::rename(a.path("run/export/.Work"), a.path("run/export/.Renamed")).unwrap();
    a.roost(&["adopt", a.path("run/export").to_str().unwrap(), "--user", ADA]).ok();
    eventually("the delivery", || b.deliver_to(ADA, "after").starts_with("250").then_some(()));

    for site in [&a, &b] {
        eventually("both messages", || (site.inbox_count(ADA) == 2).then_some(()));
        let after = account(&site.imap());
        assert_eq!(after.keys().collect::<Vec<_>>(), ["INBOX", "Renamed"]);
        assert_eq!(after["INBOX"].uid_validity, before["INBOX"].uid_validity);
        assert!(before["INBOX"].messages.keys().all(|uid| after["INBOX"].messages.contains_key(uid)));
        assert_eq!(site.inbox_subjects(ADA), ["before", "after"]);
    }
}

#[test]
fn a_held_account_is_not_handed_back() {
    let node = Node::start();
    node.deliver_to(ADA, "held");
    node.roost(&["hold", "set", ADA, "--reason=x"]).ok();

    hand_back(&node).fails(77);
    assert!(node.deliver_to(ADA, "later").starts_with("250"));
}
