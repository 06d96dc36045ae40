//! `roost restore` and `roost backup extract`.

mod damage;
mod empty_site;
mod extract;
mod live;
mod remainder;
mod sites;

use std::collections::BTreeMap;

use serde_json::Value;
use testkit::socket::Endpoint;

use super::fixture::{TO_DIRECTORY, back_up, lose_site, shell, start};
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::{Mailbox, Session, account};

fn imap(node: &Node) -> Endpoint {
    Endpoint::Unix(node.path("run/imap"))
}

/// Runs a command whose words have no spaces. `ADA` stands for her name.
fn command(node: &Node, line: &str) -> crate::fixtures::node::CliOutput {
    node.roost(&line.replace("ADA", ADA).split(' ').collect::<Vec<_>>())
}

/// Returns the report on the first account.
#[track_caller]
fn restore(node: &Node, arguments: &str) -> Value {
    command(node, &format!("restore --json {arguments}")).json()["accounts"][0].take()
}

#[track_caller]
fn as_ada(node: &Node, commands: &[&str]) -> String {
    let mut client = eventually("Ada logs in", || Session::try_login(&imap(node), ADA, "secret").ok());
    commands.iter().map(|command| client.request(command)).collect()
}

fn save(node: &Node, user: &str, subject: &str) -> u64 {
    node.save(user, "INBOX", &format!("Subject: {subject}\r\n\r\nthe text of {subject}\r\n"))
}

/// Leaves "two" and "three" in INBOX, and a copy of "two" and "four" in Work.
fn fill(node: &Node) {
    for subject in ["one", "two", "three", "four"] {
        save(node, ADA, subject);
    }
    as_ada(
        node,
        &[
            "CREATE Work (USE (\\Archive))",
            "SUBSCRIBE Work",
            "SETMETADATA Work (/private/comment \"blue\")",
            "SELECT INBOX",
            "STORE 1 +FLAGS (\\Deleted)",
            "STORE 2 +FLAGS (\\Seen $Work)",
            "COPY 2 Work",
            "MOVE 4 Work",
            "EXPUNGE",
        ],
    );
}

/// What Ada's clients see, apart from UIDNEXT.
fn view(node: &Node) -> BTreeMap<String, Mailbox> {
    as_ada(node, &[]);
    account(&imap(node))
        .into_iter()
        .map(|(name, mailbox)| (name, Mailbox { uid_next: 0, ..mailbox }))
        .collect()
}

fn now() -> String {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let now = chrono::DateTime::from_timestamp_millis(now_ms.try_into().unwrap()).unwrap();
    now.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}
