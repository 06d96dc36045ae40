//! Keeps a refilled account from reusing UIDs that have not come back from a peer site, or never will.
//!
//! The account may not even know the mailboxes of those UIDs yet. So the witness's marks are recorded for the whole
//! account, in the commit that reopens it. Unlike a raised UIDNEXT, they renumber no returning message.

use model::{Op, UidValidity};

use crate::owner::recovery::journal_loss::UID_HIGH;
use crate::owner::{Now, Owner};

/// Account metadata: the highest UIDVALIDITY and the highest UID before the loss, both little-endian.
const SPENT_UIDS: &str = "/private/vendor/roost/spent-uids";

impl Owner {
    pub(crate) fn record_spent_uids(&mut self, now: Now) {
        let marks = self.recovery.initial_high_water;
        // One mailbox that is close to the last UID must not exhaust the others.
        if marks.uid >= UID_HIGH {
            return;
        }

        let value = [marks.uid_validity, marks.uid].map(u32::to_le_bytes).concat();
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Metadata { mailbox: None, key: SPENT_UIDS.to_owned(), value: Some(value) });
    }

    /// The highest UID that a mailbox may have had before a refill, or 0.
    pub(crate) fn spent_uid(&self, uid_validity: UidValidity) -> u32 {
        match self.image.state.metadata_value(SPENT_UIDS).unwrap_or_default().as_chunks::<4>().0 {
            [newest, uid] if uid_validity.get() <= u32::from_le_bytes(*newest) => u32::from_le_bytes(*uid),
            _ => 0,
        }
    }
}
