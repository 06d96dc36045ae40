//! A rename, the change of the user database and the move of the home, in every order.

use crate::backup::fixture::shell;
use crate::fixtures::node::{Node, eventually};
use crate::fixtures::pair::{Pair, pair};

pub(super) fn at(user: &str) -> String {
    format!("{user}@example.org")
}

/// Each word is `USER` or `USER=HOME`.
pub(super) fn set_users(node: &Node, users: &str) {
    let line = |word: &str| match word.split_once('=') {
        Some((user, home)) => {
            format!("{}:{{PLAIN}}x::::{}\n", at(user), node.path("mail").join(home).display())
        }
        None => format!("{}:{{PLAIN}}x\n", at(word)),
    };
    node.set_users(users.split(' ').map(line).collect::<String>());
}

#[track_caller]
pub(super) fn deliver(node: &Node, user: &str, subject: &str) {
    let reply = node.deliver_to(&at(user), subject);
    assert!(reply.starts_with("250 "), "{user}: {reply}\n{}", node.log());
}

#[track_caller]
pub(super) fn rename(node: &Node, from: &str, to: &str) {
    node.roost(&["account", "rename", &at(from), &at(to)]).ok();
}

/// A command can fail temporarily while two accounts are merged.
fn wait_for_mail(node: &Node, user: &str, subjects: &[&str]) {
    eventually(&format!("{user} has {subjects:?}"), || {
        let fetched = node.roost(&["fetch", &at(user), "hdr.subject", "all"]).stdout;
        subjects.iter().all(|subject| fetched.contains(subject)).then_some(())
    });
    assert_eq!(node.inbox_count(&at(user)), subjects.len());
}

#[test]
fn the_steps_of_a_rename_work_in_any_order() {
    let node = Node::start();
    let orders = [
        "command users",
        "users command",
        "users deliver command",
        "mv users command",
        "users mv deliver command",
        "mv command users",
        "command mv users",
    ];
    for (round, order) in orders.iter().enumerate() {
        for homes in ["example.org", "named"] {
            let [old, new] = ["old", "new"].map(|name| format!("{name}{round}{}", &homes[..1]));
            let entry =
                |user: &str| if homes == "named" { format!("{user}=named/{user}") } else { user.to_owned() };
            let home = |user: &str| node.path(&format!("mail/{homes}/{user}"));
            set_users(&node, &entry(&old));
            deliver(&node, &old, "before");

            let mut subjects = vec!["before", "after"];
            for step in order.split(' ') {
                match step {
                    "command" => rename(&node, &old, &new),
                    "users" => set_users(&node, &entry(&new)),
                    "mv" => std::fs::rename(home(&old), home(&new)).unwrap(),
                    _ => {
                        deliver(&node, &new, "between");
                        subjects.push("between");
                    }
                }
            }

            set_users(&node, &format!("{} {}", entry(&new), entry(&old)));
            deliver(&node, &old, "next");
            deliver(&node, &new, "after");
            wait_for_mail(&node, &new, &subjects);
            assert_eq!(node.inbox_subjects(&at(&old)), ["next"], "{order}, {homes}");
        }
    }
}

#[test]
fn accepting_the_loss_of_a_home_that_was_moved_to_a_new_name_leaves_the_mail_to_that_name() {
    let mut node = Node::start();
    set_users(&node, "ada");
    deliver(&node, "ada", "before");
    node.stop();
    std::fs::rename(node.path("mail/example.org"), node.path("mail/example.com")).unwrap();
    node.set_users("ada@example.com:{PLAIN}x\n");
    node.start_again();

    for command in
        [&["account", "accept-loss", &at("ada"), "--yes"][..], &["account", "restored", &at("ada")]]
    {
        assert!(node.roost(command).fails(65).contains("ada@example.com"));
    }
    assert_eq!(node.inbox_subjects("ada@example.com"), ["before"]);
}

#[test]
fn a_login_under_the_old_name_waits_while_the_home_moves() {
    let node = Node::start();
    for (round, order) in ["users command", "command users"].iter().cycle().take(4).enumerate() {
        let [old, new] = ["old", "new"].map(|name| format!("{name}{round}"));
        let entry = |user: &str| if round < 2 { user.to_owned() } else { format!("{user}=named/{user}") };
        set_users(&node, &entry(&old));
        deliver(&node, &old, "before");

        for step in order.split(' ') {
            match step {
                "command" => rename(&node, &old, &new),
                _ => set_users(&node, &format!("{} {}", entry(&old), entry(&new))),
            }
        }
        assert_eq!(crate::user_databases::login(&node, &at(&old), "x"), "OK");
    }
}

#[test]
fn a_home_can_stay_and_the_old_name_can_remain_as_an_alias() {
    let node = Node::start();
    set_users(&node, "ada=1001");
    deliver(&node, "ada", "before");
    rename(&node, "ada", "lovelace");
    assert!(node.deliver_to(&at("ada"), "whose").starts_with("451 "));

    set_users(&node, "ada=1001 lovelace=1001");
    deliver(&node, "ada", "alias");
    assert_eq!(node.inbox_subjects(&at("lovelace")), ["before", "alias"]);
    assert!(!node.roost(&["check"]).stdout.contains("needs attention"), "the deferral is over");
}

#[test]
fn mail_that_arrives_before_the_user_database_changes_follows_the_rename() {
    let node = Node::start();
    deliver(&node, "ada", "before");
    rename(&node, "ada", "lovelace");
    deliver(&node, "ada", "between");

    set_users(&node, "lovelace");
    wait_for_mail(&node, "lovelace", &["before", "between"]);
    set_users(&node, "lovelace ada");
    assert_eq!(node.inbox_count(&at("ada")), 0);
}

#[test]
fn interim_mail_that_may_be_either_persons_is_kept_from_the_next_user() {
    let node = Node::start();
    deliver(&node, "ada", "before");
    rename(&node, "ada", "lovelace");
    deliver(&node, "ada", "between");
    set_users(&node, "ada lovelace");
    deliver(&node, "lovelace", "after");

    set_users(&node, "lovelace");
    eventually("it is kept", || node.roost(&["account", "list"]).ok().contains("ada~kept-").then_some(()));
    set_users(&node, "ada lovelace");
    assert_eq!(["ada", "lovelace"].map(|user| node.inbox_count(&at(user))), [0, 2]);
}

#[test]
fn renaming_a_user_with_userdb_account_leaves_the_user_of_the_first_name_alone() {
    let node = Node::start();
    let line = |user, account| format!("{}:{{PLAIN}}x::::::userdb_account={}\n", at(user), at(account));
    node.set_users(line("lovelace", "ada") + &line("ada", "ada2"));
    deliver(&node, "lovelace", "first");
    deliver(&node, "ada", "second");

    rename(&node, "lovelace", "countess");
    node.set_users(line("countess", "ada") + &line("ada", "ada2"));
    assert_eq!(["countess", "ada"].map(|user| node.inbox_subjects(&at(user))), [["first"], ["second"]]);
}

#[test]
fn a_next_user_with_another_home_is_served_although_the_former_one_came_back() {
    let node = Node::start();
    set_users(&node, "ada=1001");
    deliver(&node, "ada", "first");
    node.roost(&["account", "delete", &at("ada"), "--yes"]).ok();
    node.connect("imap").request(&format!("a LOGIN {} x", at("ada")), "a OK");

    set_users(&node, "ada=1002");
    deliver(&node, "ada", "second");
    assert_eq!(node.inbox_subjects(&at("ada")), ["second"]);
    assert!(!node.path("mail/1001").exists());
}

#[test]
fn a_store_keeps_its_account_when_its_first_name_passes_to_another_person() {
    let node = Node::start();
    set_users(&node, "info=example.org/info ada=example.org/info");
    deliver(&node, "info", "for-ada");

    set_users(&node, "ada=example.org/info info=1002");
    assert!(node.deliver_to(&at("info"), "too-early").starts_with("451 "));
    assert_eq!(node.inbox_subjects(&at("ada")), ["for-ada"]);
    deliver(&node, "info", "for-grace");
    assert_eq!(["ada", "info"].map(|user| node.inbox_subjects(&at(user))), [["for-ada"], ["for-grace"]]);
}

#[test]
fn accounts_that_a_cut_made_for_one_person_become_one() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    for site in [&a, &b] {
        set_users(site, "ada=ada");
    }
    deliver(&a, "ada", "before");
    wait_for_mail(&b, "ada", &["before"]);

    a.roost(&["replication", "pause", "b"]).ok();
    b.wait_for_peers(false);
    rename(&a, "ada", "lovelace");
    set_users(&a, "lovelace=lovelace grace=grace info=grace");
    set_users(&b, "lovelace=lovelace info=grace grace=grace");
    deliver(&b, "lovelace", "cut-off");
    deliver(&a, "grace", "to-grace");
    deliver(&b, "info", "to-info");

    a.roost(&["replication", "resume", "b"]).ok();
    for site in [&a, &b] {
        wait_for_mail(site, "lovelace", &["before", "cut-off"]);
        wait_for_mail(site, "info", &["to-grace", "to-info"]);
    }
}

#[test]
fn a_relative_mail_root_leads_to_the_homes_of_aliases_and_of_renamed_and_departed_users() {
    let mut node = Node::start();
    node.stop();
    set_users(&node, "ada=named alias=named");
    node.start_again_from_within();
    deliver(&node, "ada", "one");
    deliver(&node, "alias", "two");

    set_users(&node, "grace");
    assert_eq!(node.inbox_subjects(&at("ada")), ["one", "two"]);

    deliver(&node, "grace", "three");
    rename(&node, "grace", "hopper");
    set_users(&node, "hopper=moved");
    wait_for_mail(&node, "hopper", &["three"]);
    assert!(!node.path("mail/mail").exists());
}

#[test]
fn a_merge_brings_no_mail_back_that_was_expunged_while_a_peer_was_away() {
    for role in ["standby = true\n", ""] {
        let Pair { a, mut b, _pki } = pair([("", ""), (role, "")]);
        deliver(&a, "ada", "expunged");
        deliver(&a, "ada", "merged");
        deliver(&a, "grace", "own");
        wait_for_mail(&b, "ada", &["expunged", "merged"]);

        b.stop();
        a.wait_for_peers(false);
        a.roost(&["expunge", &at("ada"), "mailbox", "INBOX", "uid", "1"]).ok();
        a.roost(&["account", "merge", &at("ada"), &at("grace")]).ok();
        b.start_again();

        // The copy stays in case the merging site is lost.
        eventually("the peer has a copy", || {
            b.roost(&["account", "list"]).ok().contains("ada~removed-").then_some(())
        });
        for site in [&b, &a] {
            eventually("all is well", || (site.roost(&["check"]).code == 0).then_some(()));
            wait_for_mail(site, "grace", &["own", "merged"]);
        }
    }
}

#[test]
fn relocate_returns_once_the_interim_mail_has_joined_the_account() {
    for step in ["nothing", "restart"] {
        let mut node = Node::start();
        deliver(&node, "ada", "before");
        rename(&node, "ada", "lovelace");
        deliver(&node, "ada", "between");
        node.roost(&["account", "delete", &at("ada"), "--yes"]).fails(65);

        if step == "restart" {
            node.kill();
        }
        set_users(&node, "lovelace");
        if step == "restart" {
            node.start_again();
        }
        node.roost(&["account", "relocate", "-A"]).ok();
        wait_for_mail(&node, "lovelace", &["before", "between"]);
        assert_eq!(shell(&node, "ls mail/example.org"), "lovelace\n", "{step}");
    }
}

#[test]
fn a_user_without_an_account_gets_the_interim_mail_too() {
    let node = Node::start();
    rename(&node, "ada", "lovelace");
    deliver(&node, "ada", "between");
    set_users(&node, "lovelace");
    wait_for_mail(&node, "lovelace", &["between"]);
}

#[test]
fn interim_mail_joins_the_account_from_a_site_that_changes_its_users_later() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    deliver(&a, "ada", "before");
    wait_for_mail(&b, "ada", &["before"]);
    rename(&a, "ada", "lovelace");
    deliver(&a, "ada", "at-a");

    set_users(&a, "lovelace");
    a.roost(&["account", "relocate", "-A"]).ok();
    wait_for_mail(&b, "lovelace", &["before", "at-a"]);
    eventually("b accepts it", || b.deliver_to(&at("ada"), "at-b").starts_with("250 ").then_some(()));
    set_users(&b, "lovelace");
    b.roost(&["account", "relocate", "-A"]).ok();

    for site in [&a, &b] {
        wait_for_mail(site, "lovelace", &["before", "at-a", "at-b"]);
    }
}

#[test]
fn a_site_that_lacks_the_next_user_of_a_name_does_not_merge_that_account() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    deliver(&a, "ada", "before");
    wait_for_mail(&b, "ada", &["before"]);
    rename(&a, "ada", "lovelace");
    set_users(&a, "lovelace ada");
    deliver(&a, "ada", "private");
    eventually("b has it", || shell(&b, "grep -rl 'Subject: private' mail || true").lines().next().map(drop));

    set_users(&b, "lovelace");
    b.roost(&["account", "relocate", &at("lovelace")]).ok();
    assert_eq!(b.inbox_subjects(&at("lovelace")), ["before"]);
    assert_eq!(b.inbox_subjects(&at("ada")), ["private"]);
}

#[test]
fn the_verdict_forgets_that_a_name_was_deferred_once_a_rename_has_given_it_an_account() {
    let node = Node::start();
    set_users(&node, "ada=one");
    deliver(&node, "ada", "before");
    shell(&node, "cp -a mail/one mail/two");
    set_users(&node, "ada=one lovelace=two");
    assert!(node.deliver_to(&at("lovelace"), "early").starts_with("451 "));
    assert_eq!(node.roost(&["check"]).code, 1);

    shell(&node, "rm -r mail/two");
    rename(&node, "ada", "lovelace");
    set_users(&node, "lovelace=two");
    eventually("all is well", || (node.roost(&["check"]).code == 0).then_some(()));
}
