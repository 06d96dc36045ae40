//! `roost dsync` from sources that refuse, omit, throttle, or name their mailboxes in unusual ways.

use std::time::{Duration, Instant};

use testkit::proxy::Proxy;

use super::dsync::{DATE, letter};
use crate::fixtures::node::{ADA, CliOutput, Node, eventually, run, write_file};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::{Dovecot, Session, source_url};
use crate::fixtures::scripted_server::ScriptedImapServer;

const LATER: &str = "NO [UNAVAILABLE] Try again later";
const ALL_MAIL: &str = "[Google Mail]/Alle Nachrichten";

/// Lists each mailbox with the numbers in its test messages, as in `INBOX: 1 2; Work: 3`.
fn contents(node: &Node) -> String {
    let mailboxes = node.account().into_iter().map(|(name, mailbox)| {
        let number = |text: &str| text.lines().last().unwrap().parse::<u32>().unwrap();
        let mut numbers: Vec<_> = mailbox.messages.values().map(|message| number(&message.text)).collect();
        numbers.sort_unstable();
        numbers.iter().fold(format!("{name}:"), |line, number| format!("{line} {number}"))
    });
    mailboxes.collect::<Vec<_>>().join("; ")
}

/// Checks that the run exited as incomplete, and returns its report.
#[track_caller]
fn incomplete(ran: CliOutput) -> String {
    assert_eq!(ran.code, 65, "{ran:?}");
    ran.stdout
}

fn synced(old: &ScriptedImapServer) -> Node {
    let node = Node::start();
    node.dsync("sync", &old.gate, &[]).ok();
    node
}

fn subscriptions(node: &Node) -> String {
    Session::login(&node.imap()).request("LSUB \"\" \"*\"")
}

#[test]
fn a_skipped_mailbox_is_unchanged_whatever_its_local_name() {
    let old = ScriptedImapServer::start(&[
        ("INBOX", &[1]),
        ("Bills", &[2, 3]),
        ("v1.2", &[4]),
        ("Trips", &[5]),
        ("Old", &[6]),
    ]);
    let node = synced(&old);
    node.roost(&["mailbox", "rename", ADA, "Trips", "Travel"]).ok();
    old.script().folders.remove("Old");
    let all = "Bills: 2 3; INBOX: 1; Travel: 5; v1_2: 4";
    for name in ["Bills", "v1.2", "Trips"] {
        for command in ["STATUS", "EXAMINE"] {
            old.refuse(&format!("{command} \"{name}\""), LATER);
            let report = incomplete(node.dsync("mirror", &old.gate, &[]));
            assert!(report.contains(&format!("{name}: left out")), "{report}");
            assert_eq!(contents(&node), all, "{command} {name}");
            assert!(subscriptions(&node).contains("v1_2"));
        }
        old.recover();
        node.dsync("mirror", &old.gate, &["--skip", name]).ok();
        assert_eq!(contents(&node), all, "--skip {name}");
    }
}

#[test]
fn a_mailbox_renamed_at_the_source_is_kept_while_its_new_name_is_refused() {
    let old = ScriptedImapServer::start(&[("INBOX", &[]), ("Bills", &[1])]);
    let node = synced(&old);
    let bills = old.script().folders.remove("Bills").unwrap();
    old.script().folders.insert("Paid".into(), bills);
    old.refuse("STATUS \"Paid\"", LATER);
    incomplete(node.dsync("sync", &old.gate, &[]));
    assert_eq!(contents(&node), "Bills: 1; INBOX:");
    old.recover();
    node.dsync("sync", &old.gate, &[]).ok();
    assert_eq!(contents(&node), "INBOX:; Paid: 1");
}

#[test]
fn a_refused_list_of_subscriptions_or_namespaces_changes_nothing() {
    let old = ScriptedImapServer::start(&[("INBOX", &[]), ("mail/Bills", &[1])]);
    old.script().namespace = r#"(("mail/" "/")) NIL NIL"#;
    let node = synced(&old);
    old.refuse("LSUB", LATER);
    incomplete(node.dsync("sync", &old.gate, &[]));
    assert!(subscriptions(&node).contains("Bills"));
    old.refuse("NAMESPACE", "NO Internal error");
    assert!(node.dsync("mirror", &old.gate, &[]).fails(77).contains("namespaces"));
    assert_eq!(contents(&node), "Bills: 1; INBOX:");
}

#[test]
fn nothing_is_removed_while_the_source_store_is_damaged() {
    let Some(old) = Dovecot::start() else { return };
    let mut session = Session::login(&old.imap());
    (1..=3).for_each(|number| session.append("INBOX", "", DATE, &letter(number)));
    let store = old.path("mail/ada");
    let node = Node::start_with_access(&store);
    let dsync = |more: &[&str]| {
        node.roost(&[&["dsync", "mirror", "--with", store.to_str().unwrap(), ADA], more].concat())
    };
    dsync(&[]).ok();
    std::fs::write(store.join("storage/m.1"), "").unwrap();
    for more in [&[][..], &["--mailbox", "INBOX"]] {
        incomplete(dsync(more));
        assert_eq!(node.inbox_count(ADA), 3);
    }
}

/// Starts a Gmail-like server. Messages 1 and 2 have labels, and message 3 is archived.
fn gmail(capabilities: &'static str) -> ScriptedImapServer {
    let old = ScriptedImapServer::start(&[
        ("INBOX", &[1, 2]),
        ("Work", &[1]),
        (ALL_MAIL, &[1, 2, 3]),
        ("Starred", &[1, 3]),
    ]);
    old.script().capabilities = capabilities;
    old.change(ALL_MAIL, |folder| folder.attribute = "\\All");
    old.change("Starred", |folder| folder.attribute = "\\Flagged");
    old
}

#[test]
fn mail_that_only_a_view_holds_is_copied_once() {
    for capabilities in ["X-GM-EXT-1", ""] {
        let old = gmail(capabilities);
        let node = synced(&old);
        assert_eq!(contents(&node), format!("INBOX: 1 2; Work: 1; {ALL_MAIL}: 3"));
        old.change("INBOX", |folder| _ = folder.messages.remove(&2));
        for what in ["sync", "sync", "mirror"] {
            node.dsync(what, &old.gate, &[]).ok();
            assert_eq!(contents(&node), format!("INBOX: 1; Work: 1; {ALL_MAIL}: 2 3"), "{what}");
        }
        node.dsync("sync", &old.gate, &["--mailbox", "*Alle*"]).ok();
        assert_eq!(contents(&node), format!("INBOX: 1; Work: 1; {ALL_MAIL}: 1 2 3"));
    }
}

#[test]
fn an_archived_message_stays_in_its_mailbox_until_it_has_come_from_the_view() {
    let old = gmail("X-GM-EXT-1");
    let node = synced(&old);
    let before = contents(&node);
    old.change("INBOX", |folder| _ = folder.messages.remove(&2));
    for refused in ["STATUS \"[Google", "EXAMINE \"[Google", "STATUS \"Work", "BODY.PEEK[]"] {
        old.refuse(refused, "NO System error");
        let report = incomplete(node.dsync("sync", &old.gate, &[]));
        assert!(report.contains(" here until "), "{report}");
        assert_eq!(contents(&node), before, "{refused}");
    }
    old.recover();
    node.dsync("sync", &old.gate, &[]).ok();
    assert_eq!(contents(&node), format!("INBOX: 1; Work: 1; {ALL_MAIL}: 2 3"));
}

#[test]
fn a_message_that_the_server_silently_omits_is_named_and_never_removed() {
    for omitted_from in ["BODY.PEEK[]", "FETCH"] {
        let old = ScriptedImapServer::start(&[("INBOX", &[11, 12, 13])]);
        old.script().omits = Some((omitted_from, 12));
        let node = Node::start();
        for _ in 0..2 {
            let report = incomplete(node.dsync("sync", &old.gate, &[]));
            assert!(report.contains("UID 2 cannot be read at the source"), "{report}");
            assert_eq!(contents(&node), "INBOX: 11 13");
        }
        old.recover();
        node.dsync("sync", &old.gate, &[]).ok();
        old.script().omits = Some((omitted_from, 11));
        node.dsync("mirror", &old.gate, &[]).ok();
        assert_eq!(contents(&node), "INBOX: 11 12 13");
    }
}

#[test]
fn a_message_expunged_at_the_source_during_a_run_is_not_an_error() {
    let old = ScriptedImapServer::start(&[("INBOX", &[1, 2])]);
    old.hook(|command, folders| {
        if command.contains("BODY.PEEK[]") {
            folders.get_mut("INBOX")?.messages.remove(&1);
        }
        None
    });
    assert_eq!(contents(&synced(&old)), "INBOX: 2");
}

#[test]
fn public_mailboxes_without_a_prefix_are_not_imported() {
    let old = ScriptedImapServer::start(&[
        ("INBOX", &[1]),
        ("INBOX.Team", &[2]),
        ("Team", &[3]),
        ("News", &[4]),
        ("user.bob", &[5]),
    ]);
    old.script().namespace = r#"(("INBOX." ".")) (("user." ".")) (("" "."))"#;
    let node = synced(&old);
    node.dsync("mirror", &old.gate, &[]).ok();
    assert_eq!(contents(&node), "INBOX: 1; Team: 2");
    assert!(!subscriptions(&node).contains("News"));
}

#[test]
fn a_mailbox_outside_every_namespace_is_named_and_can_be_chosen() {
    let old = ScriptedImapServer::start(&[("INBOX", &[1]), ("Hidden", &[2])]);
    old.script().namespace = r#"(("INBOX." ".")) NIL NIL"#;
    let node = Node::start();
    assert!(incomplete(node.dsync("sync", &old.gate, &[])).contains("Hidden: left out"));
    node.dsync("sync", &old.gate, &["--mailbox", "Hidden"]).ok();
    node.dsync("mirror", &old.gate, &["--skip", "Hidden"]).ok();
    assert_eq!(contents(&node), "Hidden: 2; INBOX: 1");
}

#[test]
fn two_source_mailboxes_never_map_to_one_local_name() {
    let old =
        ScriptedImapServer::start(&[("INBOX", &[]), ("mail/Team", &[1]), ("Team", &[2]), ("a_b", &[3])]);
    old.script().namespace = r#"(("mail/" "/")("" "/")) NIL NIL"#;
    let node = synced(&old);
    old.create("a.b", &[4]);
    for what in ["sync", "mirror"] {
        node.dsync(what, &old.gate, &[]).ok();
        assert_eq!(contents(&node), "INBOX:; Team: 1; Team_2: 2; a_b: 3; a_b_3: 4", "{what}");
    }
}

#[test]
fn temporary_refusals_are_retried_after_a_backoff() {
    const THROTTLED: &str = "BAD Request is throttled. Suggested Backoff Time: 1500 milliseconds";
    for (first, response, lasts_ms) in [
        ("BODY.PEEK[]", THROTTLED, 1500),
        ("STATUS", THROTTLED, 1500),
        ("BODY.PEEK[]", LATER, 900),
        ("LOGIN", LATER, 900),
    ] {
        let old = ScriptedImapServer::start(&[("INBOX", &[1, 2, 3])]);
        let mut since = None;
        old.hook(move |command, _| {
            let since =
                if command.contains(first) { *since.get_or_insert_with(Instant::now) } else { since? };
            (since.elapsed() < Duration::from_millis(lasts_ms)).then(|| response.to_owned())
        });
        let node = synced(&old);
        assert_eq!(contents(&node), "INBOX: 1 2 3", "{first} {response}");
        assert_eq!(node.log().matches("source request failed").count(), 1, "one wait is enough");
    }
}

#[test]
fn a_very_long_backoff_ends_the_run_as_a_temporary_failure() {
    let old = ScriptedImapServer::start(&[("INBOX", &[1])]);
    old.refuse("BODY.PEEK[]", "NO Request is throttled. Suggested Backoff Time: 86400000 milliseconds");
    assert!(Node::start().dsync("sync", &old.gate, &[]).fails(75).contains("asks to wait"));
}

/// Dovecot checks an XOAUTH2 token against the password database.
#[test]
fn a_token_from_a_file_logs_in_by_xoauth2() {
    let Some(old) = Dovecot::start_with("auth_mechanisms = plain xoauth2\n") else { return };
    Session::login(&old.imap()).append("INBOX", "", DATE, &letter(1));
    let (node, gate) = (Node::start(), Proxy::to(old.imap()));
    let sync = |token: &str| {
        let token = write_file(&node.path("."), "token", token);
        node.roost(&["dsync", "sync", "--with", &source_url(&gate), "--token-file", &token, ADA])
    };
    sync("\u{feff}secret \r\n").ok();
    assert_eq!(node.inbox_count(ADA), 1);
    let why = sync("outdated\n").fails(77);
    assert!(why.contains("login refused") && !node.log().contains("outdated"), "{why}");
}

#[test]
fn mailboxes_with_unpaired_brackets_come_from_dovecot() {
    let Some(old) = Dovecot::start() else { return };
    let mut session = Session::login(&old.imap());
    for name in ["\"INBOX.to[do\"", "\"INBOX.x]y[\""] {
        session.request(&format!("CREATE {name}"));
        session.append(name, "a[b", DATE, &letter(1));
    }
    let node = Node::start();
    node.dsync("sync", &Proxy::to(old.imap()), &[]).ok();
    for name in ["to[do", "x]y["] {
        assert_eq!(node.account()[name].messages[&1].flags, ["a[b"]);
    }
}

#[test]
fn a_failed_account_sets_the_exit_code_although_an_earlier_one_was_incomplete() {
    let old = ScriptedImapServer::start(&[("INBOX", &[]), ("Bills", &[1])]);
    let mut has_skipped = false;
    old.hook(move |command, _| {
        if command.contains("STATUS \"Bills\"") {
            has_skipped = true;
            return Some(LATER.to_owned());
        }
        (has_skipped && command.contains("NAMESPACE")).then(|| "NO Internal error".to_owned())
    });

    let node = Node::start();
    let password = write_file(&node.path("."), "password", "secret\n");
    let source = format!("imap://{}", old.gate.address());
    let ran = node.roost(&["dsync", "sync", "-A", "--with", &source, "--password-file", &password]);

    assert!(ran.stdout.contains("Bills: left out"), "{ran:?}");
    assert_eq!(ran.code, 77, "{ran:?}");
}

#[test]
fn a_run_across_nodes_skips_a_user_who_is_removed_meanwhile() {
    let nodes = Nodes::start(2);
    nodes.roost(1, &["cluster", "move", &user(0), "a2"]).ok();
    nodes.roost(1, &["cluster", "move", &user(1), "a1"]).ok();

    // The first user's turn removes the second, and waits until node 1 has noticed.
    let old = ScriptedImapServer::start(&[("INBOX", &[1])]);
    let socket = nodes.path("a1/run/admin");
    let mut users = Some(nodes.path("users"));
    old.hook(move |_, _| {
        std::fs::write(users.take()?, format!("{}:{{PLAIN}}secret::::::\n", user(0))).unwrap();
        eventually("the user is unknown", || {
            let ran = run(&["--socket", socket.to_str().unwrap(), "quota", "get", &user(1)], b"");
            (ran.code == 67).then_some(())
        });
        None
    });

    let password = write_file(&nodes.path("."), "password", "secret\n");
    let source = format!("imap://{}", old.gate.address());
    let ran = nodes
        .roost_once(1, &["dsync", "sync", "-A", "--json", "--with", &source, "--password-file", &password]);

    let replies: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(replies[user(1)]["exit"], 67, "{ran:?}");
}
