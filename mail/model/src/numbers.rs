//! UIDs that several sites give out without asking each other (`replication.md` §6).
//!
//! One site, the mailbox's home, counts up from 1. The others, and the home itself once it has come to its limit, take
//! UIDs from blocks of their own: of every sixteen blocks each site has one.
//!
//! Invariants
//! - No two sites can ever give out one UID of one mailbox and UIDVALIDITY, whatever they know of each other (I3).

use crate::{SiteId, ids::SITES_MAX};

/// UIDs of one block.
const BLOCK: u32 = 4096;
/// UIDs of a block of every site.
pub const STRIPE: u32 = BLOCK * SITES_MAX as u32;

/// Who numbers the messages of a mailbox, as one site sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// We do, counting up to this one, and then in blocks of our own.
    Ours(u32),
    /// Its home does.
    Home,
    /// Its home would, and does not answer: we could, above this.
    Instead(u32),
    /// Its home is gone for good: we do, above this.
    Heir(u32),
}

impl Numbering {
    /// Should a home not answer, it is time to number its messages when somebody looks (R-U3).
    pub fn is_now(self, waited_for: bool) -> bool {
        match self {
            Self::Ours(_) | Self::Heir(_) => true,
            Self::Instead(_) => waited_for,
            Self::Home => false,
        }
    }

    /// The UID after `last`, the greatest that `site` knows of. `None` if another site gives it, or there is none left.
    pub fn next(self, last: u32, site: SiteId) -> Option<u32> {
        match self {
            Self::Ours(limit) if last < limit => last.checked_add(1),
            Self::Ours(_) => next_own(last, site),
            Self::Instead(horizon) | Self::Heir(horizon) => next_own(last.max(horizon), site),
            Self::Home => None,
        }
    }
}

/// The least UID above `after` that lies in a block of this site's own; `None` when they are used up. The first stripe is
/// the home's.
pub fn next_own(after: u32, site: SiteId) -> Option<u32> {
    let least = after.checked_add(1)?.max(STRIPE + 1);
    let block = (least - 1) / BLOCK;
    let (slots, slot) = (u32::from(SITES_MAX), u32::from(site.slot()));
    let ahead = (slot + slots - block % slots) % slots;
    if ahead == 0 { Some(least) } else { (block + ahead).checked_mul(BLOCK)?.checked_add(1) }
}

/// Where a site goes on that would give `next`, and may have given it before and forgotten that: in a block of its own, more than a stripe
/// further. `drawn` picks one of 12,288 places, so that it is another one if the same is forgotten twice.
pub fn leap(next: u32, site: SiteId, drawn: u64) -> Option<u32> {
    /// So that two leaps end within [`reach_elsewhere`].
    const STRIPES: u32 = 6;
    let drawn = drawn as u32;
    let stripe = (next.div_ceil(STRIPE) + 1 + drawn % STRIPES).checked_mul(STRIPE)?;
    next_own(stripe, site)?.checked_add(drawn / STRIPES % (BLOCK / 2))
}

/// The horizon of a mailbox in which nothing above `greatest` was given out: its home counts up to one stripe below it, and
/// others begin above it. The stripe between them keeps two sites apart that took over copies of one mailbox, each with
/// some messages that the other lacks.
pub fn horizon_above(greatest: u32) -> u32 {
    let stripes = greatest.div_ceil(STRIPE).max(1);
    stripes.saturating_add(1).saturating_mul(STRIPE)
}

/// How far other sites can have numbered messages of a mailbox in which this one knows of none above `greatest`: whoever took
/// more than 65,536 numbers of its own is further.
pub fn reach_elsewhere(greatest: u32) -> u32 {
    horizon_above(greatest).saturating_add(STRIPE * u32::from(SITES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_site_has_its_own_blocks_above_the_first_stripe() {
        let site = |slot| SiteId::new(slot).unwrap();
        assert_eq!(next_own(0, site(0)), Some(65_537));
        assert_eq!(next_own(2040, site(1)), Some(69_633));
        assert_eq!(next_own(69_633, site(1)), Some(69_634));
        // The last of a block is followed by the first of the site's next one.
        assert_eq!(next_own(73_728, site(1)), Some(69_632 + 65_536 + 1));
        assert_eq!(next_own(u32::MAX, site(3)), None);
        let block_of = |uid: u32| (uid - 1) / BLOCK;
        for slot in 0..SITES_MAX {
            let mut uid = 1_000_000;
            for _ in 0..10_000 {
                let next = next_own(uid, site(slot)).unwrap();
                assert!(next > uid && block_of(next) % 16 == u32::from(slot));
                uid = next;
            }
        }
    }

    #[test]
    fn a_leap_ends_in_a_block_of_the_site_and_more_than_a_stripe_further() {
        for (drawn, slot) in (0..40_000).zip((0..SITES_MAX).cycle()) {
            let (next, site) = (1 + drawn * 977, SiteId::new(slot).unwrap());
            let end = leap(next, site, drawn.into()).unwrap();
            let twice = leap(next_own(horizon_above(next), site).unwrap(), site, drawn.into()).unwrap();
            assert!(leap(twice + 1, site, drawn.into()).unwrap() <= reach_elsewhere(next));
            assert!(end > next + STRIPE && next_own(end, site) == Some(end + 1), "{next} to {end}");
        }
        assert_eq!(leap(u32::MAX - STRIPE, SiteId::new(0).unwrap(), 0), None);
    }

    #[test]
    fn a_home_has_room_below_the_horizon() {
        assert_eq!(horizon_above(0), 2 * STRIPE);
        assert_eq!(horizon_above(STRIPE), 2 * STRIPE);
        assert_eq!(horizon_above(STRIPE + 1), 3 * STRIPE);
        assert_eq!(horizon_above(u32::MAX), u32::MAX);
    }
}
