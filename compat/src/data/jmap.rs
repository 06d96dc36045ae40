//! The fixture of what a JMAP client keeps: the ids of accounts, mailboxes, Emails, threads and blobs, and states.
//!
//! The archive has the states that the release gave out at three moments. The facts are the changes since each, so a
//! later build may spell its own states differently, but must understand these.
//!
//! Invariant: the change log stays below 128 rows. It drops rows for their age only when it grows beyond that.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use testkit::client::jmap::{Jmap, strings};

use super::{Contents, SMALL, view};
use crate::V0_3;
use crate::deployment::{ADA, Deployment, GRACE, Node};
use crate::facts::Facts;

pub(super) const IDS_AND_STATES: Contents =
    Contents { since: V0_3, configure: Node::enable_jmap, populate, observe, ..SMALL };

const STATES: &str = "data/states.json";
/// Grace is a guest in Ada's account.
const USERS: [&str; 2] = [ADA, GRACE];
const TYPES: [&str; 3] = ["Mailbox", "Email", "Thread"];
/// Header fields of messages that join the thread of the message `one`, or begin their own.
const THREADED: [&str; 4] = [
    "Subject: Re: one\r\nMessage-ID: <reply@example.net>\r\nIn-Reply-To: <one@example.net>",
    "Subject: [list] Fwd: RE: One\r\nReferences: <one@example.net> <reply@example.net>",
    "Subject: =?UTF-8?Q?Gr=C3=BC=C3=9Fe?=\r\nReferences: <one@example.net>",
    "Subject: without an id",
];
const WITH_ATTACHMENT: &str = "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\nText.\r\n--b\r\n\
    Content-Type: text/csv\r\nContent-Disposition: attachment\r\n\r\n1,2\r\n--b--\r\n";

/// The first changes reach a checkpoint, and those after the restart are only in the journal.
fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &mut deployment.nodes[0];
    let first = states(node)?;

    let mut client = node.login_by_jmap(ADA)?;
    for (kind, change) in [
        ("Mailbox", json!({ "create": { "new": { "name": "Sorted", "sortOrder": 7 } } })),
        ("Identity", json!({ "update": { "primary": { "name": "Ada" } } })),
        (
            "VacationResponse",
            json!({ "update": { "singleton": { "subject": "Away", "textBody": "Soon." } } }),
        ),
    ] {
        let outcome = client.call(&format!("{kind}/set"), change)?;
        ensure!(outcome["notCreated"].is_null() && outcome["notUpdated"].is_null(), "{outcome}");
    }
    drop(client);
    for fields in THREADED {
        save(node, fields)?;
    }
    node.json(&format!("expunge {ADA} mailbox INBOX subject last"))?;
    let second = states(node)?;

    node.restart()?;
    node.deliver(ADA, "filed-late")?;
    node.json(&format!("flags add {ADA} late mailbox Projects subject two"))?;
    node.json(&format!("mailbox create {ADA} Implicit/Child"))?;
    node.login(ADA)?.command("DELETE Entw&APw-rfe")?;

    let all = json!({ "first": first, "second": second, "last": states(node)? });
    Ok(fs::write(deployment.path(STATES), all.to_string())?)
}

fn save(node: &Node, fields: &str) -> Result<()> {
    node.json_with(&format!("save {ADA} --mailbox Projects"), &format!("{fields}\r\n{WITH_ATTACHMENT}"))
        .map(drop)
}

/// A client of `user` whose calls go to Ada's account.
fn visit(node: &Node, user: &str) -> Result<Jmap> {
    let account = node.login_by_jmap(ADA)?.account;
    let mut client = node.login_by_jmap(user)?;
    client.account = account;
    Ok(client)
}

/// The present states of Ada's account, by user and type.
fn states(node: &Node) -> Result<Value> {
    let mut states = Value::Null;
    for user in USERS {
        let mut client = visit(node, user)?;
        for kind in TYPES {
            states[user][kind] = client.call(&format!("{kind}/get"), json!({}))?["state"].take();
        }
        states[user]["query"] = client.call("Email/query", json!({}))?["queryState"].take();
    }
    Ok(states)
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    let saved: Value = serde_json::from_slice(&fs::read(deployment.path(STATES))?)?;
    for user in USERS {
        let mut client = visit(node, user)?;
        observe_mail(&mut client, user, facts)?;
        for (moment, states) in saved.as_object().context("no states")? {
            observe_changes(&mut client, &states[user], &format!("{user} since the {moment} state"), facts)?;
        }
    }
    view::items(node, ADA, &["UID", "EMAILID", "THREADID"], "IMAP", facts)?;

    let mut client = node.login_by_jmap(ADA)?;
    observe_objects(&mut client, "Identity", &["name", "email"], ADA, facts)?;
    observe_objects(&mut client, "VacationResponse", &["isEnabled", "subject", "textBody"], ADA, facts)?;

    // The ids of old threads come from a cache. A new reply must get the same one.
    save(node, "Subject: Re: one\r\nReferences: <one@example.net>")?;
    let changes = client.call("Email/changes", json!({ "sinceState": saved["last"][ADA]["Email"] }))?;
    let created =
        client.call("Email/get", json!({ "ids": changes["created"], "properties": ["threadId"] }))?;
    facts.add(format!("a new reply is in the thread {}", created["list"][0]["threadId"]));
    Ok(())
}

fn observe_mail(client: &mut Jmap, user: &str, facts: &mut Facts) -> Result<()> {
    for (id, account) in client.session["accounts"].as_object().context("no accounts")? {
        facts.add(format!("{user}: the account {} has the id {id}", account["name"]));
    }
    let properties = ["name", "parentId", "role", "sortOrder", "totalEmails", "totalThreads"];
    observe_objects(client, "Mailbox", &properties, user, facts)?;
    observe_objects(client, "Thread", &["emailIds"], user, facts)?;

    let properties = ["subject", "blobId", "threadId", "mailboxIds", "keywords", "receivedAt"];
    for email in observe_objects(client, "Email", &properties, user, facts)? {
        for part in email["attachments"].as_array().into_iter().flatten().chain([&email]) {
            let blob = part["blobId"].as_str().context("no blob")?;
            facts.add(format!("{user}: the blob {blob} has BODY {}", view::digest(&client.download(blob)?)));
        }
    }
    Ok(())
}

/// States these properties of all objects of a type, and returns the objects.
pub(super) fn observe_objects(
    client: &mut Jmap,
    kind: &str,
    properties: &[&str],
    user: &str,
    facts: &mut Facts,
) -> Result<Vec<Value>> {
    let objects: Vec<Value> =
        serde_json::from_value(client.call(&format!("{kind}/get"), json!({}))?["list"].take())?;
    facts.add(format!("{user}: {kind}/get has {} objects", objects.len()));

    for object in &objects {
        for property in properties {
            let mut value = object[property].clone();
            value.sort_all_objects();
            facts.add(format!("{user}: {kind} {} has {property} {value}", object["id"]));
        }
    }
    Ok(objects)
}

fn observe_changes(client: &mut Jmap, states: &Value, scope: &str, facts: &mut Facts) -> Result<()> {
    for kind in TYPES {
        let changes = client.call(&format!("{kind}/changes"), json!({ "sinceState": states[kind] }));
        let changes = changes.with_context(|| format!("{scope}: {kind}/changes fails"))?;
        for list in ["created", "updated", "destroyed"] {
            let mut ids = strings(&changes[list]);
            ids.sort();
            facts.add(format!("{scope}: {kind} {list} {ids:?}"));
        }
    }

    let changes = client.call("Email/queryChanges", json!({ "sinceQueryState": states["query"] }))?;
    for added in changes["added"].as_array().context("no list")? {
        facts.add(format!("{scope}: the query gains {}", added["id"]));
    }
    Ok(())
}
