//! States and changes at one site.

use serde_json::json;
use testkit::client::jmap::strings;

use super::{Calls, Server};
use crate::fixtures::node::ADA;

#[test]
fn changes_name_exactly_the_emails_that_changed_also_after_a_kill_and_a_restart() {
    let mut server = Server::start();
    let mut ada = server.ada();
    let [flagged, expunged, moved, _] = [1, 2, 3, 4].map(|day| ada.import("Subject: a\n\nx\n", day));
    ada.create_mailbox("One");
    let state = ada.state();

    let passing = ada.import("Subject: passing\n\nx\n", 5);
    ada.ok("Email/set", json!({ "destroy": [passing] }));
    let new = ada.import("Subject: new\n\nx\n", 6);
    server.imap().request(
        "c STORE 1 +FLAGS (a)\r\nd UID MOVE 3 One\r\ne STORE 2 +FLAGS (\\Deleted)\r\nf EXPUNGE",
        "f OK",
    );
    let expected = json!({
        "accountId": ada.account, "oldState": state, "newState": ada.state(), "hasMoreChanges": false,
        "created": [new], "updated": [flagged, moved], "destroyed": [expunged],
    });
    assert_eq!(ada.ok("Email/changes", json!({ "sinceState": state })), expected);
    let threads = ada.ok("Thread/changes", json!({ "sinceState": state }));
    assert_eq!(["created", "destroyed"].map(|list| strings(&threads[list]).len()), [1, 1]);

    // The first start replays the journal, and the second reads a checkpoint.
    server.node.kill();
    for _ in 0..2 {
        server.node.start_again();
        assert_eq!(server.ada().ok("Email/changes", json!({ "sinceState": state })), expected);
        assert_eq!(server.ada().ok("Thread/changes", json!({ "sinceState": state })), threads);
        server.node.stop();
    }
}

#[test]
fn max_changes_splits_one_command() {
    let server = Server::start();
    let mut ada = server.ada();
    let all: Vec<String> = (1..=5).map(|day| ada.import("Subject: a\n\nx\n", day)).collect();
    let mut state = ada.state();
    server.imap().request("c STORE 1:* +FLAGS (\\Seen)", "c OK");
    assert_eq!(
        ada.ok("Mailbox/changes", json!({ "sinceState": state }))["updatedProperties"][1],
        "unreadEmails"
    );

    let mut pages = Vec::new();
    while state != ada.state() {
        let mut changes = ada.ok("Email/changes", json!({ "sinceState": state, "maxChanges": 2 }));
        pages.push(strings(&changes["updated"]));
        state = changes["newState"].take();
    }
    assert_eq!(pages, all.chunks(2).collect::<Vec<_>>());
}

#[test]
fn a_state_that_this_account_never_had_gives_no_changes() {
    let server = Server::start();
    let mut ada = server.ada();
    let own = super::text(&ada.state());
    let of_grace = server.grace().state();
    server.node.save(ADA, "INBOX", "Subject: a\n\nx\n");

    for state in [
        of_grace,
        json!("0"),
        json!("x"),
        json!(own.replacen('-', "_99-", 1)),
        json!(own.replacen('-', "-a", 1)),
    ] {
        assert_eq!(
            ada.error("Email/changes", json!({ "sinceState": state })),
            "cannotCalculateChanges",
            "{state}"
        );
    }
}
