//! Mail that the built-in defaults keep, and requests that they refuse.

use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually};
use crate::joining::machine::Machine;

fn check_config(node: &Node) -> CliOutput {
    node.roost(&["config", "check", node.path("roost.toml").to_str().unwrap()])
}

fn put_script(node: &Node, user: &str, script: &str) -> CliOutput {
    node.roost_with(&["sieve", "put", user, "rules", "--activate"], script.as_bytes())
}

#[test]
fn a_deleted_account_can_be_brought_back() {
    let node = Node::start();
    node.deliver_to(ADA, "kept");
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    node.roost(&["account", "undelete", ADA]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["kept"]);
}

#[test]
fn the_check_names_the_new_defaults_that_apply_until_this_release_has_served() {
    let relay = "[relay]\nto = ['mta.invalid:587']\nuser = 'roost'\npassword = 'secret'\n";
    let node = Node::prepare().with_mail("keep_deleted = '0s'").with_sections(relay);
    let notes = check_config(&node).stderr;
    for (key, is_named) in [
        ("auth.unauthenticate", true),
        ("acl.allow_anyone", true),
        ("relay.tls", true),
        ("keep_deleted", false),
    ] {
        assert_eq!(notes.contains(&format!("{key} has a new default")), is_named, "{key}: {notes}");
    }

    let node = Node::start();
    assert!(!check_config(&node).stderr.contains("new default"));
}

#[test]
fn the_check_of_a_new_site_names_no_former_defaults() {
    let checked = Machine::initialized(None).roost("config check");
    assert!(checked.stdout.ends_with(": ok\n") && !checked.stderr.contains("new default"), "{checked:?}");
}

#[test]
fn minutes_that_may_mean_months_are_refused_where_they_do_harm() {
    for sections in ["[[retention]]\nkeep = '6m'", "[[mail.mailbox]]\nname = 'Trash'\nautoexpunge = '1y6m'"] {
        assert!(check_config(&Node::prepare().with_sections(sections)).fails(78).contains("6min"));
    }

    let node = Node::start();
    node.deliver_to(ADA, "stays");
    for query in ["savedbefore 6m", "not savedsince 6m", "before 1y6m", "savedsince \"6m ago\""] {
        assert!(node.roost(&["expunge", ADA, "mailbox", "INBOX", query]).fails(64).contains("6min"));
        node.roost(&["doveadm", "expunge", "-u", ADA, "mailbox", "INBOX", query]).fails(64);
    }
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "savedbefore", "6min"]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["stays"]);

    assert!(node.roost(&["password", "add", ADA, "phone", "--expires", "3m"]).fails(64).contains("3min"));
}

#[test]
fn a_long_configuration_is_read_to_its_end() {
    let padding = format!("# {}\n", "x".repeat(100)).repeat(12_000);
    let node = Node::prepare().with_sections(&format!("{padding}[quota]\nmessages = 7\n")).started();
    assert_eq!(node.roost(&["quota", "get", ADA, "--json"]).json()["messages"]["limit"], 7);
}

#[test]
fn discarded_mail_is_retained_under_a_hold_and_only_then() {
    for format in ["maildir", "mdbox"] {
        let mut node = Node::prepare().with_mail(&format!("format = '{format}'")).started();
        for user in [ADA, GRACE] {
            put_script(&node, user, "discard;").ok();
        }
        node.roost(&["hold", "set", ADA, "--reason", "a case"]).ok();

        // The MTA sends each twice.
        for user in [ADA, ADA, GRACE, GRACE] {
            assert!(node.deliver_to(user, "evidence").starts_with("250 "));
        }
        node.kill();
        node.start_again();

        assert_eq!([ADA, GRACE].map(|user| node.inbox_count(user)), [0, 0]);
        assert_eq!(node.roost(&["fetch", "--expunged", GRACE, "hdr.subject", "all"]).stdout, "");
        node.roost(&["undelete", ADA, "all"]).ok();
        assert_eq!(node.inbox_subjects(ADA), ["evidence"]);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn a_script_that_sends_mail_is_refused_without_an_mta() {
    let mut node = Node::start();
    let scripts = [
        "keep;\nredirect \"grace@example.net\";",
        "require \"vacation\";\nif true { vacation \"Away\"; }",
        "require \"enotify\";\nnotify \"mailto:ada@example.net\";",
    ];
    for script in scripts {
        assert!(put_script(&node, ADA, script).fails(65).contains("line 2: this server cannot send mail"));
    }

    let mut client = node.connect("managesieve");
    client.request("AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"", "Logged in");
    client.request("PUTSCRIPT \"rules\" \"redirect \\\"grace@example.net\\\";\"", "cannot send mail");

    node.restart_adding(&format!("[relay]\nto = ['{}']", testkit::reserve_port()));
    for script in scripts {
        put_script(&node, ADA, script).ok();
    }
}

#[test]
fn an_undo_leaves_out_what_the_operator_has_expunged() {
    let node = Node::prepare().with_mail("hold_expunged = '7d'").started();
    for subject in ["phish", "wanted"] {
        node.deliver_to(ADA, subject);
    }
    node.roost(&["expunge", "-A", "mailbox", "INBOX", "subject", "phish"]).ok();

    let mut client = node.connect("imap");
    client.command(&format!("a LOGIN {ADA} secret"), "a OK");
    client.command("b SELECT INBOX", "b OK");
    client.command("c STORE 1 +FLAGS (\\Deleted)", "c OK");
    client.command("d CLOSE", "d OK");

    assert!(node.roost(&["undo", ADA, "--since", "1h"]).ok().contains("--include-operator"));
    assert_eq!(node.inbox_subjects(ADA), ["wanted"]);
    node.roost(&["undo", ADA, "--since", "1h", "--include-operator"]).ok();
    assert_eq!(node.inbox_count(ADA), 2);
}

#[test]
fn a_script_file_that_has_changed_since_its_adoption_is_imported() {
    let home = "mail/example.org/ada";
    let filing = |mailbox: &str| {
        format!("require ['fileinto', 'mailbox']; fileinto :create '{mailbox}';").replace('\'', "\"")
    };
    for first in [Some(filing("Old")), None] {
        let mut node = Node::start();
        node.stop();
        node.write(&format!("{home}/Maildir/cur/1.old:2,"), "Subject: old\n\n");
        first.iter().for_each(|script| node.write(&format!("{home}/.dovecot.sieve"), script));
        node.take_ownership("mail");
        node.start_again();
        node.deliver_to(ADA, "first");

        node.stop();
        node.write(&format!("{home}/.dovecot.sieve"), &filing("New"));
        node.start_again();
        node.deliver_to(ADA, "second");
        assert_eq!(node.count_in("New"), 1);

        put_script(&node, ADA, &filing("Own")).ok();
        node.restart_adding("");
        node.deliver_to(ADA, "third");
        assert_eq!(["New", "Own"].map(|mailbox| node.count_in(mailbox)), [1, 1]);
    }
}

#[test]
fn a_body_test_reads_all_of_a_large_message() {
    let node = Node::start();
    put_script(
        &node,
        ADA,
        "require [\"body\", \"reject\"]; if body :contains \"needle\" { reject \"found\"; }",
    )
    .ok();
    let message = format!("Subject: long\n\n{}needle\n", "hay, and nothing but hay\n".repeat(400_000));
    let delivered = node.roost_with(&["deliver", "-e", "-d", ADA], message.as_bytes());
    assert!(delivered.stderr.contains("found"), "{delivered:?}");
}

#[test]
fn an_invalid_quota_defers_new_mail_until_it_is_corrected() {
    let node = Node::start();
    let set_rule =
        |rule: &str| node.set_users(format!("{ADA}:{{PLAIN}}secret::::::userdb_quota_rule={rule}\n"));
    node.deliver_to(ADA, "first");

    set_rule("*:storage=1Gigabyte");
    assert!(node.deliver_to(ADA, "second").starts_with("451 "));
    assert_eq!(node.inbox_subjects(ADA), ["first"]);
    eventually("the verdict names the rule", || {
        node.deliver_to(ADA, "second");
        node.roost(&["check"]).stdout.contains("1Gigabyte").then_some(())
    });

    set_rule("*:storage=1G");
    assert!(node.deliver_to(ADA, "second").starts_with("250 "));
}

#[test]
fn a_web_service_on_another_host_gets_no_password_in_clear() {
    for driver in ["driver = 'http'", "driver = 'oauth2'\naudience = 'mail'"] {
        let entry = format!("[[auth.passdb]]\n{driver}\nurl = 'http://panel.invalid/login'\n");
        let node = Node::prepare().with_sections(&entry);
        assert!(check_config(&node).fails(78).contains("in plain text"));

        node.add_sections("settings.tls = false\n");
        assert!(!check_config(&node).stderr.contains("in plain text"));
    }
}
