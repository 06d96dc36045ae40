//! Shared accounts.

use serde_json::json;
use testkit::client::jmap::{Jmap, strings};
use testkit::site::{PASSWORD, Site};

use super::roaming::until_served;
use super::{Calls, Server, text};
use crate::fixtures::node::{ADA, GRACE, Node, ROOST, TIMEOUT, eventually};

/// Grace, whose calls go to Ada's account.
fn guest(server: &Server, ada: &Jmap) -> Jmap {
    let mut grace = server.grace();
    grace.account.clone_from(&ada.account);
    grace
}

/// Gives Grace rights to a mailbox of Ada, and waits until that has subscribed her to it.
fn share(server: &Server, mailbox: &str, rights: &str) {
    server.imap().request(&format!("c SETACL {mailbox} {GRACE} {rights}"), "c OK");
    let mut grace = guest(server, &server.ada());
    eventually("the subscription", || (grace.mailbox(mailbox)["isSubscribed"] == true).then_some(()));
}

#[test]
fn a_guest_sees_only_the_shared_mailbox_and_loses_it_with_the_right() {
    let server = Server::start();
    let mut ada = server.ada();
    let private = ada.import("Subject: plan\nMessage-ID: <p@x>\n\nprivate\n", 1);
    let shared = ada.import("Subject: Re: plan\nReferences: <p@x>\n\nshared\n", 2);
    let team = ada.create_mailbox("Team");
    assert_eq!(ada.update("Email", &shared, json!({ format!("mailboxIds/{team}"): true })), "");
    let mut imap = server.imap();
    imap.request(&format!("c SETACL Team {GRACE} lr"), "c OK");

    let mut grace = guest(&server, &ada);
    let listed = &grace.session["accounts"][&ada.account];
    assert_eq!((&listed["isPersonal"], &listed["isReadOnly"]), (&json!(false), &json!(true)));
    assert_eq!(grace.ok("Mailbox/query", json!({}))["ids"], json!([team]));
    assert_eq!(grace.query(json!({ "filter": { "text": "plan" } })), [&*shared]);
    let email = grace.email(&shared, &["mailboxIds", "threadId"]);
    assert_eq!(email["mailboxIds"], json!({ &team: true }));
    assert_eq!(
        grace.ok("Thread/get", json!({ "ids": [email["threadId"]] }))["list"][0]["emailIds"],
        json!([shared])
    );
    assert!(grace.email(&private, &[]).is_null() && grace.download(&format!("M{private}")).is_err());
    assert_eq!(grace.error("Identity/get", json!({})), "accountNotSupportedByMethod");

    assert_eq!(grace.update("Email", &shared, json!({ "keywords/$seen": true })), "forbidden");
    assert_eq!(grace.update("Mailbox", &team, json!({ "name": "Mine" })), "forbidden");
    assert_eq!(
        grace.ok("Email/set", json!({ "destroy": [shared] }))["notDestroyed"][&shared]["type"],
        "forbidden"
    );
    assert!(grace.upload(b"x").is_err());

    let state = grace.state();
    ada.ok("Email/set", json!({ "destroy": [private] }));
    assert_eq!(grace.state(), state);
    assert_eq!(ada.update("Email", &shared, json!({ "keywords/a": true })), "");
    let changes = grace.ok("Email/changes", json!({ "sinceState": state }));
    assert_eq!((&changes["updated"], &changes["destroyed"]), (&json!([shared]), &json!([])));

    imap.request(&format!("d DELETEACL Team {GRACE}"), "d OK");
    assert_eq!(grace.error("Email/get", json!({ "ids": [shared] })), "accountNotFound");
    assert!(grace.download(&format!("M{shared}")).is_err());
}

#[test]
fn a_guest_moves_mail_between_accounts_and_has_a_seen_flag_of_their_own() {
    let server = Server::start_adding("[acl]\nprivate_seen = true\n");
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    let of_ada = ada.upload(b"private").unwrap();
    share(&server, "INBOX", "lrswite");
    let mut grace = guest(&server, &ada);
    let mut events = server.grace();
    events.follow("Email").unwrap();

    let state = grace.state();
    assert_eq!(grace.update("Email", &id, json!({ "keywords/$seen": true })), "");
    assert_eq!([&mut grace, &mut ada].map(|client| client.mailbox("INBOX")["unreadEmails"].take()), [0, 1]);
    assert_eq!(grace.ok("Email/changes", json!({ "sinceState": state }))["updated"], json!([id]));
    assert_eq!(
        events.next_event().unwrap().unwrap()["data"]["changed"][&ada.account]["Email"],
        grace.state()
    );
    assert!(grace.download(&of_ada).is_err());

    let mut own = server.grace();
    let create = json!({ "c": { "id": id, "mailboxIds": { own.mailbox_id("INBOX"): true } } });
    let responses = own.request(&[(
        "Email/copy",
        json!({ "fromAccountId": ada.account, "create": create, "onSuccessDestroyOriginal": true }),
    )]);
    let responses = responses.unwrap();
    assert_eq!(strings(&responses[1][1]["destroyed"]), [id], "{responses:?}");
    let copy =
        own.email(&text(&responses[0][1]["created"]["c"]["id"]), &["keywords", "receivedAt", "blobId"]);
    assert_eq!(
        (&copy["keywords"], &copy["receivedAt"]),
        (&json!({ "$seen": true }), &json!("2026-01-01T00:00:00Z"))
    );
    assert_eq!(server.node.count_in("INBOX"), 0);

    let copied = grace.ok("Blob/copy", json!({ "fromAccountId": own.account, "blobIds": [copy["blobId"]] }));
    assert_eq!(
        grace.download(&text(&copied["copied"][text(&copy["blobId"])])).unwrap(),
        b"Subject: a\r\n\r\nx\r\n"
    );
}

#[test]
fn threads_that_only_a_guest_has_read_are_known_after_a_restart() {
    let mut server = Server::start();
    server.node.save(ADA, "INBOX", "Subject: a\n\nx\n");
    server.imap().request(&format!("c SETACL INBOX {GRACE} lr"), "c OK");
    let threads = guest(&server, &server.ada()).ok("Thread/get", json!({}));

    server.node.stop();
    server.node.start_again();
    server.imap().request("c STORE 1 +FLAGS (\\Deleted)\r\nd EXPUNGE", "d OK");

    let changes =
        guest(&server, &server.ada()).ok("Thread/changes", json!({ "sinceState": threads["state"] }));
    assert_eq!(changes["destroyed"], json!([threads["list"][0]["id"]]));
}

#[test]
fn copying_mail_keeps_the_users_uploads_and_the_original_of_a_refused_copy() {
    let server = Server::start_adding("[limits]\nmessage_size = \"64K\"\n");
    let mut ada = server.ada();
    let message = format!("Subject: large\n\n{}", "a line of some text\n".repeat(2800));
    let ids: Vec<String> = (1..=12).map(|day| ada.import(&message, day)).collect();
    server.imap().request(&format!("c SETACL INBOX {GRACE} lrte"), "c OK");
    let mut grace = server.grace();
    let attachment = grace.upload(b"for a draft").unwrap();

    let mut create: serde_json::Value =
        ids.iter().map(|id| (id, json!({ "id": id, "mailboxIds": { "#new": true } }))).collect();
    create[&ids[0]]["mailboxIds"] = json!({});
    let copy = json!({ "fromAccountId": ada.account, "create": create, "onSuccessDestroyOriginal": true });
    let mailbox = json!({ "create": { "new": { "name": "New" } } });
    let responses = grace.request(&[("Mailbox/set", mailbox), ("Email/copy", copy)]).unwrap();

    assert_eq!(responses[1][1]["notCreated"][&ids[0]]["type"], "invalidProperties");
    assert_eq!(ada.query(json!({})), ids[..1]);
    assert_eq!(grace.mailbox("New")["totalEmails"], 11);
    assert_eq!(grace.download(&attachment).unwrap(), b"for a draft");
}

#[test]
fn a_guest_has_the_same_subscriptions_in_both_protocols_and_not_those_of_the_owner() {
    let server = Server::start();
    let mut ada = server.ada();
    let team = ada.create_mailbox("Team");
    share(&server, "Team", "lrkx");
    let mut imap = server.node.connect("imap");
    imap.request(&format!("a LOGIN {GRACE} hopper"), "a OK");
    let mut subscribed = || imap.request("b LSUB \"\" *", "b OK");
    let mut grace = guest(&server, &ada);
    assert!(subscribed().contains("/Team"));

    assert_eq!(grace.update("Mailbox", &team, json!({ "isSubscribed": false })), "");
    assert!(!subscribed().contains("/Team"));
    assert_eq!(grace.ok("Mailbox/query", json!({ "filter": { "isSubscribed": true } }))["ids"], json!([]));
    assert_eq!(ada.mailbox("Team")["isSubscribed"], true);

    let created = grace.ok("Mailbox/set", json!({ "create": { "m": { "name": "Old", "parentId": team } } }));
    assert_eq!(created["newState"], grace.ok("Mailbox/get", json!({}))["state"]);
    let child = text(&created["created"]["m"]["id"]);
    assert_eq!(grace.update("Mailbox", &child, json!({ "name": "New" })), "");
    assert!(subscribed().contains("/Team/New") && !subscribed().contains("/Team/Old"));
    assert_eq!(ada.mailbox("New")["isSubscribed"], false);

    grace.ok("Mailbox/set", json!({ "destroy": [child] }));
    assert!(!subscribed().contains("/Team"));
}

#[test]
fn a_guests_client_learns_of_a_subscription_by_imap_and_keeps_its_emails() {
    let server = Server::start();
    let mut ada = server.ada();
    ada.create_mailbox("Team");
    share(&server, "Team", "lr");
    let mut grace = guest(&server, &ada);
    let mut events = server.grace();
    events.listen("types=Mailbox,Email", Some("unknown")).unwrap();
    let event = events.next_event().unwrap().unwrap();
    let before = &event["data"]["changed"][&ada.account];
    assert_eq!(before["Mailbox"], grace.ok("Mailbox/get", json!({}))["state"]);

    let unsubscribe = format!("a LOGIN {GRACE} hopper\r\nb UNSUBSCRIBE shared/{ADA}/Team");
    server.node.connect("imap").request(&unsubscribe, "b OK");
    assert_eq!(grace.mailbox("Team")["isSubscribed"], false);
    assert_eq!(
        grace.error("Mailbox/changes", json!({ "sinceState": before["Mailbox"] })),
        "cannotCalculateChanges"
    );
    assert_eq!(grace.state(), before["Email"]);

    assert_eq!(events.next_event().unwrap(), None);
    events.listen("types=Mailbox,Email", Some(&text(&event["id"]))).unwrap();
    let missed = events.next_event().unwrap().unwrap();
    assert_eq!(
        missed["data"]["changed"][&ada.account]["Mailbox"],
        grace.ok("Mailbox/get", json!({}))["state"]
    );
}

#[test]
fn a_guests_subscription_survives_the_guests_restore_and_the_owners_rename() {
    let node = Node::prepare();
    let backups = node.path("run/backups");
    let server = Server::start_on(node.with_sections(&format!("[backup]\nto = {backups:?}")));
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    // An entry for Grace alone would end with her deletion.
    server.node.roost(&["acl", "set", ADA, "INBOX", "authenticated", "lr"]).ok();
    let inbox = ada.mailbox_id("INBOX");
    assert_eq!(guest(&server, &ada).update("Mailbox", &inbox, json!({ "isSubscribed": true })), "");

    server.node.roost(&["backup", "create", GRACE]).ok();
    server.node.roost(&["account", "delete", GRACE, "--yes"]).ok();
    server.node.roost(&["restore", GRACE]).ok();

    let lovelace = "lovelace@example.org";
    server.node.roost(&["account", "rename", ADA, lovelace]).ok();
    server.node.set_users(format!("{lovelace}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}hopper\n"));
    let renamed = Jmap::login(server.address, lovelace, "secret", TIMEOUT).unwrap();
    let mut grace = guest(&server, &renamed);
    eventually("the subscription follows", || (grace.mailbox("INBOX")["isSubscribed"] == true).then_some(()));

    let mut own = server.grace();
    let create = json!({ "c": { "id": id, "mailboxIds": { own.mailbox_id("INBOX"): true } } });
    own.ok("Email/copy", json!({ "fromAccountId": renamed.account, "create": create }));
    assert_eq!(server.node.inbox_subjects(GRACE), ["a"]);
}

#[test]
fn a_guest_subscribes_and_copies_through_a_third_node_and_the_other_site_shows_both() {
    let [a, b] = Site::builder(ROOST).users(&[ADA, GRACE]).start([3, 1]).unwrap();
    let first_node = &a.nodes[0];
    let third_node = a.nodes[2].jmap;
    let other_site = b.nodes[0].jmap;

    for user in [ADA, GRACE] {
        until_served(|| first_node.deliver(user, format!("Subject: for {user}\r\n\r\nx\r\n").as_bytes()));
    }
    first_node.insist(&format!("acl set {ADA} INBOX authenticated lookup read")).unwrap();
    for (user, owner) in [(ADA, 1), (GRACE, 2)] {
        eventually("the move", || first_node.json(&format!("cluster move {user} {owner}")).ok());
    }

    let login = |node, user| Jmap::login(node, user, PASSWORD, TIMEOUT);
    let shared = until_served(|| login(third_node, ADA)).account;
    let call = |node, method: &str, arguments: serde_json::Value| {
        until_served(|| login(node, GRACE)?.call(method, arguments.clone()))
    };
    let subscribed = json!({ "accountId": shared, "filter": { "isSubscribed": true } });
    assert_eq!(call(third_node, "Mailbox/query", subscribed.clone())["ids"], json!([]));

    let mailbox = text(&call(third_node, "Mailbox/query", json!({ "accountId": shared }))["ids"][0]);
    call(
        third_node,
        "Mailbox/set",
        json!({ "accountId": shared, "update": { &mailbox: { "isSubscribed": true } } }),
    );

    let original = call(third_node, "Email/get", json!({ "accountId": shared }))["list"][0].take();
    let inbox = text(&call(third_node, "Mailbox/query", json!({ "filter": { "role": "inbox" } }))["ids"][0]);
    let create = json!({ "c": { "id": original["id"], "mailboxIds": { inbox: true } } });
    let copied = call(third_node, "Email/copy", json!({ "fromAccountId": shared, "create": create }));

    let copy = eventually("site b has the copy", || {
        call(other_site, "Email/get", json!({ "ids": [copied["created"]["c"]["id"]] }))["list"]
            .get(0)
            .cloned()
    });
    assert_eq!((&copy["subject"], &copy["size"]), (&original["subject"], &original["size"]));
    assert_eq!(call(other_site, "Mailbox/query", subscribed)["ids"], json!([mailbox]));
}

#[test]
fn a_guest_copies_no_flag_that_it_may_not_set_and_finds_no_mailbox_that_it_may_not_list() {
    let server = Server::start();
    let mut ada = server.ada();
    let [flagged, plain] = [1, 2].map(|day| ada.import(&format!("Subject: {day}\n\nx\n"), day));
    assert_eq!(ada.update("Email", &flagged, json!({ "keywords/$flagged": true })), "");
    let [archive, _] = ["Archive", "Unlisted"].map(|name| ada.create_mailbox(name));
    share(&server, "INBOX", "lrswte");
    share(&server, "Archive", "lri");
    server.imap().request(&format!("c SETACL Unlisted {GRACE} r"), "c OK");

    let mut grace = guest(&server, &ada);
    for patch in
        [json!({ format!("mailboxIds/{archive}"): true }), json!({ "mailboxIds": { &archive: true } })]
    {
        assert_eq!([&flagged, &plain].map(|id| grace.update("Email", id, patch.clone())), ["forbidden", ""]);
    }
    assert_eq!(ada.query(json!({ "filter": { "inMailbox": archive } })), [plain]);
    assert!(grace.mailbox("Unlisted").is_null());
}
