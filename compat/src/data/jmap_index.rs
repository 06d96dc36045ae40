//! The fixture of an account that is large enough for JMAP to save its index, and has changed since.
//!
//! A later build may use the saved index or build its own, but must show the same.
//!
//! Invariant: the change log begins after the messages have arrived, so it drops no row for its age.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{Contents, SMALL, jmap, view};
use crate::V0_4;
use crate::deployment::{Deployment, LARGE, Node};
use crate::facts::Facts;

pub(super) const SAVED: Contents =
    Contents { since: V0_4, configure: Node::enable_jmap, populate, observe, ..SMALL };

/// An index is saved from 1,000 Emails on.
const MESSAGES: usize = 1050;
/// Few enough for one call.
const PAGE: usize = 250;

fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    let mut imap = node.login(LARGE)?;
    for number in 0..MESSAGES {
        let flags = ["", "\\Seen", "\\Seen work", "\\Flagged"][number % 4];
        let text = format!("Subject: topic\r\nReferences: <{}@example.net>\r\n\r\n{number}\r\n", number / 3);
        imap.append("INBOX", flags, text.as_bytes())?;
    }
    for command in ["CREATE Archive", "SELECT INBOX", "UID COPY 1:20 Archive"] {
        imap.command(command)?;
    }

    node.login_by_jmap(LARGE)?.call("Mailbox/get", json!({}))?;
    let index = deployment.path("data/mail-a/example.org/large/.roost/jmap/index");
    ensure!(index.exists(), "the index is not saved");

    for command in [
        "UID STORE 5:9 +FLAGS (late)",
        "UID MOVE 30:33 Archive",
        "UID STORE 19:22 +FLAGS (\\Deleted)",
        "EXPUNGE",
    ] {
        imap.command(command)?;
    }
    node.deliver(LARGE, "since-the-index")
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let mut client = deployment.nodes[0].login_by_jmap(LARGE)?;
    let counts = ["name", "totalEmails", "unreadEmails", "totalThreads", "unreadThreads"];
    jmap::observe_objects(&mut client, "Mailbox", &counts, LARGE, facts)?;

    for (name, mut query) in [
        ("threads", json!({ "collapseThreads": true })),
        ("Emails with `work`", json!({ "filter": { "hasKeyword": "work" } })),
        ("Emails with `late`", json!({ "filter": { "hasKeyword": "late" } })),
    ] {
        query["calculateTotal"] = true.into();
        facts.add(format!("there are {} {name}", client.call("Email/query", query)?["total"]));
    }

    let mut emails = Vec::new();
    for position in (0..MESSAGES).step_by(PAGE) {
        let ids = client.call("Email/query", json!({ "position": position, "limit": PAGE }))?["ids"].take();
        let properties = ["threadId", "mailboxIds", "keywords", "size", "receivedAt"];
        let mut page = client.call("Email/get", json!({ "ids": ids, "properties": properties }))?;
        page.sort_all_objects();
        emails.extend(page["list"].as_array().context("no list")?.iter().map(ToString::to_string));
    }
    emails.sort();
    facts.add(format!(
        "there are {} Emails, digest {}",
        emails.len(),
        view::digest(emails.concat().as_bytes())
    ));
    Ok(())
}
