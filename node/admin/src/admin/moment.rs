//! The TIME of `--since` and `--at`: RFC 3339, a date in UTC, or an age such as `2h`.
//!
//! Invariants:
//! - An age becomes a fixed time when it is parsed, and is sent on as that time. So it is the same for all accounts
//!   and nodes of one command.
//! - A moment lasts as long as its smallest unit. `--since` takes its start and `--at` its end, so both include
//!   what happened during the day or the second that was typed.

use std::fmt;
use std::str::FromStr;

use chrono::{DateTime, Datelike as _, SecondsFormat, Utc};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::{self, format};

/// RFC 3339 has four digits for the year.
const YEAR_MAX: i32 = 9999;

/// A time in RFC 3339, a date in UTC, or an age such as `2h`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct Moment {
    start: DateTime<Utc>,
    unit: Unit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Day,
    Second,
    Millisecond,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a time such as 2026-12-01T09:30:00Z, a date such as 2026-12-01, or an age such as 2h")]
pub struct InvalidMoment;

impl Moment {
    /// The first UNIX millisecond, for `--since`.
    pub(crate) fn start_ms(self) -> u64 {
        self.start.timestamp_millis().unsigned_abs()
    }

    /// The last UNIX millisecond, for `--at`.
    pub(crate) fn end_ms(self) -> u64 {
        let length_ms = match self.unit {
            Unit::Day => 86_400_000,
            Unit::Second => 1000,
            Unit::Millisecond => 1,
        };
        self.start_ms() + length_ms - 1
    }

    /// Makes this the value of `option` in a command's arguments, before they are forwarded.
    pub fn replace_in(self, arguments: &mut [String], option: &str) {
        let joined = format!("{option}=");
        let mut is_value = false;
        for word in arguments.iter_mut().take_while(|word| *word != "--") {
            if is_value {
                *word = self.to_string();
            } else if word.starts_with(&joined) {
                *word = format!("{joined}{self}");
            }
            is_value = word == option;
        }
    }

    fn parse(typed: &str, now_ms: i64) -> Option<Self> {
        let (start_ms, unit) = if let Ok(time) = DateTime::parse_from_rfc3339(typed) {
            (time.timestamp_millis(), if typed.contains('.') { Unit::Millisecond } else { Unit::Second })
        } else if format::parse_date(typed).is_some() {
            (format::parse(typed, 0)?.checked_mul(1000)?, Unit::Day)
        } else {
            (now_ms.saturating_sub(format::parse_age_s(typed)?.saturating_mul(1000)), Unit::Millisecond)
        };

        let start = DateTime::from_timestamp_millis(start_ms.max(0))?;
        (start.year() <= YEAR_MAX).then_some(Self { start, unit })
    }
}

impl FromStr for Moment {
    type Err = InvalidMoment;

    fn from_str(typed: &str) -> Result<Self, InvalidMoment> {
        let now_ms = i64::try_from(time::wall().unix_ms()).unwrap_or(i64::MAX);
        Self::parse(typed, now_ms).ok_or(InvalidMoment)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.unit {
            Unit::Day => write!(out, "{}", self.start.format("%F")),
            Unit::Second => out.write_str(&self.start.to_rfc3339_opts(SecondsFormat::Secs, true)),
            Unit::Millisecond => out.write_str(&self.start.to_rfc3339_opts(SecondsFormat::Millis, true)),
        }
    }
}

impl TryFrom<String> for Moment {
    type Error = InvalidMoment;

    fn try_from(typed: String) -> Result<Self, InvalidMoment> {
        typed.parse()
    }
}

impl From<Moment> for String {
    fn from(moment: Moment) -> Self {
        moment.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::Moment;

    /// 2026-11-24 03:40:00.250 in UTC.
    const NOW_MS: i64 = 1_795_491_600_250;

    #[test]
    fn a_moment_lasts_for_its_smallest_unit_and_is_sent_on_unchanged() {
        for (typed, start_ms, end_ms) in [
            ("2026-11-24", 1_795_478_400_000, 1_795_564_799_999),
            ("2026-11-24T04:40:00+01:00", 1_795_491_600_000, 1_795_491_600_999),
            ("2026-11-24T03:40:00.5Z", 1_795_491_600_500, 1_795_491_600_500),
            ("2h", 1_795_484_400_250, 1_795_484_400_250),
            ("99999w", 0, 0),
        ] {
            let moment = Moment::parse(typed, NOW_MS).unwrap();
            assert_eq!((moment.start_ms(), moment.end_ms()), (start_ms, end_ms), "{typed}");
            assert_eq!(Moment::parse(&moment.to_string(), 0), Some(moment), "{typed}");
        }
    }

    #[test]
    fn ambiguous_and_impossible_times_are_refused() {
        for typed in ["", "2", "-2h", "20261124", "2026-02-30", "2026-11-24T03:40:00", "yesterday"] {
            assert_eq!(Moment::parse(typed, NOW_MS), None, "{typed}");
        }
    }

    #[test]
    fn an_age_is_forwarded_as_a_fixed_time() {
        let mut arguments = ["--at", "2h", "--at=2h", "--", "--at=2h"].map(str::to_owned);
        Moment::parse("2h", NOW_MS).unwrap().replace_in(&mut arguments, "--at");

        let fixed = "2026-11-24T01:40:00.250Z";
        assert_eq!(arguments.join(" "), format!("--at {fixed} --at={fixed} -- --at=2h"));
    }
}
