//! The doveadm commands that work on accounts, which `-u`, `-A` or `-F` selects.

use model::MailboxName;
use serde_json::json;

use super::DoveadmCall;
use super::send::UserReplies;
use crate::admin::acl::{AclChange, AddRights, DeleteAclEntry, GetAcl, RemoveRights, SetRights};
use crate::admin::doveadm::{
    ACL, Column, MAILBOX, QUOTA, Rows, acl_rows, mailbox_rows, quota_rows, removal_query, with_local_names,
    with_other_accounts,
};
use crate::admin::mailboxes::{
    CreateMailboxes, DeleteMailboxes, GetMailboxStatus, ListMailboxes, MailboxStatus, RenameMailbox,
    SubscribeMailboxes, UnsubscribeMailboxes, parse_name, parse_names,
};
use crate::admin::messages::{DuplicateKey, ExpungeMessages, MoveMessages, PurgeAccount, SaveMessage};
use crate::admin::quota::{GetQuota, RecalcQuota};
use crate::admin::scripts::{
    ActivateScript, DeleteScript, GetScript, ListScripts, PutScript, ScriptEntry, ScriptList,
};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::commands::mailbox::{ITEMS, StatusQuery, item_text, parse_path, parse_rename};
use crate::cli::exit::Exit;

const SCRIPTS: [Column<'_>; 2] = [("script", "script"), ("active", "active")];

impl DoveadmCall {
    pub(super) fn mail_command(&self) -> Result<Exit, AdminError> {
        let words: Vec<&str> = self.command.split(' ').collect();
        match (&words[..], &self.operands[..]) {
            (["mailbox", verb], _) => self.mailbox(verb),
            (["acl", verb], [mailbox, rest @ ..]) => self.acl(verb, self.mailbox_name(mailbox)?, rest),
            (["sieve", verb], _) => self.sieve(verb),
            (["quota", "get"], _) => {
                let rows = |usage| quota_rows(&self.settings.quota.name, usage);
                self.show(self.for_users(&GetQuota)?, "table", &QUOTA, rows)
            }
            (["quota", "recalc"], [] | [_]) => Ok(self.for_users(&RecalcQuota)?.exit),
            // Roost repairs its indexes by itself. What remains to do is to look for changed files.
            (["force-resync"] | ["fts", "rescan" | "optimize"], _) => Ok(self.for_users(&RecalcQuota)?.exit),
            (["purge"], [] | [_]) => Ok(self.for_users(&PurgeAccount)?.exit),
            (["save"], []) => {
                let mailbox = self.mailbox_name(self.option('m').unwrap_or("INBOX"))?;
                self.with_input(&SaveMessage { mailbox })
            }
            (["expunge"], query) => Ok(self
                .for_users(&ExpungeMessages {
                    query: removal_query(self.names, query)?,
                    duplicates: None,
                    dry_run: false,
                })?
                .exit),
            (["deduplicate"], query) => {
                let key =
                    if self.option('m').is_some() { DuplicateKey::MessageId } else { DuplicateKey::Guid };
                let query = with_local_names(self.names, query);
                Ok(self.for_users(&ExpungeMessages { query, duplicates: Some(key), dry_run: false })?.exit)
            }
            (["flags", verb @ ("add" | "remove" | "replace")], [flags, query @ ..]) => {
                let operands = [vec![flags.clone()], with_local_names(self.names, query)].concat();
                self.run_silently(&["flags", verb], &operands)
            }
            (["copy"], [to, query @ ..]) => {
                let query = with_local_names(self.names, query);
                Ok(self.for_users(&MoveMessages { to: self.mailbox_name(to)?, query, keep: true })?.exit)
            }
            (["import"], _) => self.import(),
            (["backup" | "sync"], [location]) if self.option('R').is_some() => self.restore(location),
            (["backup" | "sync"], [location]) => self.backup(location),
            (["move"], [to, query @ ..]) => {
                let operation = MoveMessages {
                    to: self.mailbox_name(to)?,
                    query: removal_query(self.names, query)?,
                    keep: false,
                };
                Ok(self.for_users(&operation)?.exit)
            }
            (["search"], query) if self.option('f').is_none() => self.relay(&["search"], query),
            (["fetch"], rest) => {
                let mut rest = rest.to_vec();
                if let Some(fields) = rest.first_mut().filter(|_| self.is_many()) {
                    fields.insert_str(
                        0,
                        if self.option('f') == Some("json") { "username " } else { "Username " },
                    );
                }
                self.relay(&["fetch", "--format", self.option('f').unwrap_or("pager")], &rest)
            }
            (["index"], [_]) => self.index(),
            _ => Err(self.unsupported()),
        }
    }

    pub(super) fn unsupported(&self) -> AdminError {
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
                let list = ListMailboxes { patterns: words, subscribed: subscribe };
                let replies = self.for_users(&with_other_accounts(&self.settings.acl, &list))?;
                self.show(replies, "flow", &[MAILBOX], |names| mailbox_rows(self.names, &list, &names))
            }
            "status" => self.status(&StatusQuery::parse(words).operation),
            "path" => {
                let replies = self.for_users(&parse_path(&words)?)?;
                self.show(replies, "flow", &[("path", "path")], |found| vec![vec![found.path]])
            }
            "create" => {
                let create = CreateMailboxes { names: parse_names(&words)?, special_use: None, subscribe };
                Ok(as_doveadm(self.for_users(&create)?.exit))
            }
            "rename" => {
                Ok(as_doveadm(self.for_users(&RenameMailbox { subscribe, ..parse_rename(&words)? })?.exit))
            }
            "delete" => {
                let delete = DeleteMailboxes {
                    names: parse_names(&words)?,
                    recursive: self.option('r').is_some(),
                    require_empty: self.option('e').is_some(),
                    unsubscribe: subscribe,
                };
                Ok(self.for_users(&delete)?.exit)
            }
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

        self.print(format, &columns, &rows)?;
        Ok(replies.exit)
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
}

fn script_rows(list: ScriptList) -> Rows {
    let row = |script: ScriptEntry| vec![script.name, if script.active { "ACTIVE" } else { "" }.to_owned()];
    list.scripts.into_iter().map(row).collect()
}
