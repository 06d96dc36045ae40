//! doveadm's HTTP API. The expected replies are those of Dovecot 2.3.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::fixtures::node::{ADA, GRACE, Node};

fn start() -> (Node, SocketAddr) {
    let node = Node::prepare();
    let address = testkit::reserve_port();
    node.edit_config("[listen]", &format!("[listen]\nadmin_http = \"{address}\""));
    let sections = "[api]\ntokens = [{ name = 'panel', token = 'panel-token', scope = 'admin' }, \
         { name = 'billing', token = 'billing-token', scope = 'read' }]";
    let node = node.with_sections(sections).started();
    (node, address)
}

/// Returns the status and the body.
fn post(address: SocketAddr, headers: &str, body: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST /doveadm/v1 HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    (reply[9..12].to_owned(), reply.split_once("\r\n\r\n").unwrap().1.to_owned())
}

fn call(address: SocketAddr, token: &str, command: &str, parameters: Value) -> Value {
    let headers = format!("Authorization: X-Dovecot-API {}\r\n", BASE64_STANDARD.encode(token));
    let (_, body) = post(address, &headers, &json!([[command, parameters, "tag"]]).to_string());
    let [(kind, reply, tag)]: [(String, Value, String); 1] = serde_json::from_str(&body).unwrap();
    assert_eq!((kind == "error", tag.as_str()), (reply.get("exitCode").is_some(), "tag"));
    reply
}

#[test]
fn a_panel_manages_mailboxes_and_rights() {
    let (node, address) = start();
    node.save(ADA, "INBOX", "Subject: one\n\n");
    let call = |command, mut parameters: Value| {
        if command != "user" {
            parameters["user"] = ADA.into();
        }
        call(address, "panel-token", command, parameters)
    };

    assert_eq!(call("user", json!({ "userMask": "*" })), json!({ "userList": [ADA, GRACE] }));
    assert!(call("user", json!({ "userMask": [ADA] }))[ADA]["home"].as_str().unwrap().ends_with("/ada"));
    assert_eq!(call("user", json!({ "userMask": "unknown@example.org" }))["exitCode"], 67);
    assert_eq!(
        call("quotaGet", json!({}))[1],
        json!({ "root": "User quota", "type": "MESSAGE", "value": "1", "limit": "-", "percent": "0" })
    );

    assert_eq!(call("mailboxCreate", json!({ "mailbox": ["Work"], "subscriptions": true })), json!([]));
    assert_eq!(call("mailboxCreate", json!({ "mailbox": "Work" }))["exitCode"], 65);
    assert_eq!(call("mailboxList", json!({ "subscriptions": true })), json!([{ "mailbox": "Work" }]));
    call("move", json!({ "destinationMailbox": "Work", "query": ["mailbox", "INBOX", "all"] }));
    assert_eq!(node.count_in("Work"), 1);

    let id = format!("user={GRACE}");
    call("aclSet", json!({ "mailbox": "Work", "id": id, "right": ["lookup", "read"] }));
    assert_eq!(
        call("aclGet", json!({ "mailbox": "Work" })),
        json!([{ "id": id, "global": "", "rights": "lookup read" }])
    );
    call("aclDelete", json!({ "mailbox": "Work", "id": id }));
    assert_eq!(call("aclGet", json!({ "mailbox": "Work" })), json!([]));

    assert_eq!(call("mailboxDelete", json!({ "mailbox": "Work", "requireEmpty": true }))["exitCode"], 65);
    assert_eq!(call("mailboxDelete", json!({ "mailbox": "Work", "unsafe": true }))["type"], "invalidRequest");
    assert_eq!(call("fsIter", json!({}))["type"], "unknownMethod");
    call("mailboxDelete", json!({ "mailbox": "Work" }));
    assert_eq!(call("mailboxList", json!({})), json!([{ "mailbox": "INBOX" }]));
}

#[test]
fn a_request_needs_a_token_with_the_right_scope() {
    let (_node, address) = start();
    let create = json!({ "user": ADA, "mailbox": "Work" });
    assert_eq!(call(address, "billing-token", "mailboxCreate", create)["exitCode"], 77);
    assert_eq!(
        call(address, "billing-token", "mailboxList", json!({ "user": ADA })),
        json!([{ "mailbox": "INBOX" }])
    );

    let basic = |token: &str| {
        format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("doveadm:{token}")))
    };
    let typed = "Content-Type: application/json\r\n";
    for (headers, body, status) in [
        (basic("panel-token") + typed, "[]", "200"),
        (basic("panel-token") + typed, "{", "400"),
        (basic("panel-token"), "[]", "401"),
        (basic("other-token") + typed, "[]", "401"),
        (typed.to_owned(), "[]", "401"),
    ] {
        assert_eq!(post(address, &headers, body).0, status, "{headers}");
    }
}

#[test]
fn a_panel_changes_only_a_configured_dictionary() {
    let (mut node, address) = start();
    node.write("mail/limits/README", "");
    node.take_ownership("mail");
    let directory = node.path("mail/limits").display().to_string();
    node.restart_adding(&format!("[[dict]]\nname = 'limits'\ndriver = 'directory'\npath = '{directory}'"));

    let uri = format!("fs:posix:prefix={directory}/");
    let panel = |command, parameters| call(address, "panel-token", command, parameters);
    let list = json!({ "dictUri": uri, "prefix": "shared/quota/" });
    assert_eq!(
        panel("dictSet", json!({ "dictUri": uri, "key": "shared/quota/ada", "value": "5G" })),
        json!([])
    );
    assert_eq!(node.read("mail/limits/quota/ada"), "5G");
    assert_eq!(panel("dictIter", list.clone()), json!([{ "key": "shared/quota/ada", "value": "5G" }]));
    assert_eq!(call(address, "billing-token", "dictIter", list.clone())["exitCode"], 77);

    let other = format!("fs:posix:prefix={}/", node.path("mail").display());
    for (uri, key) in [(&other, "shared/x"), (&uri, "shared/../x"), (&uri, "x")] {
        let reply = panel("dictSet", json!({ "dictUri": uri, "key": key, "value": "1" }));
        assert!(reply["exitCode"].as_u64() > Some(0) && !node.path("mail/x").exists(), "{key}");
    }

    assert_eq!(panel("dictUnset", json!({ "dictUri": uri, "key": "shared/quota/ada" })), json!([]));
    assert_eq!(panel("dictIter", list), json!([]));
    assert!(!node.read("state/audit.jsonl").contains("5G"));
}
