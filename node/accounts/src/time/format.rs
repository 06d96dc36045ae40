//! Formats timestamps for output and parses them from command arguments.

use chrono::{DateTime, Utc};
use codec::imap::date::Date;

const DAY_S: i64 = 86_400;

/// Formats a time in UTC, like `2026-11-24 03:40:00`.
pub fn text(unix_s: i64) -> String {
    utc(unix_s).format("%F %T").to_string()
}

/// Formats a time in the given zone, like `2026-11-24 04:40:00 (+0100)`.
pub fn text_in_zone(unix_s: i64, zone_minutes: i32) -> String {
    let sign = if zone_minutes < 0 { '-' } else { '+' };
    let minutes = zone_minutes.unsigned_abs();
    let local = unix_s.saturating_add(i64::from(zone_minutes) * 60);
    format!("{} ({sign}{:02}{:02})", text(local), minutes / 60, minutes % 60)
}

/// Formats a time in UTC as specified in RFC 5322 §3.3.
pub fn rfc5322(unix_s: i64) -> String {
    utc(unix_s).format("%a, %-d %b %Y %T %z").to_string()
}

pub fn rfc3339(unix_s: i64) -> String {
    chrono::DateTime::from_timestamp(unix_s, 0)
        .unwrap_or_default()
        .to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}

/// Parses a date (`1-Feb-2026` or `2026-02-01`), a UNIX time, or an age (`30d`, `2 weeks`) into UNIX seconds.
/// A date means the start of that day in UTC.
pub fn parse(typed: &str, now_unix_s: i64) -> Option<i64> {
    if let Some(day) = parse_date(typed) {
        return Some(day.days().saturating_mul(DAY_S));
    }
    if typed.len() > 6
        && let Ok(unix_s) = typed.parse::<i64>()
    {
        return Some(unix_s);
    }
    Some(now_unix_s.saturating_sub(parse_age_s(typed)?))
}

/// Parses an age such as `30d` or `2 weeks` into seconds.
pub fn parse_age_s(typed: &str) -> Option<i64> {
    let unit_at = typed.find(|character: char| !character.is_ascii_digit())?;
    let (number, unit) = typed.split_at(unit_at);
    let unit_s = match unit.trim().to_ascii_lowercase().as_str() {
        "s" | "sec" | "secs" | "second" | "seconds" => 1,
        "m" | "min" | "mins" | "minute" | "minutes" => 60,
        "h" | "hour" | "hours" => 3600,
        "d" | "day" | "days" => DAY_S,
        "w" | "week" | "weeks" => 7 * DAY_S,
        _ => return None,
    };
    Some(number.parse::<i64>().ok()?.saturating_mul(unit_s))
}

/// Parses a date in IMAP or ISO 8601 form.
pub fn parse_date(typed: &str) -> Option<Date> {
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

/// Clamps a time that is outside the calendar's range.
fn utc(unix_s: i64) -> DateTime<Utc> {
    let nearest = if unix_s < 0 { DateTime::<Utc>::MIN_UTC } else { DateTime::<Utc>::MAX_UTC };
    DateTime::from_timestamp(unix_s, 0).unwrap_or(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_in_utc() {
        assert_eq!(text(0), "1970-01-01 00:00:00");
        assert_eq!(text(1_795_491_600), "2026-11-24 03:40:00");
        assert_eq!(text(-1), "1969-12-31 23:59:59");
        assert_eq!(text_in_zone(0, -90), "1969-12-31 22:30:00 (-0130)");
        assert_eq!(rfc5322(1_795_491_600), "Tue, 24 Nov 2026 03:40:00 +0000");
        assert_eq!(rfc5322(0), "Thu, 1 Jan 1970 00:00:00 +0000");
    }

    #[test]
    fn dates_unix_times_and_ages_are_parsed() {
        assert_eq!(parse("2026-11-24", 0), Some(1_795_478_400));
        assert_eq!(parse("24-Nov-2026", 0), Some(1_795_478_400));
        assert_eq!(parse("1795491600", 0), Some(1_795_491_600));
        assert_eq!(parse("2 weeks", 2_000_000), Some(2_000_000 - 14 * 86_400));
        assert_eq!(parse("30d", 30 * 86_400), Some(0));
        for bad in ["", "d", "12", "2026-13-01", "1 fortnight", "99999999999999999999d"] {
            assert_eq!(parse(bad, 0), None, "{bad}");
        }
    }
}
