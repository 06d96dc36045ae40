//! Gives every site the *kept mail*: removed messages under a legal hold or a retention period (R-GC3).
//!
//! Operations and states already carry the entries of such mail. Each site applies the rules to them, and requests
//! the bodies that it lacks like those of any message. So a peer of any release can supply them.
//!
//! Invariants:
//! - An entry does not say whether a rule applied when it was removed, so a site may request a body that was rightly
//!   destroyed. It stops only when every peer has declined, or when an operator accepts the loss.
//! - A site never declines a body that it should have, so a loss stays reported.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use model::ids::SITES_MAX;
use model::{EntryId, MailboxId, Op, Record, SiteId, Stamp, VersionVector};

use crate::owner::ops::retention::LEGAL_HOLD;
use crate::owner::{Now, Owner};

impl Owner {
    /// The last mailbox of an entry, if it is kept mail.
    pub(crate) fn kept_in(&self, entry: EntryId, now: Now) -> Option<MailboxId> {
        if self.image.kept.written_off.contains(&entry) {
            return None;
        }
        self.kept_or_written_off_in(entry, now)
    }

    /// A body that was written off is no longer requested, but is stored if it still arrives.
    pub(crate) fn kept_or_written_off_in(&self, entry: EntryId, now: Now) -> Option<MailboxId> {
        let state = &self.image.state;
        if !self.keeps_mail() {
            return None;
        }
        if let Some(gone) = self.image.expunged.get(&entry) {
            return (!gone.is_back && self.must_keep(entry, self.expiry_time(now))).then_some(gone.mailbox);
        }
        if state.place_of(entry).is_some() {
            return None;
        }

        let tags = state.observed_tags(entry).into_iter();
        tags.filter_map(|tag| state.mailbox_of_tag(entry, tag)).find(|id| self.is_mailbox_retained(*id, now))
    }

    /// The kept messages whose bodies are pending or missing, with their last mailboxes.
    pub(crate) fn absent_kept(&self, now: Now) -> impl Iterator<Item = (EntryId, MailboxId)> {
        let pending = &self.image.view_builder.pending;
        let absent = self.keeps_mail().then(|| pending.without_body.union(&pending.lost));
        absent.into_iter().flatten().filter_map(move |entry| Some((*entry, self.kept_in(*entry, now)?)))
    }

    /// Whether the body of any kept message is pending or missing.
    pub fn lacks_kept_mail(&self, now: Now) -> bool {
        self.absent_kept(now).next().is_some()
    }

    /// Retains the kept mail of a state that was just merged. `before` is the version from before the merge.
    pub(crate) fn keep_merged(&mut self, now: Now, before: &VersionVector) {
        if !self.keeps_mail() {
            return;
        }
        let expiry = self.expiry_time(now);
        let state = &self.image.state;
        let awaited = &self.image.view_builder.pending.without_body;

        let mut deleted = Vec::new();
        for (id, mailbox) in state.mailboxes().filter(|(_, mailbox)| mailbox.deletes().next().is_some()) {
            let is_new = mailbox.deletes().any(|deletion| !before.covers(deletion));
            let is_wanted = |entry| is_new || awaited.contains(&entry) && self.must_keep(entry, expiry);
            if state.hidden_in(id).any(|(entry, ..)| is_wanted(entry)) {
                deleted.push(id);
            }
        }

        let mut removed = state.removed_entries();
        removed.retain(|entry, _| !self.image.expunged.contains_key(entry) && self.must_keep(*entry, expiry));
        let stored = self.still_stored(&removed);
        removed.retain(|entry, _| stored.contains(entry) || awaited.contains(entry));

        for id in deleted {
            self.image.deleted.entry(id).or_insert(now.unix_ms());
        }
        for (entry, mailbox) in removed {
            self.image.note_unseen_expunge(entry, mailbox, None);
        }
    }

    /// If the record begins a legal hold, puts exactly that removed mail under it whose bodies still exist.
    pub(crate) fn prepare_for_hold(&mut self, record: &Record) {
        let Op::Metadata { mailbox: None, key, value: Some(_) } = &record.op else { return };
        if key != LEGAL_HOLD || self.legal_hold().is_some() {
            return;
        }

        let now = Now { unix_us: Stamp::from_u64(record.modseq.0).unix_ms().saturating_mul(1000) };
        let mut released = self.image.state.removed_entries();
        released.retain(|entry, _| !self.is_retained(*entry, now));
        let stored = self.still_stored(&released);

        self.image.kept.needs_checkpoint |= !released.is_empty();
        for (entry, mailbox) in released {
            if stored.contains(&entry) {
                self.image.note_unseen_expunge(entry, mailbox, None);
            } else {
                self.forget_expunged(entry);
            }
        }
    }

    /// Those of the removed entries whose bodies have not been destroyed yet. If the store cannot tell, all count.
    fn still_stored(&self, removed: &BTreeMap<EntryId, MailboxId>) -> BTreeSet<EntryId> {
        let format = &self.setup.format;
        let bodies: Vec<_> = removed.keys().filter_map(|entry| self.body_ref(*entry)).collect();
        if bodies.is_empty() {
            return BTreeSet::new();
        }

        let search = || -> nfs_compat::Result<BTreeSet<EntryId>> {
            let bases: HashSet<_> = bodies.iter().map(|body| Arc::clone(&body.base)).collect();
            let mut found = format.in_hold(&bases)?;
            found.extend(self.image.writeback.retire.iter().map(|file| Arc::clone(&file.base)));

            let mut stored = BTreeSet::new();
            for body in &bodies {
                if found.contains(&body.base)
                    || !format.is_listed(&body.base) && format.has(body.mailbox, &body.base)?
                {
                    stored.insert(body.entry);
                }
            }
            Ok(stored)
        };
        search().unwrap_or_else(|_| bodies.iter().map(|body| body.entry).collect())
    }

    /// Of the bodies that could not be sent to a peer, returns those that this site does not keep.
    pub(crate) fn decline_bodies(&self, now: Now, mut unsent: Vec<EntryId>) -> Vec<EntryId> {
        let state = &self.image.state;
        let is_kept = |entry: &EntryId| self.kept_in(*entry, now).is_some();
        self.recovery.suspects.read_failures.entries().extend(unsent.iter().copied().filter(is_kept));

        unsent.retain(|entry| {
            let is_known = entry.is_imported() || state.version().covers(entry.creation());
            // Two sites that both wait for a third must not wait for each other.
            let awaits_third =
                self.setup.sites.count() > 1 && self.image.view_builder.pending.without_body.contains(entry);
            is_known && state.place_of(*entry).is_none() && (!is_kept(entry) || awaits_third)
        });
        unsent
    }

    /// Records that a peer does not keep these bodies.
    pub(crate) fn note_declined(&mut self, now: Now, from: SiteId, entries: Vec<EntryId>) {
        let sites = &self.setup.sites;
        let is_source =
            |site: &SiteId| *site != self.setup.site && sites.has(*site) && sites.receives_from(*site);
        let sources: BTreeSet<_> = (0..SITES_MAX).filter_map(SiteId::new).filter(is_source).collect();

        let mut nowhere = Vec::new();
        for entry in entries {
            let was_never_here = self.image.view_builder.pending.without_body.contains(&entry);
            if was_never_here && self.kept_in(entry, now).is_some() {
                let declined_by = self.image.kept.declined_by.entry(entry).or_default();
                declined_by.insert(from);
                if declined_by.is_superset(&sources) {
                    nowhere.push(entry);
                }
            }
        }

        if !nowhere.is_empty() {
            tracing::info!(
                user = self.setup.user,
                messages = nowhere.len(),
                "no peer site keeps some removed messages; they are no longer requested"
            );
        }
        self.write_off_kept(now, nowhere);
    }

    /// Stops requesting and reporting the absent bodies of these kept messages.
    pub(crate) fn write_off_kept(&mut self, now: Now, entries: Vec<EntryId>) {
        if entries.is_empty() {
            return;
        }
        self.image.kept.written_off.extend(entries);
        self.image.kept.needs_checkpoint = true;

        // The record wakes the streams to peers that wait for the same bodies.
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
    }
}
