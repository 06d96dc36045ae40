//! Lists everything that an account stores, so that its deletion can spare the mail that it did not know of.

use std::collections::BTreeSet;

use journal::{JournalItem, JournalListing};
use model::op::EntryHeader;
use model::{Dot, EntryId, Flag, MailboxId, MailboxName, Op};

use crate::api::replication::BodyRef;
use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::ops::retention::LEGAL_HOLD;
use crate::owner::{Now, Owner};

/// A message whose body this site has, whether or not clients can see it.
pub struct StoredMessage {
    pub body: BodyRef,
    pub header: EntryHeader,
    pub mailbox: MailboxName,
    pub flags: Vec<Flag>,
    pub creation: Dot,
    /// True if it was expunged, or its mailbox was deleted.
    pub is_removed: bool,
    pub is_under_retention: bool,
}

impl Owner {
    /// All stored messages, in the order of their creation.
    pub fn inventory(&self, now: Now) -> Vec<StoredMessage> {
        let state = &self.image.state;
        let mut places = Vec::new();
        for (entry, _) in state.entries() {
            if let Some(place) = state.place_of(entry)
                && state.shown_duplicate(entry).is_none()
            {
                places.push((entry, place.mailbox));
            }
        }
        places.extend(self.retained_expunged(now).map(|(entry, gone, _)| (entry, gone.mailbox)));
        places.extend(self.in_deleted_mailboxes(now).iter().map(|(entry, gone, _)| (*entry, gone.mailbox)));

        let expiry = self.expiry_time(now);
        let mut messages: Vec<_> = places
            .into_iter()
            .filter_map(|(entry, mailbox)| self.stored_message(entry, mailbox, expiry))
            .collect();
        messages.sort_by_key(|message| (message.header.save_date, message.creation, message.body.entry));
        messages.dedup_by_key(|message| message.body.entry);
        messages
    }

    fn stored_message(
        &self,
        entry: EntryId,
        mailbox: MailboxId,
        expiry: ExpiryTime,
    ) -> Option<StoredMessage> {
        let state = &self.image.state;
        let known = state.entry(entry)?;
        let header = known.header().clone();
        let system = state.system_flags(entry).iter().map(Flag::System);
        let saved_ms = u64::try_from(header.save_date).unwrap_or(0).saturating_mul(1000);

        Some(StoredMessage {
            body: BodyRef { mailbox, ..self.body_ref(entry)? },
            header,
            mailbox: self.last_name(mailbox).unwrap_or_else(MailboxName::inbox),
            flags: system.chain(state.keywords(entry).into_iter().map(Flag::Keyword)).collect(),
            creation: known.creation().1,
            is_removed: state.place_of(entry).is_none(),
            is_under_retention: expiry.is_within(saved_ms, self.setup.limits.retention),
        })
    }

    /// The last operation of each replica.
    pub fn last_operations(&self) -> Vec<Dot> {
        self.image.state.version().iter().filter_map(|(replica, head)| Dot::new(replica, head.seq)).collect()
    }

    /// Whether an operation after those in `seen` may have set the legal hold. The state does not say which
    /// operation did, so the journal must show each later one to be something else.
    pub fn may_have_set_hold_after(&self, seen: &[Dot]) -> bool {
        let seen_to =
            |dot: Dot| seen.iter().find(|last| last.rid() == dot.rid()).map_or(0, |last| last.seq());
        let later: u64 =
            self.last_operations().iter().map(|last| last.seq().saturating_sub(seen_to(*last))).sum();

        let journal = self.setup.home.journal();
        let listing = JournalListing::new(&*self.setup.fs, &journal, self.setup.account);
        let mut others = BTreeSet::new();
        for item in listing.into_iter().flatten().map_while(Result::ok) {
            let JournalItem::Record(entry) = item else { continue };
            let dot = entry.record.dot;
            if dot.seq() <= seen_to(dot) || !self.image.state.version().covers(dot) {
                continue;
            }
            if matches!(&entry.record.op, Op::Metadata { mailbox: None, key, .. } if key == LEGAL_HOLD) {
                return true;
            }
            others.insert(dot);
        }
        (others.len() as u64) < later
    }
}
