//! Values kept from the previous server, such as its quota, mailbox GUIDs and POP3 order.
//!
//! Adoption stores them under reserved metadata keys, and this module reads them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::{AccountState, MailboxId, Uid, UidValidity};
use rpds::RedBlackTreeMapSync;
use store::dovecot::MaildirQuota;

use crate::snapshot::MailboxView;

const KEY_PREFIX: &str = "/private/vendor/roost/former/";
/// Account key. The value is the first line of `maildirsize`.
pub(crate) const QUOTA: &str = "/private/vendor/roost/former/quota";
/// Mailbox key, below the UIDVALIDITY. The value is the 16-byte GUID.
pub(crate) const GUID: &str = "guid";
/// Mailbox key with an empty value. Present if the legacy LIST reported whether the mailbox had new mail.
pub(crate) const MARKED: &str = "marked";
/// Mailbox key prefix, followed by the first UID. The value is little-endian pairs of UID and order number.
pub(crate) const POP3_ORDER: &str = "pop3-order/";

/// A snapshot of an account's legacy metadata.
#[derive(Clone, Debug, Default)]
pub struct LegacyMetadata(RedBlackTreeMapSync<Option<MailboxId>, LegacyValues>);

/// The values of one mailbox, or of the account, by key.
type LegacyValues = BTreeMap<String, Arc<[u8]>>;

impl LegacyMetadata {
    /// Reloads the values of one mailbox, or of the account if `of` is `None`.
    pub(crate) fn update(&mut self, state: &AccountState, of: Option<MailboxId>) {
        let noted =
            crate::snapshot::metadata::raw_entries(state, of).filter(|(key, _)| key.starts_with(KEY_PREFIX));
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

pub(crate) fn key(uid_validity: UidValidity, name: &str) -> String {
    format!("{KEY_PREFIX}{}/{name}", uid_validity.get())
}
