//! A model of a JMAP client that keeps a copy of an account, and learns of changes only by `/changes` and `/queryChanges`.
//!
//! It takes the server at its word. It fetches a created object only if it lacks it, and an updated one only if it has it.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::jmap::{Jmap, strings};
use super::{Failure, Result};

const TYPES: [&str; 3] = ["Mailbox", "Thread", "Email"];
const EMAIL_PROPERTIES: [&str; 6] = ["threadId", "mailboxIds", "keywords", "receivedAt", "size", "subject"];

#[derive(Debug, Default)]
pub struct JmapCache {
    /// By type.
    objects: BTreeMap<&'static str, Objects>,
    /// By position in [`queries`].
    results: BTreeMap<usize, Results>,
}

#[derive(Debug, PartialEq)]
struct Objects {
    state: Value,
    /// Null for an object that was gone when it was fetched.
    by_id: BTreeMap<String, Value>,
}

#[derive(Debug, PartialEq)]
struct Results {
    state: Value,
    ids: Vec<String>,
}

/// The queries that a client keeps open.
fn queries() -> [Value; 3] {
    let newest = json!([{ "property": "receivedAt", "isAscending": false }]);
    let flagged =
        json!([{ "property": "someInThreadHaveKeyword", "keyword": "$flagged" }, { "property": "subject" }]);
    [
        json!({ "filter": { "notKeyword": "$seen" }, "sort": newest }),
        json!({ "sort": newest, "collapseThreads": true }),
        json!({ "filter": { "subject": "1" }, "sort": flagged }),
    ]
}

fn get(client: &mut Jmap, kind: &str, ids: Value) -> Result<Objects> {
    let properties = (kind == "Email").then_some(EMAIL_PROPERTIES);
    let mut found = client.call(&format!("{kind}/get"), json!({ "ids": ids, "properties": properties }))?;

    let listed = found["list"].as_array().into_iter().flatten();
    let listed = listed.map(|object| (object["id"].as_str().unwrap_or_default().to_owned(), object.clone()));
    let by_id = listed.chain(strings(&found["notFound"]).into_iter().map(|id| (id, Value::Null))).collect();
    Ok(Objects { state: found["state"].take(), by_id })
}

fn query(client: &mut Jmap, arguments: &Value) -> Result<Results> {
    let mut found = client.call("Email/query", arguments.clone())?;
    Ok(Results { ids: strings(&found["ids"]), state: found["queryState"].take() })
}

fn is_uncalculable<T>(outcome: &Result<T>) -> bool {
    matches!(outcome, Err(Failure::Refused(why)) if why.starts_with("cannotCalculateChanges"))
}

impl JmapCache {
    /// Catches up in pages of at most `page` ids. Returns what it had to fetch anew because of `cannotCalculateChanges`.
    pub fn sync(&mut self, client: &mut Jmap, page: usize) -> Result<Vec<String>> {
        let mut dropped = Vec::new();
        for kind in TYPES {
            let followed = self.objects.get_mut(kind).map(|objects| objects.follow(client, kind, page));
            match followed {
                Some(outcome) if !is_uncalculable(&outcome) => outcome?,
                failed => {
                    dropped.extend(failed.and_then(Result::err).map(|why| format!("{kind}: {why}")));
                    self.objects.insert(kind, get(client, kind, Value::Null)?);
                }
            }
        }

        for (position, arguments) in queries().iter().enumerate() {
            let followed = self.results.get_mut(&position).map(|results| results.follow(client, arguments));
            match followed {
                Some(outcome) if !is_uncalculable(&outcome) => outcome?,
                failed => {
                    dropped
                        .extend(failed.and_then(Result::err).map(|why| format!("query {position}: {why}")));
                    self.results.insert(position, query(client, arguments)?);
                }
            }
        }
        Ok(dropped)
    }

    /// Fails with the difference if the cache is not what the server now gives. Returns false if the account has changed
    /// since the last `sync`, so that some part could not be compared.
    pub fn verify(&self, client: &mut Jmap) -> Result<bool> {
        let mut is_complete = true;
        for (kind, cached) in &self.objects {
            let fresh = get(client, kind, Value::Null)?;
            is_complete &= fresh.state == cached.state;
            let value = |objects: &Objects, id| objects.by_id.get(id).cloned().unwrap_or_default();
            let mut ids =
                cached.by_id.keys().chain(fresh.by_id.keys()).filter(|_| fresh.state == cached.state);
            if let Some(id) = ids.find(|id| value(cached, *id) != value(&fresh, *id)) {
                return Err(Failure::Broken(format!(
                    "the cache has {kind} {id} as {}, not {}",
                    value(cached, id),
                    value(&fresh, id)
                )));
            }
        }

        for (position, cached) in &self.results {
            let fresh = query(client, &queries()[*position])?;
            is_complete &= fresh.state == cached.state;
            if fresh.state == cached.state && fresh != *cached {
                return Err(Failure::Broken(format!(
                    "the cache has query {position} as {cached:?}, not {fresh:?}"
                )));
            }
        }
        Ok(is_complete)
    }

    pub fn emails(&self) -> impl Iterator<Item = &Value> {
        self.objects
            .get("Email")
            .into_iter()
            .flat_map(|emails| emails.by_id.values())
            .filter(|email| !email.is_null())
    }
}

impl Objects {
    fn follow(&mut self, client: &mut Jmap, kind: &str, page: usize) -> Result<()> {
        loop {
            let mut changes = client
                .call(&format!("{kind}/changes"), json!({ "sinceState": self.state, "maxChanges": page }))?;
            let [created, updated, destroyed] =
                ["created", "updated", "destroyed"].map(|list| strings(&changes[list]));
            if created.len() + updated.len() + destroyed.len() > page {
                return Err(Failure::Broken(format!("more than {page} changes: {changes}")));
            }

            let lacking = created.into_iter().filter(|id| self.by_id.get(id).is_none_or(Value::is_null));
            let wanted: Vec<String> =
                lacking.chain(updated.into_iter().filter(|id| self.by_id.contains_key(id))).collect();
            if !wanted.is_empty() {
                self.by_id.extend(get(client, kind, json!(wanted))?.by_id);
            }
            self.by_id.retain(|id, _| !destroyed.contains(id));

            self.state = changes["newState"].take();
            if changes["hasMoreChanges"] == false {
                return Ok(());
            }
        }
    }
}

impl Results {
    fn follow(&mut self, client: &mut Jmap, arguments: &Value) -> Result<()> {
        let mut arguments = arguments.clone();
        arguments["sinceQueryState"] = self.state.clone();
        let mut changes = client.call("Email/queryChanges", arguments)?;

        let removed = strings(&changes["removed"]);
        self.ids.retain(|id| !removed.contains(id));
        for added in changes["added"].as_array().into_iter().flatten() {
            let index =
                added["index"].as_u64().map(|index| index as usize).filter(|index| *index <= self.ids.len());
            let index = index.ok_or_else(|| Failure::Broken(format!("{added} lies beyond the results")))?;
            self.ids.insert(index, added["id"].as_str().unwrap_or_default().to_owned());
        }
        self.state = changes["newQueryState"].take();
        Ok(())
    }
}
