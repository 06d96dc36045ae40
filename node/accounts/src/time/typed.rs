//! The grammar of times in commands. It includes every form that [`super::format`] prints.
//!
//! A time without a zone is in UTC, because Roost prints it so.

use std::ops::Range;

use chrono::{DateTime, NaiveTime};
use codec::imap::date::Date;
use model::period;

const DAY_MS: i64 = 86_400_000;
/// The years 1990 to 2099. Another number is more likely a period without its unit, a date without its hyphens, or a time in
/// milliseconds.
pub const UNIX_SECONDS: Range<i64> = 631_152_000..4_102_444_800;

/// For error messages.
pub const EXAMPLES: &str = "a time such as \"2026-12-01 09:30:00\" (UTC), a date such as 2026-12-01, or an age such as 2h or \"6 months\"";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedTime {
    pub start_ms: i64,
    pub precision: Precision,
    pub form: Form,
}

/// The smallest unit that was typed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    Day,
    Minute,
    Second,
    Millisecond,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Calendar,
    Unix,
    /// It depends on the present time: `2h`, `2h ago`, `yesterday`.
    Relative,
}

impl Precision {
    pub fn length_ms(self) -> u64 {
        match self {
            Self::Day => DAY_MS.unsigned_abs(),
            Self::Minute => 60_000,
            Self::Second => 1000,
            Self::Millisecond => 1,
        }
    }
}

impl TypedTime {
    pub fn parse(typed: &str, now_ms: i64) -> Option<Self> {
        let typed = typed.trim();
        if let Ok(unix_s) = typed.parse::<i64>()
            && UNIX_SECONDS.contains(&unix_s)
        {
            let start_ms = unix_s * 1000;
            return Some(Self { start_ms, precision: Precision::Second, form: Form::Unix });
        }
        calendar(typed).or_else(|| relative(&typed.to_ascii_lowercase(), now_ms))
    }

    pub fn start_s(self) -> i64 {
        self.start_ms.div_euclid(1000)
    }
}

/// Parses a time into UNIX seconds. A date means the start of that day.
pub fn unix_s(typed: &str, now_unix_s: i64) -> Option<i64> {
    TypedTime::parse(typed, now_unix_s.saturating_mul(1000)).map(TypedTime::start_s)
}

/// Parses a date in IMAP or ISO 8601 form.
pub fn date(typed: &str) -> Option<Date> {
    Date::parse(typed.as_bytes()).or_else(|| {
        let mut parts = typed.splitn(3, '-');
        let year = parts.next()?;
        let month = parts.next()?;
        let day = parts.next()?;
        if year.len() != 4 || month.len() != 2 || day.len() != 2 {
            return None;
        }
        Date::new(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?)
    })
}

fn relative(typed: &str, now_ms: i64) -> Option<TypedTime> {
    let today_ms = now_ms - now_ms.rem_euclid(DAY_MS);
    let (start_ms, precision) = match typed {
        "now" => (now_ms, Precision::Millisecond),
        "today" => (today_ms, Precision::Day),
        "yesterday" => (today_ms - DAY_MS, Precision::Day),
        _ => {
            let age = period::parse(typed.strip_suffix(" ago").unwrap_or(typed))?;
            (now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX)), Precision::Millisecond)
        }
    };
    Some(TypedTime { start_ms, precision, form: Form::Relative })
}

fn calendar(typed: &str) -> Option<TypedTime> {
    let at = |start_ms, precision| Some(TypedTime { start_ms, precision, form: Form::Calendar });
    if let Some(day) = date(typed) {
        return at(day.days() * DAY_MS, Precision::Day);
    }
    if let Ok(time) = DateTime::parse_from_rfc2822(typed) {
        return at(time.timestamp_millis(), Precision::Second);
    }

    // The month of an IMAP date can have a T.
    let hour = typed.find(':')?;
    let (day, rest) = typed.split_at(typed[..hour].rfind(['T', 't', ' '])?);
    let rest = &rest[1..];
    let end = rest.find(|character: char| !matches!(character, '0'..='9' | ':' | '.')).unwrap_or(rest.len());
    let (clock, zone) = rest.split_at(end);

    let (time, precision) = match NaiveTime::parse_from_str(clock, "%H:%M") {
        Ok(time) => (time, Precision::Minute),
        Err(_) if clock.contains('.') => {
            (NaiveTime::parse_from_str(clock, "%T%.f").ok()?, Precision::Millisecond)
        }
        Err(_) => (NaiveTime::parse_from_str(clock, "%T").ok()?, Precision::Second),
    };
    let local_ms = date(day.trim_end())?.days() * DAY_MS + (time - NaiveTime::MIN).num_milliseconds();
    at(local_ms - zone_minutes(zone.trim())? * 60_000, precision)
}

/// Reads `Z`, `UTC`, `+01:00`, `+0100`, `+01` or `(+0100)`.
fn zone_minutes(zone: &str) -> Option<i64> {
    let zone = zone.strip_prefix('(').and_then(|inside| inside.strip_suffix(')')).unwrap_or(zone);
    if ["", "z", "utc", "gmt"].iter().any(|name| name.eq_ignore_ascii_case(zone)) {
        return Some(0);
    }

    let sign = if zone.starts_with('-') { -1 } else { 1 };
    let digits = zone.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    let number: u16 = digits.parse().ok()?;
    let (hours, minutes) = match digits.len() {
        2 => (number, 0),
        4 => (number / 100, number % 100),
        _ => return None,
    };
    (hours < 24 && minutes < 60).then(|| sign * i64::from(hours * 60 + minutes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::format;

    /// 2026-11-24 03:40:00 in UTC.
    const NOW_S: i64 = 1_795_491_600;

    #[test]
    fn every_time_that_roost_prints_is_read() {
        for printed in [
            format::text(NOW_S),
            format!("{} UTC", format::text(NOW_S)),
            format::text_in_zone(NOW_S, -90),
            format::rfc5322(NOW_S),
            format::rfc3339(NOW_S),
            NOW_S.to_string(),
        ] {
            assert_eq!(unix_s(&printed, 0), Some(NOW_S), "{printed}");
        }
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (typed, earlier_s) in [
            ("2026-11-24", 13_200),
            ("24-Nov-2026", 13_200),
            ("24-OCT-2026 03:40:00 +0000", 31 * 86_400),
            ("2026-11-24T03:40Z", 0),
            ("2026-11-24 3:40", 0),
            ("2026-11-24T04:40:00+0100", 0),
            ("2026-11-24t02:40:00.9-01", 0),
            ("today", 13_200),
            ("Yesterday", 99_600),
            ("2 weeks", 14 * 86_400),
            ("1h30m", 5400),
            ("2h ago", 7200),
        ] {
            assert_eq!(unix_s(typed, NOW_S), Some(NOW_S - earlier_s), "{typed}");
        }
    }

    #[test]
    fn incomplete_and_impossible_times_are_refused() {
        for typed in [
            "",
            "12",
            "0",
            "2026",
            "20261201",
            "202612011",
            "202612011200",
            "1795491600000",
            "-1795491600",
            "03:40",
            "2026-13-01",
            "2026-11-24 25:00",
            "2026-11-24 03:40 CET",
            "2026-11-24 03:40+1",
            "ü:",
        ] {
            assert_eq!(unix_s(typed, NOW_S), None, "{typed}");
        }
    }
}
