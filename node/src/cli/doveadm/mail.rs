//! The doveadm commands that work on accounts, which `-u` or `-A` selects.

use std::collections::BTreeSet;
use std::io::Write as _;

use serde_json::Value;

use super::DoveadmCall;
use super::print::{Column, render};
use crate::cli::commands::mailbox::ITEMS;
use crate::cli::exit::{Exit, Failure};
use crate::cli::query::ParsedQuery;

const QUOTA: [Column<'_>; 5] =
    [("root", "Quota name"), ("type", "Type"), ("value", "Value"), ("limit", "Limit"), ("percent", "%")];
const ACL: [Column<'_>; 3] = [("id", "ID"), ("global", "Global"), ("rights", "Rights")];
const MAILBOX: Column<'_> = ("mailbox", "mailbox");

type Rows = Vec<Vec<String>>;

impl DoveadmCall {
    pub(super) fn mail_command(&self) -> Result<Exit, Failure> {
        let mut command: Vec<&str> = self.command.split(' ').collect();
        command.extend(self.option('s').map(|_| "-s").or(self.option('a').map(|_| "--activate")));
        let mailboxes: Vec<String> =
            self.operands.iter().map(|name| self.names.resolve_script_name(name)).collect();
        let first_is_mailbox: Vec<String> =
            mailboxes.iter().take(1).chain(self.operands.iter().skip(1)).cloned().collect();
        let (exit, _) = match self.command.as_str() {
            "quota get" => return self.show(self.for_users(&command, &[])?, "table", &QUOTA, quota_rows),
            "mailbox list" => {
                return self.show(self.for_users(&command, &mailboxes)?, "flow", &[MAILBOX], |names| {
                    self.mailbox_rows(names)
                });
            }
            "mailbox status" => return self.status(self.for_users(&command, &mailboxes)?),
            "acl get" => {
                return self.show(self.for_each_user(&command, &mailboxes)?, "table", &ACL, acl_rows);
            }
            "sieve list" => {
                return self.show(
                    self.for_users(&command, &[])?,
                    "flow",
                    &[("script", "script"), ("active", "active")],
                    script_rows,
                );
            }
            "sieve get" => {
                let reply = self.for_each_user(&command, &self.operands)?;
                return self.show(reply, "pager", &[("sieve script", "sieve script")], |script| {
                    vec![vec![text(&script["text"])]]
                });
            }
            "mailbox create" | "mailbox rename" => {
                let (exit, _) = self.for_users(&command, &mailboxes)?;
                return Ok(if exit == Exit::CannotCreate { Exit::Data } else { exit });
            }
            "quota recalc" | "purge" | "mailbox delete" | "mailbox subscribe" | "mailbox unsubscribe" => {
                self.for_users(&command, &mailboxes)?
            }
            // Roost repairs its indexes by itself. What remains to do is to look for changed files.
            "force-resync" | "fts rescan" | "fts optimize" => self.for_users(&["quota", "recalc"], &[])?,
            "acl set" | "acl add" | "acl remove" | "acl delete" => {
                self.for_each_user(&command, &first_is_mailbox)?
            }
            "sieve activate" if self.operands.is_empty() => return Err(Failure::usage("name the script")),
            "sieve put" | "save" if self.is_many() => return Err(Failure::usage("name one user with -u")),
            "sieve put" | "sieve activate" | "sieve delete" => {
                self.for_each_user(&command, &self.operands)?
            }
            "sieve deactivate" => self.for_each_user(&["sieve", "activate"], &[])?,
            "save" => self.for_each_user(
                &["save", "-m", &self.names.resolve_script_name(self.option('m').unwrap_or("INBOX"))],
                &self.operands,
            )?,
            "expunge" => self.expunge()?,
            "import" => return self.import(),
            other => {
                return Err(Failure::usage(format!(
                    "doveadm {other} is not supported in this form; see `roost help doveadm`"
                )));
            }
        };
        Ok(exit)
    }

    pub(super) fn users(&self) -> Result<&str, Failure> {
        self.option('u')
            .or(self.option('A').map(|_| "*"))
            .ok_or_else(|| Failure::usage("specify -u USER or -A"))
    }

    pub(super) fn is_many(&self) -> bool {
        self.users().is_ok_and(|users| users.contains(['*', '?']))
    }

    pub(super) fn for_users(&self, command: &[&str], operands: &[String]) -> Result<(Exit, Value), Failure> {
        self.roost(&[command, &[&format!("--user={}", self.users()?)]].concat(), operands)
    }

    /// Like [`Self::for_users`], for a command that takes only one user.
    fn for_each_user(&self, command: &[&str], operands: &[String]) -> Result<(Exit, Value), Failure> {
        let run = |user: &str| self.roost(command, &[&[user.to_owned()], operands].concat());
        if !self.is_many() {
            return run(self.users()?);
        }
        let (mut exit, mut replies) = self.for_users(&["sieve", "list"], &[])?;
        for (user, reply) in replies.as_object_mut().into_iter().flatten() {
            let (own, value) = run(user)?;
            exit = if exit == Exit::Ok { own } else { exit };
            *reply = value;
        }
        Ok((exit, replies))
    }

    fn show(
        &self,
        (exit, reply): (Exit, Value),
        format: &str,
        columns: &[Column<'_>],
        rows_of: impl Fn(&Value) -> Rows,
    ) -> Result<Exit, Failure> {
        let rows_of = |reply: &Value| {
            if reply.is_null() || reply["error"].is_string() { Rows::new() } else { rows_of(reply) }
        };
        let (columns, rows) = match reply.as_object().filter(|_| self.is_many()) {
            Some(users) => {
                let rows = users.iter().flat_map(|(user, reply)| {
                    rows_of(reply).into_iter().map(|row| [vec![user.clone()], row].concat())
                });
                ([&[("username", "Username")], columns].concat(), rows.collect())
            }
            None => (columns.to_vec(), rows_of(&reply)),
        };
        std::io::stdout()
            .write_all(render(self.option('f').unwrap_or(format), &columns, &rows)?.as_bytes())?;
        Ok(exit)
    }

    /// A full listing also has the levels that only contain other mailboxes.
    fn mailbox_rows(&self, reply: &Value) -> Rows {
        let is_full = self.operands.is_empty() && self.option('s').is_none();
        let mut names = BTreeSet::new();
        for name in items(reply).filter_map(Value::as_str) {
            names
                .extend(name.match_indices('/').filter(|_| is_full).map(|(at, _)| &name[..at]).chain([name]));
        }
        names.into_iter().map(|name| vec![self.names.visible_name(name)]).collect()
    }

    fn status(&self, reply: (Exit, Value)) -> Result<Exit, Failure> {
        let is_wanted = |item: &&str| {
            self.operands
                .first()
                .is_some_and(|list| list.split(' ').any(|word| word == *item || word == "all"))
        };
        let columns: Vec<Column<'_>> = [MAILBOX]
            .into_iter()
            .chain(ITEMS.into_iter().filter(is_wanted).map(|item| (item, item)))
            .collect();
        let row = |(name, status): (&String, &Value)| {
            [self.names.visible_name(name)]
                .into_iter()
                .chain(columns[1..].iter().map(|(item, _)| text(&status[item])))
                .collect()
        };
        self.show(reply, "flow", &columns, |all| all.as_object().into_iter().flatten().map(row).collect())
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

    fn expunge(&self) -> Result<(Exit, Value), Failure> {
        let query = self.with_local_names(&self.operands);
        // Scripts rely on this check when one of their variables is empty.
        let parsed = ParsedQuery::parse(&query, 0)?;
        if !has_in_each_branch(&parsed, true) || !has_in_each_branch(&parsed, false) {
            return Err(Failure::usage(
                "each branch of the query needs MAILBOX and another key, such as ALL",
            ));
        }
        self.for_users(&["expunge"], &query)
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

fn quota_rows(reply: &Value) -> Rows {
    let row = |(kind, key, unit): (&str, &str, u64)| {
        let used = reply[key]["used"].as_u64().unwrap_or(0).div_ceil(unit);
        let limit = reply[key]["limit"].as_u64().map(|limit| limit / unit);
        let percent = limit.map_or(0, |limit| used * 100 / limit.max(1));
        vec![
            "User quota".to_owned(),
            kind.to_owned(),
            used.to_string(),
            limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string()),
            percent.to_string(),
        ]
    };
    [("STORAGE", "storage", 1024), ("MESSAGE", "messages", 1)].map(row).into()
}

fn acl_rows(reply: &Value) -> Rows {
    let row = |entry: &Value| {
        let sorted = |key| items(&entry[key]).map(text).collect::<BTreeSet<_>>().into_iter();
        let rights: Vec<String> =
            sorted("rights").chain(sorted("taken_away").map(|right| format!("-{right}"))).collect();
        vec![text(&entry["id"]), String::new(), rights.join(" ")]
    };
    items(reply).filter(|entry| entry["id"] != "owner").map(row).collect()
}

fn script_rows(reply: &Value) -> Rows {
    items(reply)
        .map(|script| {
            vec![text(&script["name"]), if script["active"] == true { "ACTIVE" } else { "" }.to_owned()]
        })
        .collect()
}

pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
