//! Tracks messages that are in a mailbox but not yet visible, because their body has not arrived (V3) or they
//! have no usable UID (R-U2, R-U5). Also tracks visible messages whose body is missing.
//!
//! Invariants:
//! - A replicated message stays hidden while a message with a lower UID still waits for its body (R-U4).
//!   Showing it first would force every site to renumber the others. Bodies can therefore arrive and commit
//!   in any order without changing a UID.

use std::collections::BTreeSet;

use model::op::QualifiedUid;
use model::state::Effects;
use model::{AccountState, EntryId, MailboxId, Uid, UidValidity};

use crate::owner::state::pending_uid::PendingUids;

#[derive(Debug, Default)]
pub(crate) struct PendingMessages {
    /// Entries whose body is pending. Includes removed entries, which a peer site may have moved
    /// concurrently.
    pub(crate) without_body: BTreeSet<EntryId>,
    /// Entries whose body was here and is now missing. They stay visible ([`crate::owner::recovery::missing_bodies`]).
    pub(crate) lost: BTreeSet<EntryId>,
    /// Entries that wait for a UID.
    pub(crate) without_uid: PendingUids,
    /// Entries that need a new UID, until the owner takes the list. Their UID is below one that clients have
    /// seen, or another message has it, because a site that lost its state can assign a UID twice (I3). The
    /// message that arrived first stays visible.
    pub(crate) late: Vec<LateUid>,
    /// Messages that got another UID, until the owner takes the list.
    pub(crate) renumbered: Vec<Renumbering>,
    /// Entries that were removed here, alone or with their mailbox, and were revived by a concurrent move or
    /// rename at a peer site. Their bodies may be gone.
    pub(crate) returned: Vec<EntryId>,
    /// Entries that have a body and a UID, but wait for the bodies of messages with lower UIDs.
    pub(crate) early: BTreeSet<EntryId>,
    /// True if the record being applied makes the `early` entries visible without waiting any longer.
    pub(crate) overtakes: bool,
    /// True while a backup is merged. Messages then wait for lower UIDs even in a mailbox with a new UIDVALIDITY.
    pub(crate) orders_new_views: bool,
    /// Entries that had a body but were not visible when the account was opened.
    pub(crate) hidden: Vec<(EntryId, MailboxId)>,
    /// Cached UIDs of the entries whose body is pending. Cleared when one of them changes.
    numbers: Option<BTreeSet<(MailboxId, Uid)>>,
    /// Entries that the record being applied adds or supplies a body for.
    pub(crate) arriving: BTreeSet<EntryId>,
    /// True if every entry that the current record touches gets a new mod-sequence, even if it looks
    /// unchanged. Clients of peer sites may have seen it differently ([`crate::owner::replica::modseq_map`]), and replay cannot
    /// tell which entries were hidden until their body arrived.
    pub(crate) force_modseq: bool,
}

/// A message that arrived after messages with higher UIDs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateUid {
    pub(crate) entry: EntryId,
    pub(crate) mailbox: MailboxId,
    pub(crate) uid: Uid,
}

/// The replacement of a message's UID.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renumbering {
    pub(crate) entry: EntryId,
    pub(crate) mailbox: MailboxId,
    pub(crate) old: QualifiedUid,
    pub(crate) new: QualifiedUid,
}

impl PendingMessages {
    /// Whether the message's body is believed to be at this site.
    pub(crate) fn has_body(&self, entry: EntryId) -> bool {
        !self.without_body.contains(&entry) && !self.lost.contains(&entry)
    }

    /// Entries that are in a mailbox but wait for a UID or for earlier messages.
    pub(crate) fn withheld(&self) -> impl Iterator<Item = EntryId> {
        self.without_uid.iter().chain(&self.early).copied()
    }

    /// Whether no message in any mailbox waits for its body.
    pub(crate) fn is_complete(&self, state: &AccountState) -> bool {
        !self.without_body.iter().any(|entry| state.place_of(*entry).is_some())
    }

    /// The lowest UID in the mailbox whose body is pending.
    pub(crate) fn lowest_pending_uid(
        &self,
        state: &AccountState,
        mailbox: MailboxId,
        uid_validity: UidValidity,
    ) -> Option<Uid> {
        let placed = self.without_body.iter().filter_map(|entry| state.place_of(*entry));
        let numbers =
            placed.filter(|placement| placement.mailbox == mailbox).filter_map(|placement| placement.uid);
        numbers.filter(|(validity, _)| *validity == uid_validity).map(|(_, uid)| uid).min()
    }

    /// Invalidates the UID cache if the record affects it. Returns whether the entries in [`Self::early`]
    /// must be checked again.
    pub(crate) fn touch(&mut self, effects: &Effects) -> bool {
        if !effects.mailboxes.is_empty()
            || effects.entries.iter().any(|entry| self.without_body.contains(entry))
        {
            self.numbers = None;
        }
        self.numbers.is_none() || self.overtakes
    }

    /// Records that the entry's body has arrived.
    pub(crate) fn body_arrived(&mut self, entry: EntryId) {
        if self.without_body.remove(&entry) {
            self.numbers = None;
        }
    }

    /// Returns whether the message must wait for the body of one with a lower UID, and if so adds it to
    /// `early`. UIDs below `exposed_next` are ignored, because they will be reassigned anyway.
    pub(crate) fn must_wait(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        (mailbox, uid): (MailboxId, Uid),
        exposed_next: u32,
    ) -> bool {
        let first = Uid::new(exposed_next).unwrap_or(Uid::FIRST);
        if self.overtakes || self.without_body.is_empty() || first >= uid {
            return false;
        }

        let without_body = &self.without_body;
        let numbers = self.numbers.get_or_insert_with(|| {
            let placed = without_body.iter().filter_map(|entry| state.place_of(*entry));
            placed.filter_map(|placement| Some((placement.mailbox, placement.uid?.1))).collect()
        });

        let waits = numbers.range((mailbox, first)..(mailbox, uid)).next().is_some();
        if waits {
            self.early.insert(entry);
        }
        waits
    }

    /// Returns the mailbox and UID under which the entry is visible (V1 to V3, V7), and records what it
    /// lacks. `was_shown` is true if it was visible until now.
    pub(crate) fn classify(
        &mut self,
        state: &AccountState,
        entry: EntryId,
        was_shown: bool,
    ) -> Option<(MailboxId, Uid)> {
        let placement = match state.place_of(entry) {
            Some(_) if state.shown_duplicate(entry).is_some() => None,
            placement => placement,
        };
        let shown = placement.and_then(|placement| Some((placement.mailbox, placement.uid?.1)));

        let was_there = was_shown
            || self.without_uid.contains(entry)
            || self.without_body.contains(&entry)
            || self.early.contains(&entry)
            || self.arriving.contains(&entry);
        if !was_there && placement.is_some() {
            self.returned.push(entry);
        }

        match placement {
            Some(placement) if shown.is_none() => {
                let octets = state.entry(entry).map_or(0, |known| known.header().wire_size);
                self.without_uid.insert(entry, placement.mailbox, octets);
            }
            _ => self.without_uid.remove(entry),
        }
        if self.without_body.contains(&entry) { None } else { shown }
    }
}
