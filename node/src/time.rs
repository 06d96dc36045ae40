//! The clocks: the only place that reads them. Rooms below are handed what they need.

use std::time::{Duration, Instant, SystemTime};

use chrono::TimeZone as _;
use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

/// Between two looks at whether the wall clock was set.
const STEP_LOOK: Duration = Duration::from_secs(5);
/// An operator hears of a step that is longer. Shorter ones are a time service's everyday work.
const STEP_US: u64 = 5_000_000;

/// Monotonic, for deadlines.
#[expect(clippy::disallowed_methods, reason = "node is where time comes from")]
pub fn now() -> Instant {
    Instant::now()
}

/// Microseconds since 1970, for stamps, dates and file names. A wall clock before 1970 reads as 0.
#[expect(clippy::disallowed_methods, reason = "node is where time comes from")]
pub fn unix_us() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// The same as accounts are told it.
pub fn wall() -> account::Now {
    account::Now { unix_us: unix_us() }
}

pub fn unix_s() -> i64 {
    i64::try_from(unix_us() / 1_000_000).unwrap_or(i64::MAX)
}

/// Minutes east of UTC of this host's time, as its users have it now.
pub fn zone_minutes() -> i32 {
    chrono::Local::now().offset().local_minus_utc() / 60
}

/// The moment, in UNIX seconds, at which this host's clocks show so many seconds since 1970. Of an hour that they show twice the first counts.
pub fn of_local(local_s: i64) -> i64 {
    let shown = chrono::DateTime::from_timestamp(local_s, 0).map(|shown| shown.naive_utc());
    let zone = shown.and_then(|shown| chrono::Local.offset_from_local_datetime(&shown).earliest());
    // An hour that they leave out is as good as the one before.
    local_s - zone.map_or_else(|| i64::from(zone_minutes()) * 60, |zone| i64::from(zone.local_minus_utc()))
}

/// Microseconds since this host started, time in which it was suspended included: nobody sets that clock.
fn boot_us() -> u64 {
    // The call fails only for clocks that do not exist; this one has existed since Linux 2.6.39.
    let since = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from);
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// The wall clock beside one that cannot be set (R-CK5).
struct Steps {
    wall_us: u64,
    boot_us: u64,
}

impl Steps {
    /// By how many microseconds the wall clock was set since the last look, if it was.
    fn look(&mut self, wall_us: u64, boot_us: u64) -> Option<i64> {
        let expected_us = self.wall_us.saturating_add(boot_us.saturating_sub(self.boot_us));
        *self = Self { wall_us, boot_us };
        let step_us = i64::try_from(i128::from(wall_us) - i128::from(expected_us)).unwrap_or(i64::MAX);
        (step_us.unsigned_abs() > STEP_US).then_some(step_us)
    }
}

/// Tells the operator of each step of the wall clock. It is followed all the same: as often as not it is right from then on.
pub async fn watch_for_steps(mut ended: watch::Receiver<bool>) {
    let mut steps = Steps { wall_us: unix_us(), boot_us: boot_us() };
    loop {
        tokio::select! {
            () = tokio::time::sleep(STEP_LOOK) => {}
            _ = ended.wait_for(|ended| *ended) => return,
        }
        if let Some(step_us) = steps.look(unix_us(), boot_us()) {
            let (seconds, which) =
                (step_us.unsigned_abs() / 1_000_000, if step_us > 0 { "forward" } else { "back" });
            tracing::warn!(
                seconds,
                "ALARM: this host's clock was set {which}. If it is right now, nothing has to be done; if not, look at its time service"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_the_wall_clock_is_told_once_and_time_that_passes_is_none() {
        const S: u64 = 1_000_000;
        let mut steps = Steps { wall_us: 1_000 * S, boot_us: 10 * S };
        assert_eq!(steps.look(1_005 * S, 15 * S), None);
        assert_eq!(steps.look(4_610 * S, 20 * S), Some(3_600_000_000));
        assert_eq!(steps.look(4_615 * S, 25 * S), None, "it was told");
        assert_eq!(steps.look(1_020 * S, 30 * S), Some(-3_600_000_000));
        // A time service that slows a clock down, and a host that was suspended for a night.
        assert_eq!(steps.look(1_021 * S, 35 * S), None);
        assert_eq!(steps.look(31_021 * S, 30_035 * S), None);
        // A clock that stood at 1970.
        assert_eq!(steps.look(0, 30_040 * S), Some(-31_026_000_000));
    }
}
