//! Messages that no mailbox has, though they were never expunged: a crash came between storage and mailbox, or the
//! mailbox has lost its index.
//!
//! Each goes to the mailbox that it was saved to first, without flags, as Dovecot's own repair would have it.
//!
//! Invariants
//! - No message gets a UID that another can have had, as far as the map tells.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use model::{MailboxName, Uid};

use super::Lost;
use super::map::Map;
use super::storage::{Spot, Storage};
use crate::dovecot::damage::Damage;
use crate::dovecot::dbox::{self, scan::Stored};
use crate::dovecot::former::FormerMailbox;

/// Left out where nothing tells how many UIDs were given: copies take them, too, and leave no trace when they are expunged.
const UIDS_UNKNOWN: u32 = 65_536;

/// What tells that two messages are one: GUID and plain size.
type Identity = (Arc<str>, u64);

/// A message that came into a mailbox, as far as the storage tells.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    /// Its number in the map. 0: the map does not know it.
    order: u32,
    spot: Spot,
    /// Whether it is gone from there again.
    is_gone: bool,
    /// Whether it was copied there: nothing says when.
    is_copy: bool,
}

pub(super) fn take_in(
    mailboxes: &mut Vec<FormerMailbox>,
    map: &Map,
    storage: &Storage,
    lost: &HashMap<MailboxName, Lost>,
    damage: &mut Damage,
) {
    for (name, mut arrivals) in find(map, storage, lost, mailboxes.is_empty()) {
        arrivals.sort();
        let count = arrivals.iter().filter(|arrival| !arrival.is_gone).count();
        if count == 0 {
            continue;
        }
        let mailbox = mailbox_of(mailboxes, &name);
        let first = match lost.get(&name) {
            Some(lost) => first_uid(lost, &mut arrivals, map, mailbox),
            None => mailbox.uid_next,
        };
        // Also if it looks so: its log can be cut between two changes.
        mailbox.is_whole = false;
        mailbox.highest_modseq = mailbox.highest_modseq.saturating_add(1);
        for (uid, arrival) in (first..u32::MAX).zip(arrivals) {
            mailbox.uid_next = mailbox.uid_next.max(uid + 1);
            if let Some(uid) = Uid::new(uid).filter(|_| !arrival.is_gone) {
                let stored = storage.stored(arrival.spot);
                let mut message = dbox::message(uid, stored, storage.source(arrival.spot));
                message.modseq = mailbox.highest_modseq;
                mailbox.spoilt.extend(dbox::cut(&message, stored));
                mailbox.messages.push(message);
            }
        }
        damage.tell("storage", format!("put into {name}, since no mailbox had them: {count} messages"));
    }
}

/// The UID of the first arrival in a mailbox that has lost what its index said of them.
///
/// UIDs were given in the order of arrival. If all that arrived is known, expunged messages included, each gets back the UID
/// that it had. Else they get UIDs that no message can have had: a client would take one for the other.
fn first_uid(lost: &Lost, arrivals: &mut Vec<Arrival>, map: &Map, mailbox: &FormerMailbox) -> u32 {
    let uid_next = mailbox.uid_next;
    let (saved, are_there) = map.saved_since(lost.last_known);
    let is_known = |arrival: &Arrival| !arrival.is_copy && arrival.order > lost.last_known;
    let after = u32::try_from(arrivals.len()).ok().and_then(|count| lost.unknown_from.checked_add(count));
    if are_there && arrivals.iter().all(is_known) && after.is_some_and(|after| uid_next <= after) {
        return lost.unknown_from;
    }
    arrivals.retain(|arrival| !arrival.is_gone);
    let least = uid_next.max(lost.unknown_from.saturating_add(saved));
    let is_sure = mailbox.is_vouched_for || mailbox.uid_validity.is_none();
    least.checked_add(UIDS_UNKNOWN).filter(|first| !is_sure && *first < u32::MAX / 2).unwrap_or(least)
}

/// Strays by the mailbox that they go to, and what else came there since its index was lost. `is_bare`: the store has messages alone.
fn find(
    map: &Map,
    storage: &Storage,
    lost: &HashMap<MailboxName, Lost>,
    is_bare: bool,
) -> BTreeMap<MailboxName, Vec<Arrival>> {
    let mut found: BTreeMap<MailboxName, Vec<Arrival>> = BTreeMap::new();
    for (spot, file, uses) in storage.messages() {
        let stored = storage.stored(spot);
        let place = (file, stored.at);
        let is_stray = match map.references(place) {
            Some(references) => references > uses,
            // Nobody counts any more. An index that is whole would name it.
            None => uses == 0 && (is_bare || lost.contains_key(&home(stored))),
        };
        if !is_stray && lost.is_empty() {
            continue;
        }
        let (order, saved_to) = (map.order(place), home(stored));
        let came_late = lost.get(&saved_to).is_some_and(|lost| order > lost.last_known);
        let name = match lost_home(&saved_to, lost) {
            _ if !is_stray && !came_late => continue,
            Some(name) => name,
            None if uses == 0 => saved_to.clone(),
            // Whoever has one more of what others have, has lost its index.
            None => continue,
        };
        let is_copy = lost.contains_key(&name) && !(came_late && name == saved_to);
        found.entry(name).or_default().push(Arrival { order, spot, is_gone: !is_stray, is_copy });
    }
    if !found.is_empty() {
        leave_out_twins(storage, &mut found);
    }
    found
}

/// Purging copies messages, and a crash leaves both. What some mailbox has is no stray.
fn leave_out_twins(storage: &Storage, found: &mut BTreeMap<MailboxName, Vec<Arrival>>) {
    let identity = |spot: Spot| -> Option<Identity> {
        let stored = storage.stored(spot);
        Some((stored.metadata.guid.clone()?, stored.metadata.plain_size.unwrap_or(stored.size)))
    };
    let used: HashSet<Spot> =
        storage.messages().filter(|(_, _, uses)| *uses > 0).map(|(spot, ..)| spot).collect();
    let mut known: HashSet<Identity> = used.iter().filter_map(|spot| identity(*spot)).collect();
    for arrivals in found.values_mut() {
        arrivals.retain(|arrival| {
            let is_known = |identity| !known.insert(identity);
            arrival.is_gone || used.contains(&arrival.spot) || !identity(arrival.spot).is_some_and(is_known)
        });
    }
}

/// The mailbox without an index that a message can have been in: the one that it was saved to, else the only one there is.
fn lost_home(saved_to: &MailboxName, lost: &HashMap<MailboxName, Lost>) -> Option<MailboxName> {
    let only = || lost.keys().next().filter(|_| lost.len() == 1).cloned();
    if lost.contains_key(saved_to) { Some(saved_to.clone()) } else { only() }
}

/// The mailbox that a message was saved to first; INBOX if nobody can tell.
fn home(stored: &Stored) -> MailboxName {
    stored.metadata.mailbox_name().unwrap_or_else(MailboxName::inbox)
}

fn mailbox_of<'a>(mailboxes: &'a mut Vec<FormerMailbox>, name: &MailboxName) -> &'a mut FormerMailbox {
    let at = match mailboxes.binary_search_by(|mailbox| mailbox.name.cmp(name)) {
        Ok(at) => at,
        Err(at) => {
            mailboxes.insert(at, FormerMailbox::empty(name.clone()));
            at
        }
    };
    &mut mailboxes[at]
}
