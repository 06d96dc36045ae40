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

fn assert_whole(node: &Node) {
    let subjects = ["lovelace", "ada", "grace", "left"].map(|user| node.inbox_subjects(&at(user)));
    assert_eq!(subjects, [["first"], ["second"], ["second"], ["first"]]);
}

#[test]
fn a_damaged_catalog_is_rebuilt_from_the_homes() {
    let mut node = Node::start();
    change_accounts(&[&node]);
    node.stop();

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

    fs::remove_dir_all(a.path("mail/.roost/catalog")).unwrap();
    a.start_again();
    eventually("both sites have everything", || a.roost(&["check"]).stdout.starts_with("OK").then_some(()));
    assert_whole(&a);
    assert_whole(&b);
    assert!(!a.log().contains("account deleted"));
}

#[test]
fn a_rename_note_of_release_0_2_0_is_imported_once_and_undoes_no_later_rename() {
    let mut node = Node::start();
    set_users(&node, "ada lovelace king");
    deliver(&node, "ada", "first");
    node.stop();

    let notes = [("one", "lovelace", "ada"), ("two", "ada", "ada~1700000000000000")];
    let leave_notes = |node: &Node| {
        for (file, user, key) in notes {
            node.write(&format!("mail/.roost/renamed/{file}"), &format!("{}\n{}\n", at(user), at(key)));
        }
        node.take_ownership("mail");
    };
    leave_notes(&node);
    node.start_again();
    assert_eq!(node.inbox_subjects(&at("lovelace")), ["first"]);
    assert!(!node.path("mail/.roost/renamed").exists());

    rename(&node, "lovelace", "king");
    assert!(!node.path("mail/.roost/renamed").exists());

    // As after a crash before the notes were removed.
    node.stop();
    leave_notes(&node);
    node.start_again();
    assert_eq!(["king", "lovelace", "ada"].map(|user| node.inbox_count(&at(user))), [1, 0, 0]);
}
