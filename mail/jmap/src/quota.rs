//! Quota (RFC 9425). An account has one object for each resource that is limited, for itself or for its group.

use account::Snapshot;
use serde_json::{Value, json};

use crate::standard::get::GetArguments;
use crate::standard::parse;
use crate::standard::query::{QueryChanges, Window};
use crate::standard::small_query::{Queryable, SmallQuery};
use crate::state::{ChangesArguments, digest_of};
use crate::{Account, Object, Result};

const PROPERTIES: [&str; 10] = [
    "id",
    "resourceType",
    "used",
    "hardLimit",
    "scope",
    "name",
    "types",
    "warnLimit",
    "softLimit",
    "description",
];
const QUERYABLE: Queryable =
    Queryable { conditions: &["name", "scope", "resourceType", "type"], comparators: &["name", "used"] };

fn quotas(snapshot: &Snapshot) -> Vec<Value> {
    let mut all = Vec::new();
    for root in snapshot.quota_roots() {
        let (prefix, scope) = if root.group.is_some() { ("group-", "domain") } else { ("", "account") };
        let describe = |resource: &str, used: u64, limit: Option<u64>| {
            Some(json!({
                "id": format!("{prefix}{resource}"), "resourceType": resource, "used": used, "hardLimit": limit?,
                "scope": scope, "name": root.name(), "types": ["Email"], "warnLimit": null, "softLimit": null,
                "description": null,
            }))
        };
        all.extend(describe("octets", root.used.bytes, root.bytes));
        all.extend(describe("count", root.used.messages, root.messages));
    }
    all
}

/// A digest of the limits, a dash, and a digest of the usage.
fn state_of(quotas: &[Value]) -> String {
    let digest =
        |name: &str| digest_of(&quotas.iter().map(|quota| [&quota["id"], &quota[name]]).collect::<Vec<_>>());
    format!("{}-{}", digest("hardLimit"), digest("used"))
}

pub(crate) fn state(snapshot: &Snapshot) -> String {
    state_of(&quotas(snapshot))
}

fn changes(arguments: &ChangesArguments, state: &str, ids: &[String]) -> Result<Value> {
    let since = &arguments.since_state;
    let is_only_usage = since != state && since.split('-').next() == state.split('-').next();
    let mut response = arguments.unless_changed(if is_only_usage { since } else { state })?;

    response["updatedProperties"] = json!(["used"]);
    if is_only_usage {
        response["newState"] = state.into();
        response["updated"] = json!(ids);
    }
    Ok(response)
}

impl Account {
    pub(crate) fn read_quotas(&self, method: &str, arguments: Object) -> Result<Value> {
        let all = quotas(&*self.host.snapshot()?);
        let state = state_of(&all);
        let ids: Vec<String> =
            all.iter().filter_map(|quota| quota["id"].as_str().map(str::to_owned)).collect();

        match method {
            "Quota/changes" => changes(&parse(arguments)?, &state, &ids),
            "Quota/query" => parse::<SmallQuery<Window>>(arguments)?.respond(&QUERYABLE, &state, all),
            "Quota/queryChanges" => {
                parse::<SmallQuery<QueryChanges>>(arguments)?.respond(&QUERYABLE, &state, all)
            }
            _ => {
                let arguments: GetArguments = parse(arguments)?;
                let find = |id: &str| all.iter().find(|quota| quota["id"] == id).cloned();
                arguments.respond(&PROPERTIES, state, arguments.ids(self)?.unwrap_or(ids), find)
            }
        }
    }
}
