//! Computes the changes that a site's users would see after a merge with a peer site.
//!
//! This is the plan for a sync between Roost sites. Such a sync merges the changes of both sites instead of
//! copying one to the other.

use std::collections::BTreeMap;

use model::state::Mailbox;
use model::view::{ShownMailbox, mailboxes};
use model::{AccountState, EntryId, MailboxId};

use crate::report::{MailboxDisposition, MailboxReport, Report};

/// Prefix of Roost's internal metadata, which clients cannot see.
const INTERNAL_PREFIX: &str = "/private/vendor/roost";

/// Reports the visible changes from `before` to `after`, which is `before` merged with the peer's state
/// `other`.
pub fn difference(before: &AccountState, other: &AccountState, after: &AccountState) -> Report {
    let old = VisibleAccount::of(before);
    let new = VisibleAccount::of(after);
    let mailbox = |id, name: &str| mailbox((before, &old), (after, &new), other, id, name);

    let mut report = Report::default();
    for (id, name) in &new.names {
        let state = match old.names.get(id) {
            None => MailboxDisposition::New,
            Some(old) if old != name => MailboxDisposition::RenamedFrom(old.clone()),
            Some(_) => MailboxDisposition::Known,
        };
        report.add(MailboxReport { state, ..mailbox(*id, name) });
    }
    for (id, name) in old.names.iter().filter(|(id, _)| !new.names.contains_key(id)) {
        report.add(MailboxReport { state: MailboxDisposition::Deleted, ..mailbox(*id, name) });
    }
    report.mailboxes.sort_by(|a, b| a.name.cmp(&b.name));

    let only_in = |one: &AccountState, other: &AccountState| {
        one.subscriptions().filter(|name| !other.is_subscribed(name)).map(str::to_owned).collect()
    };
    report.subscribed = only_in(after, before);
    report.unsubscribed = only_in(before, after);
    report.settings = changed_settings(before, after, &new);
    report
}

/// An account as clients see it.
struct VisibleAccount {
    names: BTreeMap<MailboxId, String>,
    /// The mailbox of each message.
    mailbox_of: BTreeMap<EntryId, MailboxId>,
}

impl VisibleAccount {
    fn of(state: &AccountState) -> Self {
        let shown: Vec<ShownMailbox> = mailboxes(state);
        let names: BTreeMap<_, _> = shown
            .into_iter()
            .filter(|mailbox| mailbox.selectable)
            .map(|mailbox| (mailbox.id, mailbox.name.as_str().to_owned()))
            .collect();
        let mailbox_of = names.keys().flat_map(|id| state.entries_in(*id).map(|(entry, ..)| (entry, *id)));
        let mailbox_of = mailbox_of.collect();
        Self { names, mailbox_of }
    }
}

type Side<'a> = (&'a AccountState, &'a VisibleAccount);

fn mailbox(
    (before, old): Side<'_>,
    (after, new): Side<'_>,
    other: &AccountState,
    id: MailboxId,
    name: &str,
) -> MailboxReport {
    let mut report = MailboxReport { name: name.to_owned(), same_uids: true, ..MailboxReport::default() };
    if old.names.contains_key(&id) {
        let removed = before.entries_in(id).filter(|(entry, ..)| !new.mailbox_of.contains_key(entry)).count();
        report.removals = u32::try_from(removed).unwrap_or(u32::MAX);
    }
    if !new.names.contains_key(&id) {
        return report;
    }

    let uid = |state: &AccountState, entry| state.place_of(entry).filter(|place| place.mailbox == id)?.uid;
    for (entry, place) in after.entries_in(id) {
        match old.mailbox_of.get(&entry) {
            None => {
                report.messages += 1;
                report.bytes = report
                    .bytes
                    .saturating_add(after.entry(entry).map_or(0, |known| known.header().wire_size));
                report.same_uids &= uid(other, entry).is_none_or(|uid| place.uid == Some(uid));
            }
            Some(place) if *place != id => report.moved += 1,
            Some(_) => {
                let had = uid(before, entry);
                report.renumbered += u32::from(had.is_some() && had != place.uid);
            }
        }

        let flags = |state: &AccountState| (state.system_flags(entry), state.keywords(entry));
        report.flags += u32::from(old.mailbox_of.contains_key(&entry) && flags(before) != flags(after));
    }
    report
}

/// Describes the changes to Sieve scripts, metadata, ACLs and special-use attributes.
fn changed_settings(before: &AccountState, after: &AccountState, new: &VisibleAccount) -> Vec<String> {
    let mut changed = Vec::new();
    let scripts = |state: &AccountState| -> BTreeMap<_, _> {
        state.scripts().into_iter().map(|script| (script.name, (script.text, script.active))).collect()
    };
    changed.extend(differing_keys(&scripts(before), &scripts(after)).map(|name| format!("script {name}")));

    let old = visible_metadata(before.metadata());
    let now = visible_metadata(after.metadata());
    changed.extend(differing_keys(&old, &now).map(|key| format!("metadata {key}")));

    for (id, name) in &new.names {
        let (Some(before), Some(after)) = (before.mailbox(*id), after.mailbox(*id)) else { continue };
        let acl = |mailbox: &Mailbox| {
            mailbox.acl().map(|(who, rights)| (who.to_owned(), rights)).collect::<Vec<_>>()
        };
        if acl(before) != acl(after) {
            changed.push(format!("access list of {name}"));
        }
        if before.special_use() != after.special_use() {
            changed.push(format!("special use of {name}"));
        }

        let old = visible_metadata(before.metadata());
        let now = visible_metadata(after.metadata());
        changed.extend(differing_keys(&old, &now).map(|key| format!("metadata {key} of {name}")));
    }
    changed
}

/// Filters out Roost's internal metadata.
fn visible_metadata<'a>(all: impl Iterator<Item = (&'a str, &'a [u8])>) -> BTreeMap<String, Vec<u8>> {
    let own = |(key, _): &(&str, &[u8])| !key.starts_with(INTERNAL_PREFIX);
    all.filter(own).map(|(key, value)| (key.to_owned(), value.to_vec())).collect()
}

/// Keys that are in only one map or whose values differ.
fn differing_keys<'a, Value: PartialEq>(
    one: &'a BTreeMap<String, Value>,
    other: &'a BTreeMap<String, Value>,
) -> impl Iterator<Item = &'a String> {
    let new = other.keys().filter(|key| !one.contains_key(*key));
    one.iter().filter(|(key, value)| other.get(*key) != Some(value)).map(|(key, _)| key).chain(new)
}
