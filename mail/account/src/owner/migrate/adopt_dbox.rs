//! In-place adoption of Dovecot's mdbox and sdbox stores.
//!
//! Invariants:
//! - Adoption preserves UIDVALIDITY, UIDs, UIDNEXT, flags, keywords, dates, GUIDs, POP3 UIDLs, subscriptions,
//!   mailbox names, the metadata in [`crate::owner::migrate::legacy_metadata`], and [mod-sequences](crate::owner::migrate::legacy_modseq).
//! - The account is not served until the whole store is in the journal. An interrupted adoption resumes.
//! - After a journal loss the store is adopted again. Mail added since the first adoption appears once, and
//!   no UID assigned since is reused.
//! - An unreadable message is reported, and is either listed without a body or skipped ([`crate::owner::migrate::legacy_damage`]).
//!   An unresponsive volume never has that effect.
//! - If a mailbox's highest UID is unknown, new UIDs start far above all known ones.

use std::collections::HashSet;
use std::sync::Arc;

use model::op::{Append, EntryHeader};
use model::{ContentId, EntryId, Flag, MailboxId, Op, Stamp, UidValidity};
use store::dovecot::{DamagedMessage, LegacyMailbox, LegacyMessage};
use store::format::adopted::AdoptedStore;
use store::format::{Examined, FoundMailbox, LegacyStatus};

use crate::api::Refused;
use crate::api::import::SourceUids;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::migrate::at_once::FoundMessage;
use crate::owner::migrate::import::SOURCE_UID_GAP;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::rescan::imported_message;
use crate::owner::recovery::journal_loss::is_unrecorded;
use crate::reader::failures::is_damage;

/// Account metadata key that is set until the legacy store is fully in the journal.
pub(super) const ADOPTING_STORE: &str = "/private/vendor/roost/inheriting";
/// The value of that key if the account had a journal before.
const AFTER_LOSS: &[u8] = b"after a loss";
/// Messages adopted in one commit.
const BATCH_MESSAGES: usize = 500;

impl Owner {
    /// Adopts the legacy data in the account's home, if the account is new or its adoption was interrupted.
    pub(crate) fn adopt_store(&mut self, now: Now, is_new: bool) -> Result<(), Refused> {
        let begun = self
            .image
            .state
            .metadata()
            .find(|(key, _)| *key == ADOPTING_STORE)
            .map(|(_, why)| why == AFTER_LOSS);
        if !is_new && begun.is_none() {
            return Ok(());
        }
        self.recovery.lost_state |= begun == Some(true);

        let store = self.setup.format.legacy_store().map_err(|error| refused_by_disk(&error))?;
        // This must be the first record. After a crash, an account with only other records would seem to have
        // no legacy store.
        if store.is_some() || self.setup.home.storage.mbox.is_some() || self.has_legacy_maildir(now) {
            self.set_adopting_store(now, true);
            self.commit_now(now)?;
        }

        self.record_legacy_quota(now)?;
        // After a journal loss the legacy scripts are outdated: the current ones were in the journal.
        if !self.recovery.lost_state {
            self.adopt_scripts(now)?;
            self.adopt_mboxes(now)?;
        }

        let Some(store) = store else { return Ok(()) };
        self.report_legacy_damage(&store.root, &store.damage);
        for mailbox in &store.mailboxes {
            let gone = mailbox.damaged.iter().filter(|damaged| !damaged.is_cut).count();
            let is_last = mailbox.is_whole && mailbox.has_last_modseqs;
            let messages = is_last.then_some(mailbox.messages.len() + gone);
            let status = Some(LegacyStatus { highest_modseq: mailbox.highest_modseq, messages });
            let inherit = |owner: &mut Self| owner.adopt_dbox_mailbox(now, &store.root, mailbox);
            self.with_legacy_modseqs(now, &mailbox.name, status, inherit)?;
        }

        for name in &store.subscriptions {
            self.adopt_subscription(now, name)?;
        }
        self.recover_later_mail(now)?;
        self.setup.format.mark_adopted().map_err(|error| refused_by_disk(&error))
    }

    /// Whether the legacy store is being adopted and no client has been served yet.
    pub(crate) fn is_adopting_store(&self) -> bool {
        self.image.state.metadata().any(|(key, _)| key == ADOPTING_STORE)
    }

    /// Marks the adoption as complete, so that the account can be served. Maildir folders that are unreadable
    /// now may remain unadopted.
    pub(crate) fn finish_store_adoption(&mut self, now: Now) {
        if self.is_adopting_store() {
            self.set_adopting_store(now, false);
        }
    }

    /// Whether there is a legacy Maildir whose [mod-sequences](crate::owner::migrate::legacy_modseq) can be preserved.
    fn has_legacy_maildir(&self, now: Now) -> bool {
        let has_mailboxes = || self.setup.format.mailboxes(now.unix_us).is_ok_and(|found| !found.is_empty());
        !self.recovery.lost_state && self.setup.sites.count() == 0 && has_mailboxes()
    }

    /// Restarts adoption after a journal loss. If `nothing_is_left`, the legacy store is adopted as for a new
    /// account. If the journal now ends during adoption, the lost part may have recorded that clients were
    /// served.
    pub(crate) fn readopt_store(&mut self, now: Now, nothing_is_left: bool) -> nfs_compat::Result<()> {
        if self.is_adopting_store() || nothing_is_left && self.setup.format.legacy_store()?.is_some() {
            self.set_adopting_store(now, true);
        }
        Ok(())
    }

    /// Recovers mail that was added before the journal was lost, and skips the UIDs that it may have had.
    fn recover_later_mail(&mut self, now: Now) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let refused = |error| refused_by_disk(&error);
        if !self.recovery.lost_state {
            return Ok(());
        }

        if !format.is_search_pending().map_err(refused)? {
            // A Maildir's UID list has the UIDs that clients know.
            for (id, _) in self.existing_mailboxes() {
                self.rescan_mailbox(now, id, true)?;
                self.skip_uids(now, id);
            }
            return self.commit_now(now);
        }

        // An adopted message may also have a file written by Roost.
        format.search(&|base| is_unrecorded(&self.image.state, base)).map_err(refused)?;
        let wanted = self.existing_mailboxes();
        // Register all mailboxes first: a message is matched by mailbox name only if no mailbox has its id.
        format.reconcile_mailboxes(&wanted, &|_| false, now.unix_s()).map_err(refused)?;
        for (id, name) in wanted {
            self.skip_uids(now, id);
            format.adopt(&name, id).map_err(refused)?;
            self.rescan_mailbox(now, id, true)?;
        }
        self.commit_now(now)
    }

    fn set_adopting_store(&mut self, now: Now, on: bool) {
        let stamp = self.stamp(now);
        let key = ADOPTING_STORE.to_owned();
        let value = on.then(|| if self.recovery.lost_state { AFTER_LOSS.to_vec() } else { Vec::new() });
        self.issue(stamp, Op::Metadata { mailbox: None, key, value });
    }

    pub(crate) fn commit_now(&mut self, now: Now) -> Result<(), Refused> {
        self.finish_batch(now, Vec::new());
        self.check_healthy()
    }

    fn adopt_dbox_mailbox(
        &mut self,
        now: Now,
        root: &std::path::Path,
        legacy: &LegacyMailbox,
    ) -> Result<(), Refused> {
        let found = FoundMailbox { name: legacy.name.clone(), id: None };
        // Messages missing from the index get UIDs by their order in the files, which a purge changes.
        let may_differ = self.recovery.lost_state && !legacy.is_whole && self.may_be_purged()?;
        let uid_validity = if may_differ { None } else { legacy.uid_validity.and_then(UidValidity::new) };
        let is_empty =
            legacy.messages.is_empty() && legacy.damaged.is_empty() && !legacy.may_have_higher_uids();
        let id = match uid_validity.filter(|_| is_empty && self.may_hold_back_numbers()) {
            Some(uid_validity) => {
                self.claim_empty(now, &found, SourceUids { uid_validity, uid_next: legacy.uid_next })?
            }
            None => self.claim_found(now, &found, uid_validity)?,
        };
        self.commit_now(now)?;
        if !self.is_adopting(id) {
            return Ok(());
        }

        self.adopt_access(now, id, &legacy.access);
        self.record_guid(now, id, legacy.guid)?;
        if legacy.was_marked {
            self.record_marked(now, id)?;
        }
        let orders = legacy.messages.iter().filter_map(|message| Some((message.uid, message.pop3_order?)));
        self.record_pop3_orders(now, id, &orders.collect::<Vec<_>>())?;
        self.clear_recent_up_to(id, legacy.first_recent.saturating_sub(1));

        let damaged = self.adopt_dbox_messages(now, id, legacy)?;
        self.record_legacy_damage(now, id, root, &damaged)?;
        self.raise_uid_next(now, id, legacy.uid_next);
        if legacy.may_have_higher_uids() {
            self.skip_legacy_uids(now, id, legacy)?;
        }

        self.finish_adoption(now, id);
        self.commit_now(now)
    }

    /// Whether the legacy files may have been purged. Earlier builds did not record purges, so the setting is
    /// checked too.
    fn may_be_purged(&self) -> Result<bool, Refused> {
        let noted =
            Arc::clone(&self.setup.format).into_dbox().map_or(Ok(false), |dbox| dbox.was_legacy_purged());
        Ok(self.setup.limits.purge_adopted || noted.map_err(|error| refused_by_disk(&error))?)
    }

    /// Assigns new UIDs above any that the legacy server may have used, while UIDNEXT stays as clients know
    /// it.
    fn skip_legacy_uids(&mut self, now: Now, id: MailboxId, legacy: &LegacyMailbox) -> Result<(), Refused> {
        let numbers = SourceUids { uid_validity: self.uid_validity(id)?, uid_next: legacy.uid_next };
        self.reserve_source_uids(now, id, numbers);
        // The start of that range was already used before the journal was lost.
        if self.recovery.lost_state {
            self.raise_uid_next(now, id, legacy.uid_next.saturating_add(SOURCE_UID_GAP));
            self.skip_uids(now, id);
        }
        self.report_unknown_uid_next(&legacy.name);
        Ok(())
    }

    /// Adopts a mailbox's messages. Returns those that were skipped or are truncated.
    fn adopt_dbox_messages(
        &mut self,
        now: Now,
        id: MailboxId,
        legacy: &LegacyMailbox,
    ) -> Result<Vec<DamagedMessage>, Refused> {
        // An outdated index lists messages that were removed since. So does any index after Roost has purged.
        let is_sure = legacy.is_whole && !(self.recovery.lost_state && self.may_be_purged()?);
        // Without its GUID, the message would get a different entry than it has at a peer site under the same
        // UID.
        let is_one = |message: &LegacyMessage| message.guid.is_some() || self.setup.sites.count() == 0;
        let stays = |damaged: &DamagedMessage| is_sure && damaged.indexed.as_ref().is_some_and(is_one);
        let (gone, mut damaged): (Vec<_>, Vec<_>) = legacy.damaged.iter().cloned().partition(stays);

        let cut: HashSet<_> =
            damaged.iter().filter(|damaged| damaged.is_cut).map(|damaged| damaged.uid).collect();
        let text = |message: &LegacyMessage| {
            if cut.contains(&message.uid) { LegacyBodyState::Cut } else { LegacyBodyState::Whole }
        };
        let mut all: Vec<_> = legacy.messages.iter().map(|message| (message, text(message))).collect();
        all.extend(gone.iter().filter_map(|gone| Some((gone.indexed.as_ref()?, LegacyBodyState::Gone))));
        all.sort_by_key(|(message, _)| message.uid);

        let is_at_once = self.may_adopt_at_once(id, all.len())
            && all.iter().all(|(_, text)| *text == LegacyBodyState::Whole)
            && all.is_sorted_by(|(one, _), (next, _)| one.uid < next.uid);

        for messages in all.chunks(if is_at_once { all.len() } else { BATCH_MESSAGES }) {
            let mut guids = Vec::new();
            let mut waiting = Vec::new();
            for (message, text) in messages {
                let Some(found) = self.read_dbox_message(now, id, (message, *text), &mut damaged)? else {
                    continue;
                };
                guids.extend(message.guid.as_deref().map(|guid| (found.append.header.message, guid)));

                if is_at_once {
                    waiting.push(found);
                    continue;
                }
                let body = (found.append.entry, Arc::clone(&found.append.header.base));
                self.issue_found(found);
                if *text == LegacyBodyState::Gone {
                    self.record_missing_bodies(now, vec![body]);
                }
            }

            self.save_guids(guids)?;
            if is_at_once { self.adopt_at_once(now, id, waiting) } else { self.commit_now(now) }?;
        }
        Ok(damaged)
    }

    /// Returns `None` if the message is already adopted or is skipped.
    fn read_dbox_message(
        &mut self,
        now: Now,
        id: MailboxId,
        (message, text): (&LegacyMessage, LegacyBodyState),
        damaged: &mut Vec<DamagedMessage>,
    ) -> Result<Option<FoundMessage>, Refused> {
        let uid_validity = self.uid_validity(id)?;
        let guid = message.guid.as_deref().unwrap_or_default();
        let entry = self.imported_entry(id, (uid_validity.get(), message.uid), guid.as_bytes())?;
        if self.image.state.has_entry(entry) {
            return Ok(None);
        }

        let unread = AdoptedStore::base_of(entry, message, message.wire_size.unwrap_or(0));
        let prepared = self.prepared_messages();
        let read = || self.setup.format.examine(id, &unread);
        let examined = match text {
            LegacyBodyState::Whole => prepared.of_legacy(message).map_or_else(read, Ok),
            LegacyBodyState::Cut => read(),
            LegacyBodyState::Gone => Ok(placeholder_body(entry, message)),
        };
        let examined = match examined {
            Ok(examined) => examined,
            Err(error) if is_damage(&error) => {
                let lost = self.describe_uids(id, [message.uid].into_iter());
                self.report_skipped(
                    &error.path,
                    format!("a message cannot be read: {}", error.source),
                    &lost,
                );
                let file = Arc::clone(&message.extent.file);
                damaged.push(DamagedMessage { uid: message.uid, file, is_cut: false, indexed: None });
                return Ok(None);
            }
            Err(error) => return Err(refused_by_disk(&error)),
        };

        let header = EntryHeader {
            message: imported_message(guid, examined.content),
            content: examined.content,
            size: examined.size,
            wire_size: examined.wire_size,
            internal_date: message.internal_date,
            save_date: message.save_date.unwrap_or(message.internal_date),
            base: AdoptedStore::base_of(entry, message, examined.wire_size),
            delivery: None,
            uidl: self.setup.limits.uidl_format.legacy_uidl(uid_validity, message),
        };

        let keywords = message.keywords.iter().cloned().map(Flag::Keyword);
        let flags = message.flags.iter().map(Flag::System).chain(keywords).collect();
        let uid = Some((uid_validity, message.uid));
        let stamp = self.stamp(now);
        let modseq = self.adopted_modseq(Some(message.modseq), stamp.into());
        // Stamp zero lets a site that has the complete message win, whichever site adopted it first.
        let stamp = if text == LegacyBodyState::Whole { stamp } else { Stamp::ZERO };
        let append = Append { entry, mailbox: id, header, flags, uid };
        Ok(Some(FoundMessage { stamp, modseq, append, named_flags: None }))
    }
}

/// How much of a message's body the legacy store has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LegacyBodyState {
    Whole,
    Cut,
    Gone,
}

/// Placeholder values for a message without a body. No real body has this content id.
fn placeholder_body(entry: EntryId, message: &LegacyMessage) -> Examined {
    let content = ContentId::from_bytes(blake3::derive_key("roost 2026 unknown content", entry.as_bytes()));
    Examined { content, size: message.size, wire_size: message.size, internal_date: message.internal_date }
}
