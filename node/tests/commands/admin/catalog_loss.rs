//! A lost or damaged catalog is rebuilt from the homes and the peer sites.

use std::fs;

use super::renames::{at, deliver, rename, set_users};
use crate::fixtures::node::{Node, eventually};
use crate::fixtures::pair::{Pair, pair};

/// Leaves a renamed account, two reused names and an account without a user.
fn change_accounts(sites: &[&Node]) {
    for site in sites {
        set_users(site, "ada grace lovelace left=named/1001");
    }
    for user in ["ada", "grace", "left"] {
        deliver(sites[0], user, "first");
    }
    rename(sites[0], "ada", "lovelace");
    sites[0].roost(&["account", "delete", &at("grace"), "--yes"]).ok();
    for user in ["ada", "grace"] {
        deliver(sites[0], user, "second");
    }
    for site in sites {
        set_users(site, "ada grace lovelace");
    }
}

fn remove_notes(node: &Node) {
    for directory in ["renamed", "deleted"] {
        fs::remove_dir_all(node.path("mail/.roost").join(directory)).unwrap();
    }
}

fn assert_whole(node: &Node) {
    let subjects = ["lovelace", "ada", "grace", "left"].map(|user| node.inbox_subjects(&at(user)));
    assert_eq!(subjects, [["first"], ["second"], ["second"], ["first"]]);
}

#[test]
fn a_damaged_catalog_is_rebuilt_from_the_homes() {
    let mut node = Node::start();
    change_accounts(&[&node]);
    node.stop();

    remove_notes(&node);
    for file in fs::read_dir(node.path("mail/.roost/catalog")).unwrap() {
        fs::write(file.unwrap().path(), "garbage").unwrap();
    }
    node.start_again();
    // A name that was looked up during the rebuild is deferred.
    eventually("the catalog is rebuilt", || {
        (node.roost(&["mailbox", "list", &at("lovelace")]).code != 75).then_some(())
    });
    assert_whole(&node);
}

#[test]
fn a_site_that_has_lost_its_catalog_does_not_repeat_a_deletion() {
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    change_accounts(&[&a, &b]);
    a.stop();

    remove_notes(&a);
    fs::remove_dir_all(a.path("mail/.roost/catalog")).unwrap();
    a.start_again();
    eventually("both sites have everything", || a.roost(&["check"]).stdout.starts_with("OK").then_some(()));
    assert_whole(&a);
    assert_whole(&b);
    assert!(!a.log().contains("account deleted"));
}
