//! Legacy server data that has no field in any operation: mailbox GUIDs, whether LIST reported `\Marked`, the
//! POP3 order, and the limits in `maildirsize`.
//!
//! Invariants:
//! - It is journaled as internal metadata before the messages that it describes, so every site that has the
//!   messages also has the data.
//! - A mailbox's data applies only under the UIDVALIDITY that it was recorded for.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind::InvalidData;
use std::sync::Arc;

use model::{AccountState, MailboxId, MessageId, Op, Stamp, Uid, UidValidity};
use nfs_compat::ErrorKind;
use rpds::RedBlackTreeMapSync;
use store::dovecot::{Guids, MaildirQuota};
use store::format::MailboxLists;
use store::format::maildir::UidlistLine;

use crate::api::Refused;
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::persist::rescan::imported_message;
use crate::owner::setup::Now;
use crate::snapshot::MailboxView;

const KEY_PREFIX: &str = "/private/vendor/roost/former/";
/// Account key. The value is the first line of `maildirsize`.
const QUOTA: &str = "/private/vendor/roost/former/quota";
/// Mailbox key, below the UIDVALIDITY. The value is the 16-byte GUID.
const GUID: &str = "guid";
/// Mailbox key with an empty value. Present if the legacy LIST reported whether the mailbox had new mail.
const MARKED: &str = "marked";
/// Mailbox key prefix, followed by the first UID. The value is little-endian pairs of UID and order number.
const POP3_ORDER: &str = "pop3-order/";
/// Maximum pairs in one value, which keeps it within the size limit for user metadata.
const ORDERS_MAX: usize = crate::owner::ops::metadata::VALUE_BYTES_MAX / 8;

/// A snapshot of an account's legacy metadata.
#[derive(Clone, Debug, Default)]
pub struct LegacyMetadata(RedBlackTreeMapSync<Option<MailboxId>, LegacyValues>);

/// The values of one mailbox, or of the account, by key.
type LegacyValues = BTreeMap<String, Arc<[u8]>>;

impl LegacyMetadata {
    /// Reloads the values of one mailbox, or of the account if `of` is `None`.
    pub(crate) fn update(&mut self, state: &AccountState, of: Option<MailboxId>) {
        let noted = crate::owner::ops::metadata::raw_entries(state, of)
            .filter(|(key, _)| key.starts_with(KEY_PREFIX));
        let notes: LegacyValues = noted.map(|(key, value)| (key.to_owned(), value.into())).collect();
        if notes.is_empty() {
            self.0.remove_mut(&of);
        } else {
            self.0.insert_mut(of, notes);
        }
    }

    fn mailbox_value(&self, view: &MailboxView, name: &str) -> Option<&Arc<[u8]>> {
        self.0.get(&Some(view.id))?.get(&key(view.uid_validity, name))
    }

    /// The limits from `maildirsize`.
    pub fn quota(&self) -> Option<MaildirQuota> {
        MaildirQuota::parse(std::str::from_utf8(self.0.get(&None)?.get(QUOTA)?).ok()?)
    }

    /// The mailbox's legacy GUID, or else its id.
    pub fn guid(&self, view: &MailboxView) -> MailboxId {
        let noted = self.mailbox_value(view, GUID);
        noted.and_then(|guid| <[u8; 16]>::try_from(&**guid).ok()).map_or(view.id, MailboxId::from_bytes)
    }

    /// Whether LIST reports `\Marked` or `\Unmarked` (RFC 3501 §7.2.2). Returns `None` if the legacy server
    /// reported neither, so that clients see the same list as before.
    pub fn is_marked(&self, view: &MailboxView) -> Option<bool> {
        self.mailbox_value(view, MARKED).map(|_| view.recent_count() > 0)
    }

    /// The legacy POP3 order numbers. May include messages that were removed since.
    pub fn pop3_orders(&self, view: &MailboxView) -> HashMap<Uid, u32> {
        let prefix = key(view.uid_validity, POP3_ORDER);
        let values =
            self.0.get(&Some(view.id)).into_iter().flatten().filter(|(key, _)| key.starts_with(&prefix));
        let pair = |pair: &[u8]| {
            let (uid, order) = pair.split_first_chunk::<4>()?;
            Some((Uid::new(u32::from_le_bytes(*uid))?, u32::from_le_bytes(order.try_into().ok()?)))
        };
        values.flat_map(|(_, value)| value.chunks(8)).filter_map(pair).collect()
    }

    /// The message ranks in POP3 order: first those with an order number, then the rest by UID. Returns
    /// `None` for plain UID order.
    pub fn pop3_ranks(&self, view: &MailboxView) -> Option<Vec<u32>> {
        let orders = Some(self.pop3_orders(view)).filter(|orders| !orders.is_empty())?;
        let place = |uid: Uid| orders.get(&uid).map_or(u64::MAX, |order| u64::from(*order));
        let mut places: Vec<(u64, u32)> = view.iter().map(|message| place(message.uid)).zip(0..).collect();
        places.sort_unstable();
        Some(places.into_iter().map(|(_, rank)| rank).collect())
    }
}

fn key(uid_validity: UidValidity, name: &str) -> String {
    format!("{KEY_PREFIX}{}/{name}", uid_validity.get())
}

impl Owner {
    pub(crate) fn record_guid(
        &mut self,
        now: Now,
        id: MailboxId,
        guid: Option<[u8; 16]>,
    ) -> Result<(), Refused> {
        if let Some(guid) = guid {
            self.record_legacy(now, Some(id), key(self.uid_validity(id)?, GUID), guid.to_vec());
        }
        Ok(())
    }

    pub(crate) fn record_marked(&mut self, now: Now, id: MailboxId) -> Result<(), Refused> {
        self.record_legacy(now, Some(id), key(self.uid_validity(id)?, MARKED), Vec::new());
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

    /// The contents of a mailbox's `dovecot-uidlist`, including the legacy GUIDs and POP3 order. The
    /// account's `guids` are read when the first message needs them.
    pub(crate) fn build_uidlist(
        &self,
        view: &MailboxView,
        guids: &mut Option<Guids>,
    ) -> nfs_compat::Result<MailboxLists> {
        let former = &self.snapshot.metadata.former;
        let (orders, mut lines) = (former.pop3_orders(view), Vec::new());
        for message in view.iter().filter(|message| self.setup.format.is_listed(&message.base)) {
            // If a line has no GUID, the base name is the GUID.
            let has_guid = message.entry.is_imported()
                && message.message != imported_message(&message.base, message.content.id());
            if has_guid && guids.is_none() {
                *guids = Some(Guids::read(&*self.setup.fs, self.setup.home.home())?);
            }
            let guid = guids.as_ref().filter(|_| has_guid).map(|guids| guids.of(message.message));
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
        let (uid_validity, uid_next) = (view.uid_validity.get(), view.uid_next.get());
        Ok(MailboxLists { uid_validity, uid_next, guid: former.guid(view), lines })
    }

    /// Journals a value with stamp zero, so that two sites that adopt it get the same result (R-ID2).
    fn record_legacy(&mut self, now: Now, mailbox: Option<MailboxId>, key: String, value: Vec<u8>) {
        let modseq = self.stamp(now).into();
        self.issue_at(Stamp::ZERO, modseq, Op::Metadata { mailbox, key, value: Some(value) });
    }
}
