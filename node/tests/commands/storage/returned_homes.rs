//! Homes that were missing and come back: from a panel's waste bin, or with a late mount.

use super::deletion::{deliver, fill_both, start_with_mail_keys, wait_for_account};
use super::missing_home::{DELETE, can_log_in};
use super::shell;
use super::volumes::wait_for_verdict;
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

const REMOVE: &str = "mv mail/example.org/ada waste";
const REPLACE: &str = "rm -r mail/example.org/ada && mv waste mail/example.org/ada";
const COPY_OVER: &str = "cp -a waste/. mail/example.org/ada/";

fn sorted_subjects(node: &Node) -> Vec<String> {
    let mut subjects = node.inbox_subjects(ADA);
    subjects.sort();
    subjects
}

fn numbers(node: &Node) -> String {
    node.roost(&["mailbox", "status", "-u", ADA, "uidvalidity", "INBOX"]).ok()
        + &node.roost(&["fetch", ADA, "uid hdr.subject", "all"]).ok()
}

#[test]
fn a_home_that_is_moved_back_has_its_mail_and_uids_again() {
    for keys in ["", "format = \"sdbox\"\nalternative = \"run/old\""] {
        let mut node = start_with_mail_keys(&format!("{DELETE}{keys}"));
        shell(&node, "mkdir -m 777 run/old");
        deliver(&node, ADA, "old");
        if !keys.is_empty() {
            node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();
        }
        let before = numbers(&node);

        shell(&node, REMOVE);
        assert!(can_log_in(&node, "secret"));
        shell(&node, REPLACE);
        assert!(can_log_in(&node, "secret"), "{}", node.log());
        assert_eq!(numbers(&node), before);

        node.restart_adding("");
        deliver(&node, ADA, "new");
        assert_eq!(node.inbox_subjects(ADA), ["old", "new"]);
        wait_for_verdict(&node, "OK: well");
    }
}

#[test]
fn a_home_that_is_copied_over_the_next_one_adds_its_mail() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Stop {
        Never,
        BeforeDelivery,
        BeforeCopy,
    }

    for format in ["maildir", "mdbox"] {
        for stop in [Stop::Never, Stop::BeforeDelivery, Stop::BeforeCopy] {
            let mut node = start_with_mail_keys(&format!("{DELETE}format = \"{format}\""));
            deliver(&node, ADA, "a");
            deliver(&node, ADA, "b");
            if stop == Stop::BeforeDelivery {
                node.restart_adding("");
            }
            shell(&node, REMOVE);

            // An mdbox file is named after its second, so the copy would replace a new one of the same.
            let second = shell(&node, "date +%s");
            eventually("the next second", || (shell(&node, "date +%s") != second).then_some(()));
            deliver(&node, ADA, "c");

            if stop == Stop::BeforeCopy {
                node.stop();
                shell(&node, COPY_OVER);
                node.start_again();
            } else {
                shell(&node, COPY_OVER);
                node.roost(&["doveadm", "force-resync", "-u", ADA, "*"]).ok();
                node.restart_adding("");
            }
            assert!(can_log_in(&node, "secret"), "{format} {stop:?}: {}", node.log());
            assert_eq!(sorted_subjects(&node), ["a", "b", "c"], "{format} {stop:?}: {}", node.log());
            wait_for_verdict(&node, "OK: well");
        }
    }
}

#[test]
fn both_sites_get_the_returned_mail_and_what_came_meanwhile() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    a.add_mail_keys(DELETE);
    start_sites([&mut a, &mut b]);
    fill_both(&a, &b, &[ADA]);

    shell(&a, REMOVE);
    deliver(&a, ADA, "meanwhile");
    wait_for_account(&b, "ada~removed-", 1);
    eventually("b has it", || (b.inbox_subjects(ADA) == ["meanwhile"]).then_some(()));

    shell(&a, REPLACE);
    for site in [&a, &b] {
        eventually("all mail", || {
            let fetched = site.roost(&["fetch", ADA, "hdr.subject", "all"]).stdout;
            (fetched.contains("old") && fetched.contains("meanwhile")).then_some(())
        });
        assert_eq!(sorted_subjects(site), ["meanwhile", "old"]);
    }
}

#[test]
fn the_files_of_an_account_that_an_operator_has_deleted_do_not_return_by_themselves() {
    let node = start_with_mail_keys(DELETE);
    deliver(&node, ADA, "old");
    shell(&node, "cp -a mail/example.org/ada waste");
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert!(can_log_in(&node, "secret"));

    shell(&node, REPLACE);
    assert!(!can_log_in(&node, "secret"));
}

#[test]
fn a_home_or_a_store_whose_own_mount_comes_late_is_waited_for() {
    for mount in ["ada", "ada/Maildir"] {
        let Some(mounts) = Mounts::of(&[]) else { return };
        mounts.add(mount, "size=64m,mode=777");
        let mut node = start_with_mail_keys(DELETE);
        node.take_ownership(&mounts.path("ada"));
        node.set_users(mounts.user(ADA, "ada"));
        deliver(&node, ADA, "old");

        node.stop();
        mounts.unmount(mount);
        node.start_again();
        assert!(node.deliver_to(ADA, "refused").starts_with('4'), "{mount}");
        assert_eq!(shell(&node, &format!("ls -A {}", mounts.path(mount))), "");
        wait_for_verdict(&node, "is not mounted");

        mounts.mount(mount);
        eventually("she is served", || node.deliver_to(ADA, "new").starts_with("250").then_some(()));
        assert_eq!(node.inbox_subjects(ADA), ["old", "new"]);
        mounts.unmount(mount);
    }
}

#[test]
fn a_home_whose_own_mount_is_gone_for_good_can_be_deleted() {
    let Some(mounts) = Mounts::of(&["ada"]) else { return };
    let node = Node::start();
    node.set_users(mounts.user(ADA, "ada"));
    deliver(&node, ADA, "old");
    mounts.unmount("ada");

    assert!(node.roost(&["account", "delete", ADA, "--yes"]).fails(75).contains("roost volume forget"));
    node.roost(&["volume", "forget", &mounts.path("ada")]).ok();
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    deliver(&node, ADA, "next");
    assert_eq!(node.inbox_subjects(ADA), ["next"]);
}
