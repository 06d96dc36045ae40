//! Mailboxes: their tree, roles and subscriptions.

use serde_json::json;
use testkit::client::jmap::strings;

use super::{Calls, Server, text};

#[test]
fn a_rename_keeps_ids_and_moves_subscriptions() {
    let server = Server::start();
    let mut ada = server.ada();
    let create = json!({ "a": { "name": "Child", "parentId": "#b" }, "b": { "name": "Parent", "sortOrder": 7, "role": "archive" } });
    let created = ada.ok("Mailbox/set", json!({ "create": create }))["created"].take();
    let [child, parent] = ["a", "b"].map(|name| text(&created[name]["id"]));
    let state = ada.state();

    assert_eq!(ada.update("Mailbox", &parent, json!({ "name": "Ältere" })), "");
    let renamed = ada.mailbox("Ältere");
    assert_eq!(
        ["id", "sortOrder", "role"].map(|name| &renamed[name]),
        [&json!(parent), &json!(7), &json!("archive")]
    );
    assert_eq!(ada.mailbox("Child")["parentId"], parent);
    let subscribed = server.imap().command("c LSUB \"\" *", "c ");
    assert!(subscribed.contains("&AMQ-ltere/Child") && !subscribed.contains("Parent"), "{subscribed}");
    let changes = ada.ok("Mailbox/changes", json!({ "sinceState": state }));
    assert!(
        strings(&changes["updated"]).contains(&parent) && changes["updatedProperties"].is_null(),
        "{changes}"
    );

    let tree = json!({ "filter": { "operator": "NOT", "conditions": [{ "role": "inbox" }] }, "sort": [{ "property": "sortOrder" }] });
    assert_eq!(ada.ok("Mailbox/query", tree.clone())["ids"], json!([child, parent]));
    let mut as_tree = tree;
    as_tree["sortAsTree"] = true.into();
    assert_eq!(ada.ok("Mailbox/query", as_tree)["ids"], json!([parent, child]));
}

#[test]
fn an_implicit_parent_is_a_mailbox_without_messages_and_goes_with_its_last_child() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    server.imap().request("c CREATE Top/Below\r\nd DELETE Top", "d ");
    let top = ada.mailbox("Top");
    assert_eq!(
        (&top["myRights"]["mayAddItems"], &ada.mailbox("Below")["parentId"]),
        (&json!(false), &top["id"])
    );
    assert_eq!(
        ada.update("Email", &id, json!({ "mailboxIds": { text(&top["id"]): true } })),
        "invalidProperties"
    );

    let state = ada.state();
    let below = ada.mailbox_id("Below");
    assert_eq!(
        ada.ok("Mailbox/set", json!({ "destroy": [top["id"], below] }))["destroyed"],
        json!([below, top["id"]])
    );
    assert_eq!(strings(&ada.ok("Mailbox/changes", json!({ "sinceState": state }))["destroyed"]).len(), 2);
}

#[test]
fn invalid_changes_to_mailboxes_are_refused_and_change_nothing() {
    let server = Server::start();
    let mut ada = server.ada();
    let [inbox, one, two] = [ada.mailbox_id("INBOX"), ada.create_mailbox("One"), ada.create_mailbox("Two")];
    assert_eq!(ada.update("Mailbox", &two, json!({ "parentId": one, "role": "junk" })), "");
    let email = ada.import("Subject: a\n\nx\n", 1);
    assert_eq!(ada.update("Email", &email, json!({ "mailboxIds": { &two: true } })), "");
    let state = ada.state();

    let patches = [
        json!({ "name": "a/b" }),
        json!({ "name": "" }),
        json!({ "name": "inbox" }),
        json!({ "parentId": two }),
        json!({ "parentId": "nothing" }),
        json!({ "role": "junk" }),
        json!({ "role": "inbox" }),
        json!({ "totalEmails": 9 }),
        json!({ "sortOrder": -1 }),
    ];
    for patch in patches {
        assert_eq!(ada.update("Mailbox", &one, patch.clone()), "invalidProperties", "{patch}");
    }
    assert_eq!(ada.update("Mailbox", &inbox, json!({ "name": "Other" })), "forbidden");
    let refused = ada.ok("Mailbox/set", json!({ "destroy": [inbox, one, two] }))["notDestroyed"].take();
    assert_eq!(
        [inbox, one, two.clone()].map(|id| text(&refused[id]["type"])),
        ["forbidden", "mailboxHasChild", "mailboxHasEmail"]
    );
    assert_eq!(ada.state(), state);

    ada.ok("Mailbox/set", json!({ "destroy": [two], "onDestroyRemoveEmails": true }));
    assert_eq!(ada.ok("Email/changes", json!({ "sinceState": state }))["destroyed"], json!([email]));
}
