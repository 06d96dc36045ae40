//! Shared mailboxes whose guests or owners are renamed or deleted.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};

const LOVELACE: &str = "lovelace@example.org";
const HOPPER: &str = "hopper@example.org";
const SELECT: &str = "SELECT shared/grace@example.org/INBOX";

fn add_users(node: &Node) {
    node.set_users([ADA, GRACE, LOVELACE, HOPPER].map(|user| format!("{user}:{{PLAIN}}secret\n")).concat());
}

fn login(node: &Node, user: &str) -> Session {
    Session::login_with(&Endpoint::Unix(node.path("run/imap")), user, "secret")
}

/// The entries of Grace's INBOX, apart from her own.
fn entries(grace: &mut Session) -> String {
    let answer = grace.request("GETACL INBOX");
    let (_, others) = answer.split_once("lrswipkxteacd").unwrap();
    others.lines().next().unwrap().trim().replace("@example.org", "")
}

fn wait_until_listed(guest: &mut Session, owner: &str) {
    let mailbox = format!("shared/{owner}/INBOX");
    eventually("the mailbox is listed", || guest.request("LIST \"\" *").contains(&mailbox).then_some(()));
}

#[test]
fn rights_follow_a_rename_and_never_reach_the_next_user_of_a_name() {
    let mut node = Node::start();
    add_users(&node);
    let mut grace = login(&node, GRACE);
    grace.request("SETACL INBOX ada lrw");
    grace.request("SETACL INBOX -ada w");
    wait_until_listed(&mut login(&node, ADA), GRACE);

    node.roost(&["account", "rename", ADA, LOVELACE]).ok();
    login(&node, ADA).try_request(SELECT).unwrap_err();
    login(&node, LOVELACE).request(SELECT);
    assert_eq!(entries(&mut grace), "-lovelace w lovelace lrw");

    grace.request("SETACL INBOX ada +l");
    grace.request("SETACL INBOX lovelace +s");
    assert_eq!(entries(&mut grace), "-lovelace w ada l lovelace lrsw");

    node.roost(&["account", "delete", LOVELACE, "--yes"]).ok();
    login(&node, LOVELACE).try_request(SELECT).unwrap_err();
    grace.request("SETACL INBOX lovelace +r");

    node.kill();
    node.start_again();
    assert_eq!(entries(&mut login(&node, GRACE)), "ada l lovelace r");
}

#[test]
fn a_deletion_ends_the_shares_of_a_user_with_userdb_account() {
    let node = Node::start();
    let line = |user, account| format!("{user}:{{PLAIN}}secret::::::userdb_account={account}\n");
    node.set_users(line(LOVELACE, ADA) + &line(ADA, HOPPER) + &line(GRACE, GRACE));
    let mut grace = login(&node, GRACE);
    for guest in [ADA, LOVELACE] {
        grace.request(&format!("SETACL INBOX {guest} lr"));
        wait_until_listed(&mut login(&node, guest), GRACE);
    }

    node.roost(&["account", "delete", LOVELACE, "--yes"]).ok();
    assert_eq!(entries(&mut grace), "ada lr");
}

#[test]
fn a_guest_lists_a_shared_mailbox_under_the_present_name_of_its_owner() {
    let node = Node::start();
    add_users(&node);
    let mut ada = login(&node, ADA);
    login(&node, GRACE).request("SETACL INBOX ada lr");
    wait_until_listed(&mut ada, GRACE);

    node.roost(&["account", "rename", GRACE, HOPPER]).ok();
    wait_until_listed(&mut ada, HOPPER);
    assert!(!ada.request("LSUB \"\" *").contains(GRACE));

    node.roost(&["account", "delete", HOPPER, "--yes"]).ok();
    assert!(!login(&node, ADA).request("LSUB \"\" *").contains(HOPPER));
}

#[test]
fn a_guest_does_not_bring_back_a_deleted_account() {
    let node = Node::start();
    add_users(&node);
    login(&node, GRACE).request("SETACL INBOX ada lri");
    let mut ada = login(&node, ADA);
    wait_until_listed(&mut ada, GRACE);
    node.roost(&["account", "delete", GRACE, "--yes"]).ok();

    let mailbox = format!("shared/{GRACE}/INBOX");
    for command in [SELECT.to_owned(), format!("STATUS {mailbox} (MESSAGES)"), format!("GETACL {mailbox}")] {
        let refusal = login(&node, ADA).try_request(&command).unwrap_err();
        assert!(refusal.contains("NONEXISTENT"), "{refusal}");
    }
    login(&node, HOPPER).request("SETACL INBOX grace lr");
    assert!(!node.path("mail/example.org/grace").exists());

    wait_until_listed(&mut login(&node, GRACE), HOPPER);
}

#[test]
fn a_site_that_has_not_heard_of_a_rename_restricts_the_renamed_user() {
    let Pair { a, b, _pki } = pair([("", ""); 2]);
    for site in [&a, &b] {
        add_users(site);
    }
    let mut at_a = login(&a, GRACE);
    at_a.request("SETACL INBOX ada lr");
    wait_until_listed(&mut login(&a, ADA), GRACE);
    let mut at_b = login(&b, GRACE);
    eventually("b has the entry", || (entries(&mut at_b) == "ada lr").then_some(()));

    a.roost(&["replication", "pause", "b"]).ok();
    at_b.request("SETACL INBOX ada -r");
    a.roost(&["account", "rename", ADA, LOVELACE]).ok();
    at_a.request("SETACL INBOX lovelace +s");
    at_a.request("SETACL INBOX ada i");
    a.roost(&["replication", "resume", "b"]).ok();

    for grace in [&mut at_a, &mut at_b] {
        eventually("the sites agree", || (entries(grace) == "ada i lovelace l").then_some(()));
    }
}

#[test]
fn a_deletion_at_another_node_ends_a_share_at_once() {
    let nodes = Nodes::start(2);
    let [owner, guest] = [0, 1].map(user);
    for (user, node) in [(&owner, "a1"), (&guest, "a2")] {
        nodes.save(1, user, "Subject: one\r\n\r\n");
        nodes.roost(1, &["cluster", "move", user, node]).ok();
    }
    let may_select = || {
        let mut client = nodes.connect(3, "imap").unwrap();
        client.request(&format!("login LOGIN {guest} secret"), "login OK");
        client.request(&format!("select SELECT shared/{owner}/INBOX"), "\nselect ");
        client.read_until("\n").starts_with("OK")
    };

    for _ in 0..2 {
        nodes.roost(3, &["acl", "set", &owner, "INBOX", &format!("user={guest}"), "lr"]).ok();
        assert!(may_select());
        nodes.roost(3, &["account", "delete", &guest, "--yes"]).ok();
        assert!(!may_select());
    }
}
