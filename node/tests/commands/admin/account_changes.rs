//! `roost account list`, `delete` and `rename`.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, pair};

const HOME: &str = "mail/example.org/ada";
const LOVELACE: &str = "lovelace@example.org";

fn deliver(node: &Node, user: &str, subject: &str) {
    let output = node.deliver_to(user, subject);
    assert!(output.starts_with("250 "), "{output}");
}

fn pair_with_a_message() -> Pair {
    let sites = pair([("", ""), ("", "")]);
    deliver(&sites.a, ADA, "old");
    eventually("b has it", || (sites.b.inbox_count(ADA) == 1).then_some(()));
    sites
}

#[test]
fn a_deleted_account_is_gone_and_its_name_can_be_used_again() {
    let mut node = Node::start();
    deliver(&node, ADA, "old");
    deliver(&node, GRACE, "other");
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK");
    let uid_validity = |selected: String| -> u32 {
        selected.split("UIDVALIDITY ").nth(1).unwrap().split(']').next().unwrap().parse().unwrap()
    };
    let before = uid_validity(client.request("b SELECT INBOX", "b OK"));
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    client.read_until("* BYE");
    assert!(!node.path(HOME).exists());
    let listed = node.roost(&["account", "list", "--json"]).json();
    assert_eq!([&listed[0]["used"], &listed[1]["used"]], [false, true], "{listed}");
    deliver(&node, ADA, "new");
    node.kill();
    node.start_again();
    assert_eq!([node.inbox_subjects(ADA), node.inbox_subjects(GRACE)], [["new"], ["other"]]);
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK");
    assert!(uid_validity(client.request("b SELECT INBOX", "b OK")) > before);
}

#[test]
fn an_account_whose_home_or_user_is_gone_can_be_deleted() {
    let mut node = Node::start();
    deliver(&node, ADA, "old");
    deliver(&node, GRACE, "old");
    node.stop();
    std::fs::remove_dir_all(node.path(HOME)).unwrap();
    // Some of these names also occur in mail stores.
    let (home, others) =
        (node.path("mail/example.org/grace"), ["diary.txt", "courier-invoice.pdf", "storage", "tmp"]);
    others.iter().for_each(|name| std::fs::write(home.join(name), "not mail").unwrap());
    node.start_again();
    assert!(node.roost(&["fetch", ADA, "uid", "all"]).fails(75).contains("roost account delete"));
    node.set_users(format!("{ADA}:{{PLAIN}}secret\n"));
    for user in [ADA, GRACE] {
        node.roost(&["account", "delete", user, "--yes"]).ok();
    }
    deliver(&node, ADA, "new");
    assert_eq!(node.inbox_subjects(ADA), ["new"]);
    assert_eq!(std::fs::read_dir(home).unwrap().count(), others.len(), "only the mail is removed");
    node.roost(&["account", "delete", "nobody@example.org", "--yes"]).fails(67);
}

#[test]
fn a_deletion_reaches_the_other_site() {
    let Pair { a, b, _pki } = pair_with_a_message();
    let output = b.roost(&["account", "delete", ADA, "--yes", "--json"]).json();
    assert_eq!(output["pending_sites"], serde_json::json!([]));
    assert!(!a.path(HOME).exists() && !b.path(HOME).exists());
    deliver(&a, ADA, "new");
    eventually("b has the new mail", || (b.inbox_subjects(ADA) == ["new"]).then_some(()));
    assert_eq!(a.inbox_subjects(ADA), ["new"]);
}

#[test]
fn a_site_that_was_cut_off_deletes_the_account_and_never_sends_old_mail_back() {
    let Pair { mut a, mut b, _pki } = pair_with_a_message();
    deliver(&b, GRACE, "old");
    b.roost(&["replication", "pause", "a"]).ok();
    deliver(&b, ADA, "old, and only at b");
    b.stop();
    a.wait_for_peers(false);
    assert_eq!(a.roost(&["account", "delete", ADA, "--yes", "--json"]).json()["pending_sites"][0], "b");
    a.roost(&["account", "delete", GRACE, "--yes"]).ok();
    // Ada's name is reused for a new user, and Grace's is removed.
    [&a, &b].iter().for_each(|site| site.set_users(format!("{ADA}:{{PLAIN}}another\n")));
    deliver(&a, ADA, "new");
    a.kill();
    a.start_again();
    b.start_again();
    b.roost(&["replication", "resume", "a"]).ok();
    eventually("b has deleted both", || (b.log().matches("account deleted").count() == 2).then_some(()));
    eventually("b has only the new mail", || (b.inbox_subjects(ADA) == ["new"]).then_some(()));
    assert_eq!(a.inbox_subjects(ADA), ["new"]);
    assert!(!b.path("mail/example.org/grace").exists());
}

#[test]
fn mail_that_reached_a_site_after_the_deletion_is_not_destroyed() {
    let Pair { a, b, _pki } = pair_with_a_message();
    a.roost(&["replication", "pause", "b"]).ok();
    a.roost(&["account", "delete", ADA, "--yes"]).ok();
    let second = || std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let deleted = second();
    eventually("a later save date", || (second() > deleted).then_some(()));
    deliver(&b, ADA, "for the successor");
    a.roost(&["replication", "resume", "b"]).ok();
    eventually("b says where it is", || b.log().contains("mail that must survive").then_some(()));
    let kept = std::process::Command::new("grep")
        .args(["-rq", "for the successor"])
        .arg(b.path("mail/example.org"))
        .status();
    assert!(kept.unwrap().success());
    assert_eq!(a.inbox_count(ADA), 0);
}

#[test]
fn a_renamed_account_keeps_its_uids_at_both_sites_and_frees_the_old_name() {
    let Pair { a, mut b, _pki } = pair_with_a_message();
    let status = |node: &Node, user: &str| node.roost(&["fetch", "--json", user, "uid guid", "all"]).json();
    let before = status(&a, ADA);
    deliver(&a, GRACE, "hers");
    assert!(a.roost(&["account", "rename", ADA, GRACE]).fails(73).contains("has an account already"));
    a.roost(&["account", "rename", ADA, LOVELACE]).ok();
    a.roost(&["account", "rename", ADA, "third@example.org"]).fails(67);
    [&a, &b]
        .iter()
        .for_each(|site| site.set_users(format!("{ADA}:{{PLAIN}}new\n{LOVELACE}:{{PLAIN}}secret\n")));
    b.stop();
    b.start_again();
    assert_eq!([status(&a, LOVELACE), status(&b, LOVELACE)], [before.clone(), before]);
    deliver(&b, LOVELACE, "more");
    deliver(&b, ADA, "for the new colleague");
    eventually("a has both", || ((a.inbox_count(LOVELACE), a.inbox_count(ADA)) == (2, 1)).then_some(()));
    b.stop();
    a.wait_for_peers(false);
    let renamed = a.roost(&["account", "rename", LOVELACE, "byron@example.org", "--json"]).json();
    assert_eq!(renamed["pending_sites"], serde_json::json!(["b"]));
    b.start_again();
    assert_eq!([b.inbox_count(LOVELACE), b.inbox_count("byron@example.org")], [0, 2]);
}

#[test]
fn a_rename_moves_a_home_that_the_user_database_names() {
    let node = Node::start();
    let line =
        |user: &str, home: &str| format!("{user}:{{PLAIN}}x::::{}\n", node.path("mail").join(home).display());
    node.set_users(line(ADA, "one") + &line(LOVELACE, "two"));
    deliver(&node, ADA, "old");
    node.roost(&["account", "rename", ADA, LOVELACE]).ok();
    assert_eq!(node.inbox_subjects(LOVELACE), ["old"]);
    assert_eq!(node.inbox_count(ADA), 0);
}

#[test]
fn every_node_of_a_site_follows_an_alias_a_rename_and_a_deletion() {
    let nodes = Nodes::start(1);
    let (first, home) = (user(0), nodes.path("mail/example.org/user0"));
    let count = |id: usize, user: &str| {
        nodes.roost(id, &["fetch", "--json", user, "uid", "all"]).json().as_array().unwrap().len()
    };
    nodes.save(1, &first, "Subject: one\r\n\r\n");
    let users =
        format!("{GRACE}:{{PLAIN}}x::::{}\n{first}:{{PLAIN}}x\n{LOVELACE}:{{PLAIN}}x\n", home.display());
    std::fs::write(nodes.path("users"), users).unwrap();
    nodes.save(2, GRACE, "Subject: two\r\n\r\n");
    assert_eq!([count(3, GRACE), count(2, &first)], [2, 2]);

    let elsewhere = nodes.owner(1, &first) % 3 + 1;
    nodes.roost(elsewhere, &["account", "rename", &first, LOVELACE]).ok();
    for id in 1..=3 {
        eventually("the node knows the new name", || (count(id, &first) == 0).then_some(()));
        assert_eq!([count(id, LOVELACE), count(id, GRACE)], [2, 2]);
    }
    nodes.roost(elsewhere, &["account", "delete", LOVELACE, "--yes"]).ok();
    assert!(!home.exists());
    std::fs::write(nodes.path("users"), format!("{LOVELACE}:{{PLAIN}}x\n")).unwrap();
    nodes.save(elsewhere, LOVELACE, "Subject: three\r\n\r\n");
    nodes.roost(1, &["cluster", "move", LOVELACE, &format!("a{elsewhere}")]).ok();
    assert_eq!([1, 2, 3].map(|id| count(id, LOVELACE)), [1; 3]);
}

#[test]
fn during_an_outage_unsent_mail_is_listed_only_under_the_name_that_has_it() {
    let Pair { a, mut b, _pki } = pair_with_a_message();
    let await_behind = |users: &[&str]| {
        eventually(&format!("site b is behind for {users:?}"), || {
            let status = a.roost(&["replication", "status", "--json"]).json();
            let behind = status[0]["sites"][0]["behind"].as_array().unwrap();
            let mut listed: Vec<_> = behind.iter().map(|account| account["user"].as_str().unwrap()).collect();
            listed.sort_unstable();
            (listed == users).then_some(())
        });
    };
    b.stop();
    a.wait_for_peers(false);
    deliver(&a, ADA, "unsent");
    deliver(&a, GRACE, "unsent");
    await_behind(&[ADA, GRACE]);

    a.roost(&["account", "delete", GRACE, "--yes"]).ok();
    a.roost(&["account", "rename", ADA, LOVELACE]).ok();
    a.set_users(format!("{LOVELACE}:{{PLAIN}}secret\n"));
    await_behind(&[LOVELACE]);

    b.start_again();
    b.set_users(format!("{LOVELACE}:{{PLAIN}}secret\n"));
    eventually("site b has the mail", || (b.inbox_count(LOVELACE) == 2).then_some(()));
}
