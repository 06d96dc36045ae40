//! The doveadm commands that work on accounts, which `-u` or `-A` selects.

use std::collections::BTreeSet;
use std::io::Write as _;

use model::MailboxName;
use serde_json::json;

use super::DoveadmCall;
use super::print::{Column, render};
use super::send::UserReplies;
use crate::admin::acl::{AclChange, AclEntry, AddRights, DeleteAclEntry, GetAcl, RemoveRights, SetRights};
use crate::admin::mailboxes::{
    CreateMailboxes, DeleteMailboxes, GetMailboxStatus, ListMailboxes, MailboxStatus, SubscribeMailboxes,
    UnsubscribeMailboxes, parse_name, parse_names,
};
use crate::admin::messages::{ExpungeMessages, PurgeAccount, SaveMessage};
use crate::admin::query::ParsedQuery;
use crate::admin::quota::{GetQuota, QuotaUsage, RecalcQuota, ResourceUsage};
use crate::admin::scripts::{
    ActivateScript, DeleteScript, GetScript, ListScripts, PutScript, ScriptEntry, ScriptList,
};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::commands::acl::signed_rights;
use crate::cli::commands::mailbox::{ITEMS, StatusQuery, item_text, parse_rename};
use crate::cli::exit::Exit;

const QUOTA: [Column<'_>; 5] =
    [("root", "Quota name"), ("type", "Type"), ("value", "Value"), ("limit", "Limit"), ("percent", "%")];
const ACL: [Column<'_>; 3] = [("id", "ID"), ("global", "Global"), ("rights", "Rights")];
const SCRIPTS: [Column<'_>; 2] = [("script", "script"), ("active", "active")];
const MAILBOX: Column<'_> = ("mailbox", "mailbox");

type Rows = Vec<Vec<String>>;

impl DoveadmCall {
    pub(super) fn mail_command(&self) -> Result<Exit, AdminError> {
        let words: Vec<&str> = self.command.split(' ').collect();
        match (&words[..], &self.operands[..]) {
            (["mailbox", verb], _) => self.mailbox(verb),
            (["acl", verb], [mailbox, rest @ ..]) => self.acl(verb, self.mailbox_name(mailbox)?, rest),
            (["sieve", verb], _) => self.sieve(verb),
            (["quota", "get"], _) => self.show(self.for_users(&GetQuota)?, "table", &QUOTA, quota_rows),
            (["quota", "recalc"], [] | [_]) => Ok(self.for_users(&RecalcQuota)?.exit),
            // Roost repairs its indexes by itself. What remains to do is to look for changed files.
            (["force-resync"] | ["fts", "rescan" | "optimize"], _) => Ok(self.for_users(&RecalcQuota)?.exit),
            (["purge"], [] | [_]) => Ok(self.for_users(&PurgeAccount)?.exit),
            (["save"], []) => {
                let mailbox = self.mailbox_name(self.option('m').unwrap_or("INBOX"))?;
                self.with_input(&SaveMessage { mailbox })
            }
            (["expunge"], _) => self.expunge(),
            (["import"], _) => self.import(),
            _ => Err(self.unsupported()),
        }
    }

    fn unsupported(&self) -> AdminError {
        let command = &self.command;
        AdminError::usage(format!(
            "doveadm {command} is not supported in this form; see `roost help doveadm`"
        ))
    }

    fn mailbox_name(&self, typed: &str) -> Result<MailboxName, AdminError> {
        parse_name(&self.names.resolve_script_name(typed))
    }

    fn mailbox(&self, verb: &str) -> Result<Exit, AdminError> {
        let words: Vec<String> =
            self.operands.iter().map(|name| self.names.resolve_script_name(name)).collect();
        let subscribe = self.option('s').is_some();
        let as_doveadm = |exit| {
            if exit == Exit::Error(ErrorKind::CannotCreate) { Exit::Error(ErrorKind::Data) } else { exit }
        };

        match verb {
            "list" => {
                let replies = self.for_users(&ListMailboxes { patterns: words, subscribed: subscribe })?;
                self.show(replies, "flow", &[MAILBOX], |names| self.mailbox_rows(&names))
            }
            "status" => self.status(&StatusQuery::parse(words).operation),
            "create" => {
                let create = CreateMailboxes { names: parse_names(&words)?, special_use: None, subscribe };
                Ok(as_doveadm(self.for_users(&create)?.exit))
            }
            "rename" => Ok(as_doveadm(self.for_users(&parse_rename(&words)?)?.exit)),
            "delete" => Ok(self.for_users(&DeleteMailboxes { names: parse_names(&words)? })?.exit),
            "subscribe" => Ok(self.for_users(&SubscribeMailboxes { names: parse_names(&words)? })?.exit),
            "unsubscribe" => Ok(self.for_users(&UnsubscribeMailboxes { names: parse_names(&words)? })?.exit),
            _ => Err(self.unsupported()),
        }
    }

    fn acl(&self, verb: &str, mailbox: MailboxName, operands: &[String]) -> Result<Exit, AdminError> {
        let change = |id: &String| AclChange {
            mailbox: mailbox.clone(),
            id: id.clone(),
            rights: operands[1..].to_vec(),
        };
        match (verb, operands) {
            ("get", []) => self.show(self.one_by_one(&GetAcl { mailbox })?, "table", &ACL, acl_rows),
            ("set", [id, _, ..]) => Ok(self.one_by_one(&SetRights(change(id)))?.exit),
            ("add", [id, _, ..]) => Ok(self.one_by_one(&AddRights(change(id)))?.exit),
            ("remove", [id, _, ..]) => Ok(self.one_by_one(&RemoveRights(change(id)))?.exit),
            ("delete", [id]) => Ok(self.one_by_one(&DeleteAclEntry { mailbox, id: id.clone() })?.exit),
            _ => Err(self.unsupported()),
        }
    }

    fn sieve(&self, verb: &str) -> Result<Exit, AdminError> {
        match (verb, &self.operands[..]) {
            ("list", _) => self.show(self.for_users(&ListScripts)?, "flow", &SCRIPTS, script_rows),
            ("get", [name]) => {
                let replies = self.one_by_one(&GetScript { name: name.clone() })?;
                let columns = [("sieve script", "sieve script")];
                self.show(replies, "pager", &columns, |script| vec![vec![script.text]])
            }
            ("put", [name]) => {
                self.with_input(&PutScript { name: name.clone(), activate: self.option('a').is_some() })
            }
            ("activate", []) => Err(AdminError::usage("name the script")),
            ("activate", [name]) => Ok(self.one_by_one(&ActivateScript { name: Some(name.clone()) })?.exit),
            ("deactivate", _) => Ok(self.one_by_one(&ActivateScript { name: None })?.exit),
            ("delete", [name]) => Ok(self.one_by_one(&DeleteScript { name: name.clone() })?.exit),
            _ => Err(self.unsupported()),
        }
    }

    fn show<R>(
        &self,
        replies: UserReplies<R>,
        format: &str,
        columns: &[Column<'_>],
        rows_of: impl Fn(R) -> Rows,
    ) -> Result<Exit, AdminError> {
        let names_users = self.is_many() && !replies.by_user.is_empty();
        let mut columns = columns.to_vec();
        if names_users {
            columns.insert(0, ("username", "Username"));
        }

        let mut rows = Rows::new();
        for (user, reply) in replies.by_user {
            for mut row in reply.map(&rows_of).unwrap_or_default() {
                if names_users {
                    row.insert(0, user.clone());
                }
                rows.push(row);
            }
        }

        let text = render(self.option('f').unwrap_or(format), &columns, &rows)?;
        std::io::stdout().write_all(text.as_bytes())?;
        Ok(replies.exit)
    }

    /// A full listing also has the levels that only contain other mailboxes.
    fn mailbox_rows(&self, listed: &[String]) -> Rows {
        let is_full = self.operands.is_empty() && self.option('s').is_none();
        let mut names = BTreeSet::new();
        for name in listed {
            names.insert(name.as_str());
            if is_full {
                names.extend(name.match_indices('/').map(|(at, _)| &name[..at]));
            }
        }
        names.into_iter().map(|name| vec![self.names.visible_name(name)]).collect()
    }

    fn status(&self, operation: &GetMailboxStatus) -> Result<Exit, AdminError> {
        let wanted = self.operands.first().map_or("", String::as_str);
        let is_wanted = |item: &&str| wanted.split(' ').any(|word| word == *item || word == "all");
        let mut columns = vec![MAILBOX];
        columns.extend(ITEMS.into_iter().filter(is_wanted).map(|item| (item, item)));

        let row = |(name, status): (String, MailboxStatus)| {
            let fields = json!(status);
            let mut row = vec![self.names.visible_name(&name)];
            row.extend(columns[1..].iter().map(|(item, _)| item_text(&fields[item])));
            row
        };
        self.show(self.for_users(operation)?, "flow", &columns, |all| all.into_iter().map(row).collect())
    }

    /// Converts the mailbox names in a search query.
    pub(super) fn with_local_names(&self, words: &[String]) -> Vec<String> {
        let mut query = words.to_vec();
        for (key, value) in words.iter().zip(query.iter_mut().skip(1)) {
            if key.eq_ignore_ascii_case("mailbox") {
                *value = self.names.resolve_script_name(value);
            }
        }
        query
    }

    fn expunge(&self) -> Result<Exit, AdminError> {
        let query = self.with_local_names(&self.operands);
        // Scripts rely on this check when one of their variables is empty.
        let parsed = ParsedQuery::parse(&query, 0)?;
        if !has_in_each_branch(&parsed, true) || !has_in_each_branch(&parsed, false) {
            return Err(AdminError::usage(
                "each branch of the query needs MAILBOX and another key, such as ALL",
            ));
        }
        Ok(self.for_users(&ExpungeMessages { query })?.exit)
    }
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

fn quota_rows(usage: QuotaUsage) -> Rows {
    let row = |kind: &str, resource: ResourceUsage, unit: u64| {
        let used = resource.used.div_ceil(unit);
        let limit = resource.limit.map(|limit| limit / unit);
        let percent = limit.map_or(0, |limit| used * 100 / limit.max(1));
        vec![
            "User quota".to_owned(),
            kind.to_owned(),
            used.to_string(),
            limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string()),
            percent.to_string(),
        ]
    };
    vec![row("STORAGE", usage.storage, 1024), row("MESSAGE", usage.messages, 1)]
}

fn acl_rows(entries: Vec<AclEntry>) -> Rows {
    let row = |mut entry: AclEntry| {
        entry.rights.sort();
        entry.taken_away.sort();
        let rights = signed_rights(&entry).join(" ");
        vec![entry.id, String::new(), rights]
    };
    entries.into_iter().filter(|entry| entry.id != "owner").map(row).collect()
}

fn script_rows(list: ScriptList) -> Rows {
    let row = |script: ScriptEntry| vec![script.name, if script.active { "ACTIVE" } else { "" }.to_owned()];
    list.scripts.into_iter().map(row).collect()
}
