//! Adoption of mailbox directories that other programs created, or whose journal was lost.
//!
//! Invariants:
//! - Adoption preserves UIDVALIDITY, UIDs, UIDNEXT, flags, keywords, dates, GUIDs, POP3 UIDLs, subscriptions,
//!   the metadata in [`crate::owner::migrate::legacy_metadata`], and [mod-sequences](crate::owner::migrate::legacy_modseq).
//! - It changes the store in only two ways: each mailbox directory gets a file with its id, and directories
//!   with UTF-8 names are renamed.
//! - A partly adopted mailbox is marked in the journal ([`ADOPTING_MAILBOX`]). Adoption resumes after a crash, and
//!   until it completes no new message can take the UID of an existing one.

use std::sync::Arc;

use model::{MailboxId, MailboxName, Op, Stamp, Uid, UidValidity};
use nfs_compat::ErrorKind;
use store::dovecot::LegacyAcl;
use store::format::FoundMailbox;

use crate::api::Refused;
use crate::api::import::SourceUids;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::replica::first_merge::PROVISIONAL;

/// Mailbox metadata key that is set until all existing messages are in the journal.
pub(crate) const ADOPTING_MAILBOX: &str = "/private/vendor/roost/taking-over";

/// The mailbox whose adoption this operation completes, if any.
pub(crate) fn completed_adoption(op: &Op) -> Option<MailboxId> {
    let Op::Metadata { mailbox, key, value: None } = op else { return None };
    if key == ADOPTING_MAILBOX { *mailbox } else { None }
}

impl Owner {
    pub(crate) fn is_adopting(&self, id: MailboxId) -> bool {
        let known = self.image.state.mailbox(id);
        known.is_some_and(|known| known.metadata().any(|(key, _)| key == ADOPTING_MAILBOX))
    }

    /// Whether the mark is only that of a peer, which adopts its own copy. A home shows that an earlier adoption is
    /// complete, and keeps new UIDs above the adopted ones.
    pub(crate) fn is_adopted_again_by_peer(&self, id: MailboxId) -> bool {
        let Some(known) = self.image.state.mailbox(id) else { return false };
        known.metadata_stamp(ADOPTING_MAILBOX).is_some_and(|stamp| stamp.site() != self.setup.site)
            && known.uid_validity().is_some_and(|uid_validity| known.home(uid_validity).is_some())
    }

    /// Whether adoption must stop at this error and resume later. That is the case for volume errors, because
    /// a file that is read later would not get the UID that clients know. A fault in the file itself only
    /// skips that file.
    pub(crate) fn must_defer_adoption(&self, id: MailboxId, error: &nfs_compat::Error) -> bool {
        let is_volume = error.source.raw_os_error().is_some() && error.kind != ErrorKind::NotPermitted;
        is_volume && !error.is_not_found() && self.is_adopting(id) && !self.recovery.lost_state
    }

    pub(crate) fn set_adopting(&mut self, now: Now, id: MailboxId, on: bool) {
        let stamp = self.stamp(now);
        let key = ADOPTING_MAILBOX.to_owned();
        let value = on.then(Vec::new);
        self.issue(stamp, Op::Metadata { mailbox: Some(id), key, value });
    }

    /// Adopts one mailbox directory and, unless they [wait](crate::owner::migrate::on_demand), its messages.
    pub(crate) fn adopt_mailbox(&mut self, now: Now, found: &FoundMailbox) -> Result<(), Refused> {
        let status = self.setup.format.legacy_status(&found.name).unwrap_or_else(|error| {
            // Continue without it. The clock is normally ahead of the legacy mod-sequences, and adopting the
            // UIDVALIDITY must not be delayed.
            self.log_failure(
                "cannot read the legacy mailbox status; its mod-sequences are not preserved",
                &error,
            );
            None
        });
        self.with_legacy_modseqs(now, &found.name, status, |owner| owner.adopt_directory(now, found))
    }

    fn adopt_directory(&mut self, now: Now, found: &FoundMailbox) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let mut legacy = format.legacy_numbers(&found.name).map_err(|error| refused_by_disk(&error))?;
        // The index may still have a UIDVALIDITY that the UID list has lost.
        if legacy.uid_validity.is_none() && !self.recovery.lost_state {
            let known = format.legacy_metadata(&found.name).map_err(|error| refused_by_disk(&error))?;
            legacy.uid_validity = known.uid_validity;
            legacy.uid_next = known.uid_next;
        }

        let former = legacy.uid_validity.and_then(UidValidity::new);
        let id = if self.may_hold_back_numbers() && self.has_no_files(found) {
            let uid_validity = former.map_or_else(|| self.new_uid_validity(now.unix_s()), Ok)?;
            let uid_next = legacy.uid_next.filter(|_| former.is_some()).unwrap_or(0);
            self.claim_empty(now, found, SourceUids { uid_validity, uid_next })?
        } else {
            self.claim_found(now, found, former)?
        };
        self.finish_batch(now, Vec::new());
        self.check_healthy()?;
        format.adopt(&found.name, id).map_err(|error| refused_by_disk(&error))?;

        // After a journal loss the legacy ACL is ignored: rights may have been granted or revoked since it
        // was written.
        if self.is_adopting(id) && !self.recovery.lost_state {
            let mut access = format.legacy_acl(&found.name).map_err(|error| refused_by_disk(&error))?;
            // In a public namespace, Dovecot applies the ACL of the top level to a mailbox that has none.
            if self.setup.limits.is_public && access == LegacyAcl::default() {
                access = format.legacy_acl(&MailboxName::inbox()).map_err(|error| refused_by_disk(&error))?;
            }
            self.adopt_access(now, id, &access);
            self.record_guid(now, id, legacy.guid)?;
        }

        if self.let_wait(id) {
            return self.commit_now(now);
        }

        self.rescan_mailbox(now, id, true)?;
        let same = self.uid_validity(id).ok().map(UidValidity::get) == legacy.uid_validity;
        if same {
            self.raise_uid_next(now, id, legacy.uid_next.unwrap_or(0));
        }
        if self.recovery.lost_state {
            self.skip_uids(now, id);
        }

        self.finish_adoption(now, id);
        self.end_waiting(id);
        self.finish_batch(now, Vec::new());
        self.check_healthy()
    }

    /// Handles the configured mailboxes when some mailboxes on disk could not be adopted.
    ///
    /// A mailbox created now could take the place of an unadopted one, whose messages would then get new
    /// UIDs. Creation therefore waits for the next open. If INBOX is unadopted, the account is not served.
    pub(crate) fn ensure_inbox(&mut self, now: Now) -> Result<(), Refused> {
        let inbox = self.image.state.inbox();
        if self.uid_validity(inbox).is_ok() && (self.recovery.lost_state || !self.is_adopting(inbox)) {
            return Ok(());
        }
        let found = self.setup.format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error))?;
        if found.iter().any(|found| found.name.is_inbox()) {
            let why = "INBOX cannot be taken over from the previous server; see the log for the file that \
             must be made readable";
            return Err(Refused::Unavailable(why.to_owned()));
        }
        self.create_configured(now)
    }

    /// Adopts the legacy server's subscription list, unless the account already has subscriptions of its own.
    pub(crate) fn try_adopt_subscriptions(&mut self, now: Now) {
        let is_former =
            self.image.state.subscriptions().next().is_none() && !self.image.writeback.subscriptions;
        let error = if is_former { self.adopt_subscriptions(now).err() } else { None };
        if let Some(error) = &error
            && !self.adoption.subscriptions_unreadable
        {
            self.log_failure("cannot adopt the subscription list; will retry", &error);
        }
        self.adoption.subscriptions_unreadable = error.is_some();
    }

    /// Reports directories that are skipped because their names are not valid mailbox names.
    pub(crate) fn report_invalid_names(&mut self) -> nfs_compat::Result<()> {
        for directory in self.setup.format.unmapped_directories()? {
            let wrong =
                "its name is not a valid mailbox name: rename it, in modified UTF-7 and without empty levels";
            self.report_skipped(&directory, wrong, "this mailbox, until it is renamed");
        }
        Ok(())
    }

    /// Records that all existing messages of the mailbox are in the journal.
    pub(crate) fn finish_adoption(&mut self, now: Now, id: MailboxId) {
        if self.is_adopting(id) {
            self.check_adopted_count(id);
            let stamp = self.stamp(now);
            self.declare_home(stamp, id);
            self.set_adopting(now, id, false);
        }
    }

    /// Returns the id of the mailbox with this name, creating the mailbox if necessary.
    pub(crate) fn claim_found(
        &mut self,
        now: Now,
        found: &FoundMailbox,
        former: Option<UidValidity>,
    ) -> Result<MailboxId, Refused> {
        let named = self.named_exactly(&found.name);
        if let Some(named) = named.filter(|named| named.exists) {
            return Ok(named.id);
        }

        let uid_validity = match former {
            Some(former) => former,
            None if self.recovery.lost_state => self.recovered_uid_validity(now)?,
            None => {
                // A peer site may have found the same directory.
                self.setup.rollback.require_agreement();
                self.new_uid_validity(now.unix_s())?
            }
        };

        let stamp = self.stamp(now);
        let id = match found.id {
            _ if found.name.is_inbox() => {
                self.claim_inbox(now, uid_validity);
                self.image.state.inbox()
            }
            Some(id) if named.is_none() => {
                self.claim_as(stamp, stamp.into(), &found.name, id, uid_validity, None)?;
                id
            }
            _ => self.claim_new(stamp, stamp.into(), &found.name, uid_validity, None)?,
        };

        self.set_adopting(now, id, true);
        Ok(id)
    }

    /// Like [`Self::claim_found`], for a mailbox without mail, whose numbers must not displace those of a peer site.
    pub(crate) fn claim_empty(
        &mut self,
        now: Now,
        found: &FoundMailbox,
        numbers: SourceUids,
    ) -> Result<MailboxId, Refused> {
        let id = self.claim_found(now, found, Some(PROVISIONAL))?;
        if self.uid_validity(id)? == PROVISIONAL {
            self.hold_back_numbers(now, id, numbers);
            self.defer_creation();
        }
        Ok(id)
    }

    /// Creates INBOX as a configured mailbox, so that every site creates the same one (R-ID2).
    pub(crate) fn claim_inbox(&mut self, now: Now, uid_validity: UidValidity) {
        let id = self.image.state.inbox();
        let modseq = self.stamp(now).into();
        // INBOX has a valid name and no parent, so nothing can refuse it.
        if let Err(refused) =
            self.claim_as(Stamp::ZERO, modseq, &MailboxName::inbox(), id, uid_validity, None)
        {
            self.log_failure("cannot create INBOX", &refused);
        }
    }

    /// Ensures that no UID below `uid_next` is assigned from now on (R-U0).
    pub(crate) fn raise_uid_next(&mut self, now: Now, mailbox: MailboxId, uid_next: u32) {
        let greatest = self
            .image
            .state
            .mailbox(mailbox)
            .and_then(|known| known.uid_validity().map(|uid_validity| known.greatest_uid(uid_validity)));
        if Uid::new(uid_next).is_none()
            || greatest.is_none_or(|greatest| greatest >= uid_next.saturating_sub(1))
        {
            return;
        }
        let stamp = self.stamp(now);
        self.issue(stamp, Op::UidLate { mailbox, tags: Vec::new(), exposed_next: uid_next });
    }

    /// Subscribes to every name in the legacy server's list.
    pub(crate) fn adopt_subscriptions(&mut self, now: Now) -> Result<(), Refused> {
        let names = self.setup.format.legacy_subscriptions().map_err(|error| refused_by_disk(&error))?;
        for name in names {
            self.adopt_subscription(now, &name)?;
        }
        Ok(())
    }
}
