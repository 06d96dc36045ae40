//! Which backups stay, as a function of the time.
//!
//! An unchanged account gets no new backup, so a backup is *in force* from its time until the next one's. It stays if
//! it was in force during the last 24 hours, or at the start of one of the last days, weeks or months in UTC.

use chrono::{DateTime, Datelike};

pub(crate) const DAY_US: u64 = 24 * 3600 * 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// The numbers of the day, the week and the month. Weeks start on Monday, and day 0 was a Thursday.
fn periods(time_us: u64) -> [u64; 3] {
    let day = time_us / DAY_US;
    let date = i64::try_from(time_us).ok().and_then(DateTime::from_timestamp_micros);
    let month = date.map_or(u32::MAX, |date| date.year_ce().1 * 12 + date.month0());
    [day, (day + 3) / 7, month.into()]
}

impl Keep {
    /// Whether a backup stays that was in force from `from_us` until `until_us`.
    pub(crate) fn covers(self, from_us: u64, until_us: u64, now_us: u64) -> bool {
        if from_us.max(until_us).saturating_add(DAY_US) > now_us {
            return true;
        }

        let [from, until, now] = [from_us, until_us, now_us].map(periods);
        let counts = [self.daily, self.weekly, self.monthly].map(u64::from);
        (0..counts.len()).any(|unit| from[unit] < until[unit] && now[unit] - until[unit] < counts[unit])
    }

    /// Whether the time lies in the span that is kept. A deleted account's last backup stays while its deletion does.
    pub(crate) fn reaches(self, time_us: u64, now_us: u64) -> bool {
        self.covers(0, time_us, now_us)
    }
}
