//! Getting, searching and sorting Emails and Threads.

use serde_json::json;
use testkit::client::jmap::reference;

use super::{Calls, Server, WITH_ATTACHMENT, text};
use crate::fixtures::node::ADA;

#[test]
fn a_delivered_message_has_its_properties_and_the_ids_that_imap_reports() {
    let server = Server::start();
    server.node.save(ADA, "INBOX", WITH_ATTACHMENT);
    let mut ada = server.ada();
    let id = ada.query(json!({})).remove(0);

    let email = ada
        .ok("Email/get", json!({ "ids": [id], "fetchTextBodyValues": true, "maxBodyValueBytes": 5 }))["list"]
        [0]
    .take();
    assert_eq!(email["from"], json!([{ "name": "Gräce", "email": "grace@example.org" }]));
    assert_eq!(
        [&email["sentAt"], &email["messageId"], &email["cc"]],
        [&json!("2026-01-02T03:04:05+01:00"), &json!(["t@x"]), &json!(null)]
    );
    assert_eq!(
        email["bodyValues"],
        json!({ "1": { "value": "Grü", "isTruncated": true, "isEncodingProblem": false } })
    );
    let attachment = &email["attachments"][0];
    assert_eq!(
        [&attachment["name"], &attachment["type"], &attachment["size"]],
        [&json!("a.csv"), &json!("text/csv"), &json!(4)]
    );
    assert_eq!(ada.download(&text(&attachment["blobId"])).unwrap(), b"a,b\n");

    let whole = ada.download(&text(&email["blobId"])).unwrap();
    assert_eq!(
        (whole.len(), whole),
        (email["size"].as_u64().unwrap() as usize, WITH_ATTACHMENT.replace('\n', "\r\n").into_bytes())
    );
    // These come from the field cache, and the others from the message.
    let cached = ["preview", "hasAttachment", "from", "subject"];
    let listed = ada.email(&id, &cached);
    assert_eq!(cached.map(|name| &listed[name]), cached.map(|name| &email[name]));
    assert_eq!(
        (&listed["preview"], &listed["hasAttachment"]),
        (&json!("Grüße, marmalade and toast"), &json!(true))
    );

    let seen = server.imap().command("c FETCH 1 EMAILID\r\nd STATUS INBOX (MAILBOXID)", "d ");
    assert!(
        seen.contains(&format!("EMAILID ({id})"))
            && seen.contains(&format!("MAILBOXID ({})", ada.mailbox_id("INBOX"))),
        "{seen}"
    );
}

#[test]
fn an_upload_is_parsed_and_its_parts_are_downloaded_without_storing_it() {
    let server = Server::start();
    let mut ada = server.ada();
    let outer = format!("Subject: outer\nContent-Type: message/rfc822\n\n{WITH_ATTACHMENT}");
    let [blob, junk] = [outer.as_bytes(), b"\x89PNG\r\n"].map(|content| ada.upload(content).unwrap());
    assert_eq!(ada.download(&blob).unwrap(), outer.as_bytes());

    let inner = format!("{blob}-1");
    let parsed = ada.ok("Email/parse", json!({ "blobIds": [inner, junk, "U0"] }));
    assert_eq!((&parsed["notParsable"], &parsed["notFound"]), (&json!([junk]), &json!(["U0"])));
    assert_eq!(parsed["parsed"][&inner]["subject"], "Tables");
    assert_eq!(ada.download(&text(&parsed["parsed"][&inner]["attachments"][0]["blobId"])).unwrap(), b"a,b\n");
    assert!(ada.query(json!({})).is_empty());
}

#[test]
fn each_filter_and_sort_selects_the_right_emails() {
    let server = Server::start();
    let mut ada = server.ada();
    let root = ada.import(
        "From: Zoe <a@x>\nSubject: Plan B\nMessage-ID: <r@x>\nDate: 9 Jan 2026 00:00 +0000\n\nred green\n",
        1,
    );
    let reply = ada.import("From: bob@x\nTo: team@x\nSubject: Re: Plan B\nReferences: <r@x>\nX-Tag: blue\n\ngreen and red and more\n", 2);
    let other = ada.import(WITH_ATTACHMENT, 3);
    let inbox = ada.mailbox_id("INBOX");
    let projects = ada.create_mailbox("Projects");
    assert_eq!(
        ada.update(
            "Email",
            &reply,
            json!({ "keywords/$flagged": true, format!("mailboxIds/{projects}"): true })
        ),
        ""
    );
    let size = ada.email(&reply, &["size"])["size"].take();

    let filters = [
        (json!({ "inMailbox": projects }), vec![&reply]),
        (json!({ "inMailboxOtherThan": [inbox] }), vec![&reply]),
        (json!({ "inMailbox": "nothing" }), vec![]),
        (json!({ "before": "2026-01-02T00:00:00Z" }), vec![&root]),
        (json!({ "after": "2026-01-02T00:00:00Z", "notKeyword": "$Flagged" }), vec![&other]),
        (json!({ "minSize": size }), vec![&other, &reply]),
        (json!({ "maxSize": size }), vec![&root]),
        (json!({ "someInThreadHaveKeyword": "$flagged" }), vec![&reply, &root]),
        (json!({ "allInThreadHaveKeyword": "$flagged" }), vec![]),
        (json!({ "noneInThreadHaveKeyword": "$flagged" }), vec![&other]),
        (json!({ "hasAttachment": true }), vec![&other]),
        (json!({ "text": "GREEN red plan" }), vec![&reply, &root]),
        (json!({ "body": "\"red green\"" }), vec![&root]),
        (json!({ "from": "gräce" }), vec![&other]),
        (json!({ "header": ["x-tag"], "to": "team" }), vec![&reply]),
        (
            json!({ "operator": "OR", "conditions": [{ "subject": "tables" }, { "hasKeyword": "$flagged" }] }),
            vec![&other, &reply],
        ),
        (json!({ "operator": "NOT", "conditions": [{ "body": "toast" }, { "from": "zoe" }] }), vec![&reply]),
    ];
    for (filter, expected) in filters {
        assert_eq!(Vec::from_iter(&ada.query(json!({ "filter": filter }))), expected, "{filter}");
    }

    let sorts = [
        (json!({ "property": "receivedAt" }), [&root, &reply, &other]),
        (json!({ "property": "size", "isAscending": false }), [&other, &reply, &root]),
        (json!({ "property": "from" }), [&reply, &other, &root]),
        (json!({ "property": "subject" }), [&root, &reply, &other]),
        (json!({ "property": "sentAt" }), [&reply, &other, &root]),
        (json!({ "property": "hasKeyword", "keyword": "$flagged" }), [&root, &other, &reply]),
    ];
    for (sort, expected) in sorts {
        assert_eq!(Vec::from_iter(&ada.query(json!({ "sort": [sort] }))), expected, "{sort}");
    }

    assert_eq!(ada.query(json!({ "anchor": root, "anchorOffset": -1, "limit": 1 })), [&*reply]);
    assert_eq!(ada.query(json!({ "position": -1 })), [&*root]);
    let snippet =
        ada.ok("SearchSnippet/get", json!({ "filter": { "text": "plan green" }, "emailIds": [root] }));
    assert_eq!(
        snippet["list"],
        json!([{ "emailId": root, "subject": "<mark>Plan</mark> B", "preview": "red <mark>green</mark>" }])
    );
}

#[test]
fn a_first_screen_takes_one_request() {
    let server = Server::start();
    let mut ada = server.ada();
    let reply = ada.import("Subject: Re: a\nIn-Reply-To: <a@x>\n\nsecond\n", 3);
    let root = ada.import("Subject: a\nMessage-ID: <a@x>\n\nfirst\n", 1);
    let single = ada.import("Subject: b\n\nother\n", 2);
    let inbox = ada.mailbox("INBOX");
    assert_eq!(
        ["totalEmails", "unreadEmails", "totalThreads", "unreadThreads"].map(|name| &inbox[name]),
        [3, 3, 2, 2]
    );

    let responses = ada.request(&[
        ("Email/query", json!({ "filter": { "inMailbox": inbox["id"] }, "collapseThreads": true, "calculateTotal": true })),
        ("Email/get", json!({ "#ids": reference(0, "Email/query", "/ids"), "properties": ["threadId"] })),
        ("Thread/get", json!({ "#ids": reference(1, "Email/get", "/list/*/threadId") })),
        ("Email/get", json!({ "#ids": reference(2, "Thread/get", "/list/*/emailIds"), "properties": ["preview"] })),
    ]);
    let responses = responses.unwrap();
    assert_eq!((&responses[0][1]["ids"], &responses[0][1]["total"]), (&json!([reply, single]), &json!(2)));
    let expected = json!([{ "id": root, "preview": "first" }, { "id": reply, "preview": "second" }, { "id": single, "preview": "other" }]);
    assert_eq!(responses[3][1]["list"], expected);
}

#[test]
fn the_examples_of_the_manual_work() {
    let server = Server::start();
    server.node.save(ADA, "INBOX", WITH_ATTACHMENT);
    let page = include_str!("../../../../docs/features/jmap.md");
    let script = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();

    let script = script.replace("https://mail.example.org", &format!("http://{}", server.address));
    let output = std::process::Command::new("sh").args(["-ec", &script]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(r#""subject":"Tables""#), "{output:?}");
}

#[test]
fn imap_fetches_and_searches_the_thread_ids_of_jmap() {
    let server = Server::start();
    let mut ada = server.ada();
    // The field cache leaves out a header of this length.
    let references: String = (0..20_000).map(|number| format!("\n <{number}@x>")).collect();
    let ids = [
        ada.import("Subject: plan\nMessage-ID: <p@x>\n\nx\n", 1),
        ada.import("Subject: other\n\nx\n", 2),
        ada.import(&format!("References: <p@x>{references}\nSubject: Re: plan\n\nx\n"), 3),
    ];
    let threads = ids.map(|id| text(&ada.email(&id, &["threadId"])["threadId"]));

    let mut imap = server.imap();
    let fetched = imap.request("c FETCH 1:* (THREADID UID)", "c OK");
    for (uid, thread) in (1..).zip(&threads) {
        assert!(fetched.contains(&format!("(THREADID ({thread}) UID {uid})")), "{fetched}");
    }

    let found = imap.request(&format!("d SEARCH THREADID {}", threads[0]), "d OK");
    assert!(found.contains("* SEARCH 1 3\r\n"), "{found}");
}
