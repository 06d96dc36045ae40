//! Imports mail from a source server that stays in use, preserving its UIDs where possible.
//!
//! Invariants:
//! - A mailbox takes the source's UIDVALIDITY only if it never held a message here. If there are peer sites,
//!   one must have been heard from first, because this site may have lost its state.
//! - The source keeps assigning UIDs in such a mailbox. Other messages therefore get UIDs far above the
//!   source's ([`SOURCE_UID_GAP`]), so a client of both servers never sees two messages with one UID.
//! - Importing is idempotent, because the entry id is derived from the message's origin (R-ID5). A message
//!   removed here stays removed unless the caller asks for it again.
//! - Progress notes are written after the changes, in the same batch. A crash between the two only causes a
//!   rescan.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::op::{self, EntryHeader};
use model::{EntryId, Flag, MailboxId, MailboxName, MessageId, Op, SpecialUse, Stamp, Uid, UidValidity};
use store::format::Source;

use crate::api::import::{
    FlagChange, Import, ImportChanges, ImportNote, ImportOutcome, ImportedMessage, MessageVersion, SourceUids,
};
use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::replica::inbound::lost_incarnation;

/// The number of UIDs that the source can assign before it reaches those assigned here.
pub const SOURCE_UID_GAP: u32 = 1 << 20;
/// A higher UIDVALIDITY would leave too few values for later mailboxes. UNIX time reaches this one in 2097.
const UID_VALIDITY_MAX: u32 = u32::MAX - (1 << 28);
/// Metadata key of a mailbox whose UIDs a source server assigns. The value is the UIDVALIDITY and the lowest
/// UID for messages from anywhere else.
const LOCAL_UID_FLOOR_KEY: &str = "/private/vendor/roost/counted-elsewhere";

impl Owner {
    pub(crate) fn import(&mut self, now: Now, import: Import) -> Result<Reply, Refused> {
        let outcome = match import {
            Import::Recall { prefix } => {
                let metadata = self.image.state.metadata();
                let noted = metadata.filter(|(key, _)| key.starts_with(&prefix));
                ImportOutcome::Recalled(
                    noted.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
                )
            }
            Import::Mailbox { name, special_use, numbers } => {
                self.import_mailbox(now, &name, special_use, numbers)?
            }
            Import::Messages { mailbox, messages, notes } => {
                let taken = self.import_messages(now, mailbox, messages)?;
                self.write_import_notes(now, notes);
                taken
            }
            Import::Changes(changes) => self.import_changes(now, changes)?,
        };
        Ok(Reply::Imported(outcome))
    }

    fn write_import_notes(&mut self, now: Now, notes: Vec<ImportNote>) {
        for (key, value) in notes {
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Metadata { mailbox: None, key, value });
        }
    }
}

/// Mailboxes and their UID ranges.
impl Owner {
    fn import_mailbox(
        &mut self,
        now: Now,
        name: &MailboxName,
        special_use: Option<SpecialUse>,
        numbers: Option<SourceUids>,
    ) -> Result<ImportOutcome, Refused> {
        let named = self.named_exactly(name);
        let existing = named.filter(|named| named.exists).map(|named| named.id);
        let known = existing.and_then(|id| self.uid_validity(id).ok());
        if numbers.is_some_and(|numbers| known != Some(numbers.uid_validity)) && self.awaits_peer_state() {
            return Ok(ImportOutcome::Unheard);
        }

        let numbers = numbers.filter(|numbers| {
            let holder = named.map(|named| named.id);
            known == Some(numbers.uid_validity) || self.can_use_source_uids(holder, name, *numbers)
        });
        let mailbox = match (existing, numbers) {
            (Some(id), Some(numbers)) if known != Some(numbers.uid_validity) => {
                // INBOX is treated as a configured mailbox (R-ID2).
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
            self.reserve_source_uids(now, mailbox, numbers);
        }
        // If a peer assigned the UIDVALIDITY, that peer declares the home, even if it has not done so yet.
        if known != self.uid_validity(mailbox).ok() {
            let stamp = self.stamp(now);
            self.declare_home(stamp, mailbox);
        }
        Ok(ImportOutcome::Mailbox { mailbox, has_source_uids: numbers.is_some() })
    }

    /// Whether peers may know UIDs that this site assigned before losing the account.
    fn awaits_peer_state(&self) -> bool {
        let own = self.setup.site;
        let version = self.image.state.version();
        let has_heard = !self.replication.peer_versions.is_empty()
            || version.iter().any(|(replica, _)| replica.site() != own);
        // A peer that has more of this site's operations than this site does must return them first.
        let lacks_own = self
            .replication
            .peer_versions
            .values()
            .any(|seen| lost_incarnation(own, seen, version).is_some());
        !self.has_no_peers() && (!has_heard || lacks_own)
    }

    /// Whether the mailbox can take the source's numbering. No client may know a local message by the new
    /// UIDs or by those that they replace. `holder` is the mailbox or implicit parent that has the name.
    fn can_use_source_uids(
        &self,
        holder: Option<MailboxId>,
        name: &MailboxName,
        numbers: SourceUids,
    ) -> bool {
        let SourceUids { uid_validity, uid_next } = numbers;
        let state = &self.image.state;
        let is_fresh = |id: MailboxId| {
            let Some(known) = state.mailbox(id) else { return true };
            // The higher of two UIDVALIDITY values wins (R-U10).
            let unused =
                known.uid_validity().is_none_or(|now| now < uid_validity && known.greatest_uid(now) == 0);
            unused && !state.has_entries(id) && !self.is_adopting(id)
        };

        // A deleted mailbox of this name may have used this UIDVALIDITY for messages that clients remember.
        let was_in_use = state.mailboxes().any(|(id, known)| {
            let same_name = known.name().is_some_and(|claim| claim.path.level == name.leaf());
            let is_another = Some(id) != holder && !known.is_live();
            is_another && same_name && known.uid_validity() == Some(uid_validity)
        });

        let fits = uid_validity.get() <= UID_VALIDITY_MAX && uid_next <= u32::MAX - 4 * SOURCE_UID_GAP;
        fits && !was_in_use && holder.is_none_or(is_fresh)
    }

    pub(crate) fn reserve_source_uids(&mut self, now: Now, mailbox: MailboxId, numbers: SourceUids) {
        let SourceUids { uid_validity, uid_next } = numbers;
        let greatest = self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity));
        let before = self.local_uid_floor(mailbox, uid_validity);
        let has_own = before.is_some_and(|least| greatest >= least);
        let is_near = before.is_none_or(|least| least.saturating_sub(uid_next) < SOURCE_UID_GAP / 2);
        if has_own || !is_near {
            return;
        }

        let least = uid_next.max(greatest.saturating_add(1)).saturating_add(SOURCE_UID_GAP);
        let value = [uid_validity.get().to_le_bytes(), least.to_le_bytes()].concat();
        let stamp = self.stamp(now);
        let key = LOCAL_UID_FLOOR_KEY.to_owned();
        let value = Some(value);
        self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value });
    }

    /// If a source server assigns the mailbox's UIDs, returns the lowest UID for messages from anywhere else.
    pub(crate) fn local_uid_floor(&self, mailbox: MailboxId, uid_validity: UidValidity) -> Option<u32> {
        let known = self.image.state.mailbox(mailbox)?;
        let (_, value) = known.metadata().find(|(key, _)| *key == LOCAL_UID_FLOOR_KEY)?;
        let (validity, least) = value.split_first_chunk::<4>()?;
        if u32::from_le_bytes(*validity) != uid_validity.get() {
            return None;
        }
        least.first_chunk::<4>().map(|least| u32::from_le_bytes(*least))
    }
}

/// Messages.
impl Owner {
    fn import_messages(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        messages: Vec<ImportedMessage>,
    ) -> Result<ImportOutcome, Refused> {
        let name = self.image.view_builder.name_of(&self.image.state, mailbox).ok_or(Refused::MailboxGone)?;
        self.writable_mailbox(&name)?;

        let mut new = Vec::with_capacity(messages.len());
        for (message, ahead) in messages.into_iter().zip(0..) {
            let known = self.image.state.has_entry(message.entry);
            if !known {
                new.push((message.entry, message));
            } else if message.even_if_removed && self.image.state.place_of(message.entry).is_none() {
                new.push((self.new_entry(ahead)?, message));
            }
        }

        for (_, message) in &new {
            self.check_keywords(&message.flags)?;
        }
        self.check_message_limit(mailbox, new.len())?;
        self.check_space()?;
        // Check that there are enough UIDs even if no message keeps its own.
        self.assign_uids(mailbox, new.len())?;

        let bases = self.stage_imported(now, mailbox, &new)?;
        let mut renumbered = 0;
        let count = new.len() as u32;
        let stamp = self.stamp(now);
        for ((entry, message), base) in new.into_iter().zip(bases) {
            let number = message.number.filter(|number| self.can_keep_uid(mailbox, *number));
            renumbered += u32::from(number.is_none());
            let uid = number.or_else(|| self.assign_uids(mailbox, 1).ok()?.with_validity().next()?);
            let header = EntryHeader {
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
        Ok(ImportOutcome::Imported { new: count, renumbered })
    }

    /// Stages all the bodies, or none.
    fn stage_imported(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        new: &[(EntryId, ImportedMessage)],
    ) -> Result<Vec<Arc<str>>, Refused> {
        let mut bodies = Vec::with_capacity(new.len());
        for (entry, message) in new {
            let body = &message.body;
            let new = self.new_body(now, *entry, body.size, body.wire_size);
            bodies.push((new, Source::Spooled { message: body, date: Some(message.internal_date) }));
        }
        self.stage_all(mailbox, &bodies)
    }

    /// Whether a source UID is unused here and above every UID that clients have seen.
    fn can_keep_uid(&self, mailbox: MailboxId, (uid_validity, uid): (UidValidity, Uid)) -> bool {
        let Some(known) = self.image.state.mailbox(mailbox) else { return false };
        let least_own = self.local_uid_floor(mailbox, uid_validity);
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

/// Flag changes and removals from the source.
impl Owner {
    fn import_changes(&mut self, now: Now, changes: ImportChanges) -> Result<ImportOutcome, Refused> {
        let ImportChanges { flags, removals, uid_next, notes } = changes;
        let seen = flags.iter().map(|change| change.message).chain(removals.iter().copied());
        let is_outdated = |seen: &MessageVersion| {
            self.image.visible(seen.entry).is_none_or(|(_, message)| message.modseq != seen.modseq)
        };
        let outdated: Vec<_> = seen.filter(is_outdated).map(|seen| seen.entry).collect();
        if !outdated.is_empty() {
            return Ok(ImportOutcome::Outdated(outdated));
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
        self.write_import_notes(now, notes);
        Ok(ImportOutcome::Changed)
    }
}
