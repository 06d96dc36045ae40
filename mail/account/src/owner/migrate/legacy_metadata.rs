//! Legacy server data that has no field in any operation: mailbox GUIDs, whether LIST reported `\Marked`, the
//! POP3 order, and the limits in `maildirsize`.
//!
//! Invariants:
//! - It is journaled as internal metadata before the messages that it describes, so every site that has the
//!   messages also has the data.
//! - A mailbox's data applies only under the UIDVALIDITY that it was recorded for.

use std::io::ErrorKind::InvalidData;
use std::sync::Arc;

use model::{MailboxId, MessageId, Op, Stamp, Uid};
use nfs_compat::ErrorKind;
use store::dovecot::Guids;
use store::dovecot::attributes;
use store::format::MailboxLists;
use store::format::maildir::UidlistLine;

use crate::api::Refused;
use crate::api::metadata::{AnnotationRefused, VALUE_BYTES_MAX};
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::rescan::imported_message;
use crate::snapshot::MailboxView;
use crate::snapshot::legacy_metadata::{GUID, MARKED, POP3_ORDER, QUOTA, key};
use crate::snapshot::metadata::MetadataKey;

/// Maximum pairs in one value, which keeps it within the size limit for user metadata.
const ORDERS_MAX: usize = VALUE_BYTES_MAX / 8;

impl Owner {
    pub(crate) fn record_guid(
        &mut self,
        now: Now,
        id: MailboxId,
        guid: Option<[u8; 16]>,
    ) -> Result<(), Refused> {
        if let Some(guid) = guid {
            self.record_legacy(now, Some(id), key(self.adopted_uid_validity(id)?, GUID), guid.to_vec());
            self.adopt_attributes(now, id, guid)?;
        }
        Ok(())
    }

    /// Journals the METADATA of the mailbox with this legacy GUID. That of INBOX includes the server's.
    fn adopt_attributes(&mut self, now: Now, id: MailboxId, guid: [u8; 16]) -> Result<(), Refused> {
        let Some(path) = self.setup.home.storage.attributes.clone() else { return Ok(()) };
        let mut all = match self.adoption.attributes.take() {
            Some(all) => all,
            None => attributes::read(&*self.setup.fs, &path).map_err(|error| refused_by_disk(&error))?,
        };

        for attribute in all.remove(&guid).unwrap_or_default() {
            match MetadataKey::new(&attribute.name) {
                Ok(key) if attribute.value.len() <= VALUE_BYTES_MAX => {
                    let mailbox = (!attribute.is_of_server).then_some(id);
                    self.record_legacy(now, mailbox, key.as_str().to_owned(), attribute.value);
                }
                Ok(_) => self.report_skipped(&path, AnnotationRefused::TooLarge, "a METADATA entry"),
                Err(why) => self.report_skipped(&path, why, "a METADATA entry"),
            }
        }
        self.adoption.attributes = Some(all);
        Ok(())
    }

    pub(crate) fn record_marked(&mut self, now: Now, id: MailboxId) -> Result<(), Refused> {
        self.record_legacy(now, Some(id), key(self.adopted_uid_validity(id)?, MARKED), Vec::new());
        Ok(())
    }

    pub(crate) fn record_pop3_orders(
        &mut self,
        now: Now,
        id: MailboxId,
        orders: &[(Uid, u32)],
    ) -> Result<(), Refused> {
        for some in orders.chunks(ORDERS_MAX) {
            let first = some.first().map_or(0, |(uid, _)| uid.get());
            let key = key(self.uid_validity(id)?, &format!("{POP3_ORDER}{first}"));
            let numbers = some.iter().flat_map(|(uid, order)| [uid.get(), *order]);
            self.record_legacy(now, Some(id), key, numbers.flat_map(u32::to_le_bytes).collect());
        }
        Ok(())
    }

    /// Journals the legacy quota. Called when the account is first opened.
    pub(crate) fn record_legacy_quota(&mut self, now: Now) -> Result<(), Refused> {
        match self.setup.format.legacy_quota() {
            Ok(Some(quota)) => {
                self.record_legacy(now, None, QUOTA.to_owned(), quota.to_string().into_bytes())
            }
            Ok(None) => {}
            Err(error) if error.kind == ErrorKind::NotPermitted || error.source.kind() == InvalidData => {
                let lost = "the former server's quota: give the user a quota_rule";
                self.report_skipped(&error.path, &error.source, lost);
            }
            Err(error) => return Err(refused_by_disk(&error)),
        }
        Ok(())
    }

    /// Stores the legacy GUIDs of messages. Call it before the messages are committed.
    pub(crate) fn save_guids<'a>(
        &self,
        all: impl IntoIterator<Item = (MessageId, &'a str)>,
    ) -> Result<(), Refused> {
        Guids::save(&*self.setup.fs, &self.setup.home, all).map_err(|error| refused_by_disk(&error))
    }

    /// The contents of a mailbox's `dovecot-uidlist`, from the UID `first` on, including the legacy GUIDs and
    /// POP3 order. The account's `guids` are read when the first message needs them.
    pub(crate) fn build_uidlist(
        &self,
        view: &MailboxView,
        first: Uid,
        guids: &mut Option<Guids>,
    ) -> nfs_compat::Result<MailboxLists> {
        let legacy = &self.snapshot.metadata.legacy;
        let orders = legacy.pop3_orders(view);

        let (Ok(rank) | Err(rank)) = view.rank_of(first);
        let mut lines = Vec::new();
        for message in view.iter_from(rank).filter(|message| self.setup.format.is_listed(&message.base)) {
            // If a line has no GUID, the base name is the GUID.
            let has_guid = message.entry.is_imported()
                && message.message != imported_message(&message.base, message.content.id());
            if has_guid && guids.is_none() {
                *guids = Some(Guids::read(&*self.setup.fs, self.setup.home.home())?);
            }
            let guid = if has_guid { guids.as_ref().map(|guids| guids.of(message.message)) } else { None };

            lines.push(UidlistLine {
                uid: message.uid.get(),
                base: message.base.shared(),
                pop3_order: orders.get(&message.uid).copied(),
                // A field ends at a space.
                guid: guid.filter(|guid| !guid.contains(' ')).map(Arc::from),
                pop3_uidl: message.uidl,
                ..UidlistLine::default()
            });
        }

        let uid_validity = view.uid_validity.get();
        let uid_next = view.uid_next.get();
        Ok(MailboxLists { uid_validity, uid_next, guid: legacy.guid(view), lines })
    }

    /// Journals a value with stamp zero, so that two sites that adopt it get the same result (R-ID2).
    fn record_legacy(&mut self, now: Now, mailbox: Option<MailboxId>, key: String, value: Vec<u8>) {
        let modseq = self.stamp(now).into();
        self.issue_at(Stamp::ZERO, modseq, Op::Metadata { mailbox, key, value: Some(value) });
    }
}
