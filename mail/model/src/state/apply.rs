//! Applies operations to the state. The issuing site uses the same code as every receiver (R-OP2).

use std::collections::BTreeSet;

use super::entry::{Entry, EntryTag};
use super::{
    AccountFacts, AccountState, Applied, ClaimKind, Effects, Home, Horizon, Mailbox, RemovedTag, registers,
};
use crate::op::{Append, BodyLocation, MailboxClaim, MailboxPath, QualifiedUid};
use crate::{Dot, EntryId, Flag, MailboxId, Op, Record, Stamp, VersionVector};

/// The dot and stamp of the operation being applied.
#[derive(Clone, Copy)]
struct OpOrigin {
    dot: Dot,
    stamp: Stamp,
}

impl AccountState {
    /// Applies one operation. `digest` is its content digest ([`crate::op::digest`]), for the chain hash
    /// (R-JR6).
    pub fn apply(&mut self, record: &Record, digest: u64) -> Applied {
        if self.facts.seen.covers(record.dot) {
            return Applied::Known;
        }
        if !self.facts.seen.advance(record.dot, digest) {
            return Applied::Gap;
        }

        self.facts.clock.observe(record.stamp);
        self.facts.newest = self.facts.newest.max(record.stamp);

        let mut effects = Effects::default();
        self.join(record, OpOrigin { dot: record.dot, stamp: record.stamp }, &mut effects);
        let found: Vec<_> = self.index.recovered_with_dot(record.dot).collect();
        self.drop_recovered_tags(found, &mut effects);
        self.facts.deliveries.prune(self.facts.newest);

        effects.entries.sort();
        effects.entries.dedup();
        effects.mailboxes.sort();
        effects.mailboxes.dedup();
        Applied::Done(effects)
    }

    fn join(&mut self, record: &Record, by: OpOrigin, effects: &mut Effects) {
        match &record.op {
            Op::Append(append) => self.append(append, (true, record), by, effects),
            Op::Copy { source: _, append } => self.append(append, (false, record), by, effects),
            Op::Move { entry, observed, to, uid } => {
                self.move_entry(*entry, observed, *to, *uid, by, effects)
            }
            Op::Expunge { entries } => self.expunge(entries, by, effects),
            Op::Flags { entries, set, clear } => self.set_flags(entries, set, clear, by, effects),
            Op::AssignUid { uids } => self.assign(uids, effects),
            Op::UidLate { mailbox, tags, exposed_next } => {
                self.report_late(*mailbox, tags, *exposed_next, effects)
            }
            Op::Horizon { mailbox, uid_validity, horizon, lineage } => {
                let horizon = Horizon {
                    uid_validity: *uid_validity,
                    lineage: *lineage,
                    horizon: *horizon,
                    dot: by.dot,
                };
                self.mailbox_changed(*mailbox, effects).join_horizon(horizon);
            }
            Op::MailboxCreate(claim) => self.claim(ClaimKind::Create, claim, by, effects),
            Op::MailboxRename(claim) => self.claim(ClaimKind::Rename, claim, by, effects),
            Op::MailboxUndelete(claim) => self.claim(ClaimKind::Undelete, claim, by, effects),
            Op::MailboxDelete { mailbox, observed, context, gone } => {
                self.delete_mailbox(*mailbox, observed, context, gone, by, effects);
            }
            Op::Metadata { mailbox: Some(mailbox), key, value } => {
                self.mailbox_changed(*mailbox, effects).join_metadata(key, value.clone(), by.stamp);
            }
            Op::SpecialUse { mailbox, purpose } => {
                self.mailbox_changed(*mailbox, effects).join_special_use(*purpose, by.stamp);
            }
            Op::Acl { mailbox, identifier, rights, observed } => {
                let mailbox = self.mailbox_changed(*mailbox, effects);
                mailbox.join_acl(identifier, rights.as_deref(), observed, by.dot);
            }
            Op::Subscribe { name, on } => {
                registers::join_key(&mut self.account_changed(effects).subscriptions, name, *on, by.stamp);
            }
            Op::Metadata { mailbox: None, key, value } => {
                let metadata = &mut self.account_changed(effects).metadata;
                registers::join_key(metadata, key, value.clone(), by.stamp);
            }
            // Another site has adopted a script that the user has replaced since.
            Op::ScriptPut { name, .. }
                if by.stamp == Stamp::ZERO
                    && self.facts.metadata.contains_key(&super::replaced_script_key(name)) => {}
            Op::ScriptPut { name, text, observed } => {
                self.account_changed(effects).scripts.put(name, text, *observed, (by.stamp, by.dot));
            }
            Op::ScriptDelete { name, observed } => {
                self.account_changed(effects).scripts.delete(name, *observed);
            }
            Op::ScriptActivate { name } => {
                self.account_changed(effects).scripts.activate(name.clone(), by.stamp);
            }
            Op::Home { site, home_epoch, lineage } => {
                let home = Home { epoch: *home_epoch, site: *site, lineage: *lineage };
                let facts = self.account_changed(effects);
                facts.home = facts.home.max(Some(home));
            }
            // The presence of bodies is not replicated state. Report the entries, so that the caller rechecks
            // their visibility.
            Op::Filled { entries } => {
                for (entry, base) in entries.iter().zip(record.kept.iter().flat_map(BodyLocation::bases)) {
                    if let Some(known) = self.facts.entries.get_mut(*entry) {
                        known.set_base(base);
                    }
                }
                effects.entries.extend(entries);
            }
        }
    }

    fn account_changed(&mut self, effects: &mut Effects) -> &mut AccountFacts {
        effects.account = true;
        &mut self.facts
    }

    fn mailbox_changed(&mut self, id: MailboxId, effects: &mut Effects) -> &mut Mailbox {
        effects.mailboxes.push(id);
        self.facts.mailboxes.entry(id).or_default()
    }
}

/// Entries.
impl AccountState {
    /// Adds an entry. A copy drops the delivery key, or else it would be hidden as a duplicate delivery (V7).
    fn append(
        &mut self,
        append: &Append,
        (is_delivery, record): (bool, &Record),
        by: OpOrigin,
        effects: &mut Effects,
    ) {
        let mut header = append.header.clone();
        if !is_delivery {
            header.delivery = None;
        }
        if let Some(location) = &record.kept {
            header.base = std::sync::Arc::clone(&location.base);
        }

        self.touch(append.entry, effects);
        let entry =
            self.facts.entries.get_or_insert_with(append.entry, || Entry::new(&header, by.stamp, by.dot));
        let key_before = entry.header().delivery;
        entry.join_header(&header, by.stamp, by.dot);
        for flag in &append.flags {
            entry.join_flag(self.facts.keywords.intern(flag), true, by.stamp);
        }

        let key_after = entry.header().delivery;
        if key_before != key_after {
            self.index.remove_key(key_before, append.entry);
        }
        self.index.add_key(key_after, append.entry);

        // An entry recovered after a journal loss may be dropped later, so it must not suppress a retried
        // delivery.
        if by.stamp != Stamp::ZERO
            && let Some(key) = header.delivery
        {
            self.facts.deliveries.add(key, header.content, by.stamp, append.entry);
        }

        self.place_in(append.entry, append.mailbox, append.uid, by);
        if by.stamp == Stamp::ZERO {
            self.index.add_recovered(append.entry);
            self.drop_recovered_tags(vec![append.entry], effects);
        }
        self.touch(append.entry, effects);
    }

    /// Removes the provisional tags of those recovered entries whose creating operation is now known. Their
    /// real history is then known too, so the presence of their files no longer matters.
    pub(super) fn drop_recovered_tags(&mut self, found: Vec<EntryId>, effects: &mut Effects) {
        let known = found.into_iter().filter(|entry| self.facts.seen.covers(entry.creation()));
        for id in known.collect::<Vec<_>>() {
            if !self.index.take_recovered(id) {
                continue;
            }

            self.touch(id, effects);
            let found: Vec<_> = self.tags(id).iter().filter(|tag| tag.is_recovered()).copied().collect();
            for tag in found {
                self.drop_tag(id, tag.dot, tag.mailbox);
                // Record the removal, because a UID assignment for this tag may still arrive.
                let removed = RemovedTag { entry: id, mailbox: tag.mailbox, by: tag.dot };
                self.facts.removed.insert(tag.dot, removed);
            }
        }
    }

    fn move_entry(
        &mut self,
        entry: EntryId,
        observed: &[Dot],
        to: MailboxId,
        uid: Option<QualifiedUid>,
        by: OpOrigin,
        effects: &mut Effects,
    ) {
        self.touch(entry, effects);
        self.remove_observed_tags(entry, observed, by.dot);
        self.place_in(entry, to, uid, by);
        self.touch(entry, effects);
    }

    fn expunge(&mut self, entries: &[(EntryId, Vec<Dot>)], by: OpOrigin, effects: &mut Effects) {
        for (entry, observed) in entries {
            self.touch(*entry, effects);
            self.remove_observed_tags(*entry, observed, by.dot);
        }
        self.count_removed(by, entries.len());
    }

    fn set_flags(
        &mut self,
        entries: &[EntryId],
        set: &[Flag],
        clear: &[Flag],
        by: OpOrigin,
        effects: &mut Effects,
    ) {
        let mut changes: Vec<_> = set.iter().map(|flag| (self.facts.keywords.intern(flag), true)).collect();
        changes.extend(clear.iter().map(|flag| (self.facts.keywords.intern(flag), false)));

        for id in entries {
            let Some(entry) = self.facts.entries.get_mut(*id) else { continue };
            let mut counts = false;
            for (flag, on) in &changes {
                counts |= entry.join_flag(*flag, *on, by.stamp);
            }
            if counts {
                effects.entries.push(*id);
            }
        }
    }

    fn assign(&mut self, uids: &[(EntryId, Dot, QualifiedUid)], effects: &mut Effects) {
        for (id, tag, uid) in uids {
            let live = self.facts.entries.get_mut(*id).and_then(|entry| entry.join_uid(*tag, *uid));
            if live.is_some() {
                effects.entries.push(*id);
            }
            // The tag may already be removed here, but its UID is still consumed (R-U0, R-U7).
            let mailbox = live.or_else(|| self.facts.removed.get(tag).map(|removed| removed.mailbox));
            if let Some(mailbox) = mailbox {
                self.facts.mailboxes.entry(mailbox).or_default().note_uid(*uid);
            }
        }
    }

    /// Records that entries arrived late at some site. No site shows them until they get a greater UID
    /// (R-U5).
    fn report_late(
        &mut self,
        mailbox: MailboxId,
        tags: &[(EntryId, Dot)],
        exposed_next: u32,
        effects: &mut Effects,
    ) {
        self.facts.mailboxes.entry(mailbox).or_default().note_exposed(exposed_next);
        if exposed_next == 0 {
            // The reporting site has exposed no UID, so nothing can be late.
            return;
        }

        for (id, dot) in tags {
            if self.tags(*id).iter().any(|tag| tag.dot == *dot) {
                let least = self.facts.late.entry((*id, *dot)).or_default();
                *least = exposed_next.max(*least);
                self.touch(*id, effects);
            }
        }
    }

    /// Adds the operation's own tag. An unknown entry cannot be placed, but its UID is still consumed (R-OP1,
    /// R-U0).
    fn place_in(&mut self, id: EntryId, mailbox: MailboxId, uid: Option<QualifiedUid>, by: OpOrigin) {
        let known = self.facts.mailboxes.entry(mailbox).or_default();
        if let Some(uid) = uid {
            known.note_uid(uid);
        }
        if let Some(entry) = self.facts.entries.get_mut(id) {
            entry.add_tag(EntryTag { dot: by.dot, mailbox, stamp: by.stamp, uid });
            self.index.add_tag(mailbox, id);
        }
    }

    /// Removes the tags that the issuer had seen, and no others.
    fn remove_observed_tags(&mut self, id: EntryId, observed: &[Dot], by: Dot) {
        let seen: Vec<_> = self.tags(id).iter().filter(|tag| observed.contains(&tag.dot)).copied().collect();
        for tag in seen {
            self.drop_tag(id, tag.dot, tag.mailbox);
            self.facts.removed.insert(tag.dot, RemovedTag { entry: id, mailbox: tag.mailbox, by });
        }
    }

    /// Adds to `effects` all that a change to an entry's tags can affect: the entry, its duplicate deliveries
    /// (V7), and mailboxes that exist only because they contain entries (V4). Call it before and after the
    /// change.
    pub(super) fn touch(&self, id: EntryId, effects: &mut Effects) {
        let Some(entry) = self.facts.entries.get(id) else { return };
        effects.entries.push(id);
        if let Some(key) = entry.header().delivery.filter(|key| self.index.has_duplicates(*key)) {
            effects.entries.extend(self.index.keyed(key));
        }
        let unclaimed =
            |mailbox: &MailboxId| !self.facts.mailboxes.get(mailbox).is_some_and(Mailbox::is_live);
        effects.mailboxes.extend(entry.tags().iter().map(|tag| tag.mailbox).filter(unclaimed));
    }

    fn count_removed(&mut self, by: OpOrigin, count: usize) {
        let total = self.facts.removed_total.entry(by.dot.rid()).or_default();
        *total = total.saturating_add(count as u64);
    }
}

/// Mailboxes.
impl AccountState {
    fn claim(&mut self, kind: ClaimKind, claim: &MailboxClaim, by: OpOrigin, effects: &mut Effects) {
        let mailbox = self.mailbox_changed(claim.mailbox, effects);
        let deletes = mailbox.deletes_in_force();
        let uid_validity = mailbox.uid_validity();
        mailbox.join_claim(kind, claim, by.dot, by.stamp);
        let renumbered = mailbox.uid_validity() != uid_validity;
        if let Some(left) = &claim.left {
            self.facts.left.entry(left.clone()).or_default().insert(claim.mailbox);
        }
        if renumbered {
            effects.entries.extend(self.index.tagged(claim.mailbox));
        }
        self.touch_hidden(claim.mailbox, &deletes, effects);
    }

    fn delete_mailbox(
        &mut self,
        id: MailboxId,
        observed: &[Dot],
        context: &VersionVector,
        gone: &MailboxPath,
        by: OpOrigin,
        effects: &mut Effects,
    ) {
        let mailbox = self.mailbox_changed(id, effects);
        let before = mailbox.deletes_in_force();
        mailbox.join_delete(observed, context, by.dot);
        let is_void = mailbox.is_void(by.dot, context);
        self.facts.left.entry(gone.clone()).or_default().insert(id);

        let hidden = self.touch_hidden(id, &before, effects);
        self.count_removed(by, hidden);
        if is_void {
            // The entries are still hidden at any site that has not seen the claim which voids this deletion.
            self.touch_seen(id, &[context], effects);
        }
    }

    /// Adds to `effects` the entries covered by deletions that came into force or became void. Returns their
    /// number.
    fn touch_hidden(&self, id: MailboxId, before: &[Dot], effects: &mut Effects) -> usize {
        let Some(mailbox) = self.facts.mailboxes.get(&id) else { return 0 };
        let before: BTreeSet<_> = before.iter().copied().collect();
        let after: BTreeSet<_> = mailbox.deletes_in_force().into_iter().collect();
        let turned = before.symmetric_difference(&after);
        let contexts: Vec<_> = turned.filter_map(|delete| mailbox.delete_context(*delete)).collect();
        self.touch_seen(id, &contexts, effects)
    }

    /// Adds to `effects` the entries whose tags in this mailbox are covered by one of the deletion
    /// `contexts`. Returns their number.
    fn touch_seen(&self, id: MailboxId, contexts: &[&VersionVector], effects: &mut Effects) -> usize {
        if contexts.is_empty() {
            return 0;
        }
        let concerned =
            |tag: &EntryTag| tag.mailbox == id && contexts.iter().any(|context| context.covers(tag.dot));
        let mut count = 0;
        for entry in self.index.tagged(id) {
            if self.tags(entry).iter().any(concerned) {
                self.touch(entry, effects);
                count += 1;
            }
        }
        count
    }
}
