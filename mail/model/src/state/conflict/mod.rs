//! Detects conflicts: concurrent changes at two sites, of which one does not survive as it was made. These
//! are the rows of the conflict table that a user can notice.
//!
//! Concurrency is inferred from stamps. An incoming operation was unknown here. If its issuer had seen a
//! local change, it would have a later stamp than that change (R-CK4). Where stamps do not decide, the
//! operation does: a deletion includes what it observed, and no site changes a message that it knows to be
//! removed.
//!
//! Invariants:
//! - Only one of the two sites detects a conflict, so the counts of all sites can be summed. It is the site
//!   whose change was later, the one that removed the message or script, or the one whose mailbox or script
//!   the other deleted.
//! - There is no conflict if each site sees the other's changes before it makes its next one.
//! - Detection costs no more than applying the operation.

mod settings;

use super::{AccountState, EntryPlacement, Mailbox, NameClaim, PartialState};
use crate::op::{EntryHeader, MailboxPath};
use crate::{EntryId, Flag, MailboxId, Op, Record, Stamp, SystemFlag, VersionVector};
pub use settings::SettingConflict;

/// A conflict and its outcome. `ours` refers to this site, which detected it, and `theirs` to the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Both sites received the same delivery. The peer's copy is shown, and this entry is hidden (V7).
    Delivered { entry: EntryId },
    /// One site set the flag and the other cleared it. The local change wins.
    Flag { entry: EntryId, flag: Flag, on: bool },
    /// This site removed a message whose flags the peer changed. The message stays removed.
    Removed { entry: EntryId, from: Option<MailboxId>, undeleted: bool },
    /// Both sites moved the message. The local move wins.
    Moved { entry: EntryId, ours: MailboxId, theirs: MailboxId },
    /// This site removed a message that the peer moved. It reappears in the peer's destination.
    Returned { entry: EntryId, theirs: MailboxId },
    /// Both sites created the mailbox. The two become one.
    Created { mailbox: MailboxId },
    /// Both sites renamed the mailbox. The local name wins.
    Renamed { mailbox: MailboxId, theirs: MailboxPath },
    /// Two mailboxes were given the same name. The peer's keeps it, and the local one gets a suffix (V5).
    SameName { ours: MailboxId, theirs: MailboxId },
    /// Two mailboxes were moved into each other. The peer's is shown at the top level (V5).
    Cycle { ours: MailboxId, theirs: MailboxId },
    /// The peer deleted a mailbox that this site renamed. It survives with all its messages (V2).
    Kept { mailbox: MailboxId },
    /// The peer deleted a mailbox into which this site put this message. The message and the mailbox both
    /// survive.
    Refilled { mailbox: MailboxId, entry: EntryId },
    /// One site subscribed and the other unsubscribed. The local change wins.
    Subscribed { name: String, on: bool },
    /// A conflict over an ACL, metadata or a Sieve script.
    Written(SettingConflict),
}

impl Conflict {
    /// Its row in the conflict table.
    pub fn row(&self) -> u8 {
        match self {
            Self::Delivered { .. } => 2,
            Self::Flag { flag: Flag::System(_), .. } => 6,
            Self::Flag { flag: Flag::Keyword(_), .. } => 8,
            Self::Removed { undeleted: false, .. } => 10,
            Self::Removed { undeleted: true, .. } => 11,
            Self::Moved { ours, theirs, .. } if ours != theirs => 12,
            Self::Moved { .. } => 13,
            Self::Returned { .. } => 14,
            Self::Created { .. } => 19,
            Self::Renamed { .. } => 21,
            Self::SameName { .. } => 22,
            Self::Cycle { .. } => 23,
            Self::Kept { .. } => 24,
            Self::Refilled { .. } => 26,
            Self::Subscribed { .. } => 31,
            Self::Written(written) => written.row(),
        }
    }
}

/// Detects conflicts in the operations of peer sites. The caller must pass the operations in order.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConflictFinder {
    /// The stamp of the last command that removed messages or claimed a mailbox. Flag changes and mailbox
    /// deletions with the same stamp belong to that command, and are not reported separately (R-CK3).
    command: Option<Stamp>,
}

impl ConflictFinder {
    /// Returns the conflicts that a peer's operation causes. Call it before applying the operation to
    /// `state`.
    pub fn find(&mut self, state: &AccountState, record: &Record) -> Vec<Conflict> {
        let theirs = PeerChange { state, stamp: record.stamp };
        let goes_on = self.command == Some(record.stamp);

        match &record.op {
            Op::Append(append) => {
                theirs.deliver(append.entry, &append.header, append.mailbox).into_iter().collect()
            }
            Op::Move { entry, to, .. } => theirs.move_to(*entry, *to).into_iter().collect(),
            Op::Flags { entries, set, clear } if !goes_on => theirs.set_flags(entries, set, clear),
            Op::MailboxDelete { mailbox, context, .. } if !goes_on => {
                theirs.delete(*mailbox, record, context)
            }
            Op::Subscribe { name, on } => theirs.subscribe(name, *on).into_iter().collect(),
            Op::Expunge { .. } => {
                self.command = Some(record.stamp);
                Vec::new()
            }
            Op::MailboxCreate(claim) | Op::MailboxRename(claim) => {
                self.command = Some(record.stamp);
                let moved = matches!(record.op, Op::MailboxRename(_));
                theirs.claim(claim.mailbox, &claim.path, moved).into_iter().collect()
            }
            Op::Flags { .. } | Op::MailboxDelete { .. } => Vec::new(),
            Op::Metadata { .. }
            | Op::SpecialUse { .. }
            | Op::Acl { .. }
            | Op::ScriptPut { .. }
            | Op::ScriptDelete { .. }
            | Op::ScriptActivate { .. } => {
                theirs.change_setting(record).map(Conflict::Written).into_iter().collect()
            }
            // A copy never conflicts. UIDs and homes are managed without user action, and no client protocol
            // undeletes a mailbox.
            Op::Copy { .. }
            | Op::AssignUid { .. }
            | Op::UidLate { .. }
            | Op::Horizon { .. }
            | Op::MailboxUndelete(_)
            | Op::Home { .. }
            | Op::Filled { .. } => Vec::new(),
        }
    }

    /// Returns the conflicts that merging a peer's state causes. Call it before the merge.
    ///
    /// A state does not show whether changes to flags, subscriptions or metadata, or removals, were
    /// concurrent. These are not reported, and neither are ACL and script conflicts.
    pub fn find_between(state: &AccountState, theirs: &PartialState) -> Vec<Conflict> {
        let mut found = Vec::new();
        let theirs = &theirs.state;
        for (id, other) in theirs.facts.entries.iter() {
            let placement =
                theirs.place(id, other.tags()).filter(|placement| !state.version().covers(placement.tag));
            let Some(EntryPlacement { mailbox, tag, stamp, .. }) = placement else { continue };
            let theirs = PeerChange { state, stamp };
            found.extend(if other.creation().1 == tag {
                theirs.deliver(id, other.header(), mailbox)
            } else {
                theirs.move_to(id, mailbox)
            });
        }

        for (id, other) in &theirs.facts.mailboxes {
            let is_new = other.observed_tags().iter().any(|tag| !state.version().covers(*tag));
            if is_new && let Some(NameClaim { moved, stamp, path }) = other.name() {
                found.extend(PeerChange { state, stamp: *stamp }.claim(*id, path, *moved));
            }
        }
        found
    }
}

/// The stamp of a peer's operation, and the local state before it is applied.
struct PeerChange<'a> {
    state: &'a AccountState,
    stamp: Stamp,
}

/// Messages.
impl PeerChange<'_> {
    /// Whether `ours` is a stamp of this site and is later than the peer's change.
    fn is_before(&self, ours: Stamp) -> bool {
        ours > self.stamp && self.is_ours(ours)
    }

    fn is_ours(&self, stamp: Stamp) -> bool {
        stamp.site() == self.state.clock().site()
    }

    fn deliver(&self, entry: EntryId, header: &EntryHeader, mailbox: MailboxId) -> Option<Conflict> {
        let facts = &self.state.facts;
        let is_twin = |id: &EntryId| {
            let Some(known) = facts.entries.get(*id) else { return false };
            if *id == entry {
                return false;
            }
            let placement = self.state.place(*id, known.tags());
            self.is_before(known.created())
                && known.header().is_same_delivery(header)
                && placement.is_some_and(|placement| placement.mailbox == mailbox)
        };

        let twin = self.state.index.keyed(header.delivery?).find(is_twin)?;
        Some(Conflict::Delivered { entry: twin })
    }

    fn move_to(&self, id: EntryId, to: MailboxId) -> Option<Conflict> {
        let known = self.state.facts.entries.get(id)?;
        if known.tags().is_empty() {
            return Some(Conflict::Returned { entry: id, theirs: to });
        }
        let placement =
            self.state.place(id, known.tags()).filter(|placement| self.is_before(placement.stamp))?;
        Some(Conflict::Moved { entry: id, ours: placement.mailbox, theirs: to })
    }

    fn set_flags(&self, entries: &[EntryId], set: &[Flag], clear: &[Flag]) -> Vec<Conflict> {
        const DELETED: Flag = Flag::System(SystemFlag::Deleted);
        let facts = &self.state.facts;
        let written = set.iter().map(|flag| (flag, true)).chain(clear.iter().map(|flag| (flag, false)));
        let written: Vec<_> =
            written.filter_map(|(flag, on)| Some((facts.keywords.find(flag)?, flag, on))).collect();
        // A peer that only set `\Deleted` also wanted the message gone, so that is no conflict (row 4).
        let is_wanted = clear.contains(&DELETED) || set.iter().chain(clear).any(|flag| *flag != DELETED);

        let mut found = Vec::new();
        for id in entries {
            let Some(known) = facts.entries.get(*id) else { continue };
            if known.tags().is_empty() {
                let from = facts.removed.get(&known.creation().1).map(|removed| removed.mailbox);
                let undeleted = clear.contains(&DELETED);
                if is_wanted {
                    found.push(Conflict::Removed { entry: *id, from, undeleted });
                }
                continue;
            }

            for register in known.flags().iter().filter(|register| self.is_before(register.stamp)) {
                let differs = |(id, _, on): &&(_, &Flag, bool)| *id == register.id && *on != register.on;
                if let Some((_, flag, on)) = written.iter().find(differs) {
                    found.push(Conflict::Flag { entry: *id, flag: (*flag).clone(), on: !on });
                }
            }
        }
        found
    }
}

/// Mailboxes and their names.
impl PeerChange<'_> {
    fn claim(&self, mailbox: MailboxId, path: &MailboxPath, moved: bool) -> Option<Conflict> {
        let known = self.state.mailbox(mailbox);
        // Mailboxes that the configuration creates at every site have stamp 0 (row 20).
        if self.stamp == Stamp::ZERO {
            return None;
        }

        let name = known.and_then(Mailbox::name);
        let later = name.filter(|name| self.is_before(name.stamp) && known.is_some_and(Mailbox::is_live));
        if let Some(later) = later.filter(|later| later.moved == moved) {
            return match moved {
                false => Some(Conflict::Created { mailbox }),
                true if later.path == *path => None,
                true => Some(Conflict::Renamed { mailbox, theirs: path.clone() }),
            };
        }

        let theirs = NameClaim { moved, stamp: self.stamp, path: path.clone() };
        if name.is_some_and(|name| *name > theirs) {
            return None;
        }
        self.same_name(mailbox, path).or_else(|| self.cycle(mailbox, path))
    }

    fn same_name(&self, theirs: MailboxId, path: &MailboxPath) -> Option<Conflict> {
        let has_it = |(id, known): &(MailboxId, &Mailbox)| {
            let name = known.name().filter(|name| name.path == *path && self.is_before(name.stamp));
            *id != theirs && known.is_live() && name.is_some()
        };
        let (ours, _) = self.state.mailboxes().find(has_it)?;
        Some(Conflict::SameName { ours, theirs })
    }

    /// Detects that the mailbox would become its own ancestor because of a later local claim on one of its
    /// ancestors.
    fn cycle(&self, theirs: MailboxId, path: &MailboxPath) -> Option<Conflict> {
        let mut above = path.parent?;
        let mut ours = None;
        // Bound the walk, because there may already be a cycle that does not include this mailbox.
        for _ in 0..self.state.facts.mailboxes.len() {
            if above == theirs {
                return ours.map(|ours| Conflict::Cycle { ours, theirs });
            }
            let name = self.state.mailbox(above)?.name()?;
            ours = ours.or(self.is_before(name.stamp).then_some(above));
            above = name.path.parent?;
        }
        None
    }

    fn delete(&self, mailbox: MailboxId, record: &Record, context: &VersionVector) -> Vec<Conflict> {
        let Some(known) = self.state.mailbox(mailbox) else { return Vec::new() };
        if known.is_void(record.dot, context) {
            let is_ours = known.name().is_some_and(|name| self.is_ours(name.stamp));
            return if is_ours { vec![Conflict::Kept { mailbox }] } else { Vec::new() };
        }

        let is_new = |entry: &EntryId| {
            let placement = self.state.place_of(*entry).filter(|placement| placement.mailbox == mailbox);
            placement.is_some_and(|placement| !context.covers(placement.tag) && self.is_ours(placement.stamp))
        };
        let new = self.state.index.tagged(mailbox).filter(is_new);
        new.map(|entry| Conflict::Refilled { mailbox, entry }).collect()
    }

    fn subscribe(&self, name: &str, on: bool) -> Option<Conflict> {
        let ours = self.state.facts.subscriptions.get(name)?;
        let differs = *ours.get() != on && self.is_before(ours.stamp()) && self.stamp != Stamp::ZERO;
        differs.then(|| Conflict::Subscribed { name: name.to_owned(), on: !on })
    }
}
