//! JMAP on running nodes.

mod applications;
mod bad_input;
mod changes;
mod extensions;
mod libraries;
mod logins;
mod mailboxes;
mod proxy;
mod push;
mod reading;
mod restored_threads;
mod roaming;
mod saved_index;
mod sending;
mod sharing;
mod storage;
mod subscriptions;
mod terminal;
mod writing;

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::client::Failure;
use testkit::client::jmap::{Jmap, strings};

use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, TIMEOUT};

/// A node that serves JMAP.
struct Server {
    node: Node,
    address: SocketAddr,
}

impl Server {
    fn start() -> Self {
        Self::start_on(Node::prepare())
    }

    /// With more sections at the end of the configuration.
    fn start_adding(sections: &str) -> Self {
        Self::start_on(Node::prepare().with_sections(sections))
    }

    /// Adds the listener to a prepared node, and starts it.
    fn start_on(node: Node) -> Self {
        let mut server = Self::prepare(node);
        server.node.start_again();
        server
    }

    fn prepare(node: Node) -> Self {
        let address = testkit::reserve_port();
        let node = node.with_listen(&format!("jmap = [\"{address}\"]"));
        Self { node, address }
    }

    fn ada(&self) -> Jmap {
        Jmap::login(self.address, ADA, "secret", TIMEOUT).unwrap()
    }

    fn grace(&self) -> Jmap {
        Jmap::login(self.address, GRACE, "hopper", TIMEOUT).unwrap()
    }

    /// A session of Ada, with INBOX selected.
    fn imap(&self) -> SocketClient {
        let mut imap = self.node.connect("imap");
        imap.request(&format!("a LOGIN {ADA} secret\r\nb SELECT INBOX"), "b OK");
        imap
    }
}

/// Calls that are expected to succeed, or to fail.
trait Calls {
    fn ok(&mut self, method: &str, arguments: Value) -> Value;
    /// The type of the error.
    fn error(&mut self, method: &str, arguments: Value) -> String;
    fn mailbox(&mut self, name: &str) -> Value;
    fn mailbox_id(&mut self, name: &str) -> String;
    fn create_mailbox(&mut self, name: &str) -> String;
    /// Imports a message into INBOX.
    fn import(&mut self, message: &str, day: u8) -> String;
    /// Null if there is no such Email.
    fn email(&mut self, id: &str, properties: &[&str]) -> Value;
    fn query(&mut self, arguments: Value) -> Vec<String>;
    fn state(&mut self) -> Value;
    /// Patches an object. Returns the type of the error, or an empty text.
    fn update(&mut self, kind: &str, id: &str, patch: Value) -> String;
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not a text: {value}")).to_owned()
}

impl Calls for Jmap {
    #[track_caller]
    fn ok(&mut self, method: &str, arguments: Value) -> Value {
        self.call(method, arguments).unwrap()
    }

    #[track_caller]
    fn error(&mut self, method: &str, arguments: Value) -> String {
        let Failure::Refused(why) = self.call(method, arguments).unwrap_err() else { panic!("no response") };
        why.split(':').next().unwrap().to_owned()
    }

    fn mailbox(&mut self, name: &str) -> Value {
        let all = self.ok("Mailbox/get", json!({}));
        all["list"]
            .as_array()
            .unwrap()
            .iter()
            .find(|mailbox| mailbox["name"] == name)
            .cloned()
            .unwrap_or_default()
    }

    fn mailbox_id(&mut self, name: &str) -> String {
        text(&self.mailbox(name)["id"])
    }

    fn create_mailbox(&mut self, name: &str) -> String {
        text(&self.ok("Mailbox/set", json!({ "create": { "m": { "name": name } } }))["created"]["m"]["id"])
    }

    fn import(&mut self, message: &str, day: u8) -> String {
        let blob = self.upload(message.as_bytes()).unwrap();
        let import = json!({ "blobId": blob, "mailboxIds": { self.mailbox_id("INBOX"): true }, "receivedAt": format!("2026-01-{day:02}T00:00:00Z") });
        text(&self.ok("Email/import", json!({ "emails": { "e": import } }))["created"]["e"]["id"])
    }

    fn email(&mut self, id: &str, properties: &[&str]) -> Value {
        self.ok("Email/get", json!({ "ids": [id], "properties": properties }))["list"][0].clone()
    }

    #[track_caller]
    fn query(&mut self, arguments: Value) -> Vec<String> {
        strings(&self.ok("Email/query", arguments)["ids"])
    }

    fn state(&mut self) -> Value {
        self.ok("Email/get", json!({ "ids": [] }))["state"].take()
    }

    #[track_caller]
    fn update(&mut self, kind: &str, id: &str, patch: Value) -> String {
        let response = self.ok(&format!("{kind}/set"), json!({ "update": { id: patch } }));
        assert_ne!(
            response["updated"].get(id).is_some(),
            response["notUpdated"].get(id).is_some(),
            "{response}"
        );
        response["notUpdated"][id]["type"].as_str().unwrap_or_default().to_owned()
    }
}

const WITH_ATTACHMENT: &str = "From: =?utf-8?q?Gr=C3=A4ce?= <grace@example.org>\nTo: ada@example.org\nSubject: Tables\n\
    Message-ID: <t@x>\nDate: Fri, 2 Jan 2026 03:04:05 +0100\nContent-Type: multipart/mixed; boundary=b\n\n\
    --b\nContent-Type: text/plain; charset=iso-8859-1\nContent-Transfer-Encoding: quoted-printable\n\nGr=FC=DFe, marmalade\nand toast\n\
    --b\nContent-Type: text/csv\nContent-Disposition: attachment; filename=\"a.csv\"\nContent-Transfer-Encoding: base64\n\nYSxiCg==\n--b--\n";
