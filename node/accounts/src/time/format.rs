//! Formats timestamps for output. [`super::typed`] reads each of these forms.

use chrono::{DateTime, Utc};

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
}
