//! Hybrid logical clock. Its timestamps ("stamps") have 53 bits and include the issuing site.
//!
//! Invariants:
//! - The stamps that a site issues for one account increase strictly (R-CK2).
//! - A stamp issued after another was received is greater than it (R-CK4).
//! - Every stamp is exactly representable in a double, and is a valid 63-bit modseq (RFC 7162 §1.1).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::SiteId;

/// Milliseconds between the UNIX epoch and 2025-01-01T00:00:00Z, where stamps begin.
pub const STAMP_EPOCH_UNIX_MS: u64 = 1_735_689_600_000;
/// A received stamp further ahead than this pauses the account's replication for as long as the issuing clock
/// may be wrong (R-CK5).
pub const AHEAD_MS_MAX: u64 = 24 * 60 * 60 * 1000;

const SITE_BITS: u32 = 4;
const LOGICAL_BITS: u32 = 8;
/// Wall-clock readings are capped one year below the greatest stamp, so that stamps can still increase
/// however wrong the clock is.
const CLOCK_MS_MAX: u64 = (1 << 41) - 366 * 24 * 60 * 60 * 1000;

/// `ms since 2025-01-01 (41) | logical (8) | site (4)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp(pub(crate) u64);

impl Stamp {
    /// The least stamp. It is the creation stamp of mailboxes that the configuration creates (R-ID2).
    pub const ZERO: Self = Self(0);

    pub fn from_u64(value: u64) -> Self {
        Self(value & ((1 << 53) - 1))
    }

    pub fn get(self) -> u64 {
        self.0
    }

    pub fn site(self) -> SiteId {
        SiteId::new((self.0 & 0xf) as u8).unwrap_or_else(|| unreachable!("four bits are at most 15"))
    }

    pub fn unix_ms(self) -> u64 {
        (self.0 >> (SITE_BITS + LOGICAL_BITS)) + STAMP_EPOCH_UNIX_MS
    }

    /// The milliseconds and the logical counter, without the site bits.
    fn time(self) -> u64 {
        self.0 >> SITE_BITS
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The stamp at which a change became visible at this site, as an RFC 7162 mod-sequence. 0 precedes all
/// changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ModSeq(pub u64);

impl From<Stamp> for ModSeq {
    fn from(stamp: Stamp) -> Self {
        Self(stamp.0)
    }
}

impl fmt::Display for ModSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Clock state of one site for one account (R-CK1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    site: SiteId,
    /// Greatest time issued or received, without the site tag.
    last: u64,
}

/// A received stamp is too far ahead of the local clock (R-CK5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a change is {} hours ahead of the receiving site's clock: a clock is wrong, or was wrong \
     when the change was made; set both sites' clocks right, and the change will be accepted",
    ahead_ms / 3_600_000
)]
pub struct ClockAhead {
    pub stamp: Stamp,
    pub ahead_ms: u64,
}

impl Clock {
    pub fn new(site: SiteId) -> Self {
        Self { site, last: 0 }
    }

    pub fn site(&self) -> SiteId {
        self.site
    }

    /// The greatest time issued or received, tagged with this site.
    pub fn last(&self) -> Stamp {
        Stamp::from_u64(self.last << SITE_BITS | u64::from(self.site.slot()))
    }

    /// Issues the next stamp (R-CK2).
    pub fn issue(&mut self, now_unix_ms: u64) -> Stamp {
        let now = now_unix_ms.saturating_sub(STAMP_EPOCH_UNIX_MS).min(CLOCK_MS_MAX) << LOGICAL_BITS;
        self.last = now.max(self.last + 1);
        self.last()
    }

    /// Advances the clock to a stamp from another site, or to a local one during journal replay (R-CK2).
    pub fn observe(&mut self, stamp: Stamp) {
        self.last = self.last.max(stamp.time());
    }

    /// Like [`observe`](Self::observe), but fails if the stamp is more than a day ahead (R-CK5).
    pub fn receive(&mut self, stamp: Stamp, now_unix_ms: u64) -> Result<(), ClockAhead> {
        let ahead_ms = stamp.unix_ms().saturating_sub(now_unix_ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(ClockAhead { stamp, ahead_ms });
        }
        self.observe(stamp);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_when_the_wall_clock_stalls_or_steps_back() {
        let mut clock = Clock::new(SiteId::new(1).unwrap());
        let mut last = Stamp::ZERO;
        for now in [STAMP_EPOCH_UNIX_MS + 5, STAMP_EPOCH_UNIX_MS + 5, 0, STAMP_EPOCH_UNIX_MS + 4] {
            let stamp = clock.issue(now);
            assert!(stamp > last);
            assert_eq!(stamp.site().slot(), 1);
            last = stamp;
        }
    }

    #[test]
    fn stamps_increase_at_extreme_wall_clock_values() {
        let mut clock = Clock::new(SiteId::new(1).unwrap());
        let mut last = Stamp::ZERO;
        for now in [u64::MAX, STAMP_EPOCH_UNIX_MS + (1 << 41), u64::MAX, 0] {
            let stamp = clock.issue(now);
            assert!(stamp > last, "{now}");
            // Rebuild the clock as journal replay does.
            clock = Clock::new(SiteId::new(1).unwrap());
            clock.observe(stamp);
            last = stamp;
        }
    }

    #[test]
    fn a_stamp_issued_after_a_received_one_is_greater() {
        let now = STAMP_EPOCH_UNIX_MS + 1_000;
        let theirs = Clock::new(SiteId::new(15).unwrap()).issue(now + 60_000);
        let mut ours = Clock::new(SiteId::new(0).unwrap());
        ours.receive(theirs, now).unwrap();
        assert!(ours.issue(now) > theirs);
        let mad = Clock::new(SiteId::new(15).unwrap()).issue(now + AHEAD_MS_MAX + 1);
        assert!(ours.receive(mad, now).is_err());
    }
}
