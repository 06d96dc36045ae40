//! What a former server knew that no operation has a field for: GUIDs of mailboxes, of which it said `\Marked`, the order of POP3, and the limits in `maildirsize`.
//!
//! Invariants
//! - It is noted as metadata of Roost's own, before the messages that it is about: so it is at every site that has them.
//! - What is noted of a mailbox counts under the UIDVALIDITY that it was noted for, and under no other.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind::InvalidData;
use std::sync::Arc;

use model::{AccountState, MailboxId, MessageId, Op, Stamp, Uid, UidValidity};
use nfs_compat::ErrorKind;
use rpds::RedBlackTreeMapSync;
use store::dovecot::{Guids, MaildirQuota};
use store::format::Lists;
use store::format::maildir::Line;

use crate::append::refused_by_disk;
use crate::door::Refused;
use crate::observe::imported_message;
use crate::owner::Owner;
use crate::setup::Now;
use crate::snapshot::MailboxView;

const KEPT_UNDER: &str = "/private/vendor/roost/former/";
/// Of the account: the first line of `maildirsize`.
const QUOTA: &str = "/private/vendor/roost/former/quota";
/// Of a mailbox, below its UIDVALIDITY: 16 octets.
const GUID: &str = "guid";
/// The same, empty: LIST said whether it has new mail.
const MARKED: &str = "marked";
/// The same, with its first UID behind it: UIDs with their order numbers, little-endian.
const POP3_ORDER: &str = "pop3-order/";
/// Messages in one such value, which is then as long as users' may be.
const ORDERS_MAX: usize = crate::metadata::VALUE_BYTES_MAX / 8;

/// What was noted, at one moment.
#[derive(Clone, Debug, Default)]
pub struct Former(RedBlackTreeMapSync<Option<MailboxId>, Notes>);

/// The notes of a mailbox, or of the account, by key.
type Notes = BTreeMap<String, Arc<[u8]>>;

impl Former {
    /// Reads the notes of one mailbox, or of the account, again.
    pub(crate) fn update(&mut self, state: &AccountState, of: Option<MailboxId>) {
        let noted = crate::metadata::all(state, of).filter(|(key, _)| key.starts_with(KEPT_UNDER));
        let notes: Notes = noted.map(|(key, value)| (key.to_owned(), value.into())).collect();
        if notes.is_empty() {
            self.0.remove_mut(&of);
        } else {
            self.0.insert_mut(of, notes);
        }
    }

    fn of_mailbox(&self, view: &MailboxView, name: &str) -> Option<&Arc<[u8]>> {
        self.0.get(&Some(view.id))?.get(&key(view.uid_validity, name))
    }

    /// The limits that were kept with the mail.
    pub fn quota(&self) -> Option<MaildirQuota> {
        MaildirQuota::parse(std::str::from_utf8(self.0.get(&None)?.get(QUOTA)?).ok()?)
    }

    /// A mailbox's GUID: the one that it had, else its id.
    pub fn guid(&self, view: &MailboxView) -> MailboxId {
        let noted = self.of_mailbox(view, GUID);
        noted.and_then(|guid| <[u8; 16]>::try_from(&**guid).ok()).map_or(view.id, MailboxId::from_bytes)
    }

    /// Whether LIST is to say that a mailbox has messages that nobody was shown, or that it has none (RFC 3501 §7.2.2). It says either of those
    /// of which the former server did: clients see the list that they know.
    pub fn is_marked(&self, view: &MailboxView) -> Option<bool> {
        self.of_mailbox(view, MARKED).map(|_| view.recent_count() > 0)
    }

    /// The order numbers that messages had for POP3. Some of these may be gone.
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

    /// The ranks of the messages as POP3 lists them: first those with an order number, then the others by UID. `None`: all by UID.
    pub fn pop3_ranks(&self, view: &MailboxView) -> Option<Vec<u32>> {
        let orders = Some(self.pop3_orders(view)).filter(|orders| !orders.is_empty())?;
        let place = |uid: Uid| orders.get(&uid).map_or(u64::MAX, |order| u64::from(*order));
        let mut places: Vec<(u64, u32)> = view.iter().map(|message| place(message.uid)).zip(0..).collect();
        places.sort_unstable();
        Some(places.into_iter().map(|(_, rank)| rank).collect())
    }
}

fn key(uid_validity: UidValidity, name: &str) -> String {
    format!("{KEPT_UNDER}{}/{name}", uid_validity.get())
}

impl Owner {
    pub(crate) fn note_guid(
        &mut self,
        now: Now,
        id: MailboxId,
        guid: Option<[u8; 16]>,
    ) -> Result<(), Refused> {
        if let Some(guid) = guid {
            self.note_former(now, Some(id), key(self.uid_validity(id)?, GUID), guid.to_vec());
        }
        Ok(())
    }

    pub(crate) fn note_marked(&mut self, now: Now, id: MailboxId) -> Result<(), Refused> {
        self.note_former(now, Some(id), key(self.uid_validity(id)?, MARKED), Vec::new());
        Ok(())
    }

    pub(crate) fn note_pop3_orders(
        &mut self,
        now: Now,
        id: MailboxId,
        orders: &[(Uid, u32)],
    ) -> Result<(), Refused> {
        for some in orders.chunks(ORDERS_MAX) {
            let first = some.first().map_or(0, |(uid, _)| uid.get());
            let key = key(self.uid_validity(id)?, &format!("{POP3_ORDER}{first}"));
            let numbers = some.iter().flat_map(|(uid, order)| [uid.get(), *order]);
            self.note_former(now, Some(id), key, numbers.flat_map(u32::to_le_bytes).collect());
        }
        Ok(())
    }

    /// In the account's first turn.
    pub(crate) fn note_quota(&mut self, now: Now) -> Result<(), Refused> {
        match self.setup.format.former_quota() {
            Ok(Some(quota)) => self.note_former(now, None, QUOTA.to_owned(), quota.to_string().into_bytes()),
            Ok(None) => {}
            Err(error) if error.kind == ErrorKind::NotPermitted || error.source.kind() == InvalidData => {
                let lost = "the former server's quota: give the user a quota_rule";
                self.left_out(&error.path, &error.source, lost);
            }
            Err(error) => return Err(refused_by_disk(&error)),
        }
        Ok(())
    }

    /// Call it before these messages count.
    pub(crate) fn keep_guids<'a>(
        &self,
        all: impl IntoIterator<Item = (MessageId, &'a str)>,
    ) -> Result<(), Refused> {
        Guids::keep(&*self.setup.fs, &self.setup.home, all).map_err(|error| refused_by_disk(&error))
    }

    /// The contents of a mailbox's `dovecot-uidlist`, with the GUIDs and the POP3 order that the former server had in it.
    /// The account's `guids` are read when the first message needs them.
    pub(crate) fn lists_of(
        &self,
        view: &MailboxView,
        guids: &mut Option<Guids>,
    ) -> nfs_compat::Result<Lists> {
        let former = &self.snapshot.metadata.former;
        let (orders, mut lines) = (former.pop3_orders(view), Vec::new());
        for message in view.iter().filter(|message| self.setup.format.is_listed(&message.base)) {
            // A line without a GUID says that the GUID is the base.
            let has_guid = message.entry.is_imported()
                && message.message != imported_message(&message.base, message.content.id());
            if has_guid && guids.is_none() {
                *guids = Some(Guids::read(&*self.setup.fs, self.setup.home.home())?);
            }
            let guid = guids.as_ref().filter(|_| has_guid).map(|guids| guids.of(message.message));
            lines.push(Line {
                uid: message.uid.get(),
                base: message.base.shared(),
                pop3_order: orders.get(&message.uid).copied(),
                // A field ends at a space.
                guid: guid.filter(|guid| !guid.contains(' ')).map(Arc::from),
                pop3_uidl: message.uidl,
                ..Line::default()
            });
        }
        let (uid_validity, uid_next) = (view.uid_validity.get(), view.uid_next.get());
        Ok(Lists { uid_validity, uid_next, guid: former.guid(view), lines })
    }

    /// Two sites that both find it make the same of it (R-ID2).
    fn note_former(&mut self, now: Now, mailbox: Option<MailboxId>, key: String, value: Vec<u8>) {
        let modseq = self.stamp(now).into();
        self.issue_at(Stamp::ZERO, modseq, Op::Metadata { mailbox, key, value: Some(value) });
    }
}
