//! Where two sites changed one thing, neither knowing of the other's change, and one of the changes is not what is left: the
//! rows of the conflict table (`replication.md` §7) that a user can notice.
//!
//! That two changes did not know of each other is told by their stamps: what comes in now was not known here, and whoever had
//! known a change of ours would have stamped his later (R-CK4). Where stamps do not tell, the operation does: a deletion
//! carries what it had seen, and nobody changes a message that he has seen removed.
//!
//! Invariants
//! - Of two sites one notices a conflict: the one whose change was later, the one that removed the message or script, or the one whose
//!   mailbox or script the other deleted. So the numbers of all sites add up.
//! - Where every change has been seen by the other site before that makes its next one, there is no conflict.
//! - Looking costs no more than applying the operation does.

mod written;

use super::{AccountState, Mailbox, NameClaim, Parts, Place};
use crate::op::{Header, Path};
use crate::{EntryId, Flag, MailboxId, Op, Record, Stamp, SystemFlag, VersionVector};
pub use written::Written;

/// What is left of two changes. "Ours" are those of the site that noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// One message delivered at both: theirs is shown, and this one is not (V7).
    Delivered { entry: EntryId },
    /// Set by one and cleared by the other: it is as we left it.
    Flag { entry: EntryId, flag: Flag, on: bool },
    /// We removed a message whose flags they changed: it is gone.
    Removed { entry: EntryId, from: Option<MailboxId>, undeleted: bool },
    /// Moved by both: it is where we put it.
    Moved { entry: EntryId, ours: MailboxId, theirs: MailboxId },
    /// We removed a message that they moved: it is where they put it.
    Returned { entry: EntryId, theirs: MailboxId },
    /// Made by both: it is one mailbox.
    Created { mailbox: MailboxId },
    /// Renamed by both: it has the name that we gave it.
    Renamed { mailbox: MailboxId, theirs: Path },
    /// Two mailboxes were given one name: theirs has it, and ours one that tells (V5).
    SameName { ours: MailboxId, theirs: MailboxId },
    /// Two mailboxes were put into each other: theirs is at the top (V5).
    Cycle { ours: MailboxId, theirs: MailboxId },
    /// They deleted a mailbox that we renamed: it is there with all of its messages (V2).
    Kept { mailbox: MailboxId },
    /// They deleted a mailbox into which we put this message: it is there, and so is the mailbox.
    Refilled { mailbox: MailboxId, entry: EntryId },
    /// Subscribed to by one only: it is as we left it.
    Subscribed { name: String, on: bool },
    /// It is about what users write beside their mail.
    Written(Written),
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

/// Notices conflicts among the operations of other sites, which it is shown in their order.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConflictFinder {
    /// Stamp of the last command that removed messages or claimed a mailbox. Whatever else that does to them is no change of
    /// its own (R-CK3).
    command: Option<Stamp>,
}

impl ConflictFinder {
    /// What an operation of another site meets in a state to which it is about to be applied.
    pub fn find(&mut self, state: &AccountState, record: &Record) -> Vec<Conflict> {
        let theirs = Theirs { state, stamp: record.stamp };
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
            | Op::ScriptActivate { .. } => theirs.write(record).map(Conflict::Written).into_iter().collect(),
            // A copy meets nothing, numbers and homes are given and taken without anybody's doing, and no protocol takes a deleted
            // mailbox back.
            Op::Copy { .. }
            | Op::AssignUid { .. }
            | Op::UidLate { .. }
            | Op::Horizon { .. }
            | Op::MailboxUndelete(_)
            | Op::Home { .. }
            | Op::Filled { .. } => Vec::new(),
        }
    }

    /// The same of another site's state, which is about to be merged. Of flags, subscriptions, metadata and removals it does not say
    /// whether one site knew what the other had done: they are left out, and so is all else that users write beside their mail.
    pub fn find_between(state: &AccountState, theirs: &Parts) -> Vec<Conflict> {
        let (mut found, theirs) = (Vec::new(), &theirs.state);
        for (id, other) in theirs.facts.entries.iter() {
            let place = theirs.place(id, other.tags()).filter(|place| !state.version().covers(place.tag));
            let Some(Place { mailbox, tag, stamp, .. }) = place else { continue };
            let theirs = Theirs { state, stamp };
            found.extend(if other.creation().1 == tag {
                theirs.deliver(id, other.header(), mailbox)
            } else {
                theirs.move_to(id, mailbox)
            });
        }
        for (id, other) in &theirs.facts.mailboxes {
            let is_new = other.observed_tags().iter().any(|tag| !state.version().covers(*tag));
            if let Some(NameClaim { moved, stamp, path }) = other.name().filter(|_| is_new) {
                found.extend(Theirs { state, stamp: *stamp }.claim(*id, path, *moved));
            }
        }
        found
    }
}

/// An operation that came in, and what was here before it.
struct Theirs<'a> {
    state: &'a AccountState,
    stamp: Stamp,
}

/// Messages.
impl Theirs<'_> {
    /// Whether it is a change of ours, and later.
    fn is_before(&self, ours: Stamp) -> bool {
        ours > self.stamp && self.is_ours(ours)
    }

    fn is_ours(&self, stamp: Stamp) -> bool {
        stamp.site() == self.state.clock().site()
    }

    fn deliver(&self, entry: EntryId, header: &Header, mailbox: MailboxId) -> Option<Conflict> {
        let facts = &self.state.facts;
        let is_twin = |id: &EntryId| {
            let Some(known) = facts.entries.get(*id).filter(|_| *id != entry) else { return false };
            let place = self.state.place(*id, known.tags());
            self.is_before(known.created())
                && known.header().is_same_delivery(header)
                && place.is_some_and(|place| place.mailbox == mailbox)
        };
        let twin = self.state.index.keyed(header.delivery?).find(is_twin)?;
        Some(Conflict::Delivered { entry: twin })
    }

    fn move_to(&self, id: EntryId, to: MailboxId) -> Option<Conflict> {
        let known = self.state.facts.entries.get(id)?;
        if known.tags().is_empty() {
            return Some(Conflict::Returned { entry: id, theirs: to });
        }
        let place = self.state.place(id, known.tags()).filter(|place| self.is_before(place.stamp))?;
        Some(Conflict::Moved { entry: id, ours: place.mailbox, theirs: to })
    }

    fn set_flags(&self, entries: &[EntryId], set: &[Flag], clear: &[Flag]) -> Vec<Conflict> {
        const DELETED: Flag = Flag::System(SystemFlag::Deleted);
        let facts = &self.state.facts;
        let written = set.iter().map(|flag| (flag, true)).chain(clear.iter().map(|flag| (flag, false)));
        let written: Vec<_> =
            written.filter_map(|(flag, on)| Some((facts.keywords.find(flag)?, flag, on))).collect();
        // Who marked it wanted it gone, too (row 4).
        let is_wanted = clear.contains(&DELETED) || set.iter().chain(clear).any(|flag| *flag != DELETED);
        let mut found = Vec::new();
        for id in entries {
            let Some(known) = facts.entries.get(*id) else { continue };
            if known.tags().is_empty() {
                let from = facts.removed.get(&known.creation().1).map(|removed| removed.mailbox);
                let undeleted = clear.contains(&DELETED);
                found.extend(is_wanted.then_some(Conflict::Removed { entry: *id, from, undeleted }));
                continue;
            }
            for register in known.flags().iter().filter(|register| self.is_before(register.stamp)) {
                let differs = |(id, _, on): &&(_, &Flag, bool)| *id == register.id && *on != register.on;
                let differing = written.iter().find(differs);
                found.extend(differing.map(|(_, flag, on)| Conflict::Flag {
                    entry: *id,
                    flag: (*flag).clone(),
                    on: !on,
                }));
            }
        }
        found
    }
}

/// Mailboxes and their names.
impl Theirs<'_> {
    fn claim(&self, mailbox: MailboxId, path: &Path, moved: bool) -> Option<Conflict> {
        let known = self.state.mailbox(mailbox);
        // What configuration makes at every site has stamp 0 (row 20).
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

    fn same_name(&self, theirs: MailboxId, path: &Path) -> Option<Conflict> {
        let has_it = |(id, known): &(MailboxId, &Mailbox)| {
            let name = known.name().filter(|name| name.path == *path && self.is_before(name.stamp));
            *id != theirs && known.is_live() && name.is_some()
        };
        let (ours, _) = self.state.mailboxes().find(has_it)?;
        Some(Conflict::SameName { ours, theirs })
    }

    /// Whether it would lie in itself, because of where we put one of those that it would lie in.
    fn cycle(&self, theirs: MailboxId, path: &Path) -> Option<Conflict> {
        let (mut above, mut ours) = (path.parent?, None);
        // There may be a cycle already, without it.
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
            return is_ours.then_some(Conflict::Kept { mailbox }).into_iter().collect();
        }
        let is_new = |entry: &EntryId| {
            let place = self.state.place_of(*entry).filter(|place| place.mailbox == mailbox);
            place.is_some_and(|place| !context.covers(place.tag) && self.is_ours(place.stamp))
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
