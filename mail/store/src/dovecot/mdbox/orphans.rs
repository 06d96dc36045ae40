//! Recovers orphans: messages that no mailbox references although they were never expunged. They result from
//! a crash between writing the storage and the mailbox index, or from a lost index.
//!
//! As in Dovecot's own repair, each orphan returns without flags to the mailbox that it was first saved to.
//!
//! Invariants:
//! - No message gets a UID that, according to the map, another message may have had.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use model::count::counted;
use model::{MailboxName, Uid};

use super::IncompleteIndex;
use super::map::Map;
use super::storage::{Storage, StorageSlot};
use crate::dovecot::damage::DamageLog;
use crate::dovecot::dbox::{self, scan::DboxRecord};
use crate::dovecot::legacy::LegacyMailbox;

/// UIDs to skip when the number of assigned UIDs is unknown. Copies use up UIDs too, and leave no trace once
/// expunged.
const UIDS_UNKNOWN: u32 = 65_536;

/// GUID and decoded size, which identify duplicates of a message.
type Identity = (Arc<str>, u64);

/// A message that was added to a mailbox, as inferred from the storage.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    /// The map UID, or 0 if the message is not in the map.
    order: u32,
    slot: StorageSlot,
    /// True if the message has since left the mailbox.
    is_gone: bool,
    /// True if the message was copied to the mailbox, so its arrival order is unknown.
    is_copy: bool,
}

pub(super) fn recover(
    mailboxes: &mut Vec<LegacyMailbox>,
    map: &Map,
    storage: &Storage,
    lost: &HashMap<MailboxName, IncompleteIndex>,
    damage: &mut DamageLog,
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

        // The index is incomplete even if it looked complete: its log may be truncated between two records.
        mailbox.is_whole = false;
        mailbox.highest_modseq = mailbox.highest_modseq.saturating_add(1);
        for (uid, arrival) in (first..u32::MAX).zip(arrivals) {
            mailbox.uid_next = mailbox.uid_next.max(uid + 1);
            if !arrival.is_gone
                && let Some(uid) = Uid::new(uid)
            {
                let stored = storage.stored(arrival.slot);
                let mut message = dbox::message(uid, stored, storage.source(arrival.slot));
                message.modseq = mailbox.highest_modseq;
                mailbox.damaged.extend(dbox::truncated_message(&message, stored));
                mailbox.messages.push(message);
            }
        }

        damage.report("storage", format!("{} without a mailbox added to {name}", counted(count, "message")));
    }
}

/// Chooses the first UID for arrivals that are missing from a mailbox's index.
///
/// UIDs were assigned in arrival order. If every arrival is known, including expunged ones, each gets its
/// original UID. Otherwise they get UIDs that cannot have been used, so that a client does not confuse two
/// messages.
fn first_uid(lost: &IncompleteIndex, arrivals: &mut Vec<Arrival>, map: &Map, mailbox: &LegacyMailbox) -> u32 {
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

/// Groups orphans by destination mailbox, together with the other arrivals that its index is missing.
/// `is_bare` means that the store has no mailboxes.
fn find(
    map: &Map,
    storage: &Storage,
    lost: &HashMap<MailboxName, IncompleteIndex>,
    is_bare: bool,
) -> BTreeMap<MailboxName, Vec<Arrival>> {
    let mut found: BTreeMap<MailboxName, Vec<Arrival>> = BTreeMap::new();
    for (slot, file, uses) in storage.messages() {
        let stored = storage.stored(slot);
        let place = (file, stored.at);
        let is_stray = match map.references(place) {
            Some(references) => references > uses,
            // There is no reference count. A complete mailbox index would list the message if it were live.
            None => uses == 0 && (is_bare || lost.contains_key(&original_mailbox(stored))),
        };
        if !is_stray && lost.is_empty() {
            continue;
        }

        let order = map.order(place);
        let saved_to = original_mailbox(stored);
        let came_late = lost.get(&saved_to).is_some_and(|lost| order > lost.last_known);
        let name = match candidate_mailbox(&saved_to, lost) {
            _ if !is_stray && !came_late => continue,
            Some(name) => name,
            None if uses == 0 => saved_to.clone(),
            // The extra reference comes from a mailbox that lost its index, and it is unknown which one.
            None => continue,
        };

        let is_copy = lost.contains_key(&name) && !(came_late && name == saved_to);
        found.entry(name).or_default().push(Arrival { order, slot, is_gone: !is_stray, is_copy });
    }

    if !found.is_empty() {
        remove_duplicates(storage, &mut found);
    }
    found
}

/// Removes duplicates. A purge copies messages, and a crash can leave both copies. A duplicate of a
/// referenced message is not an orphan.
fn remove_duplicates(storage: &Storage, found: &mut BTreeMap<MailboxName, Vec<Arrival>>) {
    let identity = |slot: StorageSlot| -> Option<Identity> {
        let stored = storage.stored(slot);
        Some((stored.metadata.guid.clone()?, stored.metadata.plain_size.unwrap_or(stored.size)))
    };
    let used: HashSet<StorageSlot> =
        storage.messages().filter(|(_, _, uses)| *uses > 0).map(|(slot, ..)| slot).collect();
    let mut known: HashSet<Identity> = used.iter().filter_map(|slot| identity(*slot)).collect();
    for arrivals in found.values_mut() {
        arrivals.retain(|arrival| {
            let is_known = |identity| !known.insert(identity);
            arrival.is_gone || used.contains(&arrival.slot) || !identity(arrival.slot).is_some_and(is_known)
        });
    }
}

/// Picks the mailbox with an incomplete index that may have held a message: the one it was saved to, or else
/// the only such mailbox.
fn candidate_mailbox(
    saved_to: &MailboxName,
    lost: &HashMap<MailboxName, IncompleteIndex>,
) -> Option<MailboxName> {
    if lost.contains_key(saved_to) {
        Some(saved_to.clone())
    } else if lost.len() == 1 {
        lost.keys().next().cloned()
    } else {
        None
    }
}

/// Returns the mailbox that a message was first saved to, or INBOX if that is unknown.
fn original_mailbox(stored: &DboxRecord) -> MailboxName {
    stored.metadata.mailbox_name().unwrap_or_else(MailboxName::inbox)
}

fn mailbox_of<'a>(mailboxes: &'a mut Vec<LegacyMailbox>, name: &MailboxName) -> &'a mut LegacyMailbox {
    let at = match mailboxes.binary_search_by(|mailbox| mailbox.name.cmp(name)) {
        Ok(at) => at,
        Err(at) => {
            mailboxes.insert(at, LegacyMailbox::empty(name.clone()));
            at
        }
    };
    &mut mailboxes[at]
}
