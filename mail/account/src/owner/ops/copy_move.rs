//! COPY and MOVE.
//!
//! A copy is a new entry whose body is a link. A moved message keeps its entry and base name, and gets a new
//! UID.
//!
//! Other servers give copies the same base name, so an adopted message can clash with a file in the
//! destination. Such a message is copied and then expunged.

use std::sync::Arc;

use foldhash::{HashMap, HashSet, HashSetExt as _};
use model::op::{Append, EntryHeader, QualifiedUid};
use model::{EntryId, Flag, MailboxId, MailboxName, Op, Stamp, Uid};
use store::format::Source;

use crate::api::now::Now;
use crate::api::{MailboxRef, Refused, Reply};
use crate::owner::Owner;
use crate::owner::ops::uid::AssignedUids;
use crate::snapshot::MessageView;
use crate::snapshot::quota::QuotaAmount;

/// A copy whose body is staged.
struct StagedCopy {
    source: MessageView,
    entry: EntryId,
    base: Arc<str>,
}

impl Owner {
    pub(crate) fn copy(
        &mut self,
        now: Now,
        from: MailboxRef,
        uids: &[Uid],
        to: &MailboxName,
    ) -> Result<Reply, Refused> {
        let sources = self.messages(from, uids)?;
        let to = self.writable_mailbox(to)?;
        self.check_message_limit(to, sources.len())?;
        let bytes = sources.iter().map(|source| source.wire_size).sum();
        self.check_quota(to, QuotaAmount { bytes, messages: sources.len() as u64 }, false)?;
        self.check_space()?;

        let assigned = self.assign_uids(to, sources.len())?;
        let copies = self.stage_copies(now, from.mailbox, to, sources)?;
        let placed = copies.iter().map(|copy| (copy.source.uid, copy.entry)).collect();
        let entries = copies.iter().map(|copy| copy.entry).collect();

        let stamp = self.stamp(now);
        for (copy, uid) in copies.into_iter().zip(assigned.with_validity()) {
            self.issue_copy(now, stamp, to, copy, uid);
        }
        Ok(copied(to, &assigned, placed, entries))
    }

    pub(crate) fn move_messages(
        &mut self,
        now: Now,
        from: MailboxRef,
        uids: &[Uid],
        to: &MailboxName,
    ) -> Result<Reply, Refused> {
        let sources = self.messages(from, uids)?;
        let to = self.writable_mailbox(to)?;
        if self.lacks_directory(to) {
            return Err(Refused::NotStored(
                "the directory of the target mailbox cannot be created".to_owned(),
            ));
        }

        if from.mailbox != to && self.is_quota_exempt(from.mailbox) {
            let bytes = sources.iter().map(|source| source.wire_size).sum();
            self.check_quota(to, QuotaAmount { bytes, messages: sources.len() as u64 }, false)?;
        }
        self.move_all(now, from.mailbox, sources, to)
    }

    pub(crate) fn move_all(
        &mut self,
        now: Now,
        from: MailboxId,
        sources: Vec<MessageView>,
        to: MailboxId,
    ) -> Result<Reply, Refused> {
        if from != to {
            self.check_message_limit(to, sources.len())?;
        }
        let assigned = self.assign_uids(to, sources.len())?;
        let mut placed: Vec<_> = sources.iter().map(|source| (source.uid, source.entry)).collect();
        let namesakes = self.clashing_bases(from, to, &sources);
        let (as_copies, plain): (Vec<_>, Vec<_>) = sources
            .into_iter()
            .zip(assigned.with_validity())
            .partition(|(source, _)| namesakes.contains(&*source.base));
        let (clashing, clashing_uids): (Vec<_>, Vec<_>) = as_copies.into_iter().unzip();
        let copies = self.stage_copies(now, from, to, clashing)?;
        let replaced: HashMap<_, _> = copies.iter().map(|copy| (copy.source.entry, copy.entry)).collect();
        for (_, entry) in &mut placed {
            *entry = replaced.get(entry).copied().unwrap_or(*entry);
        }

        let entries = copies.iter().map(|copy| copy.entry).collect();
        let stamp = self.stamp(now);
        // Issue the copies first, because their entry ids were derived from the next dots.
        let mut gone = Vec::with_capacity(copies.len());
        for (copy, uid) in copies.into_iter().zip(clashing_uids) {
            gone.push(copy.source.entry);
            self.issue_copy(now, stamp, to, copy, uid);
        }
        self.issue_expunge(stamp, &gone);
        let moved: Vec<_> = plain.iter().map(|(source, _)| source.entry).collect();
        let hidden = self.hidden_duplicates(&moved);
        self.issue_expunge_exact(stamp, &hidden);
        for (source, uid) in plain {
            let entry = source.entry;
            let observed = self.image.state.observed_tags(entry);
            self.issue(stamp, Op::Move { entry, observed, to, uid });
        }
        Ok(copied(to, &assigned, placed, entries))
    }

    /// The messages with these UIDs, in request order. Unknown and repeated ones are skipped. A renumbered message is
    /// returned under the UID that was asked for, because the reply is for a client that knows no other (R-U11).
    pub(crate) fn messages(&self, numbered: MailboxRef, uids: &[Uid]) -> Result<Vec<MessageView>, Refused> {
        let MailboxRef { mailbox, uid_validity } = numbered;
        let current = self.uid_validity(mailbox)?;
        if uid_validity.is_some_and(|known| known != current) {
            return Err(Refused::MailboxGone);
        }
        let mut seen = HashSet::with_capacity(uids.len());
        let named =
            |&uid: &Uid| Some(MessageView { uid, ..self.image.view_builder.known_message(mailbox, uid)? });
        Ok(uids.iter().filter_map(named).filter(|message| seen.insert(message.entry)).collect())
    }

    /// The base names of `sources` that the destination already uses.
    fn clashing_bases(
        &mut self,
        from: MailboxId,
        to: MailboxId,
        sources: &[MessageView],
    ) -> HashSet<Arc<str>> {
        let foreign = |source: &&MessageView| crate::owner::persist::rescan::entry_in(&source.base).is_none();
        let wanted: HashSet<_> = sources.iter().filter(foreign).map(|source| source.base.shared()).collect();
        if wanted.is_empty() || from == to {
            return HashSet::new();
        }
        let Some(view) = self.image.view_builder.view(&self.image.state, to) else { return HashSet::new() };
        view.iter().filter(|there| wanted.contains(&*there.base)).map(|there| there.base.shared()).collect()
    }

    /// Stages all the copies, or none.
    fn stage_copies(
        &mut self,
        now: Now,
        from: MailboxId,
        to: MailboxId,
        sources: Vec<MessageView>,
    ) -> Result<Vec<StagedCopy>, Refused> {
        let mut bodies = Vec::with_capacity(sources.len());
        for (source, ahead) in sources.iter().zip(0..) {
            let entry = self.new_entry(ahead)?;
            let new = self.new_body(now, entry, source.size, source.wire_size);
            bodies.push((new, Source::Message { mailbox: from, base: &source.base }));
        }

        let bases = self.stage_all(to, &bodies)?;
        let entries: Vec<_> = bodies.iter().map(|(new, _)| new.entry).collect();
        let copies = sources.into_iter().zip(entries).zip(bases);
        Ok(copies.map(|((source, entry), base)| StagedCopy { source, entry, base }).collect())
    }

    fn issue_copy(
        &mut self,
        now: Now,
        stamp: Stamp,
        to: MailboxId,
        copy: StagedCopy,
        uid: Option<QualifiedUid>,
    ) {
        let StagedCopy { source, entry, base } = copy;
        self.note_staged(to, Arc::clone(&base));

        let header = EntryHeader {
            message: source.message,
            content: source.content.id(),
            size: source.size,
            wire_size: source.wire_size,
            internal_date: source.internal_date,
            save_date: now.unix_s(),
            base,
            delivery: None,
            uidl: None,
        };
        let flags = all_flags(&source);
        let append = Append { entry, mailbox: to, header, flags, uid };
        self.issue(stamp, Op::Copy { source: source.entry, append });
    }
}

/// Builds the reply. `placed` has the old UID and the destination entry of each message, in request order.
fn copied(
    mailbox: MailboxId,
    assigned: &AssignedUids,
    placed: Vec<(Uid, EntryId)>,
    entries: Vec<EntryId>,
) -> Reply {
    let mut uids = Vec::new();
    let mut awaited = Vec::new();
    for ((old, entry), new) in placed.into_iter().zip(&assigned.uids) {
        match new {
            Some(new) => uids.push((old, *new)),
            None => awaited.push((old, entry)),
        }
    }
    Reply::Copied { mailbox, uid_validity: assigned.uid_validity, uids, awaited, entries }
}

/// Every flag that a message carries.
pub(crate) fn all_flags(message: &MessageView) -> Vec<Flag> {
    let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter());
    message.flags.iter().map(Flag::System).chain(keywords.cloned().map(Flag::Keyword)).collect()
}
