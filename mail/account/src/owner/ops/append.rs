//! Adding messages: delivery and APPEND.

use std::sync::Arc;

use model::op::{self, EntryHeader, QualifiedUid};
use model::{DeliveryKey, EntryId, Flag, MailboxId, MailboxName, MessageId, Op, Uid, UidValidity};
use store::format::{NewBody, Source};

use crate::api::now::Now;
use crate::api::{Append, Expunge, MailboxRef, NewMessage, Refused, Reply};
use crate::owner::{CommitBatch, Owner};
use crate::snapshot::MessageView;
use crate::snapshot::quota::QuotaAmount;

/// A message whose body is staged and whose record is not written yet.
struct Staged {
    entry: EntryId,
    base: Arc<str>,
}

impl Owner {
    pub(crate) fn append(&mut self, now: Now, append: Append) -> Result<Reply, Refused> {
        let mailbox = self.writable_mailbox(&append.mailbox)?;
        if let Some(reply) = self.delivered_before(mailbox, &append) {
            return Ok(reply);
        }
        self.check_append(mailbox, &append, None)?;
        self.add(now, mailbox, append)
    }

    pub(crate) fn discard(&mut self, now: Now, append: Append) -> Result<Reply, Refused> {
        if !self.keeps_mail() {
            return Ok(Reply::Done);
        }

        let reply = self.append(now, Append { ignores_quota: true, ..append })?;
        if let Reply::Appended { entries, .. } = &reply
            && !entries.is_empty()
        {
            let stamp = self.stamp(now);
            self.issue_expunge_exact(stamp, entries);
        }
        Ok(Reply::Done)
    }

    /// Replaces a message. The limits are checked as if the old one were already removed (RFC 8508 §3.4).
    pub(crate) fn replace(
        &mut self,
        now: Now,
        from: MailboxRef,
        uid: Uid,
        append: Append,
    ) -> Result<Reply, Refused> {
        let mailbox = self.writable_mailbox(&append.mailbox)?;
        let Some(replaced) = self.messages(from, &[uid])?.pop() else {
            return Err(Refused::CannotDo { name: append.mailbox, why: "the message to replace is gone" });
        };
        self.check_append(mailbox, &append, Some((from.mailbox, &replaced)))?;

        let reply = self.add(now, mailbox, append)?;
        self.expunge(now, from, Expunge::Exactly(vec![uid]))?;
        Ok(reply)
    }

    fn add(&mut self, now: Now, mailbox: MailboxId, append: Append) -> Result<Reply, Refused> {
        let uids = self.assign_uids(mailbox, append.messages.len())?;
        let staged = self.stage_appended(now, mailbox, &append)?;

        let stamp = self.stamp(now);
        let entries = staged.iter().map(|staged| staged.entry).collect();
        for ((message, staged), uid) in append.messages.iter().zip(staged).zip(uids.with_validity()) {
            let header = EntryHeader {
                message: new_message_id(staged.entry),
                content: message.body.content,
                size: message.body.size,
                wire_size: message.body.wire_size,
                internal_date: message.internal_date.unwrap_or(now.unix_s()),
                save_date: now.unix_s(),
                base: Arc::clone(&staged.base),
                delivery: stored_key(&append, message),
                uidl: None,
            };
            self.note_staged(mailbox, staged.base);
            let flags = message.flags.clone();
            let append = op::Append { entry: staged.entry, mailbox, header, flags, uid };
            self.issue(stamp, Op::Append(append));
        }

        Ok(Reply::Appended { mailbox, uid_validity: uids.uid_validity, uids: uids.known(), entries })
    }

    /// Caches the headers of the large messages in a committed batch. No part of an encrypted message can be read
    /// before all of it is verified, so a client that asked for a header would wait for that.
    pub(crate) fn cache_encrypted_headers(&self, now: Now, batch: &CommitBatch) {
        const LARGE_BYTES: u64 = 256 << 10;
        if self.setup.home.storage.encoding.public_key.is_none() || batch.staged.is_empty() {
            return;
        }

        let added = batch.records.iter().filter_map(|record| record.op.added());
        let large = added.filter(|append| append.header.size >= LARGE_BYTES);
        for (mailbox, message) in large.filter_map(|append| self.image.visible(append.entry)) {
            self.reader().cache_header(now, mailbox, &message);
        }
    }

    /// Looks up a mailbox that exists and is fully adopted, so that messages may be added to it.
    pub(crate) fn writable_mailbox(&mut self, name: &MailboxName) -> Result<MailboxId, Refused> {
        let named = self.image.view_builder.named(&self.image.state, name).filter(|named| named.exists);
        let id = named.map(|named| named.id).ok_or_else(|| Refused::NoMailbox(name.clone()))?;
        if self.is_adopting(id) && !self.is_adopted_again_by_peer(id) {
            return Err(Refused::Unavailable(format!(
                "mailbox {name} is still being adopted from the previous server"
            )));
        }
        Ok(id)
    }

    pub(crate) fn uid_validity(&self, mailbox: MailboxId) -> Result<UidValidity, Refused> {
        let known = self.image.state.mailbox(mailbox).and_then(|mailbox| mailbox.uid_validity());
        known.ok_or(Refused::MailboxGone)
    }

    /// Returns the reply for a delivery that is already stored (L-CM2). A message that has since been
    /// expunged is not stored again.
    fn delivered_before(&mut self, mailbox: MailboxId, append: &Append) -> Option<Reply> {
        let key = append.delivery?;
        let mut found: Vec<QualifiedUid> = Vec::new();
        let mut entries = Vec::new();
        let mut holder = mailbox;
        for message in &append.messages {
            // The first attempt may have come through, or been stored by, a node that adds no header fields or binds no keys.
            let received = message.body.received;
            let content = message.body.content;
            let forms = [(key.bound_to(received), content), (key, received), (key, content)];
            let entry =
                forms.into_iter().find_map(|(key, content)| self.image.state.delivered(key, content))?;
            if let Some(placement) = self.image.state.place_of(entry) {
                entries.push(entry);
                holder = placement.mailbox;
                found.extend(placement.uid);
            }
        }

        let uid_validity = self.uid_validity(holder).ok()?;
        let uids = found.into_iter().filter(|(validity, _)| *validity == uid_validity).map(|(_, uid)| uid);
        Some(Reply::Appended { mailbox: holder, uid_validity, uids: uids.collect(), entries })
    }

    /// Checks all limits. `replaced` is a message that the same request removes, with its mailbox.
    pub(super) fn check_append(
        &mut self,
        mailbox: MailboxId,
        append: &Append,
        replaced: Option<(MailboxId, &MessageView)>,
    ) -> Result<(), Refused> {
        let messages = &append.messages;
        for message in messages {
            self.check_keywords(&message.flags)?;
        }
        let in_place = replaced.is_some_and(|(from, _)| from == mailbox);
        self.check_message_limit(mailbox, messages.len().saturating_sub(usize::from(in_place)))?;

        let bytes = messages.iter().map(|message| message.body.wire_size).sum();
        let added = QuotaAmount { bytes, messages: messages.len() as u64 };
        let replaced = replaced.filter(|(from, _)| !self.is_quota_exempt(*from));
        let more = replaced.map_or(added, |(_, replaced)| added.minus(replaced.wire_size, 1));
        // Mail from an MTA always has a delivery key, because every MTA writes a queue id.
        if !append.ignores_quota {
            self.check_quota(mailbox, more, append.delivery.is_some())?;
        }
        self.check_space()
    }

    /// The values from which the store derives the base name of a new body.
    pub(crate) fn new_body(&self, now: Now, entry: EntryId, size: u64, wire_size: u64) -> NewBody {
        NewBody { entry, epoch: self.setup.fencing.epoch, unix_us: now.unix_us, size, wire_size }
    }

    /// Stages all the bodies and returns their bases, or stages none.
    pub(crate) fn stage_all(
        &mut self,
        mailbox: MailboxId,
        bodies: &[(NewBody, Source<'_>)],
    ) -> Result<Vec<Arc<str>>, Refused> {
        self.setup.format.stage_all(mailbox, bodies).map_err(|error| {
            self.note_io_error(&error);
            refused_by_disk(&error)
        })
    }

    fn stage_appended(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        append: &Append,
    ) -> Result<Vec<Staged>, Refused> {
        let mut bodies = Vec::with_capacity(append.messages.len());
        for (message, ahead) in append.messages.iter().zip(0..) {
            let entry = self.new_entry(ahead)?;
            let entry = stored_key(append, message).map_or(entry, |key| entry.with_delivery(key));
            let new = self.new_body(now, entry, message.body.size, message.body.wire_size);
            bodies.push((new, Source::Spooled { message: &message.body, date: message.internal_date }));
        }

        let bases = self.stage_all(mailbox, &bodies)?;
        Ok(bodies.iter().zip(bases).map(|((new, _), base)| Staged { entry: new.entry, base }).collect())
    }
}

/// The delivery key that is journaled. It is bound to the received octets if the stored ones differ from them.
fn stored_key(append: &Append, message: &NewMessage) -> Option<DeliveryKey> {
    let received = message.body.received;
    let content = message.body.content;
    append.delivery.map(|key| if received == content { key } else { key.bound_to(received) })
}

/// A new message's id is that of its first entry; copies share it.
pub(crate) fn new_message_id(entry: EntryId) -> MessageId {
    MessageId::from_bytes(*entry.as_bytes())
}

/// Converts an I/O error that occurred before anything was journaled, so the request had no effect.
pub(crate) fn refused_by_disk(error: &nfs_compat::Error) -> Refused {
    if error.is_full() { Refused::NoSpace(error.to_string()) } else { Refused::NotStored(error.to_string()) }
}

pub(crate) fn keywords(flags: &[Flag]) -> impl Iterator<Item = &model::Keyword> {
    flags.iter().filter_map(|flag| match flag {
        Flag::Keyword(keyword) => Some(keyword),
        Flag::System(_) => None,
    })
}
