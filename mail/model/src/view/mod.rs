//! Computes the mailbox list that clients see, as a pure function of the state (V4, V5).
//!
//! The computation visits all mailboxes, but only reads the entries of those without a live claim. Repeat it
//! whenever `Effects` lists a mailbox or the account.
//!
//! Invariants:
//! - Sites that have applied the same operations show the same names.
//! - Every name is unique and valid.
//! - A mailbox that holds messages is always reachable. If it cannot be shown under its parent (a cycle, or a
//!   name that is too deep, too long or invalid), it is shown at the top level.
//! - INBOX always exists, and is always the same mailbox.

#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, BTreeSet};

use crate::state::{AccountState, Mailbox};
use crate::{MailboxId, MailboxName, SpecialUse, UidValidity};
use tree::Tree;

/// A mailbox as LIST shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownMailbox {
    pub id: MailboxId,
    /// All levels, joined by `/`.
    pub name: MailboxName,
    /// False if the mailbox is deleted and is only listed because it has children: `\NonExistent` (RFC 9051
    /// §7.3.1, V4).
    pub selectable: bool,
    pub has_children: bool,
    pub subscribed: bool,
    pub special_use: Option<SpecialUse>,
    /// `None` if the mailbox is not selectable or has never been claimed.
    pub uid_validity: Option<UidValidity>,
}

/// The mailboxes of an account, sorted by name.
pub fn mailboxes(state: &AccountState) -> Vec<ShownMailbox> {
    let names = Tree::of(state).names();
    let parents: BTreeSet<_> = names.iter().flat_map(|named| ancestors(&named.name)).collect();
    let mut shown: BTreeMap<MailboxName, ShownMailbox> = BTreeMap::new();
    for named in names {
        let mailbox = if named.exists { state.mailbox(named.id) } else { None };
        let one = ShownMailbox {
            id: named.id,
            selectable: named.exists,
            has_children: parents.contains(&named.name),
            subscribed: state.is_subscribed(named.name.as_str()),
            special_use: mailbox.and_then(Mailbox::special_use),
            uid_validity: mailbox.and_then(Mailbox::uid_validity),
            name: named.name,
        };

        // An existing mailbox replaces a deleted one of the same name, and takes over its children. Of
        // several deleted ones, the first is shown.
        let known = shown.get(&one.name);
        if known.is_none_or(|known| one.selectable && !known.selectable) {
            shown.insert(one.name.clone(), one);
        }
    }

    shown.into_values().collect()
}

/// The subscribed names that match no visible mailbox. LSUB and LIST (SUBSCRIBED) return them too (RFC 9051
/// §6.3.9).
pub fn subscriptions_without_mailbox(state: &AccountState, shown: &[ShownMailbox]) -> Vec<MailboxName> {
    let names: BTreeSet<_> = shown.iter().map(|mailbox| &mailbox.name).collect();
    let subscribed: BTreeSet<_> =
        state.subscriptions().filter_map(|name| MailboxName::new(name).ok()).collect();
    subscribed.into_iter().filter(|name| !names.contains(name)).collect()
}

fn ancestors(name: &MailboxName) -> impl Iterator<Item = MailboxName> {
    std::iter::successors(name.parent(), MailboxName::parent)
}
