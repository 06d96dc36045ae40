//! A site that was stopped, restored or reset learns of deletions and renames before it serves a name.

use std::process::Command;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};
use crate::user_databases::login;

const LOVELACE: &str = "lovelace@example.org";

/// Repeats the delivery after a temporary failure, as an MTA does.
fn deliver(site: &Node, user: &str, subject: &str) {
    eventually("the delivery", || site.deliver_to(user, subject).starts_with("250 ").then_some(()));
}

fn await_inbox(site: &Node, user: &str, subjects: &[&str]) {
    eventually(&format!("{user} has {subjects:?}"), || {
        let fetched = site.roost(&["fetch", user, "hdr.subject", "mailbox", "INBOX"]);
        let has_all = subjects.iter().all(|subject| fetched.stdout.contains(subject));
        (has_all && site.inbox_count(user) == subjects.len()).then_some(())
    });
}

/// The INBOX as the first login that succeeds sees it.
fn first_view(site: &Node, user: &str) -> String {
    eventually("the login", || {
        let mut client = site.connect("imap");
        client.read_until("\r\n");
        if !client.request(&format!("a LOGIN {user} secret"), "\r\n").contains("a OK") {
            return None;
        }
        client.request("b SELECT INBOX", "b OK");
        Some(client.request("c UID FETCH 1:* BODY.PEEK[HEADER]", "c OK"))
    })
}

fn set_users(sites: [&Node; 2], users: &[&str]) {
    for site in sites {
        site.set_users(users.iter().map(|user| format!("{user}:{{PLAIN}}secret\n")).collect::<String>());
    }
}

fn with_named_home(site: &Node, user: &str) -> String {
    format!("{user}:{{PLAIN}}secret::::{}\n", site.path("mail/panel").display())
}

fn await_well(site: &Node) {
    let mut last = String::new();
    eventually("the site is well", || {
        let check = site.roost(&["check"]);
        if check.stdout != last {
            print!("{}", check.stdout);
            last = check.stdout;
        }
        (check.code == 0).then_some(())
    });
}

#[test]
fn a_site_that_returns_neither_shows_a_deleted_account_nor_delivers_to_it() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    let users: Vec<String> = (0..8).map(|number| format!("user{number}@example.org")).collect();
    let users: Vec<&str> = users.iter().map(String::as_str).collect();
    set_users([&a, &b], &users);
    for user in &users {
        deliver(&b, user, "former");
        await_inbox(&a, user, &["former"]);
    }

    b.stop();
    for user in &users {
        a.roost(&["account", "delete", user, "--yes"]).ok();
    }
    b.start_again();

    let (readers, recipients) = users.split_at(4);
    std::thread::scope(|scope| {
        for user in readers {
            scope.spawn(|| assert!(!first_view(&b, user).contains("former")));
        }
        for user in recipients {
            scope.spawn(|| deliver(&b, user, "next"));
        }
    });
    for user in recipients {
        await_inbox(&a, user, &["next"]);
    }
}

#[test]
fn a_hold_and_a_late_deletion_reach_the_named_home_of_a_user_who_has_left() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    for site in [&a, &b] {
        site.set_users(with_named_home(site, ADA));
    }
    let added = a.roost(&["password", "add", ADA, "phone", "--json"]).json();
    let password = added["password"].as_str().unwrap();
    deliver(&a, ADA, "former");
    await_inbox(&b, ADA, &["former"]);

    b.stop();
    set_users([&a, &b], &[GRACE]);
    a.roost(&["hold", "set", ADA, "--reason", "audit"]).ok();
    b.start_again();
    let is_held = |site: &Node| site.roost(&["hold", "list"]).ok().contains(ADA);
    eventually("b has the hold", || is_held(&b).then_some(()));
    b.roost(&["account", "delete", ADA, "--yes"]).fails(77);
    a.roost(&["hold", "release", ADA]).ok();
    eventually("b has the release", || (!is_held(&b)).then_some(()));

    b.stop();
    a.roost(&["account", "delete", ADA, "--yes"]).ok();
    b.start_again();
    eventually("b removes the files", || (!b.path("mail/panel/.roost").exists()).then_some(()));

    for site in [&a, &b] {
        site.set_users(with_named_home(site, ADA));
    }
    assert!(!first_view(&b, ADA).contains("former"));
    assert_eq!(login(&b, ADA, password), "[AUTHENTICATIONFAILED]");
}

#[test]
fn a_restored_or_reset_site_knows_of_a_rename_and_shows_no_empty_account() {
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    deliver(&a, ADA, "hers");
    await_inbox(&b, ADA, &["hers"]);
    a.stop();
    std::fs::create_dir(a.path("backup")).unwrap();
    let copied =
        Command::new("cp").arg("-a").args(["mail", "state", "backup"].map(|name| a.path(name))).status();
    assert!(copied.unwrap().success());

    a.start_again();
    b.wait_for_peers(true);
    b.roost(&["account", "rename", ADA, LOVELACE]).ok();
    set_users([&a, &b], &[ADA, LOVELACE]);
    deliver(&b, ADA, "successor");

    for recovery in ["restore", "reset"] {
        a.stop();
        for directory in ["mail", "state"] {
            std::fs::remove_dir_all(a.path(directory)).unwrap();
            if recovery == "restore" {
                std::fs::rename(a.path("backup").join(directory), a.path(directory)).unwrap();
            }
        }
        a.start_again();
        if recovery == "restore" {
            a.claim();
        }

        let of_ada = first_view(&a, ADA);
        assert!(of_ada.contains("successor") && !of_ada.contains("hers"), "{recovery}: {of_ada}");
        assert!(first_view(&a, LOVELACE).contains("hers"), "{recovery}");
    }
}

#[test]
fn two_aliases_that_were_first_used_at_two_sites_become_one_account() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    a.roost(&["replication", "pause", "b"]).ok();
    a.set_users(with_named_home(&a, ADA) + &with_named_home(&a, LOVELACE));
    b.set_users(with_named_home(&b, LOVELACE) + &with_named_home(&b, ADA));
    deliver(&a, ADA, "first");
    deliver(&b, LOVELACE, "second");

    a.roost(&["replication", "resume", "b"]).ok();
    await_inbox(&a, LOVELACE, &["first", "second"]);
    await_inbox(&b, ADA, &["first", "second"]);
}

#[test]
fn a_one_way_link_carries_only_the_senders_shared_records_and_is_well() {
    let link = |direction| format!("users = [\"ada@*\"]\ndirection = \"{direction}\"\n");
    let Pair { a, mut b, _pki } = pair([("", &link("send")), ("", &link("receive"))]);
    deliver(&a, ADA, "former");
    deliver(&a, GRACE, "at a");
    deliver(&b, GRACE, "at b");
    await_inbox(&b, ADA, &["former"]);

    b.stop();
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes"]).ok();
    }
    deliver(&a, ADA, "next");
    b.start_again();

    let of_ada = first_view(&b, ADA);
    assert!(of_ada.contains("next") && !of_ada.contains("former"), "{of_ada}");
    assert_eq!(b.inbox_subjects(GRACE), ["at b"]);
    await_well(&a);
}
