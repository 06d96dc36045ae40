//! JMAP with each store, with encryption, and after a deletion and a restore.

use serde_json::json;
use testkit::storage::{P256, encryption_keys};

use super::{Calls, Server, WITH_ATTACHMENT};
use crate::fixtures::node::{ADA, eventually};

#[test]
fn each_store_serves_encrypted_mail_and_uploads_after_a_restart() {
    for format in ["maildir", "mdbox", "sdbox"] {
        let mut server = Server::start();
        let keys = encryption_keys(&server.node.path("keys"), P256);
        server.node.restart_with(
            "[mail]\n",
            &format!("[mail]\nformat = \"{format}\"\ncompression = \"zstd\"\n{keys}\n"),
        );
        let mut ada = server.ada();
        let id = ada.import(WITH_ATTACHMENT, 1);
        let upload = ada.upload(b"marmalade").unwrap();
        let email = ada.email(&id, &["threadId", "preview", "attachments"]);

        server.node.stop();
        let found = std::process::Command::new("grep")
            .args(["-rli", "marmalade"])
            .arg(server.node.path(""))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "");
        server.node.start_again();
        let mut ada = server.ada();
        assert_eq!(ada.email(&id, &["threadId", "preview", "attachments"]), email);
        assert_eq!(ada.query(json!({ "filter": { "body": "marmalade" } })), [id]);
        assert_eq!(ada.download(&upload).unwrap(), b"marmalade");
    }
}

#[test]
fn an_existing_maildir_is_served_and_gets_no_jmap_files_before_its_first_request() {
    let mut server = Server::start();
    server.node.stop();
    for part in ["new/.keep", "tmp/.keep", ".Old/new/.keep", ".Old/tmp/.keep"] {
        server.node.write(&format!("mail/example.org/ada/Maildir/{part}"), "");
    }
    server.node.write("mail/example.org/ada/Maildir/cur/1.a.host:2,S", "Subject: one\n\nx\n");
    server.node.write("mail/example.org/ada/Maildir/.Old/cur/2.b.host:2,F", "Subject: two\n\nx\n");
    server.node.take_ownership("mail");
    server.node.start_again();
    server.imap();
    assert!(!server.node.path("mail/example.org/ada/.roost/jmap").exists());

    let mut ada = server.ada();
    let flagged = ada.query(json!({ "filter": { "hasKeyword": "$flagged" } }));
    assert_eq!(ada.email(&flagged[0], &["subject"])["subject"], "two");
    assert_eq!(
        (ada.mailbox("INBOX")["totalEmails"].take(), ada.mailbox("INBOX")["unreadEmails"].take()),
        (json!(1), json!(0))
    );
}

#[test]
fn a_restored_account_has_its_ids_and_settings_and_refuses_the_states_that_it_lost() {
    let mut server = Server::start();
    let backups = server.node.path("run/backups");
    server.node.restart_adding(&format!("[backup]\nto = {backups:?}"));
    let mut ada = server.ada();
    let saved = ada.import("Subject: saved\n\nx\n", 1);
    assert_eq!(ada.update("Identity", "primary", json!({ "name": "Ada" })), "");
    let email = ada.email(&saved, &["threadId", "mailboxIds"]);
    server.node.roost(&["backup", "create", ADA]).ok();
    ada.import("Subject: lost\n\nx\n", 2);
    let upload = ada.upload(b"private").unwrap();
    let lost = ada.state();

    server.node.roost(&["account", "delete", ADA, "--yes"]).ok();
    server.node.roost(&["restore", ADA]).ok();
    let mut ada = eventually("a login", || {
        testkit::client::jmap::Jmap::login(server.address, ADA, "secret", crate::fixtures::node::TIMEOUT).ok()
    });
    assert_eq!(ada.query(json!({})), [&*saved]);
    assert_eq!(ada.email(&saved, &["threadId", "mailboxIds"]), email);
    assert_eq!(ada.ok("Identity/get", json!({}))["list"][0]["name"], "Ada");
    assert!(ada.download(&upload).is_err());

    let state = ada.state();
    let new = ada.import("Subject: new\n\nx\n", 3);
    assert_eq!(ada.error("Email/changes", json!({ "sinceState": lost })), "cannotCalculateChanges");
    assert_eq!(ada.ok("Email/changes", json!({ "sinceState": state }))["created"], json!([new]));
}
