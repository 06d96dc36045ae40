//! Converts between Roost's operations and doveadm's names and rows, for `roost doveadm` and for its HTTP API.

use std::collections::BTreeSet;

use codec::imap::MailboxNaming;
use serde_json::{Map, Value};

use super::AdminError;
use super::acl::AclEntry;
use super::mailboxes::ListMailboxes;
use super::query::ParsedQuery;
use super::quota::{QuotaUsage, ResourceUsage};

/// A column's JSON key and title.
pub type Column<'a> = (&'a str, &'a str);
pub type Rows = Vec<Vec<String>>;

pub const QUOTA: [Column<'_>; 5] =
    [("root", "Quota name"), ("type", "Type"), ("value", "Value"), ("limit", "Limit"), ("percent", "%")];
pub const ACL: [Column<'_>; 3] = [("id", "ID"), ("global", "Global"), ("rights", "Rights")];
pub const MAILBOX: Column<'_> = ("mailbox", "mailbox");
pub const DICT: [Column<'_>; 2] = [("key", "key"), ("value", "value")];

pub fn dict_rows(found: super::dicts::DictEntries) -> Rows {
    found.entries.into_iter().map(|(key, value)| vec![key, value]).collect()
}

pub fn to_json(columns: &[Column<'_>], rows: &[Vec<String>]) -> Value {
    let object = |row: &Vec<String>| {
        let cells = columns.iter().zip(row);
        cells.map(|((key, _), text)| ((*key).to_owned(), text.as_str().into())).collect::<Map<_, _>>()
    };
    rows.iter().map(object).collect()
}

/// Converts the mailbox names in a search query.
pub fn with_local_names(names: MailboxNaming, words: &[String]) -> Vec<String> {
    let mut query = words.to_vec();
    for (key, value) in words.iter().zip(query.iter_mut().skip(1)) {
        if key.eq_ignore_ascii_case("mailbox") {
            *value = names.resolve_script_name(value);
        }
    }
    query
}

/// Converts the query of an expunge or a move. Scripts rely on its check when one of their variables is empty.
pub fn removal_query(names: MailboxNaming, words: &[String]) -> Result<Vec<String>, AdminError> {
    let query = with_local_names(names, words);
    let parsed = ParsedQuery::parse(&query, 0)?;
    if !has_in_each_branch(&parsed, true) || !has_in_each_branch(&parsed, false) {
        return Err(AdminError::usage("each branch of the query needs MAILBOX and another key, such as ALL"));
    }
    Ok(query)
}

/// Whether each alternative of the query has a mailbox key, or has another key if `mailbox` is false.
fn has_in_each_branch(query: &ParsedQuery, mailbox: bool) -> bool {
    match query {
        ParsedQuery::And(all) => all.iter().any(|one| has_in_each_branch(one, mailbox)),
        ParsedQuery::Or(one, other) => has_in_each_branch(one, mailbox) && has_in_each_branch(other, mailbox),
        ParsedQuery::Not(one) => has_in_each_branch(one, mailbox),
        ParsedQuery::Mailbox(_) | ParsedQuery::MailboxGuid(_) => mailbox,
        ParsedQuery::Key(_) | ParsedQuery::Query(_) => !mailbox,
    }
}

/// doveadm's listing of all mailboxes includes the shared and the public ones.
pub fn with_other_accounts(acl: &config::Acl, request: &ListMailboxes) -> ListMailboxes {
    let mut patterns = request.patterns.clone();
    if !request.subscribed && (patterns.is_empty() || patterns.iter().any(|pattern| pattern == "*")) {
        let public = acl.namespace.iter().map(|namespace| &namespace.prefix);
        patterns.push("*".to_owned());
        patterns.extend(public.chain(acl.enabled.then_some(&acl.prefix)).map(|prefix| format!("{prefix}/*")));
    }
    ListMailboxes { patterns, subscribed: request.subscribed }
}

/// A full listing also has the levels that only contain other mailboxes.
pub fn mailbox_rows(names: MailboxNaming, request: &ListMailboxes, listed: &[String]) -> Rows {
    let is_full = request.patterns.is_empty() && !request.subscribed;
    let mut all = BTreeSet::new();
    for name in listed {
        all.insert(name.as_str());
        if is_full {
            all.extend(name.match_indices('/').map(|(at, _)| &name[..at]));
        }
    }
    all.into_iter().map(|name| vec![names.visible_name(name)]).collect()
}

pub fn quota_rows(root: &str, usage: QuotaUsage) -> Rows {
    let row = |root: &str, kind: &str, resource: ResourceUsage, unit: u64| {
        let used = resource.used.div_ceil(unit);
        let limit = resource.limit.map(|limit| limit.div_ceil(unit));
        let percent = limit.map_or(0, |limit| used * 100 / limit.max(1));
        vec![
            root.to_owned(),
            kind.to_owned(),
            used.to_string(),
            limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string()),
            percent.to_string(),
        ]
    };
    let rows =
        |root, storage, messages| [row(root, "STORAGE", storage, 1024), row(root, "MESSAGE", messages, 1)];

    let shared = usage.group.into_iter().flat_map(|group| rows("Group quota", group.storage, group.messages));
    rows(root, usage.storage, usage.messages).into_iter().chain(shared).collect()
}

pub fn acl_rows(entries: Vec<AclEntry>) -> Rows {
    let row = |mut entry: AclEntry| {
        entry.rights.sort();
        entry.taken_away.sort();
        let rights = entry.signed_rights().join(" ");
        vec![entry.id, String::new(), rights]
    };
    entries.into_iter().filter(|entry| entry.id != "owner").map(row).collect()
}
