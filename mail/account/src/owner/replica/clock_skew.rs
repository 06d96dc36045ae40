//! Handles clock skew between the sites that stamp an account's operations.
//!
//! Stamps only order concurrent operations. An account whose stamps are years ahead still works, and counts
//! up from there. The only harm of a wrong clock is that peer sites reject its stamps.
//!
//! Invariants:
//! - No stamp is issued too far ahead of a peer's last known clock (R-CK5). If the local clock is further
//!   ahead, stamps are incremented instead of read from it.
//! - Stamps from a wrong clock are rejected only while that clock may still be wrong.

use model::clock::{AHEAD_MS_MAX, STAMP_EPOCH_UNIX_MS};
use model::{SiteId, Stamp};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;

/// How far a stamp may lead a peer's clock. This is half of what the peer accepts, because clocks keep
/// drifting while a link is down.
const LEAD_MS_MAX: u64 = AHEAD_MS_MAX / 2;

impl Owner {
    /// Issues the stamp for one request (R-CK3).
    pub(crate) fn stamp(&mut self, now: Now) -> Stamp {
        let borne_ms = self.capped_now_ms(now);
        self.image.state.clock_mut().issue(borne_ms)
    }

    /// The local time, capped at what peer sites accept.
    pub(crate) fn capped_now_ms(&self, now: Now) -> u64 {
        self.peer_times_ms().map(|theirs| theirs.saturating_add(LEAD_MS_MAX)).fold(now.unix_ms(), u64::min)
    }

    /// The time at each peer site. A clock from before the stamp epoch is clearly wrong and is ignored.
    pub(crate) fn peer_times_ms(&self) -> impl Iterator<Item = u64> {
        let times = (0..).map_while(SiteId::new).filter_map(|site| self.setup.sites.time_at(site));
        times.filter(|theirs| *theirs > STAMP_EPOCH_UNIX_MS)
    }

    /// Advances the clock past a peer's stamp. A stamp that is too far ahead is rejected until the peer's
    /// clock is corrected. It is then accepted, and all sites count up from it.
    pub(crate) fn receive_stamp(&mut self, now: Now, from: SiteId, stamp: Stamp) -> Result<(), Refused> {
        let clock = self.image.state.clock_mut();
        let Err(ahead) = clock.receive(stamp, now.unix_ms()) else { return Ok(()) };
        let is_right = |theirs: u64| theirs <= now.unix_ms().saturating_add(AHEAD_MS_MAX);
        if !self.setup.sites.time_at(from).is_some_and(is_right) {
            return Err(Refused::Unavailable(ahead.to_string()));
        }
        clock.observe(stamp);
        Ok(())
    }
}
