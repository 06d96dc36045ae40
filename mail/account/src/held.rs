//! Mailboxes that were deleted, and can be brought back (R-GC2).
//!
//! Invariants
//! - For [`Limits::hold`](crate::setup::Limits::hold) after a mailbox was deleted, at whichever site, its messages stay in the state,
//!   hidden, and their bytes in the hold. Then the next checkpoint forgets the ones, and the next sweep unlinks the others.
//! - They count for no quota, and no client is shown them.
//! - What is brought back has the UIDs and flags that it had, under another UIDVALIDITY: clients were told that it is gone (I8).
//! - It comes as copies, since other sites may have forgotten the messages by then; and the old ones go with the same turn. So
//!   what broke off is begun again, and nothing comes back twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::op::{Append, Header, NumberedUid};
use model::{EntryId, Flag, MailboxId, MailboxName, Op, Stamp};
use store::format::Source;

use crate::append::refused_by_disk;
use crate::door::Refused;
use crate::owner::Owner;
use crate::setup::Now;

/// Levels that a name can have, so that mailboxes which were moved into each other have one.
const LEVELS_MAX: usize = 100;

/// A deleted mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldMailbox {
    pub mailbox: MailboxId,
    pub name: MailboxName,
    /// UNIX seconds.
    pub deleted: i64,
    pub kept_until: i64,
    pub messages: u64,
    /// What they take on the volume.
    pub bytes: u64,
}

/// A message that can come back.
pub(crate) struct HeldMessage {
    pub(crate) entry: EntryId,
    pub(crate) header: Header,
    pub(crate) uid: Option<NumberedUid>,
}

/// A message under its new id, and the name of its bytes.
type Copied = (EntryId, Arc<str>);

impl Owner {
    /// Those that were deleted so lately that they are kept.
    pub(crate) fn held_mailboxes(&self, now: Now) -> BTreeSet<MailboxId> {
        let deleted = self.image.deleted.iter();
        deleted.filter(|(_, at_ms)| now.unix_ms() < self.kept_until_ms(**at_ms)).map(|(id, _)| *id).collect()
    }

    fn kept_until_ms(&self, deleted_ms: u64) -> u64 {
        let hold_ms = u64::try_from(self.setup.limits.hold.as_millis()).unwrap_or(u64::MAX);
        deleted_ms.saturating_add(hold_ms)
    }

    /// Their messages, and those that were expunged lately, with the names of the bytes.
    pub(crate) fn held_messages(&self, now: Now) -> BTreeMap<EntryId, Arc<str>> {
        let mailboxes = self.held_mailboxes(now).into_iter();
        let hidden = mailboxes.flat_map(|id| self.image.state.hidden_in(id));
        let hidden = hidden.map(|(entry, known, _)| (entry, Arc::clone(&known.header().base)));
        hidden.chain(self.held_expunged(now).map(|(entry, _, header)| (entry, header.base))).collect()
    }

    /// Mailboxes whose time is over, and messages.
    pub(crate) fn let_go_of_held(&mut self, now: Now) {
        let held = self.held_mailboxes(now);
        let over: Vec<_> = self.image.deleted.extract_if(.., |id, _| !held.contains(id)).collect();
        for (id, _) in over {
            let hidden = self.image.state.hidden_in(id);
            hidden.for_each(|(_, known, _)| self.give_up_bytes(id, &known.header().base, now));
        }
        self.let_go_of_expunged(now);
    }

    /// Where messages share files, the store learns only now that there is room to be given back.
    pub(crate) fn give_up_bytes(&self, mailbox: MailboxId, base: &str, now: Now) {
        let format = &self.setup.format;
        // What is not there need not go.
        if !format.is_listed(base)
            && let Err(error) = format.retire(mailbox, base, now.unix_s())
            && !error.is_not_found()
        {
            tracing::warn!(account = %self.setup.account, %error, "a deleted message still takes room");
        }
    }

    pub(crate) fn held_list(&self, now: Now) -> Vec<HeldMailbox> {
        let seconds = |ms: u64| i64::try_from(ms / 1000).unwrap_or(i64::MAX);
        let held = |mailbox: MailboxId| {
            let deleted_ms = *self.image.deleted.get(&mailbox)?;
            let sizes = self.image.state.hidden_in(mailbox).map(|(_, known, _)| known.header().size);
            let (messages, bytes) = sizes.fold((0, 0), |(count, all), size| (count + 1, all + size));
            Some(HeldMailbox {
                mailbox,
                name: self.former_name(mailbox)?,
                deleted: seconds(deleted_ms),
                kept_until: seconds(self.kept_until_ms(deleted_ms)),
                messages,
                bytes,
            })
        };
        let held = self.held_mailboxes(now).into_iter().filter_map(held);
        let mut held: Vec<_> = held.filter(|held| held.messages > 0).collect();
        held.sort_by(|a, b| (&a.name, a.deleted).cmp(&(&b.name, b.deleted)));
        held
    }

    pub(crate) fn former_name(&self, mailbox: MailboxId) -> Option<MailboxName> {
        let (mut levels, mut next) = (Vec::new(), Some(mailbox));
        while let Some(id) = next.filter(|_| levels.len() < LEVELS_MAX) {
            let path = &self.image.state.mailbox(id)?.name()?.path;
            levels.push(path.level.as_str());
            next = path.parent;
        }
        levels.reverse();
        MailboxName::new(&levels.join("/")).ok()
    }

    /// Brings a deleted mailbox back, under this name if it is not there, and returns how many messages it has again.
    pub(crate) fn undelete(&mut self, now: Now, id: MailboxId, name: &MailboxName) -> Result<u64, Refused> {
        if !self.held_mailboxes(now).contains(&id) {
            return Err(Refused::MailboxGone);
        }
        let messages = self.messages_held_in(id);
        if self.image.building.name_of(&self.image.state, id).is_none() {
            self.check_new_name(name)?;
            self.check_mailboxes(1)?;
            self.check_space()?;
            let uid_validity = self.new_uid_validity(now.unix_s())?;
            let stamp = self.stamp(now);
            self.claim_back(stamp, id, name, uid_validity)?;
            // Bytes are put on stage in its directory.
            self.finish_turn(now, Vec::new());
            self.check_sound()?;
        }
        self.check_room(id, messages.len())?;
        let uids = self.numbers_again(id, &messages)?;
        let count = messages.len() as u64;
        // Those that came twice, too.
        let awaited = &self.image.building.awaited;
        let old: Vec<_> = self.image.state.hidden_in(id).map(|(entry, ..)| entry).collect();
        let mut old: Vec<_> = old.into_iter().filter(|entry| awaited.has_bytes(*entry)).collect();
        let (stamp, missing) = self.copy_back(now, id, messages, uids, &[])?;
        old.retain(|entry| !missing.contains(entry));
        self.issue_expunge_alone(stamp, &old);
        Ok(count - missing.len() as u64)
    }

    /// Makes copies of messages that no mailbox has, with all their flags but some. Returns those that have no bytes any more, too.
    pub(crate) fn copy_back(
        &mut self,
        now: Now,
        id: MailboxId,
        messages: Vec<HeldMessage>,
        uids: Vec<Option<NumberedUid>>,
        without: &[Flag],
    ) -> Result<(Stamp, BTreeSet<EntryId>), Refused> {
        let copies = self.stage_held(now, id, &messages)?;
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
            let header = Header { base, delivery: None, ..message.header };
            let append = Append { entry, mailbox: id, header, flags, uid };
            self.issue(stamp, Op::Copy { source: message.entry, append });
        }
        if !missing.is_empty() {
            tracing::warn!(account = %self.setup.account, missing = missing.len(), "deleted messages that were kept have no bytes any more");
        }
        Ok((stamp, missing))
    }

    /// In the order of their numbers. One that came twice is one.
    fn messages_held_in(&self, id: MailboxId) -> Vec<HeldMessage> {
        let awaited = &self.image.building.awaited;
        let hidden = self.image.state.hidden_in(id).filter(|(entry, ..)| awaited.has_bytes(*entry));
        let mut messages: Vec<_> = hidden
            .map(|(entry, known, uid)| HeldMessage { entry, header: known.header().clone(), uid })
            .collect();
        messages.sort_by_key(|message| (message.uid.is_none(), message.uid, message.entry));
        let mut deliveries = BTreeSet::new();
        messages.retain(|HeldMessage { header, .. }| {
            header
                .delivery
                .is_none_or(|key| deliveries.insert((key, (!key.is_bound()).then_some(header.content))))
        });
        messages
    }

    /// Their UIDs, if nothing in the mailbox has had one since; else new ones.
    fn numbers_again(
        &self,
        id: MailboxId,
        messages: &[HeldMessage],
    ) -> Result<Vec<Option<NumberedUid>>, Refused> {
        let uid_validity = self.uid_validity(id)?;
        let has_numbers = self.image.state.mailbox(id).is_some_and(|known| known.has_numbers(uid_validity));
        // Of several UIDVALIDITYs only the last was shown.
        let last = messages.iter().filter_map(|message| Some(message.uid?.0)).max();
        let old: Vec<_> =
            messages.iter().map(|message| message.uid.filter(|(of, _)| Some(*of) == last)).collect();
        if has_numbers || old.iter().any(Option::is_none) {
            return Ok(self.assign_uids(id, messages.len())?.numbered().collect());
        }
        Ok(old.into_iter().map(|uid| uid.map(|(_, uid)| (uid_validity, uid))).collect())
    }

    /// Links all of them, or none; but for those that are not there any more.
    fn stage_held(
        &mut self,
        now: Now,
        id: MailboxId,
        messages: &[HeldMessage],
    ) -> Result<Vec<Option<Copied>>, Refused> {
        let mut copies: Vec<Option<Copied>> = Vec::with_capacity(messages.len());
        for (HeldMessage { header, .. }, ahead) in messages.iter().zip(0..) {
            let entry = self.new_entry(ahead)?;
            let new = self.new_bytes(now, entry, header.size, header.wire_size);
            let format = &self.setup.format;
            match format.stage_new(id, new, Source::Message { mailbox: id, base: &header.base }) {
                Ok(base) => copies.push(Some((entry, base))),
                Err(error) if error.is_not_found() => copies.push(None),
                Err(error) => {
                    copies.iter().flatten().for_each(|(_, base)| format.unstage(id, base));
                    return Err(refused_by_disk(&error));
                }
            }
        }
        Ok(copies)
    }
}
