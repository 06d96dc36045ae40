//! The grammar of durations, for the configuration and for commands: `30d`, `2 weeks`, `1h30m`.

use std::time::Duration;

const DAY_MS: u64 = 86_400_000;
/// 365.25 days.
pub const YEAR_MS: u64 = 31_557_600_000;

/// The spellings of each unit. A plain `m` has always meant minutes.
const UNITS: [(&[&str], u64); 8] = [
    (&["ms", "msec", "msecs", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], DAY_MS),
    (&["w", "week", "weeks"], 7 * DAY_MS),
    (&["mo", "month", "months"], YEAR_MS / 12),
    (&["y", "yr", "yrs", "year", "years"], YEAR_MS),
];

/// Reads one or more numbers, each with its unit, in any letter case. The longer units come first. A period that is
/// too long for any use is cut to `u64::MAX` milliseconds.
pub fn parse(text: &str) -> Option<Duration> {
    let text = text.to_ascii_lowercase();
    let mut rest = text.trim();
    let mut total_ms = 0_u64;
    let mut previous_ms = u64::MAX;

    loop {
        let (number, after) = rest.split_at(rest.find(|character: char| !character.is_ascii_digit())?);
        let after = after.trim_start();
        let end = after.find(|character: char| !character.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let (_, unit_ms) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        if *unit_ms >= previous_ms {
            return None;
        }

        total_ms = total_ms.saturating_add(number.parse::<u64>().ok()?.saturating_mul(*unit_ms));
        previous_ms = *unit_ms;
        rest = after.trim_start();
        if rest.is_empty() {
            return Some(Duration::from_millis(total_ms));
        }
    }
}

/// The number in a period such as `6m`, which is read as minutes although months may be meant.
pub fn ambiguous_minutes(text: &str) -> Option<u64> {
    let number = text.trim().strip_suffix(['m', 'M'])?.trim_end();
    number.parse().ok().filter(|minutes| *minutes > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_are_read_as_people_write_them() {
        for (text, seconds) in [
            ("0s", 0),
            ("2000ms", 2),
            ("3M", 180),
            (" 1h30m ", 5400),
            ("1 Day 2 hours", 93_600),
            ("1w", 604_800),
            ("30 days", 2_592_000),
            ("6 months", 15_778_800),
            ("7y", 220_903_200),
        ] {
            assert_eq!(parse(text), Some(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn incomplete_and_disordered_periods_are_refused() {
        for text in
            ["", "d", "12", "-2h", "1.5h", "1h30", "1 fortnight", "6m2d", "1h1h", "99999999999999999999d"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_a_lone_m_may_mean_months() {
        assert_eq!(["6m", "3 M"].map(ambiguous_minutes), [Some(6), Some(3)]);
        assert_eq!(["6min", "6mo", "1h30m", "5ms", "0m"].map(ambiguous_minutes), [None; 5]);
    }
}
