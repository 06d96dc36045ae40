//! Requests that must get the RFC's error, and change nothing.

use serde_json::{Value, json};
use testkit::client::jmap::reference;

use super::{Calls, Server};

#[test]
fn a_malformed_or_oversized_request_gets_its_problem() {
    let server = Server::start();
    let request = |using: &str, calls: Value| {
        json!({ "using": [format!("urn:ietf:params:jmap:{using}")], "methodCalls": calls }).to_string()
    };
    let cases = [
        ("{".to_owned(), "notJSON", None),
        ("[]".to_owned(), "notRequest", None),
        (request("core", json!([["Core/echo", {}]])), "notRequest", None),
        (request("calendars", json!([])), "unknownCapability", None),
        (request("core", vec![json!(["Core/echo", {}, "0"]); 65].into()), "limit", Some("maxCallsInRequest")),
        ("[".repeat(100_000), "limit", Some("maxDepthRequest")),
        (format!("[{}0]", "0,".repeat(300_000)), "limit", Some("maxValuesInRequest")),
    ];
    let mut ada = server.ada();
    for (body, kind, limit) in cases {
        let response = ada.post(body.as_bytes()).unwrap();
        let problem = response.json();
        assert_eq!(
            (response.status, &problem["type"]),
            (400, &json!(format!("urn:ietf:params:jmap:error:{kind}")))
        );
        assert_eq!(problem["limit"].as_str(), limit);
    }
    assert_eq!(ada.http("POST", "/jmap/api", "", request("core", json!([])).as_bytes()).unwrap().status, 400);

    // The bodies are never sent.
    for (path, limit) in [
        ("/jmap/api".to_owned(), "maxSizeRequest"),
        (format!("/jmap/upload/{}", ada.account), "maxSizeUpload"),
    ] {
        let response = server.ada().http("POST", &path, "Content-Length: 999999999999\r\n", b"").unwrap();
        assert_eq!(response.json()["limit"], limit);
    }
}

#[test]
fn a_bad_call_gets_its_error() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("Subject: a\n\nx\n", 1);
    let inbox = json!({ ada.mailbox_id("INBOX"): true });
    let state = ada.state();

    let nested = (0..20).fold(json!({}), |inner, _| json!({ "operator": "NOT", "conditions": [inner] }));
    let cases = [
        ("Email/nothing", json!({}), "unknownMethod"),
        ("Email/get", json!({ "accountId": "ada@example.org" }), "accountNotFound"),
        ("Email/get", json!({ "ids": 1 }), "invalidArguments"),
        ("Email/get", json!({ "properties": ["header:From:asDate"] }), "invalidArguments"),
        ("Email/get", json!({ "bodyProperties": ["nothing"] }), "invalidArguments"),
        ("Email/get", json!({ "ids": vec!["a"; 1001] }), "requestTooLarge"),
        ("Email/get", json!({ "#ids": reference(7, "Email/query", "/ids") }), "invalidResultReference"),
        ("Email/get", json!({ "ids": [], "#ids": {} }), "invalidArguments"),
        ("Email/set", json!({ "destroy": vec![&id; 10_001] }), "requestTooLarge"),
        ("Email/changes", json!({ "sinceState": state, "maxChanges": 0 }), "invalidArguments"),
        ("Email/query", json!({ "filter": { "colour": "red" } }), "unsupportedFilter"),
        ("Email/query", json!({ "filter": nested }), "unsupportedFilter"),
        ("Email/query", json!({ "filter": { "before": "yesterday" } }), "invalidArguments"),
        ("Email/query", json!({ "sort": [{ "property": "colour" }] }), "unsupportedSort"),
        ("Email/query", json!({ "limit": -1 }), "invalidArguments"),
        ("Email/query", json!({ "anchor": "nothing" }), "anchorNotFound"),
        ("Email/copy", json!({ "fromAccountId": "nothing", "create": {} }), "fromAccountNotFound"),
    ];
    for (method, arguments, kind) in cases {
        assert_eq!(ada.error(method, arguments.clone()), kind, "{method} {arguments}");
    }

    let patches = [
        (json!({ "mailboxIds": {} }), "invalidProperties"),
        (json!({ "keywords/$seen": true, "subject": "other" }), "invalidProperties"),
        (json!({ "keywords": { "a b": true } }), "invalidProperties"),
        (json!({ "keywords": {}, "keywords/a": true }), "invalidPatch"),
        (json!({ "subject": "a", "id": id }), ""),
    ];
    for (patch, kind) in patches {
        assert_eq!(ada.update("Email", &id, patch.clone()), kind, "{patch}");
    }
    let create = json!({ "a": { "mailboxIds": inbox, "attachments": [{ "blobId": "U1" }] }, "b": { "mailboxIds": inbox, "size": 1 } });
    let refused = ada.ok("Email/set", json!({ "create": create }))["notCreated"].take();
    assert_eq!((&refused["a"]["notFound"], &refused["b"]["properties"]), (&json!(["U1"]), &json!(["size"])));
    assert_eq!(ada.state(), state);
}

#[test]
fn result_references_cannot_multiply_a_request_without_bound() {
    let server = Server::start();
    let mut calls = vec![("Core/echo", json!({ "a": "x".repeat(1 << 20) }))];
    for position in 0..40 {
        let whole = reference(position, "Core/echo", "");
        calls.push(("Core/echo", json!({ "#a": whole, "#b": whole })));
    }

    let responses = server.ada().request(&calls).unwrap();
    assert_eq!(responses[10][1]["type"], "requestTooLarge");
}

#[test]
fn the_ids_and_blobs_of_another_account_are_not_found() {
    let server = Server::start();
    let (mut ada, mut grace) = (server.ada(), server.grace());
    let id = ada.import("Subject: secret\n\nx\n", 1);
    let upload = ada.upload(b"secret").unwrap();
    let email = ada.email(&id, &["blobId", "threadId"]);

    assert_eq!(grace.ok("Email/get", json!({ "ids": [id] }))["notFound"], json!([id]));
    assert_eq!(grace.ok("Thread/get", json!({ "ids": [email["threadId"]] }))["list"], json!([]));
    assert_eq!(grace.update("Email", &id, json!({})), "notFound");
    for account in [grace.account.clone(), ada.account.clone()] {
        grace.account = account;
        for blob in [&super::text(&email["blobId"]), &upload, "U..%2F..%2Fusers"] {
            assert!(grace.download(blob).unwrap_err().to_string().contains("404"), "{blob}");
        }
    }
    assert_eq!(grace.error("Mailbox/get", json!({})), "accountNotFound");
    assert!(grace.upload(b"x").is_err());

    let path = format!("/jmap/download/{}/{upload}/a%22%0D%0Ab?type=text/html", ada.account);
    let head = ada.http("GET", &path, "", b"").unwrap().head;
    assert!(
        head.contains("content-disposition: attachment; filename*=utf-8''a%22%0d%0ab\n")
            && head.contains("nosniff"),
        "{head}"
    );
}
