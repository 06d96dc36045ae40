//! The lines of a passwd-file: `user:{SCHEME}hash:uid:gid:gecos:home:shell:extra fields`.
//!
//! The extra fields are the rest of the line, colons included (`userdb_quota_rule=*:storage=1G`). In the columns before them a colon
//! is written `\:`. A byte order mark, CRLF, CR, Latin-1 and spaces around a line or a column make no difference.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use model::user::UserName;

use crate::passdb::fields::{self, decode_text as text};
use crate::passdb::{AccountClaims, PassdbEntry, Secret};
use crate::scheme::Scheme;

const COLUMNS: usize = 8;

#[derive(Default)]
pub(super) struct ParsedPasswd {
    /// The entries in file order.
    pub(super) entries: Vec<PassdbEntry>,
    /// The line of each entry that has one.
    pub(super) lines: Vec<usize>,
    /// Users whose lines cannot be used.
    pub(super) broken: HashMap<UserName, LineWarning>,
    /// Account claims. If several users claim one account, the first wins.
    pub(super) holders: AccountClaims,
    pub(super) warnings: Vec<LineWarning>,
    /// The number of entries that cannot log in because of a mistake.
    pub(super) unusable: usize,
}

/// A warning about one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LineWarning {
    pub(super) line: usize,
    pub(super) reason: String,
}

impl LineWarning {
    pub(super) fn at(&self, path: &Path) -> String {
        format!("{}:{}: {}", path.display(), self.line, self.reason)
    }
}

/// Parses a whole file. If a user has two valid lines, the first is used.
pub(super) fn parse(bytes: &[u8], default_scheme: Scheme, realm: Option<&str>) -> ParsedPasswd {
    let mut parsed = ParsedPasswd::default();
    let mut names = HashSet::new();
    let mut unknown = HashSet::new();

    let newline = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    for (line, number) in bytes.split(|byte| *byte == newline).zip(1..) {
        // Concatenated files have byte order marks on later lines too.
        let line = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line).trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }

        let remark = |reason: String| LineWarning { line: number, reason };
        let columns = split(line);
        let name = text(&columns[0]);
        let user = match UserName::parse(name.split_whitespace().next().unwrap_or_default(), realm) {
            Ok(user) => user,
            Err(error) => {
                parsed.warnings.push(remark(format!("{error}; the line is skipped")));
                continue;
            }
        };
        if let Some(account) = claimed_account(line, realm).filter(|account| *account != user) {
            parsed.holders.entry(account).or_insert_with(|| user.clone());
        }

        let entry = entry(user.clone(), &columns, realm);
        if names.contains(&user) {
            parsed.warnings.push(remark(format!("user {user} has an earlier line; this one is skipped")));
            continue;
        }
        let mut entry = match entry {
            Ok(entry) => entry,
            Err(reason) => {
                let remark = remark(format!("{reason}; logins and mail for {user} are deferred"));
                parsed.warnings.push(remark.clone());
                parsed.broken.entry(user).or_insert(remark);
                continue;
            }
        };
        parsed.broken.remove(&user);
        names.insert(user);

        if let Err(reason) = set_password(&mut entry, &columns, default_scheme) {
            parsed.warnings.push(remark(format!("{reason}; {} gets mail but cannot log in", entry.user)));
            parsed.unusable += 1;
            entry.refusal = Some(reason);
        }
        for key in entry.extra.keys().filter(|key| !fields::is_known_field(key)) {
            if unknown.insert(key.clone()) {
                parsed
                    .warnings
                    .push(remark(format!("the field {key:?} is not known, and is ignored on every line")));
            }
        }
        parsed.entries.push(entry);
        parsed.lines.push(number);
    }

    let implied = |entry: &PassdbEntry| {
        let target = entry.alias_of.clone().filter(|target| !parsed.broken.contains_key(target))?;
        let PassdbEntry { home, mail, extra, .. } = entry.clone();
        names.insert(target.clone()).then(|| PassdbEntry {
            home,
            mail,
            extra,
            is_implied: true,
            ..PassdbEntry::new(target, Secret::Never)
        })
    };
    let implied: Vec<PassdbEntry> = parsed.entries.iter().filter_map(implied).collect();
    parsed.entries.extend(implied);
    parsed
}

/// Extracts `userdb_account` from anywhere in the line, even if the line is otherwise broken.
fn claimed_account(line: &[u8], realm: Option<&str>) -> Option<UserName> {
    const FIELD: &[u8] = b"userdb_account=";
    let at = line.windows(FIELD.len()).position(|window| window.eq_ignore_ascii_case(FIELD))?;
    let name = line[at + FIELD.len()..].split(u8::is_ascii_whitespace).next()?;
    UserName::parse(&text(name), realm).ok()
}

/// Builds an entry from all columns except the password.
fn entry(user: UserName, columns: &[Vec<u8>; COLUMNS], realm: Option<&str>) -> Result<PassdbEntry, String> {
    let [name, _, uid, gid, _, home, _, extra] = columns;
    if [name, uid, gid].iter().any(|column| text(column).trim().contains(char::is_whitespace)) {
        return Err("the name, uid or gid contains a space: separate the columns with colons".to_owned());
    }
    let home = std::str::from_utf8(home.trim_ascii()).map_err(|_| "the home is not UTF-8".to_owned())?;
    let mut entry = PassdbEntry::new(user, Secret::Never);
    entry.extra = fields::parse(extra);
    for (key, column) in [("uid", uid), ("gid", gid)] {
        if !column.trim_ascii().is_empty() {
            entry.extra.entry(key.to_owned()).or_insert_with(|| text(column).trim().to_owned());
        }
    }

    // Dovecot finds a name with capitals only if it keeps their case, and then has them in its paths too.
    let written = text(name).trim().to_owned();
    let is_renamed = ["user", "username", "domain"].iter().any(|key| entry.extra.contains_key(*key));
    if !is_renamed
        && written.bytes().any(|byte| byte.is_ascii_uppercase())
        && entry.user.as_str().starts_with(&written.to_ascii_lowercase())
    {
        entry.extra.insert("user".to_owned(), written.replace('%', "%%"));
    }
    fields::apply(&mut entry, home, realm)?;
    Ok(entry)
}

/// Sets the entry's password. An error describes a mistake in the line that prevents the user from logging
/// in.
fn set_password(
    entry: &mut PassdbEntry,
    columns: &[Vec<u8>; COLUMNS],
    default: Scheme,
) -> Result<(), String> {
    fields::check_restrictions(entry, columns[2..COLUMNS - 1].iter().map(|column| text(column)))?;
    entry.refusal = fields::refusal(entry);
    if entry.refusal.is_some() {
        return Ok(());
    }
    fields::set_password(entry, &text(&columns[1]), default).map_err(|error| error.to_string())
}

fn split(line: &[u8]) -> [Vec<u8>; COLUMNS] {
    let mut columns = <[Vec<u8>; COLUMNS]>::default();
    let mut at = 0;
    let mut bytes = line.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' if at < COLUMNS - 1 => at += 1,
            b'\\' if at < COLUMNS - 1 => columns[at].push(bytes.next_if_eq(&b':').unwrap_or(byte)),
            _ => columns[at].push(byte),
        }
    }
    columns
}
