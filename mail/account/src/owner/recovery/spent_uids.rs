//! Keeps an account from reusing UIDs that its site has given out and forgotten, and that no peer site sends back.
//!
//! The account may not even know the mailboxes of those UIDs yet. So one *floor* is recorded for the whole account, and
//! all sites assign new UIDs above it. Unlike a raised UIDNEXT, it renumbers no returning message.
//!
//! | After | The floor is |
//! |---|---|
//! | the loss of a home | the witness's highest UID |
//! | a reset, or a rollback that a peer reveals | above all that sites can have assigned beyond what the peer has |
//! | a copy | likewise, and rises with the copy's age, so that a second use of the copy skips the first |

use model::ids::SITES_MAX;
use model::{Op, Record, Stamp, UidValidity, uid_allocation};

use crate::api::high_water::HighWaterMarks;
use crate::owner::recovery::journal_loss::UID_HIGH;
use crate::owner::{Now, Owner};

/// Account metadata: the highest UIDVALIDITY and the highest UID before the loss, both little-endian.
const SPENT_UIDS: &str = "/private/vendor/roost/spent-uids";

/// Follows the floor while a peer sends what this site has lost.
#[derive(Default)]
pub(crate) struct ReturningUids {
    /// True if the current batch has brought some of it.
    pub(crate) is_due: bool,
    /// The last floor that was recorded for it, or 0.
    floor: u32,
}

impl Owner {
    pub(crate) fn skip_witnessed_uids(&mut self, now: Now) {
        let marks = self.recovery.initial_high_water;
        self.record_floor(now, marks.uid_validity, marks.uid);
    }

    /// Does nothing unless this is the first owner in a copy.
    pub(crate) fn skip_uids_of_original(&mut self, now: Now, is_new: bool) {
        let Some(copied_ms) = self.setup.rollback.take_copy_note() else { return };
        // The original may have created the account too, but soon a new one gets other UIDVALIDITY values.
        let is_recent = now.unix_ms() < copied_ms.saturating_add(u64::from(SITES_MAX) * 1000);
        if is_new && !(is_recent && self.has_no_peers()) {
            return;
        }

        let marks = self.recovery.initial_high_water;
        let changed_ms = if is_new { copied_ms } else { Stamp::from_u64(marks.modseq).unix_ms() };
        let age_ms = now.unix_ms().saturating_sub(changed_ms);
        let known = marks.uid.max(self.uid_floor().1);

        if let Some(floor) = uid_allocation::after_restore(known, self.setup.site, age_ms) {
            self.record_floor(now, marks.uid_validity.max(newest_lost_validity(now)), floor);
        }
    }

    /// Call it when a peer turns out to have changes of this site. A refill by the witness has its floor already.
    pub(crate) fn note_own_change_returned(&mut self) {
        let returning = &mut self.replication.returning_uids;
        returning.is_due |= !self.replication.recovers_own_operations || returning.floor > 0;
    }

    /// A site that was reset may have had any change from before, even if it made none that a peer has seen.
    pub(crate) fn note_change_received(&mut self, record: &Record) {
        let reset_ms = self.setup.rollback.reset_unix_ms();
        self.replication.returning_uids.is_due |= record.stamp.unix_ms() < reset_ms;
    }

    /// Call it in each batch from a peer, before UIDs are assigned.
    pub(crate) fn skip_unreturned_uids(&mut self, now: Now) {
        if !std::mem::take(&mut self.replication.returning_uids.is_due) {
            return;
        }

        let marks = HighWaterMarks::from_state(&self.image.state);
        let (covered, recorded) = self.uid_floor();
        // The floor of the previous batch must not raise this one's.
        let is_own = recorded == self.replication.returning_uids.floor;
        let floor = uid_allocation::peer_uid_bound(if is_own { marks.uid } else { marks.uid.max(recorded) });

        if floor > recorded || marks.uid_validity > covered {
            let floor = floor.max(recorded);
            self.replication.returning_uids.floor = floor;
            self.record_floor(now, marks.uid_validity.max(newest_lost_validity(now)), floor);
        }
    }

    /// The highest UID that a mailbox may have had before a loss, or 0.
    pub(crate) fn spent_uid(&self, uid_validity: UidValidity) -> u32 {
        let (covered, floor) = self.uid_floor();
        if uid_validity.get() <= covered { floor } else { 0 }
    }

    /// The highest UIDVALIDITY to which the floor applies, and the floor.
    fn uid_floor(&self) -> (u32, u32) {
        match self.image.state.metadata_value(SPENT_UIDS).unwrap_or_default().as_chunks::<4>().0 {
            [covered, floor] => (u32::from_le_bytes(*covered), u32::from_le_bytes(*floor)),
            _ => (0, 0),
        }
    }

    /// A floor never falls.
    fn record_floor(&mut self, now: Now, covered: u32, floor: u32) {
        // One mailbox that is close to the last UID must not exhaust the others.
        if floor >= UID_HIGH {
            return;
        }

        let before = self.uid_floor();
        let value = [covered.max(before.0), floor.max(before.1)].map(u32::to_le_bytes).concat();
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Metadata { mailbox: None, key: SPENT_UIDS.to_owned(), value: Some(value) });
    }
}

/// A mailbox that is created now can get the UIDVALIDITY of one that was lost a moment ago (R-U10).
fn newest_lost_validity(now: Now) -> u32 {
    u32::try_from(now.unix_s()).unwrap_or(0).saturating_add(SITES_MAX.into())
}
