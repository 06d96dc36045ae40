//! `mail.keep_deleted` and `roost account undelete`.

use testkit::storage::{P256, encryption_keys};

use super::deletion::{deliver, fill_both};
use super::layouts::{ALL, ALTERNATIVE, files_with};
use super::{assert_no_clear_text, fill, imap, shell, view};
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

pub(super) const KEEP: &str = "keep_deleted = \"7d\"";

pub(super) fn delete(node: &Node, user: &str) {
    assert_eq!(node.roost(&["account", "delete", user, "--yes", "--json"]).json()["kept"], true);
}

pub(super) fn undelete(node: &Node, user: &str) {
    node.roost(&["account", "undelete", user]).ok();
}

fn keeping_pair() -> Pair {
    let mut sites = prepared_pair([("", ""); 2]);
    for site in [&sites.a, &sites.b] {
        site.add_mail_keys(KEEP);
        shell(site, "mkdir run/old");
    }
    start_sites([&mut sites.a, &mut sites.b]);
    sites
}

#[test]
fn an_account_returns_whole_although_its_user_has_logged_in_since() {
    let mut node = Node::start();
    let keys = encryption_keys(&node.path("site"), P256);
    node.restart_with("[listen]", &format!("{KEEP}\n{keys}\n[listen]"));
    fill(&imap(&node));
    node.roost(&["mailbox", "create", "-u", ADA, "Empty"]).ok();
    node.roost_with(&["sieve", "put", ADA, "filter"], b"keep;").ok();
    node.roost(&["sieve", "activate", ADA, "filter"]).ok();
    node.roost(&["acl", "set", ADA, "Work", &format!("user={GRACE}"), "lookup", "read"]).ok();
    let settings =
        || [node.roost(&["sieve", "list", ADA]).ok(), node.roost(&["acl", "get", ADA, "Work"]).ok()];
    let before = (view(&imap(&node)), settings());

    delete(&node, ADA);
    assert_eq!(view(&imap(&node)).iter().map(|(_, count, _)| count).sum::<usize>(), 0);
    assert_no_clear_text(&node);
    assert_eq!(node.roost(&["check"]).code, 0);

    undelete(&node, ADA);
    let uids = |view: Vec<(String, usize, _)>| {
        Vec::from_iter(view.into_iter().map(|(name, count, _)| (name, count)))
    };
    assert_eq!((uids(view(&imap(&node))), settings()), (uids(before.0), before.1));
    assert_eq!(shell(&node, "ls mail/.roost/aside"), "");
    node.roost(&["verify", ADA]).ok();
    node.roost(&["account", "undelete", ADA]).fails(67);
}

#[test]
fn the_mail_returns_from_all_places_with_its_uids() {
    for layout in ALL {
        let node = layout.start(KEEP);
        layout.set_users(&node, &[ADA, GRACE]);
        let subjects = [ADA, GRACE].map(|user| layout.fill(&node, user));
        let numbers = |user| {
            let validity = node.roost(&["mailbox", "status", "-u", user, "uidvalidity", "INBOX"]).ok();
            validity + &node.roost(&["fetch", user, "uid guid", "all"]).ok()
        };
        let before = [ADA, GRACE].map(numbers);

        // Grace's account returns before her user does.
        layout.set_users(&node, &[ADA]);
        for user in [ADA, GRACE] {
            delete(&node, user);
        }
        assert_eq!(node.inbox_count(ADA), 0);
        for user in [ADA, GRACE] {
            undelete(&node, user);
        }

        layout.set_users(&node, &[ADA, GRACE]);
        assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), subjects);
        assert_eq!([ADA, GRACE].map(numbers), before);
        node.roost(&["verify", "-A"]).ok();
    }
}

#[test]
fn a_name_that_has_mail_again_is_refused_until_that_mail_has_moved() {
    let node = Node::prepare().with_mail(KEEP).started();
    deliver(&node, ADA, "former");
    delete(&node, ADA);
    deliver(&node, ADA, "next");

    assert!(node.roost(&["account", "undelete", ADA]).fails(73).contains("has mail again"));
    assert_eq!(node.inbox_subjects(ADA), ["next"]);
    node.roost(&["account", "merge", ADA, GRACE]).ok();
    undelete(&node, ADA);
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [["former"], ["next"]]);
}

#[test]
fn the_other_site_brings_a_renamed_account_back_at_both() {
    let Pair { a, b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA]);
    let lovelace = "lovelace@example.org";
    a.roost(&["account", "rename", ADA, lovelace]).ok();
    for site in [&a, &b] {
        site.set_users(format!("{lovelace}:{{PLAIN}}x\n"));
    }
    let numbers = |site: &Node| {
        let validity = site.roost(&["mailbox", "status", "-u", lovelace, "uidvalidity", "INBOX"]).stdout;
        validity + &site.roost(&["fetch", lovelace, "uid hdr.subject", "all"]).stdout
    };
    let before = numbers(&a);

    delete(&a, lovelace);
    assert_eq!([a.inbox_count(lovelace), b.inbox_count(lovelace)], [0, 0]);
    undelete(&b, lovelace);
    for site in [&a, &b] {
        eventually("the account is back", || (numbers(site) == before).then_some(()));
    }

    a.roost(&["account", "undelete", lovelace]).fails(73);
    deliver(&a, lovelace, "new");
    eventually("it replicates", || (b.inbox_count(lovelace) == 2).then_some(()));
}

#[test]
fn a_site_that_was_behind_at_the_deletion_names_the_one_that_has_all() {
    let Pair { a, mut b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA, GRACE]);
    b.stop();
    a.wait_for_peers(false);
    for user in [ADA, GRACE] {
        deliver(&a, user, "late");
        delete(&a, user);
    }
    b.start_again();

    assert!(b.roost(&["account", "undelete", ADA]).fails(65).contains("at site a"));
    undelete(&a, ADA);
    eventually("b has all", || {
        (b.roost(&["fetch", ADA, "hdr.subject", "all"]).stdout.contains("late")).then_some(())
    });

    b.roost(&["account", "undelete", GRACE, "--accept-loss"]).ok();
    assert_eq!(b.inbox_subjects(GRACE), ["old"]);
}

#[test]
fn now_destroys_at_all_sites_what_is_there_and_what_was_kept() {
    let Pair { a, mut b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA, GRACE]);
    delete(&a, ADA);
    assert_ne!(files_with(&b, "old"), "");

    b.stop();
    a.wait_for_peers(false);
    a.set_users("alan@example.org:{PLAIN}x\n");
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes", "--now"]).ok();
        a.roost(&["account", "undelete", user]).fails(67);
    }
    assert_eq!(files_with(&a, "old"), "");

    b.start_again();
    eventually("site b follows", || (b.log().matches("account deleted").count() == 2).then_some(()));
    assert_eq!(files_with(&b, "old"), "");
}

#[test]
fn a_kept_account_expires_unless_its_name_is_under_a_hold() {
    let mut node = ALTERNATIVE.start(KEEP);
    ALTERNATIVE.set_users(&node, &[ADA, GRACE]);
    for user in [ADA, GRACE] {
        ALTERNATIVE.fill(&node, user);
        delete(&node, user);
    }
    node.roost(&["hold", "set", ADA, "--reason=case"]).ok();

    node.restart_with(KEEP, "keep_deleted = \"1s\"");
    eventually("it expires", || (shell(&node, "ls mail/.roost/aside").lines().count() == 1).then_some(()));
    assert_eq!(files_with(&node, "grace-"), "");
    node.roost(&["account", "undelete", GRACE]).fails(67);
    node.roost(&["account", "delete", ADA, "--yes", "--now"]).fails(77);
    assert_eq!(files_with(&node, "ada-").lines().count(), 2);
}

#[test]
fn an_account_returns_through_any_node() {
    let mut nodes = Nodes::prepare(3, 3, 1);
    for id in nodes.ids() {
        nodes.edit(id, "[mail]\n", &format!("[mail]\n{KEEP}\n"));
    }
    nodes.start_all();
    let name = user(0);
    nodes.save(1, &name, "Subject: one\r\n\r\n");
    nodes.roost(1, &["account", "delete", &name, "--yes"]).ok();

    let elsewhere = nodes.owner(1, &name) % 3 + 1;
    nodes.roost(elsewhere, &["account", "undelete", &name]).ok();
    nodes.move_account(&name, elsewhere);
    assert!(nodes.roost(1, &["fetch", &name, "hdr.subject", "all"]).ok().contains("one"));
}
