//! Only the catalog says where an account is: no copy, link, second mount or database entry overrules it.

use super::deletion::{deliver, fill_both, start_with_mail_keys};
use super::layouts::{APART, AROUND};
use super::shell;
use super::undelete::{KEEP, delete, undelete};
use super::volumes::wait_for_verdict;
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually, run};
use crate::fixtures::pair::{Pair, pair};

/// Loses the coordination state of a stopped node, and rebuilds it.
fn rebuild(node: &Node) -> CliOutput {
    shell(node, "rm -rf state/raft");
    run(&["cluster", "rebuild", "--config", node.path("roost.toml").to_str().unwrap()], b"")
}

#[test]
fn a_rebuild_believes_no_stale_copy_of_a_home() {
    for (format, is_catalog_lost) in [("maildir", false), ("mdbox", false), ("mdbox", true)] {
        let mut node = start_with_mail_keys(&format!("format = \"{format}\""));
        deliver(&node, ADA, "old");
        shell(&node, "cd mail/example.org && cp -a ada ada.bak && cp -a ada aaa");
        node.restart_adding("");
        deliver(&node, ADA, "later");
        let before = node.roost(&["fetch", ADA, "uid hdr.subject", "all"]).ok();

        node.stop();
        if is_catalog_lost {
            shell(&node, "rm -r mail/.roost/catalog");
        }
        assert!(rebuild(&node).ok().contains("rebuilt from 1 account"));
        node.start_again();
        assert_eq!(node.roost(&["fetch", ADA, "uid hdr.subject", "all"]).ok(), before);
    }
}

#[test]
fn a_rebuild_passes_over_a_deleted_account_and_waits_for_a_mount() {
    let Some(mounts) = Mounts::of(&["grace"]) else { return };
    let mut node = start_with_mail_keys(KEEP);
    shell(&node, "mkdir -p mail/vol2 && mount -t tmpfs -o mode=777,size=64m tmpfs mail/vol2");
    node.set_users(
        format!("{ADA}:{{PLAIN}}x::::{}\n", node.path("mail/vol2/ada").display())
            + &mounts.user(GRACE, "grace"),
    );
    for user in [ADA, GRACE] {
        deliver(&node, user, "old");
    }
    delete(&node, ADA);

    node.stop();
    mounts.unmount("grace");
    assert!(rebuild(&node).fails(70).contains("is not mounted"));
    mounts.mount("grace");
    assert!(rebuild(&node).ok().contains("rebuilt from 1 account"));

    node.start_again();
    undelete(&node, ADA);
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [["old"], ["old"]]);
    node.stop();
    shell(&node, "umount mail/vol2");
}

#[test]
fn a_home_that_is_missing_at_a_rebuild_does_not_open_as_empty() {
    let mut node = Node::start();
    deliver(&node, ADA, "old");
    node.stop();
    shell(&node, "mv mail/example.org/ada away");
    assert!(rebuild(&node).fails(65).contains("is missing"));

    node.start_again();
    assert!(node.deliver_to(ADA, "refused").starts_with('4'));
    shell(&node, "mv away mail/example.org/ada");
    node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
}

#[test]
fn an_outdated_copy_does_not_become_the_home_while_the_volume_is_away() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = Node::start();
    node.set_users(mounts.user(ADA, "v/ada"));
    deliver(&node, ADA, "old");
    shell(&node, &format!("cp -a {} {}", mounts.path("v/ada"), mounts.path("w")));
    deliver(&node, ADA, "later");

    node.set_users(mounts.user(ADA, "w/ada"));
    mounts.unmount("v");
    assert!(node.deliver_to(ADA, "refused").starts_with('4'));
    assert!(!node.roost(&["check"]).stdout.contains("accept-loss"));

    mounts.mount("v");
    eventually("she is served", || node.deliver_to(ADA, "new").starts_with("250").then_some(()));
    assert_eq!(node.inbox_subjects(ADA), ["old", "later", "new"]);
}

#[test]
fn a_lookup_from_before_a_move_does_not_take_the_account_back() {
    for second_place in ["cp -a v/ada w/", "ln -s ../v/ada w/ada"] {
        let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
        let node = Node::start();
        node.set_users(mounts.user(ADA, "v/ada"));
        deliver(&node, ADA, "old");
        let mut lmtp = node.connect("lmtp");
        lmtp.read_until("\r\n");
        lmtp.request("LHLO mx", "250 ");
        lmtp.request(&format!("MAIL FROM:<mx@example.net>\r\nRCPT TO:<{ADA}>\r\nDATA"), "354 ");

        shell(&node, &format!("cd {} && {second_place}", mounts.path("")));
        node.set_users(mounts.user(ADA, "w/ada"));
        assert_eq!(node.inbox_subjects(ADA), ["old"]);
        lmtp.request("Subject: late\r\n\r\n.", "250 ");

        let listed = node.roost(&["account", "list"]).ok();
        assert!(listed.contains(&mounts.path("w/ada")), "{listed}");
        assert_eq!(node.inbox_subjects(ADA), ["old", "late"]);
        wait_for_verdict(&node, "OK: well");
    }
}

#[test]
fn a_store_outside_its_home_follows_its_user_to_a_second_mount_point() {
    for (format, store) in [("maildir", "ada"), ("mdbox", "ada"), ("maildir", "stores/ada")] {
        let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
        let entry = |volume| {
            let volume = mounts.path(volume);
            format!("{ADA}:{{PLAIN}}secret::::{volume}/ada/home::userdb_mail={format}:{volume}/{store}\n")
        };
        let mut node = Node::start();
        node.set_users(entry("v"));
        deliver(&node, ADA, "old");

        mounts.unmount("w");
        shell(&node, &format!("mount --bind {} {}", mounts.path("v"), mounts.path("w")));
        node.set_users(entry("w"));
        deliver(&node, ADA, "later");
        wait_for_verdict(&node, "OK: well");
        node.roost(&["account", "relocate", "-A"]).ok();

        mounts.unmount("v");
        node.roost(&["volume", "forget", &mounts.path("v")]).ok();
        node.restart_adding("");
        deliver(&node, ADA, "new");
        assert_eq!(node.inbox_subjects(ADA), ["old", "later", "new"]);
        wait_for_verdict(&node, "OK: well");
    }
}

#[test]
fn two_users_who_get_one_home_keep_their_own_accounts() {
    for shared in ["w/x", "v/ada"] {
        let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
        let mut node = Node::start();
        node.set_users(mounts.user(ADA, "v/ada") + &mounts.user(GRACE, "v/grace"));
        deliver(&node, ADA, "ada's");
        deliver(&node, GRACE, "grace's");

        node.set_users(mounts.user(ADA, shared) + &mounts.user(GRACE, shared));
        let refused = node.roost(&["account", "relocate", "-A"]);
        assert!(
            refused.code != 0 && refused.stderr.contains(ADA) && refused.stderr.contains(GRACE),
            "{refused:?}"
        );

        node.restart_adding("");
        deliver(&node, GRACE, "new");
        assert_eq!(node.inbox_subjects(ADA), ["ada's"]);
        assert_eq!(node.inbox_subjects(GRACE), ["grace's", "new"]);
    }
}

#[test]
fn a_store_that_the_operator_has_linked_is_listed_kept_and_destroyed() {
    for (format, store) in [("maildir", "Maildir"), ("mdbox", "mdbox")] {
        let Some(mounts) = Mounts::of(&["v"]) else { return };
        let mut node = start_with_mail_keys(&format!("{KEEP}\nformat = \"{format}\""));
        deliver(&node, ADA, "old");
        node.stop();
        let target = mounts.path("v/ada");
        shell(&node, &format!("cd mail/example.org/ada && mv {store} {target} && ln -s {target} {store}"));
        node.start_again();
        assert!(node.roost(&["account", "list", ADA]).ok().contains(&target));

        delete(&node, ADA);
        undelete(&node, ADA);
        assert_eq!(node.inbox_subjects(ADA), ["old"]);
        node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
        assert_eq!(shell(&node, &format!("grep -rl 'Subject: old' mail {} || true", mounts.path("v"))), "");
    }
}

#[test]
fn a_volume_that_is_forgotten_under_one_path_stays_served_under_another() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = Node::start();
    node.set_users(mounts.user(ADA, "v/ada"));
    deliver(&node, ADA, "old");

    shell(&node, &format!("mkdir {1} && mount --bind {0} {1}", mounts.path("v"), mounts.path("w")));
    node.set_users(mounts.user(ADA, "w/ada"));
    node.roost(&["account", "relocate", "-A"]).ok();
    node.roost(&["volume", "forget", &mounts.path("v")]).ok();

    node.restart_adding("");
    deliver(&node, ADA, "new");
    assert_eq!(node.inbox_subjects(ADA), ["old", "new"]);
    wait_for_verdict(&node, "OK: well");
}

#[test]
fn a_deletion_leaves_another_accounts_home_that_lies_in_its_store() {
    let node = Node::start();
    deliver(&node, ADA, "ada's");
    deliver(&node, GRACE, "grace's");
    shell(&node, "cd mail/example.org && cp -a grace ada/Maildir/saved");

    node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert_ne!(shell(&node, "grep -rl \"Subject: grace's\" mail/example.org/ada"), "");
    wait_for_verdict(&node, "may have the only copy");
    assert_eq!(node.inbox_count(ADA), 0);
}

#[test]
fn the_copy_of_a_home_that_lies_in_its_store_is_not_taken_without_that_store() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = start_with_mail_keys(AROUND.keys);
    node.set_users(mounts.user(ADA, "v/ada/home"));
    deliver(&node, ADA, "old");
    shell(&node, &format!("cp -a {} {}", mounts.path("v/ada"), mounts.path("w")));

    node.set_users(mounts.user(ADA, "w/ada/home"));
    deliver(&node, ADA, "new");
    wait_for_verdict(&node, "is still in its old home");
    let listed = node.roost(&["account", "list", ADA, "--json"]).json();
    assert_eq!(listed[0]["places"][0]["path"], mounts.path("v/ada/home"));
}

#[test]
fn a_store_that_is_moved_by_hand_with_the_home_inside_is_served() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let mut node = start_with_mail_keys(AROUND.keys);
    node.set_users(mounts.user(ADA, "v/ada/home"));
    deliver(&node, ADA, "old");

    node.stop();
    shell(&node, &format!("mv {} {}", mounts.path("v/ada"), mounts.path("w")));
    node.set_users(mounts.user(ADA, "w/ada/home") + &mounts.user(GRACE, "v/ada/home"));
    node.start_again();
    deliver(&node, ADA, "new");
    deliver(&node, GRACE, "hers");
    assert_eq!(node.inbox_subjects(ADA), ["old", "new"]);
    assert_eq!(node.inbox_subjects(GRACE), ["hers"]);
    wait_for_verdict(&node, "OK: well");
}

#[test]
fn an_outdated_copy_beside_a_removed_home_does_not_keep_it_from_being_repaired() {
    let Pair { a, b, _pki } = pair([("", ""); 2]);
    fill_both(&a, &b, &[ADA]);
    shell(&a, "cd mail/example.org && cp -a ada ada.bak");
    deliver(&a, ADA, "later");
    eventually("site b has it", || (b.inbox_count(ADA) == 2).then_some(()));

    shell(&a, "cd mail/example.org && mv ada ada.moved");
    assert!(a.roost(&["verify", ADA, "--repair"]).fails(75).contains("ada.moved"));

    shell(&a, "rm -r mail/example.org/ada.moved");
    a.roost(&["verify", ADA, "--repair"]).ok();
    assert_eq!(a.inbox_subjects(ADA), ["old", "later"]);
}

#[test]
fn a_home_that_was_moved_by_hand_leaves_nothing_that_stops_the_next_user_of_its_place() {
    let node = APART.start("");
    APART.set_users(&node, &[ADA]);
    deliver(&node, ADA, "ada's");

    shell(&node, "cd mail/homes/example.org && mv ada grace");
    assert!(node.deliver_to(ADA, "refused").starts_with('4'));
    assert_eq!(shell(&node, "find mail/homes -path '*/ada/*' -type f"), "");
    APART.set_users(&node, &[GRACE]);
    node.roost(&["account", "rename", ADA, GRACE]).ok();
    node.roost(&["account", "relocate", "-A"]).ok();

    APART.set_users(&node, &[ADA, GRACE]);
    deliver(&node, ADA, "the next user's");
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [["the next user's"], ["ada's"]]);
}
