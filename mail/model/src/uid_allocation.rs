//! Lets several sites assign UIDs without coordination.
//!
//! A mailbox's home site assigns consecutive UIDs from 1 up to a limit. The other sites, and the home once it
//! reaches that limit, take UIDs from blocks reserved for them. A stripe is a run of sixteen blocks, one per
//! site. Sites other than the home only assign UIDs above the mailbox's horizon.
//!
//! Invariants:
//! - Two sites never assign the same UID for one mailbox and UIDVALIDITY, whatever they know of each other
//!   (I3).

use crate::{SiteId, ids::SITES_MAX};

/// The number of UIDs in a block.
const BLOCK: u32 = 4096;
/// The number of UIDs in a stripe, which has one block per site.
pub const STRIPE: u32 = BLOCK * SITES_MAX as u32;

/// Which site assigns the UIDs of a mailbox, from this site's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UidAuthority {
    /// This site is the home. It assigns consecutive UIDs up to this limit, and then uses its own blocks.
    Ours(u32),
    /// Another site is the home and assigns the UIDs.
    Home,
    /// The home is unreachable. This site may assign UIDs above this horizon.
    Instead(u32),
    /// The home is permanently gone. This site assigns UIDs above this horizon.
    Heir(u32),
}

impl UidAuthority {
    /// Whether this site should assign UIDs now. If the home is unreachable, it does so only when a client is
    /// waiting for them (R-U3).
    pub fn should_assign(self, waited_for: bool) -> bool {
        match self {
            Self::Ours(_) | Self::Heir(_) => true,
            Self::Instead(_) => waited_for,
            Self::Home => false,
        }
    }

    /// Returns the UID to assign after `last`, the greatest that `site` knows of. Returns `None` if another
    /// site assigns it or the UIDs are exhausted.
    pub fn next(self, last: u32, site: SiteId) -> Option<u32> {
        match self {
            Self::Ours(limit) if last < limit => last.checked_add(1),
            Self::Ours(_) => next_own(last, site),
            Self::Instead(horizon) | Self::Heir(horizon) => next_own(last.max(horizon), site),
            Self::Home => None,
        }
    }
}

/// Returns the least UID above `after` in one of this site's blocks, or `None` if there is none. The first
/// stripe is reserved for the home.
pub fn next_own(after: u32, site: SiteId) -> Option<u32> {
    let least = after.checked_add(1)?.max(STRIPE + 1);
    let block = (least - 1) / BLOCK;
    let slots = u32::from(SITES_MAX);
    let slot = u32::from(site.slot());
    let ahead = (slot + slots - block % slots) % slots;
    if ahead == 0 { Some(least) } else { (block + ahead).checked_mul(BLOCK)?.checked_add(1) }
}

/// Returns the UID at which a site resumes if it may have assigned `next` before and lost the record of it.
///
/// The result is in one of the site's own blocks, more than a stripe further on. The random value `drawn`
/// picks one of 12,288 positions, so that losing the same records twice is unlikely to give the same UID.
pub fn skip_ahead(next: u32, site: SiteId, drawn: u64) -> Option<u32> {
    /// Small enough that two consecutive skips stay within [`peer_uid_bound`].
    const STRIPES: u32 = 6;
    let drawn = drawn as u32;
    let stripe = (next.div_ceil(STRIPE) + 1 + drawn % STRIPES).checked_mul(STRIPE)?;
    next_own(stripe, site)?.checked_add(drawn / STRIPES % (BLOCK / 2))
}

/// Returns the horizon for a mailbox whose highest assigned UID is `greatest`.
///
/// The home assigns consecutive UIDs up to one stripe below the horizon, and other sites start above it. The
/// stripe in between separates two sites that adopted copies of one mailbox, each with some messages that the
/// other lacks.
pub fn horizon_above(greatest: u32) -> u32 {
    let stripes = greatest.div_ceil(STRIPE).max(1);
    stripes.saturating_add(1).saturating_mul(STRIPE)
}

/// Estimates the highest UID that peer sites can have assigned in a mailbox whose highest UID known here is
/// `greatest`. A site that has assigned more than 65,536 UIDs from its own blocks exceeds the estimate.
pub fn peer_uid_bound(greatest: u32) -> u32 {
    horizon_above(greatest).saturating_add(STRIPE * u32::from(SITES_MAX))
}

/// Returns the UID at which a site resumes from a backup that is `age_ms` old and whose highest UID is `greatest`.
///
/// The result rises with the age, so that a second restore skips the UIDs assigned since the first: by 6,000 of the
/// site's own UIDs an hour after a day, and by 300 after a year. A constant rate would use up too many.
pub fn after_restore(greatest: u32, site: SiteId, age_ms: u64) -> Option<u32> {
    let skipped = u32::try_from(age_ms.saturating_mul(1024).isqrt()).ok()?;
    let stripe = peer_uid_bound(greatest).checked_add((skipped / BLOCK).checked_mul(STRIPE)?)?;
    next_own(stripe, site)?.checked_add(skipped % BLOCK)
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
        // The last UID of a block is followed by the first UID of the site's next block.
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
    fn skipping_ahead_lands_in_an_own_block_over_a_stripe_further() {
        for (drawn, slot) in (0..40_000).zip((0..SITES_MAX).cycle()) {
            let (next, site) = (1 + drawn * 977, SiteId::new(slot).unwrap());
            let end = skip_ahead(next, site, drawn.into()).unwrap();
            let twice = skip_ahead(next_own(horizon_above(next), site).unwrap(), site, drawn.into()).unwrap();
            assert!(skip_ahead(twice + 1, site, drawn.into()).unwrap() <= peer_uid_bound(next));
            assert!(end > next + STRIPE && next_own(end, site) == Some(end + 1), "{next} to {end}");
        }
        assert_eq!(skip_ahead(u32::MAX - STRIPE, SiteId::new(0).unwrap(), 0), None);
    }

    #[test]
    fn the_horizon_leaves_a_free_stripe_above_the_greatest_uid() {
        assert_eq!(horizon_above(0), 2 * STRIPE);
        assert_eq!(horizon_above(STRIPE), 2 * STRIPE);
        assert_eq!(horizon_above(STRIPE + 1), 3 * STRIPE);
        assert_eq!(horizon_above(u32::MAX), u32::MAX);
    }
}
