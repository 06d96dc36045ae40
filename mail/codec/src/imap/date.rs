//! IMAP date formats: `date` in searches, and `date-time` in APPEND and INTERNALDATE (RFC 3501 §9).
//!
//! Invariants:
//! - A `Date` is a valid Gregorian date in the years 1 to 9999.
//! - A `DateTime` formats as 26 characters that parse back to the same value.

use std::fmt;

use chrono::{Datelike as _, NaiveDate};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
const DAY_S: i64 = 86_400;
/// 0001-01-01 and 9999-12-31 in days from 1970-01-01.
const DAYS_MIN: i64 = -719_162;
const DAYS_MAX: i64 = 2_932_896;
/// Real offsets reach 14 hours, but any offset below 24 hours is accepted.
const ZONE_MINUTES_MAX: i16 = 24 * 60 - 1;

/// A calendar date, without time or zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Date(NaiveDate);

impl Date {
    /// Returns `None` if the date does not exist.
    pub fn new(year: u16, month: u8, day: u8) -> Option<Self> {
        let date = NaiveDate::from_ymd_opt(year.into(), month.into(), day.into())?;
        (1..=9999).contains(&year).then_some(Self(date))
    }

    /// Parses `1-Feb-1994` or `01-Feb-1994`, without quotes.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = text.split(|byte| *byte == b'-');
        let day = parts.next()?;
        let month = parts.next()?;
        let year = parts.next()?;
        if parts.next().is_some() || !(1..=2).contains(&day.len()) || year.len() != 4 {
            return None;
        }
        Self::new(number(year)?, parse_month(month)?, u8::try_from(number(day)?).ok()?)
    }

    /// Returns the number of days since 1970-01-01, which is negative for earlier dates.
    pub fn days(self) -> i64 {
        self.0.to_epoch_days().into()
    }

    /// Returns the date `days` after 1970-01-01, clamped to the supported range.
    pub fn from_days(days: i64) -> Self {
        Self(NaiveDate::from_epoch_days(days.clamp(DAYS_MIN, DAYS_MAX) as i32).unwrap_or_default())
    }

    fn month_name(self) -> &'static str {
        MONTHS[self.0.month0() as usize]
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:04}", self.0.day(), self.month_name(), self.0.year())
    }
}

/// A timestamp and the zone offset in which it is displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DateTime {
    unix_s: i64,
    zone_minutes: i16,
}

impl DateTime {
    /// Clamps the time and the offset to the range that IMAP can represent.
    pub fn new(unix_s: i64, zone_minutes: i16) -> Self {
        let zone_minutes = zone_minutes.clamp(-ZONE_MINUTES_MAX, ZONE_MINUTES_MAX);
        let offset = i64::from(zone_minutes) * 60;
        let unix_s = unix_s.clamp(DAYS_MIN * DAY_S - offset, (DAYS_MAX + 1) * DAY_S - 1 - offset);
        Self { unix_s, zone_minutes }
    }

    pub fn utc(unix_s: i64) -> Self {
        Self::new(unix_s, 0)
    }

    pub fn unix_s(self) -> i64 {
        self.unix_s
    }

    pub fn zone_minutes(self) -> i16 {
        self.zone_minutes
    }

    /// Returns the date in the timestamp's own zone.
    pub fn date(self) -> Date {
        Date::from_days(self.local_s().div_euclid(DAY_S))
    }

    /// Parses ` 7-Feb-1994 21:52:25 -0800`, without quotes. The grammar pads the day to two characters, but
    /// an unpadded day is accepted for old clients.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = text.trim_ascii_start().split(|byte| *byte == b' ');
        let date = words.next()?;
        let time = words.next()?;
        let zone = words.next()?;
        if words.next().is_some() {
            return None;
        }
        let days = Date::parse(date)?.days();
        let zone_minutes = parse_zone(zone)?;
        let local = days * DAY_S + parse_time(time)?;
        Some(Self::new(local - i64::from(zone_minutes) * 60, zone_minutes))
    }

    fn local_s(self) -> i64 {
        self.unix_s + i64::from(self.zone_minutes) * 60
    }
}

/// Formats the IMAP `date-time` without its quotes.
impl fmt::Display for DateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = self.date();
        let second = self.local_s().rem_euclid(DAY_S);
        let sign = if self.zone_minutes < 0 { '-' } else { '+' };
        let zone = self.zone_minutes.unsigned_abs();
        write!(
            f,
            "{:>2}-{}-{:04} {:02}:{:02}:{:02} {sign}{:02}{:02}",
            date.0.day(),
            date.month_name(),
            date.0.year(),
            second / 3600,
            second / 60 % 60,
            second % 60,
            zone / 60,
            zone % 60,
        )
    }
}

fn number(digits: &[u8]) -> Option<u16> {
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn parse_month(name: &[u8]) -> Option<u8> {
    let index = MONTHS.iter().position(|month| month.as_bytes().eq_ignore_ascii_case(name))?;
    u8::try_from(index + 1).ok()
}

/// Parses `21:52:25` into seconds. A leap second becomes the first second of the next minute.
fn parse_time(text: &[u8]) -> Option<i64> {
    let mut parts = text.split(|byte| *byte == b':');
    let mut part = |max: u16| {
        let digits = parts.next().filter(|digits| digits.len() == 2)?;
        number(digits).filter(|value| *value <= max).map(i64::from)
    };
    let hour = part(23)?;
    let minute = part(59)?;
    let second = part(60)?;
    parts.next().is_none().then_some(hour * 3600 + minute * 60 + second)
}

/// Parses `-0800` into minutes.
fn parse_zone(text: &[u8]) -> Option<i16> {
    let (sign, digits) = text.split_first()?;
    if digits.len() != 4 {
        return None;
    }

    let value = i16::try_from(number(digits)?).ok()?;
    let hours = value / 100;
    let minutes = value % 100;
    if hours > 23 || minutes > 59 {
        return None;
    }

    match sign {
        b'+' => Some(hours * 60 + minutes),
        b'-' => Some(-(hours * 60 + minutes)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_times_round_trip_in_rfc_3501_format() {
        // RFC 3501 §6.3.11 and §7.4.2.
        for (text, unix_s) in [
            ("07-Feb-1994 21:52:25 -0800", 760_686_745),
            ("17-Jul-1996 02:44:25 -0700", 837_596_665),
            (" 1-Jan-1970 00:00:00 +0000", 0),
            ("29-Feb-2000 23:59:59 +0530", 951_848_999),
        ] {
            let moment = DateTime::parse(text.as_bytes()).unwrap();
            assert_eq!(moment.unix_s(), unix_s, "{text}");
            assert_eq!(DateTime::parse(moment.to_string().as_bytes()), Some(moment));
            assert_eq!(moment.to_string().len(), 26);
        }
        assert_eq!(DateTime::utc(0).to_string(), " 1-Jan-1970 00:00:00 +0000");
    }

    #[test]
    fn days_that_do_not_exist_are_refused() {
        for bad in [
            "",
            "1-Feb",
            "29-Feb-1900",
            "31-Apr-2024",
            "0-Jan-2024",
            "1-Foo-2024",
            "1-Jan-24",
            "001-Jan-2024",
            "1-Jan-0000",
        ] {
            assert_eq!(Date::parse(bad.as_bytes()), None, "{bad}");
        }
        for bad in [
            "1-Jan-2024",
            "1-Jan-2024 24:00:00 +0000",
            "1-Jan-2024 00:00:00 0000",
            "1-Jan-2024 0:00:00 +0000",
            "1-Jan-2024 00:00:00 +0060",
            "1-Jan-2024 00:00:00 +2400",
            "1-Jan-2024 00:00:00 +0000 ",
        ] {
            assert_eq!(DateTime::parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn dates_round_trip_through_day_numbers() {
        assert_eq!(Date::new(1970, 1, 1).unwrap().days(), 0);
        assert_eq!(Date::new(1, 1, 1).unwrap().days(), DAYS_MIN);
        assert_eq!(Date::new(9999, 12, 31).unwrap().days(), DAYS_MAX);
        for days in (DAYS_MIN..=DAYS_MAX).step_by(97) {
            let date = Date::from_days(days);
            assert_eq!(date.days(), days);
            assert_eq!(Date::parse(date.to_string().as_bytes()), Some(date));
        }
    }

    #[test]
    fn out_of_range_timestamps_are_clamped() {
        for unix_s in [i64::MIN, i64::MAX] {
            for zone in [i16::MIN, -90, 0, i16::MAX] {
                let moment = DateTime::new(unix_s, zone);
                assert_eq!(DateTime::parse(moment.to_string().as_bytes()), Some(moment));
            }
        }
    }
}
