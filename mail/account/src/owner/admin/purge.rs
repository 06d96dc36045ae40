//! Reclaims the space of removed messages on request, for `roost purge`.
//!
//! Invariants:
//! - Like an automatic purge, it keeps bodies that a reader may still use (L-UN) and those that can be
//!   restored.
//! - On a full volume, or at a filesystem quota, it waits for no reader, and keeps only deleted mailboxes, kept mail and last copies.
//! - It destroys nothing while a backup reads the account, even on a full volume.

use std::sync::Arc;

use model::Stamp;
use store::format::dbox::Freed;

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::persist::commit::CommitFailure;
use crate::owner::persist::sweep::{SweepExtent, hold_cutoff};

/// The hold has a directory for each minute, and a sweep takes only those that have ended.
const HOLD_SLOT_S: i64 = 60;
const CLOCK_IN_DOUBT: &str = "autoexpunge waits, because this host's clock has jumped or is ahead of another site's. \
    Correct the clocks; if they are right, add --trust-clock";
const PEER_OUT_OF_REACH: &str = "autoexpunge waits for a peer site, whose rules may keep the mail longer";

impl Owner {
    pub(crate) fn purge(&mut self, now: Now) -> Result<Reply, Refused> {
        let has_removed_mail = self.timers.sweep.has_released() || !self.image.expunged.is_empty();
        let reserve = &self.log.reserve;
        let is_home_full = reserve.has_refused() || (has_removed_mail && !reserve.has_room());
        if is_home_full { self.reclaim_with_reserve(now) } else { self.reclaim(now) }
    }

    /// Purges a home in which a new message has found no space.
    pub(crate) fn make_room(&mut self, now: Now) -> Result<Reply, Refused> {
        self.log.reserve.note_refusal();
        self.reclaim_with_reserve(now)
    }

    fn reclaim_with_reserve(&mut self, now: Now) -> Result<Reply, Refused> {
        self.log.reserve.release();
        self.apply_writeback(now);
        let reclaimed = self.reclaim(now);
        self.log.reserve.fill();
        reclaimed
    }

    fn reclaim(&mut self, now: Now) -> Result<Reply, Refused> {
        // An account that is opened only for the purge may be closed before its first tick.
        self.timers.autoexpunge_unix_us = 0;
        while self.is_autoexpunge_due(self.expiry_time(now).0) {
            self.autoexpunge(now);
            self.commit_now(now)?;
        }

        if self.bodies.pin.read().strong_count() > 0 {
            return Err(Refused::Unavailable("a backup is reading it; purge again afterwards".to_owned()));
        }

        let is_urgent = !self.has_free_space();
        let retained = self.image.expunged.len();
        self.expire_retained(now);
        // Otherwise the next owner, which has space again, would list messages whose bodies are gone.
        self.image.kept.needs_checkpoint |= is_urgent && self.image.expunged.len() < retained;

        let before = if is_urgent { now.unix_s() } else { hold_cutoff(now) };
        let slots_before = if is_urgent { before + HOLD_SLOT_S } else { before };
        let swept = self
            .unlink_unused(now, slots_before, SweepExtent::Everything)
            .map_err(|error| CommitFailure::not_stored(&error).refused())?;
        let freed = self.purge_store(now, before)?;
        let freed = Freed {
            octets: freed.octets + swept,
            retained_octets: self.retained_octets(now),
            is_urgent,
            ..freed
        };

        // The caller repeats the request until nothing is freed, so the error comes last.
        if freed.octets == 0 && self.is_autoexpunge_due(now) {
            return Err(Refused::Unavailable(CLOCK_IN_DOUBT.to_owned()));
        }
        let has_waited = self.timers.autoexpunge_unix_us > 0;
        if freed.octets == 0 && has_waited && self.setup.sites.other_autoexpunge().is_none() {
            return Err(Refused::Unavailable(PEER_OUT_OF_REACH.to_owned()));
        }
        Ok(Reply::Purged(freed))
    }

    fn retained_octets(&self, now: Now) -> u64 {
        let entries = self.retained_messages(now).into_keys();
        entries.filter_map(|entry| Some(self.image.state.entry(entry)?.header().size)).sum()
    }

    fn purge_store(&self, now: Now, before: i64) -> Result<Freed, Refused> {
        // A Maildir has no shared files to purge.
        let Some(dbox) = Arc::clone(&self.setup.format).into_dbox() else {
            return Ok(Freed::default());
        };

        // Use the time of the last change before opening. Otherwise an account opened just for the purge
        // would always have to wait.
        let changed_ms = Stamp::from_u64(self.recovery.initial_high_water.modseq).unix_ms();
        let quiet = Now { unix_us: changed_ms.saturating_mul(1000) };
        let quiet = quiet.unix_s();

        let all = || self.needed_bases(now);
        let former =
            if self.setup.limits.purge_adopted { dbox.purge_legacy_now(before, quiet, &all) } else { Ok(0) };
        let freed = former.and_then(|former| {
            dbox.purge_now(before, quiet, &all).map(|ours| Freed { octets: ours.octets + former, ..ours })
        });
        freed.map_err(|error| CommitFailure::not_stored(&error).refused())
    }
}
