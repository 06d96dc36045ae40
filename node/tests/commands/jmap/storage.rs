//! JMAP with each store, with encryption, and after a deletion and a restore.

use std::time::Duration;

use serde_json::json;
use testkit::client::jmap::Jmap;
use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, RequestCounter, bucket_keys, encryption_keys};

use super::{Calls, Server, WITH_ATTACHMENT};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};

#[test]
fn each_store_serves_encrypted_mail_and_uploads_after_a_restart() {
    for format in ["maildir", "mdbox", "sdbox"] {
        let node = Node::prepare();
        let keys = encryption_keys(&node.path("keys"), P256);
        let mut server = Server::start_on(
            node.with_mail(&format!("format = \"{format}\"\ncompression = \"zstd\"\n{keys}\n")),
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
    let node = Node::prepare();
    let backups = node.path("run/backups");
    let server = Server::start_on(node.with_sections(&format!("[backup]\nto = {backups:?}")));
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
    let mut ada = eventually("a login", || Jmap::login(server.address, ADA, "secret", TIMEOUT).ok());
    assert_eq!(ada.query(json!({})), [&*saved]);
    assert_eq!(ada.email(&saved, &["threadId", "mailboxIds"]), email);
    assert_eq!(ada.ok("Identity/get", json!({}))["list"][0]["name"], "Ada");
    assert!(ada.download(&upload).is_err());

    let state = ada.state();
    let new = ada.import("Subject: new\n\nx\n", 3);
    assert_eq!(ada.error("Email/changes", json!({ "sinceState": lost })), "cannotCalculateChanges");
    assert_eq!(ada.ok("Email/changes", json!({ "sinceState": state }))["created"], json!([new]));
}

#[test]
fn objects_are_listed_without_downloads_and_an_outage_is_not_taken_for_missing_mail() {
    let Some(mut minio) = DatabaseProcess::minio(false) else { return };
    let counter = RequestCounter::start(minio.port, Duration::ZERO);
    let node = Node::prepare();
    let bucket = bucket_keys(counter.address);
    let keys = encryption_keys(&node.path("keys"), P256);
    let mut server = Server::start_on(
        node.with_mail(&format!("{bucket}format = \"objects\"\nobjects.cache = \"0\"\n{keys}\n")),
    );

    let mut ada = server.ada();
    let id = ada.import(WITH_ATTACHMENT, 1);
    let filed = ada.create_mailbox("Filed");
    assert_eq!(ada.update("Email", &id, json!({ "mailboxIds": { &filed: true } })), "");
    let listed = ["threadId", "mailboxIds", "subject", "preview", "hasAttachment"];
    let email = ada.email(&id, &listed);
    let blob = ada.upload(b"Subject: later\n\nx\n").unwrap();

    server.node.stop();
    server.node.start_again();
    counter.take();
    let mut ada = server.ada();
    assert_eq!(ada.email(&id, &listed), email);
    assert_eq!(counter.take(), [0, 0]);

    minio.stop();
    let search = json!({ "filter": { "body": "marmalade" } });
    let import = json!({ "emails": { "e": { "blobId": blob, "mailboxIds": { filed: true } } } });
    assert_eq!(ada.error("Email/get", json!({ "ids": [id] })), "serverUnavailable");
    assert_eq!(ada.error("Email/query", search.clone()), "serverUnavailable");
    assert_eq!(ada.error("Email/import", import), "serverUnavailable");

    minio.start();
    let attachment = eventually("the bucket is back", || server.ada().download(&format!("M{id}-2")).ok());
    assert_eq!(attachment, b"a,b\n");
    assert_eq!(server.ada().query(search), [&*id]);
    assert_eq!(server.ada().query(json!({})), [id]);
}

#[test]
fn the_next_user_of_a_deleted_name_gets_nothing_of_the_last_one() {
    let server = Server::start_adding(&format!("[sieve]\nsubmission = \"{}\"\n", testkit::reserve_port()));
    let mut ada = server.ada();
    let id = ada.import("Subject: private\n\nx\n", 1);
    let upload = ada.upload(b"private").unwrap();
    assert_eq!(ada.update("Identity", "primary", json!({ "name": "Ada" })), "");
    assert_eq!(ada.update("VacationResponse", "singleton", json!({ "textBody": "private" })), "");
    let state = ada.state();

    // Ada is also a guest of Grace, and has left an upload there.
    let mut of_grace = server.node.connect("imap");
    let share = format!("b SETACL INBOX {ADA} lri");
    of_grace.request(&format!("a LOGIN {GRACE} hopper\r\n{share}"), "b OK");
    ada.account = server.grace().account;
    eventually("the subscription", || (ada.mailbox("INBOX")["isSubscribed"] == true).then_some(()));
    let as_guest = ada.upload(b"private").unwrap();
    let mut events = server.ada();
    events.follow("Email").unwrap();

    server.node.set_users(format!("{ADA}:{{PLAIN}}next::::::\n{GRACE}:{{PLAIN}}hopper::::::\n"));
    let next_user = || eventually("a login", || Jmap::login(server.address, ADA, "next", TIMEOUT).ok());
    next_user();
    server.node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert!(Jmap::login(server.address, ADA, "secret", TIMEOUT).is_err());

    let mut next = next_user();
    let new = next.import("Subject: new\n\nx\n", 2);
    assert!(!matches!(events.next_event(), Ok(Some(_))));
    assert_eq!(next.query(json!({})), [new]);
    assert!(next.download(&format!("M{id}")).is_err() && next.download(&upload).is_err());
    assert_eq!(next.ok("Identity/get", json!({}))["list"][0]["name"], "");
    assert!(next.ok("VacationResponse/get", json!({}))["list"][0]["textBody"].is_null());
    assert_eq!(next.error("Email/changes", json!({ "sinceState": state })), "cannotCalculateChanges");

    next.account = ada.account;
    assert_eq!(next.error("Mailbox/get", json!({})), "accountNotFound");
    assert!(next.download(&as_guest).is_err());
}
