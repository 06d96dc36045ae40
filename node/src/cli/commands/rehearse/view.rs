//! Reads what a user sees through a `doveadm`, which is either Dovecot's or Roost's.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;

use model::MailboxId;

const EXIT_USAGE: i32 = 64;

pub(super) type Row = BTreeMap<String, String>;

/// An account as its clients see it. Names are written with that server's separator. A part is `None` if the server does
/// not tell.
#[derive(Clone, Default)]
pub(super) struct AccountView {
    pub(super) folders: Option<BTreeMap<String, Folder>>,
    /// Also has the folders that are created when they are first opened, and the levels above folders.
    pub(super) listed: BTreeSet<String>,
    pub(super) subscriptions: Option<BTreeSet<String>>,
    pub(super) quota: Option<QuotaLimits>,
    pub(super) active_script: Option<String>,
    /// For each part that is missing, its name and the reason.
    pub(super) gaps: Vec<(&'static str, String)>,
}

#[derive(Clone, Copy)]
pub(super) struct Folder {
    pub(super) guid: Option<MailboxId>,
    pub(super) uid_validity: u64,
    pub(super) uid_next: u64,
    pub(super) messages: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct QuotaLimits {
    pub(super) kibibytes: Option<u64>,
    pub(super) messages: Option<u64>,
}

/// One user's rows, or why there are none.
pub(super) type Rows = Result<Vec<Row>, String>;
/// Runs a doveadm command with its operands, and returns the rows of each user.
pub(super) type Ask<'a, U> = &'a dyn Fn(&[&U], [&str; 2], &[&str]) -> std::io::Result<Vec<Rows>>;

pub(super) const STATUS: [&str; 2] = ["messages uidnext uidvalidity guid", "*"];

impl AccountView {
    /// Returns a view for each user.
    pub(super) fn read<U: ?Sized>(users: &[&U], ask: Ask<'_, U>) -> std::io::Result<Vec<Self>> {
        let mut views = vec![Self::default(); users.len()];
        for (view, status) in views.iter_mut().zip(ask(users, ["mailbox", "status"], &STATUS)?) {
            view.folders = view.part("folders", status).as_deref().map(folders);
        }

        let (mut opened, users): (Vec<&mut Self>, Vec<&U>) =
            views.iter_mut().zip(users).filter(|(view, _)| view.folders.is_some()).unzip();
        for (view, rows) in opened.iter_mut().zip(ask(&users, ["mailbox", "list"], &[])?) {
            view.listed = view.part("empty folders", rows).as_deref().map(names).unwrap_or_default();
        }
        for (view, rows) in opened.iter_mut().zip(ask(&users, ["mailbox", "list"], &["-s"])?) {
            view.subscriptions = view.part("subscriptions", rows).as_deref().map(names);
        }
        for (view, rows) in opened.iter_mut().zip(ask(&users, ["quota", "get"], &[])?) {
            view.quota = view.part("quota limits", rows).as_deref().map(quota_limits);
        }
        for (view, rows) in opened.iter_mut().zip(ask(&users, ["sieve", "list"], &[])?) {
            let scripts = view.part("Sieve scripts", rows).unwrap_or_default();
            view.active_script =
                scripts.iter().find(|row| cell(row, "active") == "ACTIVE").map(|row| cell(row, "script"));
        }
        Ok(views)
    }

    fn part(&mut self, name: &'static str, rows: Rows) -> Option<Vec<Row>> {
        rows.map_err(|why| self.gaps.push((name, why))).ok()
    }

    pub(super) fn has_mail(&self) -> bool {
        self.folders.iter().flatten().any(|(_, folder)| folder.messages > 0)
    }
}

pub(super) fn names(rows: &[Row]) -> BTreeSet<String> {
    rows.iter().map(|row| cell(row, "mailbox")).collect()
}

pub(super) fn folders(status: &[Row]) -> BTreeMap<String, Folder> {
    status.iter().map(|row| (cell(row, "mailbox"), folder(row))).collect()
}

fn folder(row: &Row) -> Folder {
    let number = |name| cell(row, name).parse().unwrap_or(0);
    Folder {
        guid: MailboxId::parse_hex(&cell(row, "guid")),
        uid_validity: number("uidvalidity"),
        uid_next: number("uidnext"),
        messages: number("messages"),
    }
}

/// The limits of the first quota root.
fn quota_limits(rows: &[Row]) -> QuotaLimits {
    let limit = |kind: &str| {
        let row = rows.iter().find(|row| cell(row, "type") == kind)?;
        cell(row, "limit").parse().ok().filter(|limit| *limit > 0)
    };
    QuotaLimits { kibibytes: limit("STORAGE"), messages: limit("MESSAGE") }
}

/// Dovecot also fails if one folder cannot be read, and prints the others.
pub(super) fn rows(output: &Output) -> Rows {
    let parsed = serde_json::from_slice::<Vec<Row>>(&output.stdout);
    match parsed {
        Ok(rows) if output.status.success() || !rows.is_empty() => Ok(rows),
        _ if lacks_command(output) => Err("doveadm does not load the plugin".to_owned()),
        _ if !output.status.success() => Err(reason(output)),
        _ if output.stdout.trim_ascii().is_empty() => Ok(Vec::new()),
        parsed => parsed.map_err(|error| format!("cannot read doveadm's output: {error}")),
    }
}

pub(super) fn lacks_command(output: &Output) -> bool {
    output.status.code() == Some(EXIT_USAGE) || reason(output).contains("Unknown command")
}

pub(super) fn cell(row: &Row, name: &str) -> String {
    row.get(name).cloned().unwrap_or_default()
}

pub(super) fn reason(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let mut lines = text.lines().filter(|line| !line.starts_with("doveconf: Warning"));
    lines.next().unwrap_or("no reason was given").trim_start_matches("roost: ").to_owned()
}

impl std::fmt::Display for QuotaLimits {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let limit =
            |limit: Option<u64>| limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
        write!(
            formatter,
            "{} KiB and {}",
            limit(self.kibibytes),
            model::count::counted(limit(self.messages), "message")
        )
    }
}
