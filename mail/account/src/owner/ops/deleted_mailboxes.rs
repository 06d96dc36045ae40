//! Retains deleted mailboxes so that an operator can restore them (R-GC2).
//!
//! Invariants:
//! - For [`Limits::hold`](crate::owner::setup::Limits::hold) after a deletion at any site, the messages stay hidden
//!   in the state and their bodies stay in the hold. Then the next checkpoint drops the entries and the next
//!   sweep unlinks the bodies.
//! - Retained messages are invisible to clients and use no quota.
//! - A restored mailbox keeps its UIDs and flags but gets a new UIDVALIDITY, because clients have seen it
//!   deleted (I8).
//! - Messages are restored as copies, because peer sites may have dropped the entries. The originals are
//!   expunged in the same batch, so an interrupted restore can be repeated without creating duplicates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::op::{Append, EntryHeader, QualifiedUid};
use model::{EntryId, Flag, MailboxId, MailboxName, Op, Stamp};
use store::format::Source;
use store::format::maildir::HOLD;

use crate::api::Refused;
use crate::api::admin::RetainedMailbox;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::ops::retained_messages::ExpungedEntry;

/// Bounds the walk up the hierarchy, because concurrent renames can make parents form a cycle.
const LEVELS_MAX: usize = 100;

/// A message that can be restored.
pub(crate) struct RetainedMessage {
    pub(crate) entry: EntryId,
    pub(crate) header: EntryHeader,
    pub(crate) uid: Option<QualifiedUid>,
}

/// The entry id and base name of a restored copy.
type RestoredCopy = (EntryId, Arc<str>);

impl Owner {
    /// The deleted mailboxes whose retention has not expired.
    pub(crate) fn retained_mailboxes(&self, now: Now) -> BTreeSet<MailboxId> {
        self.image.deleted.keys().copied().filter(|id| self.is_mailbox_retained(*id, now)).collect()
    }

    pub(crate) fn is_mailbox_retained(&self, id: MailboxId, now: Now) -> bool {
        let Some(deleted_ms) = self.image.deleted.get(&id) else { return false };
        let period = self.setup.limits.hold.max(self.setup.limits.retention);
        self.legal_hold().is_some() || self.expiry_time(now).is_within(*deleted_ms, period)
    }

    fn retained_until_ms(&self, deleted_ms: u64) -> u64 {
        let hold_ms = u64::try_from(self.setup.limits.hold.max(self.setup.limits.retention).as_millis())
            .unwrap_or(u64::MAX);
        deleted_ms.saturating_add(hold_ms)
    }

    /// The base names of all retained messages, from deleted mailboxes and from expunges.
    pub(crate) fn retained_messages(&self, now: Now) -> BTreeMap<EntryId, Arc<str>> {
        let mailboxes = self.retained_mailboxes(now).into_iter();
        let hidden = mailboxes.flat_map(|id| self.image.state.hidden_in(id));
        let hidden = hidden.map(|(entry, known, _)| (entry, Arc::clone(&known.header().base)));
        hidden.chain(self.retained_expunged(now).map(|(entry, _, header)| (entry, header.base))).collect()
    }

    /// Releases the mailboxes and messages whose retention has expired.
    pub(crate) fn expire_retained(&mut self, now: Now) {
        let held = self.retained_mailboxes(now);
        let over: Vec<_> = self.image.deleted.extract_if(.., |id, _| !held.contains(id)).collect();
        for (id, deleted_ms) in over {
            self.timers.sweep.note_release(now);
            for (_, known, _) in self.image.state.hidden_in(id) {
                self.release_body(id, &known.header().base, now);
                self.image.removals.note_released(deleted_ms);
            }
        }
        self.expire_expunged(now);
    }

    /// In formats with shared files, lets the store reclaim a body that was retained.
    pub(crate) fn release_body(&self, mailbox: MailboxId, base: &str, now: Now) {
        let format = &self.setup.format;
        // A body that is already gone is not an error.
        if !format.is_listed(base)
            && let Err(error) = format.retire(mailbox, base, now.unix_s())
            && !error.is_not_found()
        {
            tracing::warn!(account = %self.setup.account, %error, "cannot release the body of a deleted message; it still uses space");
        }
    }

    pub(crate) fn list_deleted_mailboxes(&self, now: Now) -> Vec<RetainedMailbox> {
        let seconds = |ms: u64| i64::try_from(ms / 1000).unwrap_or(i64::MAX);
        let held = |mailbox: MailboxId| {
            let deleted_ms = *self.image.deleted.get(&mailbox)?;
            let sizes = self.image.state.hidden_in(mailbox).map(|(_, known, _)| known.header().size);
            let (messages, bytes) = sizes.fold((0, 0), |(count, all), size| (count + 1, all + size));
            Some(RetainedMailbox {
                mailbox,
                name: self.last_name(mailbox)?,
                deleted: seconds(deleted_ms),
                kept_until: seconds(self.retained_until_ms(deleted_ms)),
                messages,
                bytes,
            })
        };

        let mut emptied: BTreeSet<_> = self.retained_expunged(now).map(|(_, gone, _)| gone.mailbox).collect();
        emptied.retain(|id| self.image.state.mailbox(*id).is_some_and(|mailbox| !mailbox.is_live()));

        let held = self.retained_mailboxes(now).into_iter().filter_map(held);
        let mut held: Vec<_> =
            held.filter(|held| held.messages > 0 || emptied.contains(&held.mailbox)).collect();
        held.sort_by(|a, b| (&a.name, a.deleted).cmp(&(&b.name, b.deleted)));
        held
    }

    /// Describes the messages of retained mailboxes as if they had been expunged.
    pub(crate) fn in_deleted_mailboxes(&self, now: Now) -> Vec<(EntryId, ExpungedEntry, EntryHeader)> {
        let describe = |mailbox| {
            self.retained_in(mailbox).into_iter().map(move |RetainedMessage { entry, header, uid }| {
                let uid = uid.map_or(model::Uid::FIRST, |(_, uid)| uid);
                (entry, ExpungedEntry::unseen(mailbox, uid), header)
            })
        };
        self.retained_mailboxes(now).into_iter().flat_map(describe).collect()
    }

    pub(crate) fn last_name(&self, mailbox: MailboxId) -> Option<MailboxName> {
        let mut levels = Vec::new();
        let mut next = Some(mailbox);
        while let Some(id) = next
            && levels.len() < LEVELS_MAX
        {
            let path = &self.image.state.mailbox(id)?.name()?.path;
            levels.push(path.level.as_str());
            next = path.parent;
        }
        levels.reverse();
        MailboxName::new(&levels.join("/")).ok()
    }

    /// Restores a deleted mailbox, recreating it as `name` if it does not exist. Returns the number of
    /// messages restored.
    pub(crate) fn undelete(&mut self, now: Now, id: MailboxId, name: &MailboxName) -> Result<u64, Refused> {
        if !self.retained_mailboxes(now).contains(&id) {
            return Err(Refused::MailboxGone);
        }

        let messages = self.retained_in(id);
        self.recreate_deleted(now, id, name)?;

        self.check_message_limit(id, messages.len())?;
        let uids = self.restored_uids(id, &messages)?;
        let count = messages.len() as u64;
        // The originals include duplicate deliveries.
        let pending = &self.image.view_builder.pending;
        let old: Vec<_> = self.image.state.hidden_in(id).map(|(entry, ..)| entry).collect();
        let mut old: Vec<_> = old.into_iter().filter(|entry| pending.has_body(*entry)).collect();

        let (stamp, missing) = self.restore_copies(now, id, messages, uids, &[])?;
        old.retain(|entry| !missing.contains(entry));
        self.issue_expunge_exact(stamp, &old);
        Ok(count - missing.len() as u64)
    }

    /// Recreates a deleted mailbox as `name`, empty, unless it exists.
    pub(crate) fn recreate_deleted(
        &mut self,
        now: Now,
        id: MailboxId,
        name: &MailboxName,
    ) -> Result<(), Refused> {
        if self.mailbox_exists(id) {
            return Ok(());
        }
        self.check_new_name(name)?;
        self.check_mailboxes(1)?;
        self.check_space()?;

        let uid_validity = self.new_uid_validity(now.unix_s())?;
        let stamp = self.stamp(now);
        self.claim_undeleted(stamp, id, name, uid_validity)?;
        // Commit first, because bodies are staged in the mailbox's directory.
        self.finish_batch(now, Vec::new());
        self.check_healthy()
    }

    /// Copies retained messages into a mailbox, omitting the flags listed in the last argument. Returns the
    /// stamp and the entries whose bodies are gone.
    pub(crate) fn restore_copies(
        &mut self,
        now: Now,
        id: MailboxId,
        messages: Vec<RetainedMessage>,
        uids: Vec<Option<QualifiedUid>>,
        without: &[Flag],
    ) -> Result<(Stamp, BTreeSet<EntryId>), Refused> {
        let copies = self.stage_retained(now, id, &messages)?;

        let stamp = self.stamp(now);
        let mut missing = BTreeSet::new();
        for ((message, copy), uid) in messages.into_iter().zip(copies).zip(uids) {
            let Some((entry, base)) = copy else {
                missing.insert(message.entry);
                continue;
            };
            self.note_staged(id, Arc::clone(&base));

            let state = &self.image.state;
            let keywords = state.keywords(message.entry).into_iter().map(Flag::Keyword);
            let flags = state.system_flags(message.entry).iter().map(Flag::System).chain(keywords);
            let flags = flags.filter(|flag| !without.contains(flag)).collect();
            let header = EntryHeader { base, delivery: None, ..message.header };
            let append = Append { entry, mailbox: id, header, flags, uid };
            self.issue(stamp, Op::Copy { source: message.entry, append });
        }

        if !missing.is_empty() {
            tracing::warn!(account = %self.setup.account, missing = missing.len(), "cannot restore some deleted messages; their bodies are gone");
        }
        Ok((stamp, missing))
    }

    /// The retained messages of a mailbox in UID order, without duplicate deliveries.
    fn retained_in(&self, id: MailboxId) -> Vec<RetainedMessage> {
        let pending = &self.image.view_builder.pending;
        let hidden = self.image.state.hidden_in(id).filter(|(entry, ..)| pending.has_body(*entry));
        let mut messages: Vec<_> = hidden
            .map(|(entry, known, uid)| RetainedMessage { entry, header: known.header().clone(), uid })
            .collect();
        messages.sort_by_key(|message| (message.uid.is_none(), message.uid, message.entry));
        let mut deliveries = BTreeSet::new();
        messages.retain(|RetainedMessage { header, .. }| {
            header
                .delivery
                .is_none_or(|key| deliveries.insert((key, (!key.is_bound()).then_some(header.content))))
        });
        messages
    }

    /// The messages' original UIDs if the mailbox has assigned none since, otherwise new ones.
    fn restored_uids(
        &self,
        id: MailboxId,
        messages: &[RetainedMessage],
    ) -> Result<Vec<Option<QualifiedUid>>, Refused> {
        let uid_validity = self.uid_validity(id)?;
        let has_numbers = self.image.state.mailbox(id).is_some_and(|known| known.has_uids(uid_validity));
        // Clients saw only the last of several UIDVALIDITY values.
        let last = messages.iter().filter_map(|message| Some(message.uid?.0)).max();
        let old: Vec<_> =
            messages.iter().map(|message| message.uid.filter(|(of, _)| Some(*of) == last)).collect();

        if has_numbers || old.iter().any(Option::is_none) {
            return Ok(self.assign_uids(id, messages.len())?.with_validity().collect());
        }
        Ok(old.into_iter().map(|uid| uid.map(|(_, uid)| (uid_validity, uid))).collect())
    }

    /// Stages a copy of each body, or none on failure. A body that is gone yields `None`.
    fn stage_retained(
        &mut self,
        now: Now,
        id: MailboxId,
        messages: &[RetainedMessage],
    ) -> Result<Vec<Option<RestoredCopy>>, Refused> {
        let mut copies: Vec<Option<RestoredCopy>> = Vec::with_capacity(messages.len());
        for RetainedMessage { entry, header, .. } in messages {
            let entry = self.image.state.returning_entry(*entry, "");
            let new = self.new_body(now, entry, header.size, header.wire_size);
            let format = &self.setup.format;
            let stage = |mailbox| format.stage_new(id, new, Source::Message { mailbox, base: &header.base });
            match stage(HOLD).or_else(|error| if error.is_not_found() { stage(id) } else { Err(error) }) {
                Ok(base) => copies.push(Some((entry, base))),
                Err(error) if error.is_not_found() => copies.push(None),
                Err(error) => {
                    for (_, base) in copies.iter().flatten() {
                        format.unstage(id, base);
                    }
                    return Err(refused_by_disk(&error));
                }
            }
        }
        Ok(copies)
    }
}
