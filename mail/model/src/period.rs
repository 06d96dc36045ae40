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
    let add = |total_ms: u64, term: &Term| total_ms.saturating_add(term.number.saturating_mul(term.unit_ms));
    Some(Duration::from_millis(terms(text)?.iter().fold(0, add)))
}

/// The number in a period such as `6m` or `1y6m`, which is read as minutes although months may be meant.
pub fn ambiguous_minutes(text: &str) -> Option<u64> {
    let terms = terms(text)?;
    let term = match &terms[..] {
        [term] | [Term { unit_ms: YEAR_MS, .. }, term, ..] => term,
        _ => return None,
    };
    (term.unit == "m" && term.number > 0).then_some(term.number)
}

/// Refuses such a period, for the places where the wrong reading does harm. The error says what to write.
pub fn check_unambiguous(text: &str) -> Result<(), String> {
    match ambiguous_minutes(text) {
        Some(number) => Err(format!("{text:?} is ambiguous; write \"{number}min\" or \"{number} months\"")),
        None => Ok(()),
    }
}

/// A number and its unit.
struct Term {
    number: u64,
    /// As it was written, in lower case.
    unit: String,
    unit_ms: u64,
}

fn terms(text: &str) -> Option<Vec<Term>> {
    let text = text.to_ascii_lowercase();
    let mut rest = text.trim();
    let mut terms: Vec<Term> = Vec::new();

    loop {
        let (number, after) = rest.split_at(rest.find(|character: char| !character.is_ascii_digit())?);
        let after = after.trim_start();
        let end = after.find(|character: char| !character.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let &(_, unit_ms) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        if terms.last().is_some_and(|previous| unit_ms >= previous.unit_ms) {
            return None;
        }

        terms.push(Term { number: number.parse().ok()?, unit: unit.to_owned(), unit_ms });
        rest = after.trim_start();
        if rest.is_empty() {
            return Some(terms);
        }
    }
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
    fn an_m_may_mean_months_alone_or_after_years() {
        assert_eq!(["6m", "6 M", "1y6m", "2 years 6 M"].map(ambiguous_minutes), [Some(6); 4]);
        assert_eq!(
            ["6min", "6mo", "1h30m", "5ms", "0m", "1y6mo", "1y2d6m"].map(ambiguous_minutes),
            [None; 7]
        );
    }
}
