//! `Email/set` and `Email/import`, as IMAP sees them.

use serde_json::json;

use super::{Calls, Server, text};
use crate::fixtures::node::{ADA, Node};

#[test]
fn keywords_and_mailboxes_change_for_imap_at_once_and_back() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    let [inbox, one, two] = [ada.mailbox_id("INBOX"), ada.create_mailbox("One"), ada.create_mailbox("Two")];
    let mut imap = server.imap();

    let patch =
        json!({ "keywords": { "$seen": true, "Work": true }, "mailboxIds": { &one: true, &two: true } });
    assert_eq!(ada.update("Email", &id, patch), "");
    assert_eq!(["INBOX", "One", "Two"].map(|name| server.node.count_in(name)), [0, 1, 1]);
    for name in ["One", "Two"] {
        let fetched = imap.command(&format!("c SELECT {name}\r\nd FETCH 1 (FLAGS EMAILID)"), "d ");
        let fetched = fetched.lines().find(|line| line.contains("FETCH (")).unwrap();
        assert!(["\\Seen", "Work", &id].iter().all(|part| fetched.contains(part)), "{fetched}");
    }
    assert!(server.node.roost(&["activity", ADA]).ok().contains("jmap"));

    // An Email is seen only if all its copies are, and has the other keywords of any copy.
    imap.request("e STORE 1 FLAGS (\\Flagged)", "e OK");
    assert_eq!(ada.email(&id, &["keywords"])["keywords"], json!({ "$flagged": true, "work": true }));
    assert_eq!(ada.mailbox("One")["unreadEmails"], 1);
    imap.request("f STORE 1 +FLAGS (\\Deleted)", "f OK");
    assert_eq!(ada.email(&id, &["mailboxIds"])["mailboxIds"], json!({ &one: true }));

    assert_eq!(ada.update("Email", &id, json!({ format!("mailboxIds/{one}"): null, format!("mailboxIds/{inbox}"): true, "keywords/work": null })), "");
    assert_eq!(
        ada.email(&id, &["keywords", "mailboxIds"]),
        json!({ "id": id, "keywords": { "$seen": true }, "mailboxIds": { inbox: true } })
    );
    assert_eq!(ada.ok("Email/set", json!({ "destroy": [id] }))["destroyed"], json!([id]));
    assert_eq!(server.node.count_in("INBOX"), 0);
}

#[test]
fn a_draft_is_created_in_a_new_mailbox_within_one_request() {
    let server = Server::start();
    let mut ada = server.ada();
    let blob = ada.upload(b"\0\x01binary").unwrap();
    let draft = json!({
        "mailboxIds": { "#m": true, ada.mailbox_id("INBOX"): true }, "keywords": { "$draft": true }, "subject": "Entwürfe",
        "bodyValues": { "t": { "value": "hello" } }, "textBody": [{ "partId": "t" }],
        "attachments": [{ "blobId": blob, "name": "a.bin" }],
    });
    let responses = ada.request(&[
        ("Mailbox/set", json!({ "create": { "m": { "name": "Mine" } } })),
        ("Email/set", json!({ "create": { "d": draft } })),
        ("Email/get", json!({ "ids": ["#d"], "properties": ["blobId", "threadId", "size", "subject", "attachments", "messageId"] })),
    ]);

    let responses = responses.unwrap();
    let created = &responses[1][1]["created"]["d"];
    let email = &responses[2][1]["list"][0];
    let names = ["id", "blobId", "threadId", "size"];
    assert_eq!(names.map(|name| &created[name]), names.map(|name| &email[name]), "{responses:?}");
    assert_eq!(email["subject"], "Entwürfe");
    assert!(text(&email["messageId"][0]).ends_with("@example.org"));
    assert_eq!(ada.download(&text(&email["attachments"][0]["blobId"])).unwrap(), b"\0\x01binary");
    assert_eq!(["INBOX", "Mine"].map(|name| server.node.count_in(name)), [1, 1]);
}

#[test]
fn a_refused_email_stays_as_it_was_while_the_others_change() {
    let server = Server::start_adding("[quota]\nmessages = 2\n");
    let mut ada = server.ada();
    let [inbox, one] = [ada.mailbox_id("INBOX"), ada.create_mailbox("One")];
    let first = ada.import("Subject: a\n\nx\n", 1);
    let both = json!({ &inbox: true, &one: true });
    let created = ada.ok("Email/set", json!({ "create": { "d": { "mailboxIds": both } } }));
    assert_eq!(created["notCreated"]["d"]["type"], "overQuota");
    assert_eq!(ada.query(json!({})), [&*first]);

    let second = ada.import("Subject: b\n\nx\n", 2);
    let update = json!({ &first: { "keywords/$seen": true, "mailboxIds": both }, &second: { "mailboxIds": { &one: true } } });
    let response = ada.ok("Email/set", json!({ "update": update }));
    assert_eq!(
        (&response["notUpdated"][&first]["type"], &response["updated"]),
        (&json!("overQuota"), &json!({ second: null }))
    );
    assert_eq!(
        ada.email(&first, &["keywords", "mailboxIds"]),
        json!({ "id": first, "keywords": {}, "mailboxIds": { inbox: true } })
    );
}

#[test]
fn if_in_state_sees_a_change_by_imap() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    let state = ada.state();
    ada.create_mailbox("Unrelated");
    ada.ok("Email/set", json!({ "ifInState": state }));

    server.imap().request("c STORE 1 +FLAGS (\\Answered)", "c OK");
    assert_eq!(ada.error("Email/set", json!({ "ifInState": state, "destroy": [id] })), "stateMismatch");
    assert_eq!(server.node.count_in("INBOX"), 1);
}

#[test]
fn a_move_to_junk_runs_the_scripts_that_imap_triggers() {
    let node = Node::prepare();
    node.write("learn.sieve", "require \"imap4flags\"; addflag \"learned\";");
    let server =
        Server::start_on(node.with_sections(
            "[[sieve.imap]]\nmailbox = \"Spam\"\ncauses = [\"copy\"]\nbefore = \"learn.sieve\"",
        ));
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    let spam = ada.create_mailbox("Spam");

    assert_eq!(ada.update("Email", &id, json!({ "mailboxIds": { spam: true } })), "");
    crate::fixtures::node::eventually("the script runs", || {
        (ada.email(&id, &["keywords"])["keywords"]["learned"] == true).then_some(())
    });
}
