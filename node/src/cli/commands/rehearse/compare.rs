//! Names the differences between what the two servers show to one user.

use std::collections::BTreeSet;

use config::Config;
use model::count::counted;

use super::view::{AccountView, Folder};
use crate::frontend::protocols;

/// How many folders one line names.
const NAMES_MAX: usize = 5;

/// Dovecot keeps serving, so it is asked before Roost is, and again afterwards.
pub(super) struct Views<'a> {
    pub(super) before: &'a AccountView,
    pub(super) roost: &'a AccountView,
    pub(super) after: &'a AccountView,
    /// When Dovecot was first asked, in UNIX seconds.
    pub(super) began: i64,
}

impl Views<'_> {
    /// What differs from both of Dovecot's views.
    pub(super) fn differences(&self, config: &Config) -> Vec<String> {
        let Self { before, roost, after, .. } = *self;
        let mut lines = self.folder_differences(config);

        if let (Some(first), Some(then), Some(last)) =
            (&before.subscriptions, &roost.subscriptions, &after.subscriptions)
        {
            let is_virtual = |name: &&String| kind_of(config, name) == FolderKind::Virtual;
            let lost = first.intersection(last).filter(|name| !then.contains(*name) && !is_virtual(name));
            let gained = then.iter().filter(|name| !first.contains(*name) && !last.contains(*name));
            lines.extend(listed("subscriptions that would be lost", lost));
            lines.extend(listed(
                "subscriptions that only Roost would show",
                gained.filter(|name| kind_of(config, name) == FolderKind::Own),
            ));
        }

        if let Some((old, new)) = after.quota.zip(roost.quota).filter(|(old, new)| old != new) {
            lines.push(format!("the quota is {old}, and would be {new}"));
        }
        let script = after.active_script.as_ref().filter(|_| before.active_script == after.active_script);
        if let Some(script) = script.filter(|script| roost.active_script.as_ref() != Some(script)) {
            lines.push(format!("the Sieve script {script:?} would no longer be active"));
        }
        lines
    }

    fn folder_differences(&self, config: &Config) -> Vec<String> {
        let (Some(first), Some(then), Some(last)) =
            (&self.before.folders, &self.roost.folders, &self.after.folders)
        else {
            return Vec::new();
        };
        let is_own = |name: &&String| kind_of(config, name) == FolderKind::Own;
        let known: BTreeSet<_> =
            first.keys().chain(last.keys()).chain(&self.before.listed).chain(&self.after.listed).collect();

        let lasting = || first.keys().filter(is_own).filter(|name| last.contains_key(*name));
        // Dovecot lists virtual mailboxes, but gives no status for them. It also lists the levels above folders.
        let is_level = |name: &str| {
            let below =
                |other: &&String| other.strip_prefix(name).is_some_and(|rest| rest.starts_with(['/', '.']));
            known.iter().any(below)
        };
        let only_listed = self.before.listed.intersection(&self.after.listed).filter(is_own);
        let only_listed = only_listed.filter(|name| {
            !first.contains_key(*name) && !is_level(name) && !self.roost.listed.contains(*name)
        });
        let missing = lasting().chain(only_listed).filter(|name| !then.contains_key(*name));
        let added = then.keys().filter(is_own).filter(|name| !known.contains(name));

        let mut lines = Vec::from_iter(listed("folders that Roost would not show", missing));
        lines.extend(listed("folders that only Roost would show", added));
        // Dovecot has no status for the INBOX of a user without a store.
        if first.is_empty() && last.is_empty() && self.roost.has_mail() {
            lines.push("the account is empty, and would have mail".to_owned());
        }
        for name in lasting() {
            let folders = first.get(name).zip(last.get(name)).zip(then.get(name));
            lines.extend(folders.and_then(|((first, last), then)| {
                folder_difference(name, [*first, *then, *last], self.began)
            }));
        }
        lines
    }
}

fn folder_difference(name: &str, [first, then, last]: [Folder; 3], began: i64) -> Option<String> {
    // Roost has looked at some moment between the two others.
    let arrived =
        last.uid_next.saturating_sub(first.uid_next).max(last.messages.saturating_sub(first.messages));
    let possible = last.messages.saturating_sub(arrived)..=first.messages + arrived;
    if !possible.contains(&then.messages) {
        return Some(format!(
            "{name:?} has {}, and would have {}",
            counted(last.messages, "message"),
            then.messages
        ));
    }

    // No client knows the value of a folder that Dovecot opens first. It is often the time, and each overlay gets another GUID.
    let is_known = first.messages > 0
        && first.guid == last.guid
        && first.uid_validity == last.uid_validity
        && first.uid_validity < began.unsigned_abs();
    (is_known && then.uid_validity != first.uid_validity)
        .then(|| format!("{name:?} would get another UIDVALIDITY, so clients would download it again"))
}

#[derive(PartialEq, Eq)]
pub(super) enum FolderKind {
    Own,
    /// In another user's account, or in a public namespace.
    Shared,
    Virtual,
}

pub(super) fn kind_of(config: &Config, visible: &str) -> FolderKind {
    let Config { acl, mail, .. } = config;
    let name = visible.replace(protocols::names(config).separator, "/");
    let shared = acl.enabled.then_some(&acl.prefix);
    let mut prefixes = acl.namespace.iter().map(|namespace| &namespace.prefix).chain(shared);

    if prefixes.any(|prefix| name.split('/').next() == Some(prefix)) {
        FolderKind::Shared
    } else if mail.r#virtual.iter().any(|mailbox| mailbox.name == name) {
        FolderKind::Virtual
    } else {
        FolderKind::Own
    }
}

fn listed<'a>(what: &str, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<String> = names.map(|name| format!("{name:?}")).collect();
    let more = match names.len().saturating_sub(NAMES_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!names.is_empty()).then(|| format!("{what}: {}{more}", names[..names.len().min(NAMES_MAX)].join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_differs_only_if_no_moment_between_the_two_views_had_it() {
        let folder = |messages, uid_next| Folder { guid: None, uid_validity: 7, uid_next, messages };
        // Three messages arrive, and two are expunged.
        let differs =
            |count| folder_difference("INBOX", [folder(10, 11), folder(count, 0), folder(11, 14)], 100);
        assert_eq!([7, 8, 13, 14].map(|count| differs(count).is_some()), [true, false, false, true]);
    }
}
