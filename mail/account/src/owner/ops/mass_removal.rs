//! Recognizes a mass removal, whose messages are retained for [`Limits::hold`](crate::owner::setup::Limits::hold) (R-GC2).
//!
//! Only the site of the request knows who removes mail. It commits a *mark* together with the expunge: a write to a
//! metadata key, which every release passes on. Each site retains what was expunged within five minutes of a mark.
//!
//! Invariant: a mass removal is retained from its first message. For that, every expunged entry stays in the state
//! for a grace period, during which its body has not been destroyed either.

use std::collections::VecDeque;
use std::time::Duration;

use model::{EntryId, MailboxId, Op, Stamp};

use crate::owner::ops::expiry::ExpiryTime;
use crate::owner::ops::retained_messages::ExpungedEntry;
use crate::owner::state::removal_notes::WINDOW_MS;
use crate::owner::{Now, Owner};

/// The account metadata key of a mark. Only the time of the write matters.
pub(crate) const MASS_REMOVAL: &str = "/private/vendor/roost/mass-removal";
/// More removals than this within five minutes are a mass removal however large the account is, because a client
/// that expunges one by one never removes a large share of a large account in that time.
const ORDINARY_MAX: usize = 100;
/// The same limit for a removal of most of an account.
const ORDINARY_EMPTYING_MAX: usize = 20;
/// A removal that goes on gets a new mark after this time.
const MARK_EVERY_MS: u64 = 60_000;
/// A POP3 client that downloads and deletes finds no mail of this age.
const POP3_OLD_S: i64 = 7 * 24 * 60 * 60;

pub(crate) fn is_massive(removed: usize, remaining: usize) -> bool {
    removed > remaining.clamp(ORDINARY_EMPTYING_MAX, ORDINARY_MAX)
}

impl Owner {
    /// Counts messages that are about to be expunged, and issues a mark if they are part of a mass removal.
    pub(crate) fn count_removals(&mut self, stamp: Stamp, messages: usize) {
        let now_ms = stamp.unix_ms();
        let mut counted =
            self.image.removals.counted.take().unwrap_or_else(|| self.removals_before_opening());
        counted.extend(std::iter::repeat_n(now_ms, messages.min(ORDINARY_MAX + 1)));
        counted.drain(..counted.len().saturating_sub(ORDINARY_MAX + 1));
        counted.retain(|removed_ms| now_ms.saturating_sub(*removed_ms) < WINDOW_MS);

        let remaining =
            usize::try_from(self.snapshot.messages).unwrap_or(usize::MAX).saturating_sub(messages);
        let notes = &mut self.image.removals;
        let is_mass_removal = is_massive(counted.len(), remaining) || notes.is_marked(stamp);
        notes.counted = Some(counted);
        if is_mass_removal && !notes.has_mark_near(now_ms, MARK_EVERY_MS) {
            self.issue(stamp, Op::Metadata { mailbox: None, key: MASS_REMOVAL.to_owned(), value: None });
        }
    }

    /// The journal does not say who asked for these, so all of them count.
    fn removals_before_opening(&self) -> VecDeque<u64> {
        let last = Stamp::from_u64(self.recovery.initial_high_water.modseq);
        let earlier = self.image.expunged.values().filter(|gone| gone.stamp <= last);
        let mut times: Vec<_> = earlier.map(|gone| gone.stamp.unix_ms()).collect();
        times.sort_unstable();
        times.iter().skip(times.len().saturating_sub(ORDINARY_MAX)).copied().collect()
    }

    /// Whether a POP3 client removes most of a mailbox, including old mail. Neither one that deletes what it downloads
    /// nor one that leaves mail for some days does so.
    pub(crate) fn empties_old_mailbox(&mut self, now: Now, mailbox: MailboxId, entries: &[EntryId]) -> bool {
        let state = &self.image.state;
        let messages = self.image.view_builder.used_in(state, mailbox).messages;
        let is_old = |entry: &EntryId| {
            state.entry(*entry).is_some_and(|known| known.header().internal_date < now.unix_s() - POP3_OLD_S)
        };
        entries.len() as u64 > messages / 2 && entries.iter().any(is_old)
    }

    /// Whether a mark may still follow. A backlog from another site brings it later than its stamp says.
    pub(crate) fn is_in_grace(&self, gone: &ExpungedEntry, now: ExpiryTime) -> bool {
        let applied_ms = self.image.removals.arrivals.get(&gone.stamp).copied();
        let period = self.setup.limits.hold.min(Duration::from_millis(WINDOW_MS));
        gone.can_be_undone() && now.is_within(applied_ms.unwrap_or(gone.stamp.unix_ms()), period)
    }

    pub(crate) fn prune_removal_notes(&mut self, now: ExpiryTime) {
        let notes = &mut self.image.removals;
        notes
            .marks
            .retain(|mark_ms| now.is_within(mark_ms.saturating_add(WINDOW_MS), self.setup.limits.hold));
        notes.arrivals.retain(|_, arrived_ms| now.is_within(*arrived_ms, Duration::from_millis(WINDOW_MS)));
    }
}
