//! A default home lies under its account's present name, so the directory of a former name can be removed.

use super::renames::{at, deliver, rename, set_users};
use crate::backup::fixture::{TO_DIRECTORY, shell};
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const MOVED: &str = "ada@example.com";

fn give_new_domain(node: &Node) {
    node.set_users(format!("{MOVED}:{{PLAIN}}x\n"));
}

#[test]
fn a_rename_empties_the_old_domain_at_both_sites() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    deliver(&a, "ada", "before");
    eventually("it is replicated", || (b.inbox_count(ADA) == 1).then_some(()));

    a.roost(&["account", "rename", ADA, MOVED]).ok();
    for site in [&a, &b] {
        give_new_domain(site);
        eventually("the home moves", || (!site.path("mail/example.org/ada").exists()).then_some(()));
        shell(site, "rm -r mail/example.org");
        assert_eq!(site.inbox_subjects(MOVED), ["before"]);
        assert!(site.path("mail/example.com/ada").exists());
    }
}

#[test]
fn the_next_user_of_a_name_gets_its_directory() {
    let node = Node::start();
    deliver(&node, "ada", "first");
    rename(&node, "ada", "lovelace");
    set_users(&node, "lovelace");
    deliver(&node, "lovelace", "second");

    set_users(&node, "ada lovelace");
    deliver(&node, "ada", "next");
    assert_eq!(shell(&node, "ls mail/example.org"), "ada\nlovelace\n");

    shell(&node, "rm -r mail/example.org/ada");
    assert_eq!(node.inbox_subjects(&at("lovelace")), ["first", "second"]);
}

#[test]
fn a_rename_onto_a_copy_of_the_home_is_refused_with_both_paths() {
    let node = Node::start();
    deliver(&node, "ada", "before");
    shell(&node, "cp -a mail/example.org mail/example.com");
    give_new_domain(&node);

    let refusal = node.roost(&["account", "rename", ADA, MOVED]).fails(73);
    assert!(refusal.contains("example.org/ada") && refusal.contains("example.com/ada"), "{refusal}");

    shell(&node, "rm -r mail/example.com");
    node.roost(&["account", "rename", ADA, MOVED]).ok();
    assert!(node.deliver_to(MOVED, "after").starts_with("250"));
    shell(&node, "rm -rf mail/example.org");
    assert_eq!(node.inbox_subjects(MOVED), ["before", "after"]);
}

#[test]
fn a_backup_finds_a_home_that_was_moved_by_hand() {
    let mut node = Node::prepare().with_sections(TO_DIRECTORY).started();
    deliver(&node, "ada", "before");
    node.stop();
    shell(&node, "mv mail/example.org mail/example.com");
    give_new_domain(&node);
    node.start_again();

    node.roost(&["backup", "create", "-A"]).ok();
    node.roost(&["expunge", MOVED, "mailbox", "INBOX", "all"]).ok();
    node.roost(&["restore", MOVED]).ok();
    assert_eq!(node.inbox_subjects(MOVED), ["before"]);
}

#[test]
fn the_verdict_names_a_home_that_could_not_move_and_one_command_moves_it() {
    let node = Node::start();
    deliver(&node, "ada", "before");
    rename(&node, "ada", "lovelace");
    node.write("mail/example.org/lovelace/notes", "in the way");
    set_users(&node, "lovelace");

    eventually("the verdict names it", || {
        node.roost(&["check"]).stdout.contains("example.org/ada").then_some(())
    });
    node.roost(&["account", "relocate", "-A"]).fails(73);
    assert_eq!(node.inbox_subjects(&at("lovelace")), ["before"]);

    shell(&node, "rm -r mail/example.org/lovelace");
    node.roost(&["account", "relocate", "-A"]).ok();
    assert_eq!(shell(&node, "ls mail/example.org"), "lovelace\n");
    assert_eq!(node.inbox_subjects(&at("lovelace")), ["before"]);
    eventually("all is well", || (node.roost(&["check"]).code == 0).then_some(()));
}

#[test]
fn a_maildir_that_appears_beside_an_adopted_mdbox_gets_no_mail() {
    let mut node = Node::start();
    deliver(&node, "grace", "before");
    let store = node.path("mail/example.org/ada/mdbox");
    node.roost(&["release", &at("grace"), "--to", "mdbox", store.to_str().unwrap()]).ok();
    deliver(&node, "ada", "adopted");

    node.stop();
    shell(&node, "cd mail/example.org/ada && mkdir -p Maildir/cur Maildir/new Maildir/tmp");
    node.take_ownership("mail");
    node.start_again();
    deliver(&node, "ada", "after");

    assert_eq!(node.inbox_subjects(ADA), ["before", "adopted", "after"]);
    assert_eq!(shell(&node, "find mail/example.org/ada/Maildir -type f"), "");
}

#[test]
fn a_refused_merge_ends_no_session() {
    let node = Node::start();
    set_users(&node, "ada grace");
    deliver(&node, "grace", "own");
    node.roost(&["hold", "set", ADA, "--reason=x"]).ok();
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} x"), "a OK");

    node.roost(&["account", "merge", ADA, &at("grace")]).fails(77);
    assert!(!client.request("b NOOP", "b OK").contains("BYE"));
}
