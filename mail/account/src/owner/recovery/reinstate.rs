//! Puts a backup's state back into an account that has begun anew, because its site or its home was lost.
//!
//! The state is merged like a peer's, so whatever the account has received meanwhile stays. The bodies follow.
//!
//! Invariants:
//! - One checkpoint commits the state together with all skipped numbers. The operations issued for it are in no
//!   journal, so peer sites get them as a state.
//! - UIDs and UIDVALIDITY values continue at a point that rises with the backup's age. A second restore of the same
//!   backup therefore skips what the first one has led to.
//! - Each message gets a new tag, which no removal at an absent peer site has observed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::ids::SITES_MAX;
use model::op::{Append, EntryHeader, MailboxPath};
use model::version::INCARNATION_MAX;
use model::{AccountState, EntryId, MailboxId, MailboxName, Op, ReplicaId, Stamp, uid_allocation};
use rand::RngExt;
use store::dovecot::Guids;
use store::format::NewBody;
use store::spool::Spooled;

use crate::api::Refused;
use crate::api::high_water::HighWaterMarks;
use crate::api::reinstate::{PendingBodies, Reinstate};
use crate::api::replication::SyncReply;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::ops::retention::LEGAL_HOLD;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::recovery::journal_loss::UID_HIGH;
use crate::owner::replica::outbound::OutboundBuffer;
use crate::owner::{Now, Owner};
use crate::snapshot::metadata::{APP_PASSWORD, PUSH_SUBSCRIPTION};
use crate::snapshot::thread_rule::{OWN_RULE, ThreadRule};

/// The incarnations that the lost site is assumed to have begun after its backup.
const INCARNATIONS_SKIPPED: u32 = 1024;
/// A restore draws its incarnation from this fraction of those that are left.
const INCARNATIONS_FRACTION: u32 = 16;
/// The mailboxes that the lost site is assumed to have created faster than one in 16 seconds.
const MAILBOXES_SKIPPED: u64 = 1024;

impl Owner {
    pub(crate) fn reinstate(&mut self, now: Now, step: Reinstate) -> Result<SyncReply, Refused> {
        match step {
            Reinstate::State { saved, newest, thread_rule } => {
                self.reinstate_state(now, &saved, &newest, thread_rule)?
            }
            Reinstate::Guids(lines) => Guids::save_lines(&*self.setup.fs, &self.setup.home, &lines)
                .map_err(|error| refused_by_disk(&error))?,
            Reinstate::Bodies(bodies) => return self.replace_bodies(now, bodies),
            Reinstate::Finish { saved, pending } => self.end_body_wait(now, &saved, pending)?,
        }
        Ok(self.sync_status(now))
    }

    fn reinstate_state(
        &mut self,
        now: Now,
        saved: &AccountState,
        newest: &AccountState,
        thread_rule: Option<ThreadRule>,
    ) -> Result<(), Refused> {
        if saved.account() != self.setup.account {
            return Err(Refused::Unavailable("the backup is that of another account".to_owned()));
        }
        if self.image.state.version().shares_history(saved.version()) {
            return Ok(());
        }

        self.image.state.clock_mut().observe(saved.clock().last().max(newest.clock().last()));
        self.skip_incarnations(now, [saved, newest]);
        // A checkpoint is named after the last record, so write a new record to get an unused name.
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        self.commit_now(now)?;

        let merged = self.merge_saved(now, saved, newest, thread_rule);
        if let Err(refused) = merged.and_then(|()| self.commit_merge(now)) {
            self.stop(&CommitFailure::NotStored { full: false, what: refused.to_string() });
            return Err(refused);
        }
        self.replication.outbound = OutboundBuffer::after(self.image.state.version());
        Ok(())
    }

    fn skip_incarnations(&mut self, now: Now, backups: [&AccountState; 2]) {
        let site = self.setup.site;
        let known = backups.into_iter().filter_map(|state| Some(state.version().last_of(site)?.rid()));
        self.replica = known.fold(self.replica, ReplicaId::max);
        self.begin_incarnation(now);

        let least = self.replica.incarnation() + INCARNATIONS_SKIPPED;
        let range = INCARNATION_MAX.saturating_sub(least) / INCARNATIONS_FRACTION;
        self.replica = ReplicaId::new(site, least + self.random.random_range(0..=range));
    }

    /// Changes only the image. The caller commits it.
    fn merge_saved(
        &mut self,
        now: Now,
        saved: &AccountState,
        newest: &AccountState,
        thread_rule: Option<ThreadRule>,
    ) -> Result<(), Refused> {
        let before = self.image.state.version().clone();
        let own: BTreeSet<EntryId> = self.image.state.entries().map(|(entry, _)| entry).collect();
        if self.has_no_peers() {
            self.image.state.yield_uid_validities(saved);
        }

        let format = Arc::clone(&self.setup.format);
        let epoch = self.setup.fencing.epoch;
        let base = |entry, &EntryHeader { size, wire_size, .. }: &EntryHeader| {
            format.base(NewBody { entry, epoch, unix_us: now.unix_us, size, wire_size })
        };
        let modseq = self.stamp(now).into();
        self.image.view_builder.pending.orders_new_views = true;
        let merged = self.image.merge(&saved.clone().into(), &before, modseq, &base);
        self.image.view_builder.pending.orders_new_views = false;
        merged.map_err(|unmerged| Refused::Unavailable(unmerged.to_string()))?;
        self.keep_merged(now, &before);
        self.extend_body_wait(now);

        let age_ms = now.unix_ms().saturating_sub(newest.newest_stamp().unix_ms());
        self.keep_uidls(now, saved)?;
        self.keep_thread_ids(now, saved, thread_rule.unwrap_or(self.setup.limits.thread_rule));
        self.keep_special_uses(now, saved);
        self.keep_later_restrictions(now, saved, newest);
        for (id, _) in saved.mailboxes() {
            self.keep_later_acl_limits(now, id, saved, newest);
            self.renew_tags(now, id, saved, &own)?;
            self.skip_lost_uids(now, id, newest, age_ms);
        }
        self.skip_uid_validities(now, newest, age_ms)?;

        drop(self.take_records()?);
        self.image.links.clear();
        Ok(())
    }

    /// Gives the account a rule of its own if this site's would change a thread id.
    fn keep_thread_ids(&mut self, now: Now, saved: &AccountState, rule: ThreadRule) {
        if ThreadRule::own(&self.image.state).is_some() {
            return;
        }

        let last_date = saved.entries().map(|(_, known)| known.header().internal_date).max();
        if let Some(from) = last_date.and_then(|last| rule.date_to_keep(self.setup.limits.thread_rule, last))
        {
            let stamp = self.stamp(now);
            let value = Some(from.to_string().into_bytes());
            self.issue(stamp, Op::Metadata { mailbox: None, key: OWN_RULE.to_owned(), value });
        }
    }

    /// The new account has the configured mailboxes already. They give up a special use that a saved mailbox has.
    fn keep_special_uses(&mut self, now: Now, saved: &AccountState) {
        let names = self.image.view_builder.names(&self.image.state).iter();
        let existing = names.filter(|(_, named)| named.exists);
        let uses = existing.filter_map(|(_, named)| Some((named.id, named.special_use?)));
        let (of_saved, of_new): (Vec<_>, Vec<_>) = uses.partition(|(id, purpose)| {
            saved.mailbox(*id).is_some_and(|known| known.special_use() == Some(*purpose))
        });

        for (mailbox, purpose) in of_new {
            if of_saved.iter().any(|(_, taken)| *taken == purpose) {
                let stamp = self.stamp(now);
                self.issue(stamp, Op::SpecialUse { mailbox, purpose: None });
            }
        }
    }

    /// An older backup must neither revive an app password nor end a hold. No backup revives a push subscription.
    fn keep_later_restrictions(&mut self, now: Now, saved: &AccountState, newest: &AccountState) {
        let stamp = self.stamp(now);
        for (key, value) in saved.metadata() {
            let is_revoked = key.starts_with(APP_PASSWORD) && newest.metadata_value(key) != Some(value);
            let must_go = is_revoked || key.starts_with(PUSH_SUBSCRIPTION);
            if must_go && self.image.state.metadata_value(key) == Some(value) {
                self.issue(stamp, Op::Metadata { mailbox: None, key: key.to_owned(), value: None });
            }
        }

        let value = newest.metadata_value(LEGAL_HOLD).map(Vec::from);
        if value.is_some() && self.legal_hold().is_none() {
            self.issue(stamp, Op::Metadata { mailbox: None, key: LEGAL_HOLD.to_owned(), value });
        }
    }

    /// Leaves the rights that both backups grant, and the negative rights of the newest.
    fn keep_later_acl_limits(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        saved: &AccountState,
        newest: &AccountState,
    ) {
        let [before, after] = [saved, newest].map(|state| {
            state.mailbox(mailbox).into_iter().flat_map(|known| known.acl()).collect::<BTreeMap<_, _>>()
        });

        let stamp = self.stamp(now);
        for identifier in before.keys().chain(after.keys()).copied().collect::<BTreeSet<_>>() {
            let old = before.get(identifier).map_or("", String::as_str);
            let mut rights = after.get(identifier).cloned().unwrap_or_default();
            rights.retain(|right| identifier.starts_with('-') || old.contains(right));

            if rights != old
                && let Some(known) = self.image.state.mailbox(mailbox)
            {
                let observed = known.acl_observed(identifier);
                let rights = (!rights.is_empty()).then_some(rights);
                self.issue(stamp, Op::Acl { mailbox, identifier: identifier.to_owned(), rights, observed });
            }
        }
    }

    /// Stores the POP3 ids that were made from the names of the lost files. The header of an earlier append wins.
    fn keep_uidls(&mut self, now: Now, saved: &AccountState) -> Result<(), Refused> {
        if !self.setup.limits.uidl_format.has_file_name() {
            return Ok(());
        }

        let modseq = self.stamp(now).into();
        for (entry, place) in saved.entries_in(saved.inbox()) {
            let Some(known) = saved.entry(entry).filter(|known| known.header().uidl.is_none()) else {
                continue;
            };
            let Some(earlier) = known.created().get().checked_sub(SITES_MAX.into()) else { continue };
            let Some(uid) = place.uid else { continue };

            let mut header = known.header().clone();
            let format = &self.setup.limits.uidl_format;
            header.uidl = format.expand_legacy(uid, Some(&header.base), Some(&entry.to_string()));
            let append = Append { entry, mailbox: place.mailbox, header, flags: Vec::new(), uid: Some(uid) };
            self.issue_at(Stamp::from_u64(earlier), modseq, Op::Append(append));
            drop(self.take_records()?);
        }
        Ok(())
    }

    /// Moves messages to where they are. The tag keeps its stamp, so that a later move at a peer site still wins.
    /// Of the entries that the account had before (`own`), those that are not in the backup lose their UIDs.
    fn renew_tags(
        &mut self,
        now: Now,
        id: MailboxId,
        saved: &AccountState,
        own: &BTreeSet<EntryId>,
    ) -> Result<(), Refused> {
        let state = &self.image.state;
        let has_saved_uids =
            saved.mailbox(id).and_then(|known| known.uid_validity()) == self.uid_validity(id).ok();
        let has_peers = !self.has_no_peers();
        let placed: Vec<_> =
            state.entries_in(id).filter(|(entry, _)| has_peers || own.contains(entry)).collect();

        let modseq = self.stamp(now).into();
        for (entry, place) in placed {
            let uid = match saved.place_of(entry) {
                _ if !has_saved_uids => place.uid,
                Some(before) if before.mailbox == id => place.uid.or(before.uid),
                Some(_) | None => None,
            };
            let observed = self.image.state.observed_tags(entry);
            self.issue_at(place.stamp, modseq, Op::Move { entry, observed, to: id, uid });
            drop(self.take_records()?);
        }
        Ok(())
    }

    fn skip_lost_uids(&mut self, now: Now, id: MailboxId, newest: &AccountState, age_ms: u64) {
        let Ok(uid_validity) = self.uid_validity(id) else { return };
        let saved = self.greatest_uid(id, uid_validity);
        self.clear_recent_up_to(id, saved);

        let last =
            newest.mailbox(id).map(|known| known.greatest_uid(uid_validity).max(known.horizon(uid_validity)));
        let known = saved.max(self.spent_uid(uid_validity));
        let greatest =
            [last, self.local_uid_floor(id, uid_validity)].into_iter().flatten().fold(known, u32::max);
        self.skip_uids(now, id);
        if let Some(next) = uid_allocation::after_restore(greatest, self.setup.site, age_ms)
            && next < UID_HIGH
        {
            self.raise_uid_next(now, id, next);
            self.exempt_from_uid_jump((id, uid_validity));
        }
    }

    /// Creates and deletes a mailbox, because every site gives a new mailbox a UIDVALIDITY above all known ones.
    fn skip_uid_validities(&mut self, now: Now, newest: &AccountState, age_ms: u64) -> Result<(), Refused> {
        let used = u64::from(HighWaterMarks::from_state(newest).uid_validity).max(now.unix_ms() / 1000);
        let least = used + (MAILBOXES_SKIPPED + age_ms.isqrt()) * u64::from(SITES_MAX);
        // An account that has run out of values can create no mailbox, but must still be restored.
        let Ok(uid_validity) = self.new_uid_validity(least.cast_signed()) else { return Ok(()) };

        let level = format!("restored-{}", now.unix_us);
        let stamp = self.stamp(now);
        let mailbox = self.claim_new(stamp, stamp.into(), &MailboxName::new(&level)?, uid_validity, None)?;

        let state = &self.image.state;
        let observed = state.mailbox(mailbox).map(|known| known.observed_tags()).unwrap_or_default();
        let context = state.version().clone();
        self.issue(
            stamp,
            Op::MailboxDelete { mailbox, observed, context, gone: MailboxPath { parent: None, level } },
        );
        self.image.deleted.remove(&mailbox);
        Ok(())
    }

    fn replace_bodies(
        &mut self,
        now: Now,
        bodies: Vec<(EntryId, Arc<Spooled>)>,
    ) -> Result<SyncReply, Refused> {
        self.check_space()?;
        let stored = bodies.iter().filter(|(entry, _)| self.image.visible(*entry).is_some());
        let damaged = stored.filter_map(|(entry, _)| Some((*entry, self.body_ref(*entry)?.base))).collect();
        // Without this commit, a file that is discarded just before a crash would count as expunged.
        self.record_missing_bodies(now, damaged);
        self.commit_now(now)?;

        self.receive_bodies(now, self.setup.site, bodies)
    }

    fn end_body_wait(
        &mut self,
        now: Now,
        saved: &AccountState,
        pending: PendingBodies,
    ) -> Result<(), Refused> {
        if pending == PendingBodies::Expunge {
            let absent = self.image.view_builder.pending.without_body.iter().copied();
            let absent: Vec<_> = absent.filter(|entry| saved.has_entry(*entry)).collect();
            let mut placed = absent.clone();
            placed.retain(|entry| self.image.state.place_of(*entry).is_some());

            let stamp = self.stamp(now);
            self.issue_expunge_exact(stamp, &placed);
            self.write_off_kept(now, absent);
        }

        self.replication.bodies_deadline_ms = 0;
        self.resolve_uids(now)
    }
}
