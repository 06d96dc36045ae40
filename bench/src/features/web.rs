//! The loads over HTTP. Dovecot has no JMAP, so it does each of those jobs through IMAP.

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use jepsen::server::{Kind, password, user};
use serde_json::{Map, Value, json};
use testkit::client::jmap::{Jmap, reference, strings};

use super::listeners::API_TOKEN;
use super::trial::{READER, TIMEOUT, Trial};

/// Below the limits of `Email/get` and `Email/set`.
const PAGE: u64 = 500;
const LISTED: [&str; 5] = ["keywords", "from", "subject", "receivedAt", "size"];

fn login(trial: &Trial) -> Result<Jmap> {
    Ok(Jmap::login(trial.listeners.web, &user(READER), &password(READER), TIMEOUT)?)
}

/// Calls a method with each page of the account's Emails. `arguments` gets the page's ids.
fn for_each_page(trial: &Trial, method: &str, arguments: impl Fn(Vec<String>) -> Value) -> Result<()> {
    let mut jmap = login(trial)?;
    for position in (0..trial.size).step_by(usize::try_from(PAGE)?) {
        let page = jmap.call("Email/query", json!({ "position": position, "limit": PAGE }))?;
        let response = jmap.call(method, arguments(strings(&page["ids"])))?;
        ensure!(response["notUpdated"].is_null(), "{response}");
    }
    Ok(())
}

pub(super) fn list_all(trial: &mut Trial) -> Result<()> {
    match trial.server.kind() {
        Kind::Dovecot => trial.imap(&["SELECT INBOX", "FETCH 1:* (FLAGS INTERNALDATE RFC822.SIZE ENVELOPE)"]),
        Kind::Roost => for_each_page(trial, "Email/get", |ids| json!({ "ids": ids, "properties": LISTED })),
    }
}

pub(super) fn search_sorted(trial: &mut Trial) -> Result<()> {
    if trial.server.kind() == Kind::Dovecot {
        return trial.imap(&["SELECT INBOX", "SORT (SUBJECT) UTF-8 FROM person7"]);
    }

    let query = json!({ "filter": { "from": "person7" }, "sort": [{ "property": "subject" }] });
    let get = json!({ "#ids": reference(0, "Email/query", "/ids"), "properties": ["id"] });
    let responses = login(trial)?.request(&[("Email/query", query), ("Email/get", get)])?;
    ensure!(responses.iter().all(|response| response[0] != "error"), "{responses:?}");
    Ok(())
}

pub(super) fn set_keyword(trial: &mut Trial) -> Result<()> {
    let is_set = trial.round.is_multiple_of(2);
    if trial.server.kind() == Kind::Dovecot {
        let sign = if is_set { '+' } else { '-' };
        return trial.imap(&["SELECT INBOX", &format!("STORE 1:* {sign}FLAGS.SILENT ($Label2)")]);
    }

    let patch = json!({ "keywords/$label2": is_set.then_some(true) });
    for_each_page(
        trial,
        "Email/set",
        |ids| json!({ "update": ids.into_iter().map(|id| (id, patch.clone())).collect::<Map<_, _>>() }),
    )?;
    trial.await_renames();
    Ok(())
}

/// Lists a user's mailboxes again and again, through the API that both servers have.
pub(super) fn list_mailboxes(trial: &mut Trial) -> Result<()> {
    let address = match trial.server.kind() {
        Kind::Dovecot => trial.listeners.web,
        Kind::Roost => trial.server.ports().admin_http,
    };
    let key = format!("X-Dovecot-API {}", BASE64_STANDARD.encode(API_TOKEN));
    let body = json!([["mailboxList", { "user": user(READER) }, "tag"]]).to_string();

    for _ in 0..trial.hundredth() {
        let mut client = Jmap::connect(address, Some(&key), TIMEOUT)?;
        let reply =
            client.http("POST", "/doveadm/v1", "Content-Type: application/json\r\n", body.as_bytes())?;
        let reply = reply.json();
        ensure!(reply[0][0].as_str().context("no reply")? == "doveadmResponse", "{reply}");
    }
    Ok(())
}
