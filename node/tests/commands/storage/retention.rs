//! Legal holds, retention periods, exports and the audit log.

use serde_json::Value;

use super::*;
use crate::fixtures::node::{GRACE, eventually};
use crate::fixtures::pair::{Pair, pair};

#[test]
fn a_hold_binds_both_sites_and_removed_mail_can_be_exported() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    a.roost(&["hold", "set", ADA, "--reason", "case \"7\"\n"]).ok();
    eventually("the other site lists the hold", || {
        b.roost(&["hold", "list"]).ok().contains("case \"7\"").then_some(())
    });
    fill(&imap(b));
    b.roost(&["expunge", ADA, "mailbox", "INBOX", "subject", "marmalade"]).ok();
    Session::login(&imap(b)).request("DELETE Work");
    b.restart_adding("");
    assert!(
        [&*a, &*b]
            .iter()
            .all(|site| site.roost(&["account", "delete", ADA, "--yes"]).fails(77).contains("legal hold"))
    );
    let export = |to: &str, more: &[&str]| {
        b.roost(
            &[
                &[
                    "export",
                    ADA,
                    "body",
                    "marmalade",
                    "--json",
                    "--to",
                    b.path("mail").join(to).to_str().unwrap(),
                ],
                more,
            ]
            .concat(),
        )
    };
    assert_eq!(export("visible", &[]).json()["messages"], 0);
    export("all", &["--retained"]).ok();
    export("all", &[]).fails(73);
    assert_eq!(shell(b, "cd mail/all && sha256sum -c SHA256SUMS").matches(".eml: OK").count(), 3);
    b.roost(&["hold", "release", ADA]).ok();
    eventually("the hold ends at the other site", || {
        (!a.roost(&["hold", "list"]).ok().contains(ADA)).then_some(())
    });
    b.roost(&["auth", "test", ADA, "secret"]).ok();
    b.roost(&["account", "delete", ADA, "--yes"]).ok();
    let log = b.read("state/audit.jsonl");
    let events: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for (field, value) in [
        ("message", "mail exported"),
        ("message", "legal hold released"),
        ("message", "account deleted"),
        ("command", "expunge"),
        ("command", "auth test"),
    ] {
        assert!(events.iter().any(|event| event[field] == value && event["user"] == ADA), "{value}: {log}");
    }
    assert!(!log.contains("secret") && !log.contains("marmalade"), "{log}");
}

#[test]
fn a_rename_does_not_end_a_retention_period() {
    let node = Node::prepare().with_sections("[[retention]]\nusers = ['ada@*']\nkeep = '30y'").started();
    node.save(ADA, "INBOX", "Subject: old\r\n\r\n");
    node.roost(&["account", "rename", ADA, GRACE]).ok();
    assert!(node.roost(&["account", "delete", GRACE, "--yes"]).fails(77).contains("retention"));
}

#[test]
fn a_users_field_turns_autoexpunge_off() {
    let node = Node::prepare();
    let field = "userdb_namespace/inbox/mailbox/INBOX/autoexpunge=0";
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::\n{GRACE}:{{PLAIN}}hopper::::::{field}\n"));
    let node = node.with_sections("[[mail.mailbox]]\nname = \"INBOX\"\nautoexpunge = \"1s\"").started();

    node.save(GRACE, "INBOX", "Subject: kept\r\n\r\n");
    for _ in 0..2 {
        node.save(ADA, "INBOX", "Subject: old\r\n\r\n");
        eventually("the message expires", || (node.count_in("INBOX") == 0).then_some(()));
        assert_eq!(node.inbox_subjects(GRACE), ["kept"]);
    }
}

#[test]
fn autoexpunge_hides_mail_that_a_retention_rule_keeps() {
    let node = Node::prepare().with_sections("[[mail.mailbox]]\nname = \"inbox\"\nautoexpunge = \"1s\"\n[[retention]]\nusers = [\" ADA@*\"]\nkeep = \"30y\"").started();
    for user in [ADA, GRACE] {
        node.save(user, "INBOX", "Subject: old\r\n\r\n");
    }
    eventually("the message expires", || (node.count_in("INBOX") == 0).then_some(()));
    assert!(node.roost(&["fetch", "--expunged", ADA, "uid", "all"]).ok().contains("uid: 1"));
    assert!(node.roost(&["account", "delete", ADA, "--yes"]).fails(77).contains("retention"));
    node.roost(&["account", "delete", GRACE, "--yes"]).ok();
}
