//! `doveadm user` and `doveadm who`.

use std::collections::{BTreeMap, BTreeSet};

use super::DoveadmCall;
use crate::admin::AdminError;
use crate::admin::doveadm::Column;
use crate::admin::login::LookUpUsers;
use crate::admin::sessions::{ListSessions, SessionEntry};
use crate::admin::users::is_pattern;
use crate::cli::exit::{Exit, print_line};

/// The key of `-f` after `user`, where it names a field instead of a format.
pub(super) const FIELD: char = 'F';

const FIELDS: [Column<'_>; 2] = [("field", "field"), ("value", "value")];
const WHO: [Column<'_>; 5] = [
    ("username", "username"),
    ("connections", "#"),
    ("service", "proto"),
    ("pids", "(pids)"),
    ("ips", "(ips)"),
];

impl DoveadmCall {
    pub(super) fn user(&self, pattern: &str) -> Result<Exit, AdminError> {
        let (exit, found) = self.ask(&LookUpUsers { pattern: pattern.to_owned() }, &[])?;
        for (user, fields) in found.into_iter().flat_map(|found| found.users) {
            if is_pattern(pattern) {
                print_line(user);
            } else if let Some(name) = self.option(FIELD) {
                fields.get(name).into_iter().for_each(print_line);
            } else {
                let rows: Vec<_> = fields.into_iter().map(|(name, value)| vec![name, value]).collect();
                self.print("tab", &FIELDS, &rows)?;
            }
        }
        Ok(exit)
    }

    /// Sessions have no processes, so their ids stand for the pids.
    pub(super) fn who(&self, pattern: Option<&String>) -> Result<Exit, AdminError> {
        let (exit, sessions) = self.ask(&ListSessions { pattern: pattern.cloned() }, &["--this-site"])?;
        let sessions = sessions.unwrap_or_default();

        let mut groups: BTreeMap<(&String, &String), Vec<&SessionEntry>> = BTreeMap::new();
        for session in &sessions {
            if let Some(user) = &session.user {
                groups.entry((user, &session.protocol)).or_default().push(session);
            }
        }

        let mut rows = Vec::new();
        for ((user, protocol), group) in groups {
            let list = |item: fn(&SessionEntry) -> &str| {
                let items: BTreeSet<&str> = group.iter().map(|session| item(session)).collect();
                format!("({})", Vec::from_iter(items).join(" "))
            };
            let [ids, addresses] = [list(|session| &session.session), list(|session| &session.remote)];
            rows.push(vec![user.clone(), group.len().to_string(), protocol.clone(), ids, addresses]);
        }
        self.print("table", &WHO, &rows)?;
        Ok(exit)
    }
}
