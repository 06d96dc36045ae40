//! Names the differences between what the two servers show to one user.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::preview::Preview;

/// How many folders one line names.
const NAMES_MAX: usize = 5;

/// An account as its clients see it. Names are written with that server's separator.
#[derive(Default)]
pub(super) struct AccountView {
    pub(super) home: Option<PathBuf>,
    pub(super) folders: BTreeMap<String, Folder>,
    /// Also has the folders that are created when they are first opened, and the levels above folders.
    pub(super) listed: BTreeSet<String>,
    pub(super) subscriptions: BTreeSet<String>,
    /// `None` if the server does not tell.
    pub(super) quota: Option<QuotaLimits>,
    pub(super) active_script: Option<String>,
    /// What else would go wrong.
    pub(super) faults: Vec<String>,
}

#[derive(Default)]
pub(super) struct Folder {
    /// `None` if the folder would get a new one.
    pub(super) uid_validity: Option<u32>,
    pub(super) messages: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct QuotaLimits {
    pub(super) kibibytes: Option<u64>,
    pub(super) messages: Option<u64>,
}

/// `began` is the time before Dovecot was asked, in UNIX seconds.
pub(super) fn differences(
    now: &AccountView,
    then: &AccountView,
    preview: &Preview,
    began: i64,
) -> Vec<String> {
    let is_own = |name: &&String| preview.is_own_folder(name);
    let mut lines: Vec<String> = now.faults.iter().chain(&then.faults).cloned().collect();

    let missing = now.folders.keys().filter(is_own).filter(|name| !then.folders.contains_key(*name));
    let added = then.folders.keys().filter(|name| !now.listed.contains(*name));
    if now.faults.is_empty() {
        lines.extend(listed("folders that Roost would not show", missing));
        lines.extend(listed("folders that only Roost would show", added));

        let lost = now.subscriptions.difference(&then.subscriptions).filter(is_own);
        let gained = then.subscriptions.difference(&now.subscriptions).filter(is_own);
        lines.extend(listed("subscriptions that would be lost", lost));
        lines.extend(listed("subscriptions that only Roost would show", gained));
    }

    for (name, folder) in &now.folders {
        lines.extend(then.folders.get(name).and_then(|other| folder_difference(name, folder, other, began)));
    }
    if let Some((old, new)) = now.quota.zip(then.quota).filter(|(old, new)| old != new) {
        lines.push(format!("the quota is {old}, and would be {new}"));
    }
    if let Some(script) = now.active_script.as_ref().filter(|_| now.active_script != then.active_script) {
        lines.push(format!("the Sieve script {script:?} would no longer be active"));
    }

    // Users cannot see their home, but it explains the rest.
    if let Some((old, new)) = now.home.as_ref().zip(then.home.as_ref())
        && old != new
        && !lines.is_empty()
    {
        lines.insert(0, format!("the home is {}, and would be {}", old.display(), new.display()));
    }
    lines
}

fn folder_difference(name: &str, now: &Folder, then: &Folder, began: i64) -> Option<String> {
    if now.messages != then.messages {
        return Some(format!("{name:?} has {} messages, and would have {}", now.messages, then.messages));
    }

    // Dovecot takes the time for a folder that it opens first. No client knows that value.
    let is_fresh =
        then.uid_validity.is_none() && now.uid_validity.is_some_and(|value| i64::from(value) >= began);
    (now.uid_validity != then.uid_validity && !is_fresh && now.messages > 0)
        .then(|| format!("{name:?} would get another UIDVALIDITY, so clients would download it again"))
}

fn listed<'a>(what: &str, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<String> = names.map(|name| format!("{name:?}")).collect();
    let more = match names.len().saturating_sub(NAMES_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!names.is_empty()).then(|| format!("{what}: {}{more}", names[..names.len().min(NAMES_MAX)].join(", ")))
}

impl std::fmt::Display for QuotaLimits {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let limit =
            |limit: Option<u64>| limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
        write!(formatter, "{} KiB and {} messages", limit(self.kibibytes), limit(self.messages))
    }
}
