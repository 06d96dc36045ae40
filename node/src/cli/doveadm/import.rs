//! `doveadm import` adds the mail of a store that matches a query, through `roost dsync`.

use serde_json::Value;

use super::DoveadmCall;
use super::mail::{items, text};
use crate::cli::exit::{Exit, Failure, eprint_line};
use crate::cli::query::ParsedQuery;

impl DoveadmCall {
    pub(super) fn import(&self) -> Result<Exit, Failure> {
        let usage = || Failure::usage("write: import [-s] -u USER FORMAT:/PATH PARENT QUERY");
        let [location, parent, query @ ..] = &self.operands[..] else { return Err(usage()) };
        let path = location.split(':').nth(1).ok_or_else(usage)?;
        if !path.starts_with('/') && !path.starts_with("~/") {
            return Err(usage());
        }
        let inbox = location.split(':').find_map(|option| option.strip_prefix("INBOX="));
        if inbox.is_some_and(|inbox| !std::path::Path::new(inbox).starts_with(path)) {
            return Err(Failure::usage("omit INBOX=, and import that path with a second command"));
        }
        let query = self.with_local_names(query);
        ParsedQuery::parse(&query, 0)?;

        let mut options = vec![format!("--with={path}")];
        options.extend(query.iter().map(|word| format!("--import-query={word}")));
        let parent = self.names.resolve_script_name(parent);
        if !parent.is_empty() {
            options.push(format!("--import-into={}", parent.trim_end_matches('/')));
        }
        if self.option('s').is_some() {
            options.push("--import-subscribe".to_owned());
        }
        let command: Vec<&str> =
            ["dsync", "sync"].into_iter().chain(options.iter().map(String::as_str)).collect();
        let (exit, reply) = self.for_users(&command, &[])?;

        if self.is_many() {
            for (user, report) in reply.as_object().into_iter().flatten() {
                print_troubles(user, report);
            }
        } else {
            print_troubles(self.users()?, &reply);
        }
        Ok(exit)
    }
}

fn print_troubles(user: &str, report: &Value) {
    for mailbox in items(&report["mailboxes"]) {
        for trouble in items(&mailbox["troubles"]) {
            eprint_line(format_args!(
                "doveadm({user}): Error: {}: {}",
                text(&mailbox["name"]),
                text(trouble)
            ));
        }
    }
}
