//! The `date` and `currentdate` tests (RFC 5260 §4 and §5).

use chrono::{DateTime, FixedOffset};
use message::date::{Date, parse};

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::index::Index;
use crate::matching::{Keys, Matcher};
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, text};

/// The time zone in which a date is compared.
#[derive(Debug)]
enum Zone {
    /// The server's zone.
    Local,
    /// An offset such as `+0100`. If variables expand to an invalid offset, the server's zone is used.
    Offset(Text),
    /// The zone written in the header field.
    Original,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DatePart {
    Year,
    Month,
    Day,
    Date,
    Julian,
    Hour,
    Minute,
    Second,
    Time,
    Iso8601,
    Std11,
    Zone,
    Weekday,
}

const PARTS: [(&str, DatePart); 13] = [
    ("year", DatePart::Year),
    ("month", DatePart::Month),
    ("day", DatePart::Day),
    ("date", DatePart::Date),
    ("julian", DatePart::Julian),
    ("hour", DatePart::Hour),
    ("minute", DatePart::Minute),
    ("second", DatePart::Second),
    ("time", DatePart::Time),
    ("iso8601", DatePart::Iso8601),
    ("std11", DatePart::Std11),
    ("zone", DatePart::Zone),
    ("weekday", DatePart::Weekday),
];

#[derive(Debug)]
pub(crate) struct DateTest {
    zone: Zone,
    index: Option<Index>,
    matcher: Matcher,
    /// The header field name, or `None` for `currentdate`.
    field: Option<Text>,
    /// The name of a `DatePart`. If variables expand to an unknown name, there is no value to match.
    part: Text,
    keys: Keys,
}

pub(crate) fn date(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<DateTest, SieveError> {
    checker.needs("date", &format!("'{}'", a.name), a.line)?;
    let is_current = a.name == "currentdate";

    let zone = match (a.tag_text("zone")?, !is_current && a.tag("originalzone")) {
        (None, false) => Zone::Local,
        (None, true) => Zone::Original,
        (Some(zone), false) => {
            let zone = checker.text(zone, a.line)?;
            if let Some(bad) = zone.constant().filter(|zone| zone_minutes(zone).is_none()) {
                return Err(
                    a.error(format!("\"{}\" is not a time zone; write \"+0100\"", text::cut(bad, 40)))
                );
            }
            Zone::Offset(zone)
        }
        (Some(_), true) => return Err(a.error("only one of :zone and :originalzone can be used")),
    };

    let index = if is_current { None } else { Index::read(checker, a)? };
    let matcher = checker.matcher(a)?;
    let field =
        if is_current { None } else { Some(checker.text(a.text("the name of a header field")?, a.line)?) };

    let part = checker.text(a.text("the part of the date")?, a.line)?;
    if let Some(name) = part.constant().filter(|name| DatePart::named(name).is_none()) {
        let names: Vec<&str> = PARTS.iter().map(|(name, _)| *name).collect();
        return Err(a.error(format!(
            "\"{}\" is not a date part; use one of {}",
            text::cut(name, 40),
            names.join(", ")
        )));
    }

    Ok(DateTest { zone, index, matcher, field, part, keys: checker.keys(matcher, a)? })
}

impl DateTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let local = run.delivery.zone_minutes;
        let moment = match &self.field {
            None => Some(Date { unix: run.delivery.now, zone_minutes: local }),
            Some(name) => {
                let name = run.text(name)?;
                let fields = Index::pick(self.index, run.field(&name)?);
                // In `Received:` the date follows the last semicolon.
                let date = |field: &Vec<u8>| field.rsplit(|&byte| byte == b';').next().and_then(parse);
                fields.first().and_then(date)
            }
        };

        // A missing or invalid date matches nothing, and its `:count` is 0 (RFC 5260 §4).
        let (Some(moment), Some(part)) = (moment, DatePart::named(&run.text(&self.part)?)) else {
            return run.matches(self.matcher, &[], &self.keys);
        };

        let zone_minutes = match &self.zone {
            Zone::Local => local,
            Zone::Offset(zone) => zone_minutes(&run.text(zone)?).unwrap_or(local),
            Zone::Original => moment.zone_minutes,
        };
        run.matches(self.matcher, &[part.of(Date { zone_minutes, ..moment })], &self.keys)
    }
}

/// Parses an offset such as `+0100` into minutes.
fn zone_minutes(zone: &str) -> Option<i32> {
    let (sign, digits) = match zone.split_at_checked(1)? {
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };

    if digits.len() != 4 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let number: i32 = digits.parse().ok()?;
    (number % 100 < 60 && number < 2400).then_some(sign * (number / 100 * 60 + number % 100))
}

impl DatePart {
    fn named(name: &str) -> Option<Self> {
        PARTS.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known)).map(|(_, part)| part)
    }

    fn of(self, date: Date) -> String {
        let format = match self {
            Self::Year => "%Y",
            Self::Month => "%m",
            Self::Day => "%d",
            Self::Date => "%F",
            // "The Modified Julian Day" (RFC 5260 §4.2): 1858-11-17 is day 0.
            Self::Julian => return (date.day() + 40_587).to_string(),
            Self::Hour => "%H",
            Self::Minute => "%M",
            Self::Second => "%S",
            Self::Time => "%T",
            Self::Iso8601 => "%FT%T%:z",
            Self::Std11 => "%a, %d %b %Y %T %z",
            Self::Zone => "%z",
            Self::Weekday => "%w",
        };
        let zone = FixedOffset::east_opt(date.zone_minutes * 60);
        let time = DateTime::from_timestamp(date.unix, 0).zip(zone);
        time.map(|(time, zone)| time.with_timezone(&zone).format(format).to_string()).unwrap_or_default()
    }
}

/// Formats a timestamp for a header field (RFC 5322 §3.3).
pub(crate) fn for_header(unix: i64, zone_minutes: i32) -> String {
    DatePart::Std11.of(Date { unix, zone_minutes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_parts_match_rfc_5260() {
        let date = parse(b"Sun, 29 Feb 2004 23:05:09 -0330").unwrap();
        let shown: Vec<String> = PARTS.iter().map(|(_, part)| part.of(date)).collect();
        let expected = [
            "2004",
            "02",
            "29",
            "2004-02-29",
            "53064",
            "23",
            "05",
            "09",
            "23:05:09",
            "2004-02-29T23:05:09-03:30",
            "Sun, 29 Feb 2004 23:05:09 -0330",
            "-0330",
            "0",
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn dates_round_trip_across_centuries() {
        for day in (-719_000..800_000).step_by(131) {
            let date = Date { unix: day * 86_400, zone_minutes: -210 };
            assert_eq!(parse(DatePart::Std11.of(date).as_bytes()), Some(date));
        }
    }
}
