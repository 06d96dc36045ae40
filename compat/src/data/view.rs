//! Reads an account as its clients and its operator do, and states what they see as facts.
//!
//! The facts leave out `\Recent`, response wording and parsed forms such as ENVELOPE, which a later build may correct.

use anyhow::{Context, Result};
use sha2::{Digest as _, Sha256};
use testkit::client::imap::{Imap, quoted};
use testkit::client::imap_value::{Fetched, Value};
use testkit::client::pop3::Pop3;

use crate::deployment::{Node, PASSWORD, TIMEOUT};
use crate::facts::Facts;

/// A longer list of messages is stated as one digest.
const LISTED_MAX: usize = 20;

/// What to ask of each mailbox and of each message.
struct Items {
    status: &'static str,
    fetch: &'static [&'static str],
}

const STORED: Items = Items {
    status: "MESSAGES UNSEEN UIDVALIDITY UIDNEXT HIGHESTMODSEQ SIZE MAILBOXID",
    fetch: &["UID", "MODSEQ", "INTERNALDATE", "SAVEDATE", "RFC822.SIZE", "EMAILID"],
};
/// A restore takes its mod-sequences and its next UIDs from the clock.
const RESTORED: Items = Items {
    status: "MESSAGES UNSEEN UIDVALIDITY SIZE MAILBOXID",
    fetch: &["UID", "INTERNALDATE", "SAVEDATE", "RFC822.SIZE", "EMAILID"],
};

/// Records everything that is visible of an account. Each fact starts with `scope`.
pub(super) fn account(node: &Node, user: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    account_with(node, user, &STORED, scope, facts)
}

/// Like [`account`], for one that has just come from a backup.
pub(super) fn restored_account(node: &Node, user: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    account_with(node, user, &RESTORED, scope, facts)
}

fn account_with(node: &Node, user: &str, items: &Items, scope: &str, facts: &mut Facts) -> Result<()> {
    let mut imap = node.login(user)?;
    imap.command("ENABLE CONDSTORE")?;
    let mailboxes = mailboxes(&mut imap)?;
    facts.add(format!("{scope}: mailboxes {mailboxes:?}"));
    facts.add(format!("{scope}: subscriptions {}", node.json(&format!("mailbox list {user} --subscribed"))?));
    responses(&mut imap, "GETMETADATA \"\" (/private/comment)", "METADATA", scope, facts)?;
    for entry in imap.command("LIST \"\" * RETURN (SPECIAL-USE)")?.responses("LIST") {
        let attributes = entry[0].list().unwrap_or_default().iter().map(text);
        for attribute in attributes.filter(|name| !name.to_lowercase().ends_with("marked")) {
            facts.add(format!("{scope}: {} has attribute {attribute}", text(&entry[2])));
        }
    }
    for mailbox in &mailboxes {
        let name = quoted(mailbox);
        responses(&mut imap, &format!("MYRIGHTS {name}"), "MYRIGHTS", scope, facts)?;
        if !mailbox.starts_with("shared/") && !mailbox.starts_with("Public/") {
            responses(&mut imap, &format!("STATUS {name} ({})", items.status), "STATUS", scope, facts)?;
            responses(&mut imap, &format!("GETACL {name}"), "ACL", scope, facts)?;
            let command = format!("GETMETADATA {name} (/private/comment /shared/comment)");
            responses(&mut imap, &command, "METADATA", scope, facts)?;
        }
        add_list(facts, &format!("{scope}: {mailbox}"), messages(&mut imap, mailbox, items.fetch)?);
    }
    imap.logout()?;
    let mut pop3 = Pop3::login(node.pop3, user, PASSWORD, TIMEOUT)?;
    let uidls = pop3.uidl()?.into_iter().map(|(number, uidl)| format!("{number} {uidl}"));
    add_list(facts, &format!("{scope}: POP3"), uidls.collect());
    pop3.quit()?;
    for script in node.json(&format!("sieve list {user}"))?.as_array().context("no list of scripts")? {
        let name = script["name"].as_str().context("a script has no name")?;
        let source = node.json(&format!("sieve get {user} {name}"))?;
        let source = source["text"].as_str().context("a script has no text")?;
        facts.add(format!("{scope}: script {name}, active {}: {source}", script["active"]));
    }
    facts.add(format!("{scope}: verify finds {}", node.json(&format!("verify {user}"))?["problems"]));
    Ok(())
}

/// Each field of each journal record, as `roost journal show` decodes it.
///
/// This catches a change of the record format even in fields that no client sees.
pub(super) fn journal(node: &Node, user: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    let records = node.json(&format!("journal show {user}"))?;
    let records = records.as_array().context("no list of records")?;
    // The node has added records of its own since it started. They have a newer epoch.
    let epoch = node.json(&format!("lock show {user}"))?[0]["epoch"].as_str().context("no epoch")?.to_owned();
    for record in records
        .iter()
        .filter(|record| !record["segment"].as_str().is_some_and(|name| name.starts_with(&epoch)))
    {
        let position = format!("{scope}: record {}", record["seq"]);
        facts.add(format!(
            "{position} is {}, stamp {}, modseq {}",
            record["op"], record["stamp"], record["modseq"]
        ));
        for (field, value) in record["fields"].as_object().into_iter().flatten() {
            facts.add(format!("{position} has {field} {value}"));
        }
    }
    Ok(())
}

/// The number of messages and the next UID of each mailbox.
pub(super) fn counters(node: &Node, user: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    let mut imap = node.login(user)?;
    for mailbox in mailboxes(&mut imap)? {
        let command = format!("STATUS {} (MESSAGES UIDVALIDITY UIDNEXT)", quoted(&mailbox));
        responses(&mut imap, &command, "STATUS", scope, facts)?;
    }
    Ok(imap.logout()?)
}

/// The messages of each mailbox, without the mod-sequences and save dates that a site assigns when it merges.
pub(super) fn contents(node: &Node, user: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    items(node, user, &["UID", "INTERNALDATE"], scope, facts)
}

/// States the length of the list that a command prints, and these fields of each item.
pub(super) fn rows(node: &Node, command: &str, fields: &[&str], facts: &mut Facts) -> Result<()> {
    let list = node.json(command)?;
    let items = list.as_array().context("no list")?;
    facts.add(format!("`{command}` has {} items", items.len()));
    for item in items {
        let values: Vec<String> = fields.iter().map(|field| format!("{field} {}", item[field])).collect();
        facts.add(format!("`{command}` has {}", values.join(", ")));
    }
    Ok(())
}

/// These FETCH items of each message in each mailbox.
pub(super) fn items(node: &Node, user: &str, items: &[&str], scope: &str, facts: &mut Facts) -> Result<()> {
    let mut imap = node.login(user)?;
    let mailboxes = mailboxes(&mut imap)?;
    facts.add(format!("{scope}: mailboxes {mailboxes:?}"));
    for mailbox in mailboxes {
        add_list(facts, &format!("{scope}: {mailbox}"), messages(&mut imap, &mailbox, items)?);
    }
    Ok(imap.logout()?)
}

/// The ids that clients store, of each mailbox and each message. An added mailbox changes none of these facts.
pub(super) fn ids(node: &Node, user: &str, facts: &mut Facts) -> Result<()> {
    let scope = format!("the ids of {user}");
    let mut imap = node.login(user)?;
    for mailbox in mailboxes(&mut imap)? {
        let command = format!("STATUS {} (UIDVALIDITY MAILBOXID)", quoted(&mailbox));
        responses(&mut imap, &command, "STATUS", &scope, facts)?;
        let messages = messages(&mut imap, &mailbox, &["UID", "EMAILID", "THREADID"])?;
        add_list(facts, &format!("{scope}: {mailbox}"), messages);
    }
    Ok(imap.logout()?)
}

/// The selectable mailboxes, sorted by name.
fn mailboxes(imap: &mut Imap) -> Result<Vec<String>> {
    let reply = imap.command("LIST \"\" *")?;
    let is_selectable = |entry: &&[Value]| !text(&entry[0]).to_lowercase().contains("\\noselect");
    let mut names: Vec<String> =
        reply.responses("LIST").into_iter().filter(is_selectable).map(|entry| text(&entry[2])).collect();
    names.sort();
    Ok(names)
}

fn messages(imap: &mut Imap, mailbox: &str, items: &[&str]) -> Result<Vec<String>> {
    imap.command(&format!("EXAMINE {}", quoted(mailbox)))?;
    let describe = |message: &Fetched| {
        let values =
            items.iter().map(|item| format!("{item} {}", message.item(item).map(text).unwrap_or_default()));
        let flags = message.flags().unwrap_or_default().into_iter().filter(|flag| flag != "\\Recent");
        let (values, flags) = (values.collect::<Vec<_>>().join(" "), flags.collect::<Vec<_>>().join(" "));
        format!("{values} FLAGS ({flags}) BODY {}", digest(message.body().unwrap_or_default()))
    };
    Ok(imap
        .uid_fetch("1:*", &format!("({} FLAGS BODY.PEEK[])", items.join(" ")))?
        .iter()
        .map(describe)
        .collect())
}

fn add_list(facts: &mut Facts, scope: &str, messages: Vec<String>) {
    facts.add(format!(
        "{scope} has {} messages, digest {}",
        messages.len(),
        digest(messages.join("\n").as_bytes())
    ));
    if messages.len() <= LISTED_MAX {
        messages.iter().for_each(|message| facts.add(format!("{scope} has {message}")));
    }
}

fn responses(imap: &mut Imap, command: &str, name: &str, scope: &str, facts: &mut Facts) -> Result<()> {
    for values in imap.command(command)?.responses(name) {
        facts.add(format!("{scope}: {name} {}", values.iter().map(text).collect::<Vec<_>>().join(" ")));
    }
    Ok(())
}

/// A value without its wire form: an atom, a quoted string and a literal with the same text are equal.
fn text(value: &Value) -> String {
    match value.list() {
        Some(values) => format!("({})", values.iter().map(text).collect::<Vec<_>>().join(" ")),
        None => {
            value.bytes().map_or_else(|| "NIL".into(), |bytes| String::from_utf8_lossy(bytes).into_owned())
        }
    }
}

pub(super) fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
