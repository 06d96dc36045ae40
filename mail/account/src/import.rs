//! Mail that moves here from another server, which goes on being used meanwhile: under the numbers that its clients know, as
//! far as that is possible.
//!
//! Invariants
//! - A mailbox takes another server's UIDVALIDITY only if no message was ever in it here; and if there are other sites, only
//!   after one was heard of: this one may have lost what it knew.
//! - Of such a mailbox the other server goes on counting the UIDs. So whatever comes from elsewhere is numbered far above what
//!   that server can reach ([`REACH`]): a client that knows both servers never finds two messages under one number.
//! - A message is taken in once, however often it is brought: its entry is named after where it comes from (R-ID5). One that was
//!   removed here stays so, unless it is wanted again.
//! - Notes about what was done are written after it, in the same turn: a crash between the two costs a second look.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::op::{self, Header};
use model::{
    EntryId, Flag, MailboxId, MailboxName, MessageId, ModSeq, Op, SpecialUse, Stamp, Uid, UidValidity,
};
use store::format::Source;
use store::spool::Spooled;

use crate::append::refused_by_disk;
use crate::door::{Refused, Reply};
use crate::join::lost_by;
use crate::owner::Owner;
use crate::setup::Now;

/// UIDs that another server can give before it comes to those that are given here.
pub const REACH: u32 = 1 << 20;
/// UIDVALIDITYs above leave too little room for mailboxes that are made here later: the time since 1970 comes to it in 2097.
const UID_VALIDITY_MAX: u32 = u32::MAX - (1 << 28);
/// Metadata of a mailbox whose UIDs another server counts up: its UIDVALIDITY, and the least UID for what does not come from
/// there.
const COUNTED_ELSEWHERE: &str = "/private/vendor/roost/counted-elsewhere";

/// What is wanted of an account that mail moves to.
#[derive(Clone, Debug)]
pub enum Import {
    /// What was noted under keys that begin so. Changes nothing.
    Recall { prefix: String },
    /// A mailbox, made if there is none; with another server's numbers, if it can have them.
    Mailbox { name: MailboxName, special_use: Option<SpecialUse>, numbers: Option<Numbers> },
    /// All of them, or none. In the order of their UIDs.
    Messages { mailbox: MailboxId, messages: Vec<Imported>, notes: Vec<Note> },
    /// All of it, or nothing.
    Changes(Changes),
}

/// How another server numbers the messages of a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers {
    pub uid_validity: UidValidity,
    pub uid_next: u32,
}

/// A key below the account's metadata, and what it is to say; `None` removes it.
pub type Note = (String, Option<Vec<u8>>);

#[derive(Clone, Debug)]
pub struct Imported {
    /// The same for the same message, whenever and wherever it is imported.
    pub entry: EntryId,
    pub body: Arc<Spooled>,
    pub flags: Vec<Flag>,
    /// UNIX seconds.
    pub internal_date: i64,
    /// When it came into its mailbox; `None`: nobody knows, so it comes now.
    pub save_date: Option<i64>,
    /// The number that its clients know. It gets another where this one may stand for something else.
    pub number: Option<(UidValidity, Uid)>,
    /// POP3 UIDL that its clients know.
    pub uidl: Option<Arc<str>>,
    /// Also if it was removed here.
    pub again: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Changes {
    pub flags: Vec<FlagChange>,
    /// Messages to be removed, as they were seen.
    pub removals: Vec<Seen>,
    /// Whatever came of a mailbox, its UIDNEXT is at least this.
    pub uid_next: Option<(MailboxId, Numbers)>,
    pub notes: Vec<Note>,
}

/// A message as it was when somebody decided about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub entry: EntryId,
    pub modseq: ModSeq,
}

#[derive(Clone, Debug)]
pub struct FlagChange {
    pub message: Seen,
    pub set: Vec<Flag>,
    pub clear: Vec<Flag>,
}

/// What came of it.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Recalled(BTreeMap<String, Vec<u8>>),
    Mailbox {
        mailbox: MailboxId,
        /// It has the numbers that were asked for.
        counted: bool,
    },
    /// How many were new, and how many of those could not keep their number.
    Taken {
        new: u32,
        renumbered: u32,
    },
    Changed,
    /// Nothing was done: whether another site has the account is not known yet. Try again in a moment.
    Unheard,
    /// Nothing was done: these have changed since they were seen, or are gone.
    Outdated(Vec<EntryId>),
}

impl Owner {
    pub(crate) fn import(&mut self, now: Now, import: Import) -> Result<Reply, Refused> {
        let outcome = match import {
            Import::Recall { prefix } => {
                let metadata = self.image.state.metadata();
                let noted = metadata.filter(|(key, _)| key.starts_with(&prefix));
                Outcome::Recalled(noted.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
            }
            Import::Mailbox { name, special_use, numbers } => {
                self.import_mailbox(now, &name, special_use, numbers)?
            }
            Import::Messages { mailbox, messages, notes } => {
                let taken = self.import_messages(now, mailbox, messages)?;
                self.note(now, notes);
                taken
            }
            Import::Changes(changes) => self.import_changes(now, changes)?,
        };
        Ok(Reply::Imported(outcome))
    }

    fn note(&mut self, now: Now, notes: Vec<Note>) {
        for (key, value) in notes {
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Metadata { mailbox: None, key, value });
        }
    }
}

/// Mailboxes, and who counts their messages.
impl Owner {
    fn import_mailbox(
        &mut self,
        now: Now,
        name: &MailboxName,
        special_use: Option<SpecialUse>,
        numbers: Option<Numbers>,
    ) -> Result<Outcome, Refused> {
        let named = self.named_exactly(name);
        let existing = named.filter(|named| named.exists).map(|named| named.id);
        let known = existing.and_then(|id| self.uid_validity(id).ok());
        if numbers.is_some_and(|numbers| known != Some(numbers.uid_validity)) && self.is_unheard() {
            return Ok(Outcome::Unheard);
        }
        let numbers = numbers.filter(|numbers| {
            let holder = named.map(|named| named.id);
            known == Some(numbers.uid_validity) || self.can_be_counted_elsewhere(holder, name, *numbers)
        });
        let mailbox = match (existing, numbers) {
            (Some(id), Some(numbers)) if known != Some(numbers.uid_validity) => {
                // INBOX is made by configuration (R-ID2).
                let stamp = self.stamp(now);
                let claimed = if name.is_inbox() { Stamp::ZERO } else { stamp };
                self.claim_as(claimed, stamp.into(), name, id, numbers.uid_validity, None)?;
                id
            }
            (Some(id), _) => id,
            (None, numbers) => {
                self.check_new_name(name)?;
                self.check_mailboxes(1)?;
                let uid_validity = match numbers {
                    Some(numbers) => numbers.uid_validity,
                    None => self.new_uid_validity(now.unix_s())?,
                };
                let stamp = self.stamp(now);
                self.claim_new(stamp, stamp.into(), name, uid_validity, special_use)?
            }
        };
        if let Some(numbers) = numbers {
            self.note_counted_elsewhere(now, mailbox, numbers);
        }
        // Where another site gave the UIDVALIDITY that is for it to say, though it may not have said so yet.
        if known != self.uid_validity(mailbox).ok() {
            let stamp = self.stamp(now);
            self.declare_home(stamp, mailbox);
        }
        Ok(Outcome::Mailbox { mailbox, counted: numbers.is_some() })
    }

    /// Whether other sites may know of numbers that were given here before this one lost the account.
    fn is_unheard(&self) -> bool {
        let own = self.setup.site;
        let version = self.image.state.version();
        let has_heard = !self.heard.is_empty() || version.iter().any(|(replica, _)| replica.site() != own);
        // One that says it knows more of what this site did than this site itself has yet to tell it.
        let lacks_own = self.heard.values().any(|seen| lost_by(own, seen, version).is_some());
        !self.is_alone() && (!has_heard || lacks_own)
    }

    /// Whether nobody can know a message of a mailbox by these numbers, or by any that it would lose for them. `holder`: of
    /// the name, mailbox or not.
    fn can_be_counted_elsewhere(
        &self,
        holder: Option<MailboxId>,
        name: &MailboxName,
        numbers: Numbers,
    ) -> bool {
        let Numbers { uid_validity, uid_next } = numbers;
        let state = &self.image.state;
        let is_fresh = |id: MailboxId| {
            let Some(known) = state.mailbox(id) else { return true };
            // Of two UIDVALIDITYs the greater one stays (R-U10).
            let unused =
                known.uid_validity().is_none_or(|now| now < uid_validity && known.greatest_uid(now) == 0);
            unused && !state.has_entries(id) && !self.is_taking_over(id)
        };
        // One of this name that was deleted had them, with messages that clients remember.
        let was_in_use = state.mailboxes().any(|(id, known)| {
            let same_name = known.name().is_some_and(|claim| claim.path.level == name.leaf());
            let is_another = Some(id) != holder && !known.is_live();
            is_another && same_name && known.uid_validity() == Some(uid_validity)
        });
        let fits = uid_validity.get() <= UID_VALIDITY_MAX && uid_next <= u32::MAX - 4 * REACH;
        fits && !was_in_use && holder.is_none_or(is_fresh)
    }

    pub(crate) fn note_counted_elsewhere(&mut self, now: Now, mailbox: MailboxId, numbers: Numbers) {
        let Numbers { uid_validity, uid_next } = numbers;
        let greatest = self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity));
        let before = self.counted_elsewhere(mailbox, uid_validity);
        let has_own = before.is_some_and(|least| greatest >= least);
        let is_near = before.is_none_or(|least| least.saturating_sub(uid_next) < REACH / 2);
        if has_own || !is_near {
            return;
        }
        let least = uid_next.max(greatest.saturating_add(1)).saturating_add(REACH);
        let value = [uid_validity.get().to_le_bytes(), least.to_le_bytes()].concat();
        let stamp = self.stamp(now);
        let (key, value) = (COUNTED_ELSEWHERE.to_owned(), Some(value));
        self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value });
    }

    /// The least UID for messages that do not come from the server which counts the mailbox's, if there is one.
    pub(crate) fn counted_elsewhere(&self, mailbox: MailboxId, uid_validity: UidValidity) -> Option<u32> {
        let known = self.image.state.mailbox(mailbox)?;
        let (_, value) = known.metadata().find(|(key, _)| *key == COUNTED_ELSEWHERE)?;
        let (validity, least) = value.split_first_chunk::<4>()?;
        let same = u32::from_le_bytes(*validity) == uid_validity.get();
        same.then(|| least.first_chunk::<4>().map(|least| u32::from_le_bytes(*least))).flatten()
    }
}

/// Messages.
impl Owner {
    fn import_messages(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        messages: Vec<Imported>,
    ) -> Result<Outcome, Refused> {
        let name = self.image.building.name_of(&self.image.state, mailbox).ok_or(Refused::MailboxGone)?;
        self.existing(&name)?;
        let mut new = Vec::with_capacity(messages.len());
        for (message, ahead) in messages.into_iter().zip(0..) {
            let known = self.image.state.has_entry(message.entry);
            if !known {
                new.push((message.entry, message));
            } else if message.again && self.image.state.place_of(message.entry).is_none() {
                new.push((self.new_entry(ahead)?, message));
            }
        }
        for (_, message) in &new {
            self.check_keywords(&message.flags)?;
        }
        self.check_room(mailbox, new.len())?;
        self.check_space()?;
        // There are numbers for all of them, should none keep its own.
        self.assign_uids(mailbox, new.len())?;
        let bases = self.stage_imported(now, mailbox, &new)?;
        let (mut renumbered, count) = (0, new.len() as u32);
        let stamp = self.stamp(now);
        for ((entry, message), base) in new.into_iter().zip(bases) {
            let number = message.number.filter(|number| self.can_keep(mailbox, *number));
            renumbered += u32::from(number.is_none());
            let uid = number.or_else(|| self.assign_uids(mailbox, 1).ok()?.numbered().next()?);
            let header = Header {
                message: MessageId::from_bytes(*message.entry.as_bytes()),
                content: message.body.content,
                size: message.body.size,
                wire_size: message.body.wire_size,
                internal_date: message.internal_date,
                save_date: message.save_date.unwrap_or_else(|| now.unix_s()),
                base: Arc::clone(&base),
                delivery: None,
                uidl: message.uidl,
            };
            self.note_staged(mailbox, base);
            self.issue(stamp, Op::Append(op::Append { entry, mailbox, header, flags: message.flags, uid }));
        }
        Ok(Outcome::Taken { new: count, renumbered })
    }

    /// Puts all of them on stage, or none.
    fn stage_imported(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        new: &[(EntryId, Imported)],
    ) -> Result<Vec<Arc<str>>, Refused> {
        let format = Arc::clone(&self.setup.format);
        let mut staged: Vec<Arc<str>> = Vec::with_capacity(new.len());
        for (entry, message) in new {
            let body = &message.body;
            let new = self.new_bytes(now, *entry, body.size, body.wire_size);
            let bytes = Source::Spooled { message: body, date: Some(message.internal_date) };
            match format.stage_new(mailbox, new, bytes) {
                Ok(base) => staged.push(base),
                Err(error) => {
                    staged.iter().for_each(|base| format.unstage(mailbox, base));
                    self.note_missing(&error);
                    return Err(refused_by_disk(&error));
                }
            }
        }
        Ok(staged)
    }

    /// Whether a number that another server gave stands for nothing here, and comes after all that clients were shown.
    fn can_keep(&self, mailbox: MailboxId, (uid_validity, uid): (UidValidity, Uid)) -> bool {
        let Some(known) = self.image.state.mailbox(mailbox) else { return false };
        let least_own = self.counted_elsewhere(mailbox, uid_validity);
        let limit = match known.home(uid_validity) {
            Some((site, limit)) if site == self.setup.site => limit,
            Some(_) => 0,
            None => u32::MAX,
        };
        known.uid_validity() == Some(uid_validity)
            && uid.get() > known.greatest_uid(uid_validity)
            && uid.get() <= limit
            && least_own.is_some_and(|least| uid.get() < least)
    }
}

/// What became of messages where they came from.
impl Owner {
    fn import_changes(&mut self, now: Now, changes: Changes) -> Result<Outcome, Refused> {
        let Changes { flags, removals, uid_next, notes } = changes;
        let seen = flags.iter().map(|change| change.message).chain(removals.iter().copied());
        let is_outdated = |seen: &Seen| {
            self.image.shown(seen.entry).is_none_or(|(_, message)| message.modseq != seen.modseq)
        };
        let outdated: Vec<_> = seen.filter(is_outdated).map(|seen| seen.entry).collect();
        if !outdated.is_empty() {
            return Ok(Outcome::Outdated(outdated));
        }
        for change in &flags {
            self.check_keywords(&change.set)?;
        }
        let mut alike: BTreeMap<(Vec<Flag>, Vec<Flag>), Vec<EntryId>> = BTreeMap::new();
        for FlagChange { message, set, clear } in flags {
            alike.entry((set, clear)).or_default().push(message.entry);
        }
        if !alike.is_empty() || !removals.is_empty() {
            let stamp = self.stamp(now);
            for ((set, clear), entries) in alike {
                self.issue_flags(stamp, &entries, &set, &clear);
            }
            let removed: Vec<_> = removals.iter().map(|seen| seen.entry).collect();
            self.issue_expunge(stamp, &removed);
        }
        if let Some((mailbox, numbers)) = uid_next
            && self.uid_validity(mailbox).is_ok_and(|known| known == numbers.uid_validity)
        {
            self.raise_uid_next(now, mailbox, numbers.uid_next);
        }
        self.note(now, notes);
        Ok(Outcome::Changed)
    }
}
