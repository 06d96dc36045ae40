//! The TIME of `--since` and `--at`, in the grammar of [`crate::time::typed`].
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

use crate::time;
use crate::time::typed::{self, Precision, TypedTime};

/// RFC 3339 has four digits for the year.
const YEAR_MAX: i32 = 9999;

/// A time in RFC 3339, a date in UTC, or an age such as `2h`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct Moment {
    start: DateTime<Utc>,
    precision: Precision,
}

#[derive(Debug, thiserror::Error)]
#[error("expected {}", typed::EXAMPLES)]
pub struct InvalidMoment;

impl Moment {
    pub fn at_us(unix_us: u64) -> Self {
        let start = DateTime::from_timestamp_millis((unix_us / 1000).cast_signed()).unwrap_or_default();
        Self { start, precision: Precision::Millisecond }
    }

    /// The first UNIX millisecond, for `--since`.
    pub(crate) fn start_ms(self) -> u64 {
        self.start.timestamp_millis().unsigned_abs()
    }

    /// The last UNIX millisecond, for `--at`.
    pub(crate) fn end_ms(self) -> u64 {
        self.start_ms() + self.precision.length_ms() - 1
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
        let TypedTime { start_ms, precision, .. } = TypedTime::parse(typed, now_ms)?;
        let start = DateTime::from_timestamp_millis(start_ms.max(0))?;
        (start.year() <= YEAR_MAX).then_some(Self { start, precision })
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
        match self.precision {
            Precision::Day => write!(out, "{}", self.start.format("%F")),
            Precision::Minute => write!(out, "{}", self.start.format("%FT%RZ")),
            Precision::Second => out.write_str(&self.start.to_rfc3339_opts(SecondsFormat::Secs, true)),
            Precision::Millisecond => out.write_str(&self.start.to_rfc3339_opts(SecondsFormat::Millis, true)),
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
            ("2026-11-24 03:40", 1_795_491_600_000, 1_795_491_659_999),
            ("2026-11-24T03:40:00", 1_795_491_600_000, 1_795_491_600_999),
            ("1795491600", 1_795_491_600_000, 1_795_491_600_999),
            ("yesterday", 1_795_392_000_000, 1_795_478_399_999),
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
        for typed in ["", "2", "-2h", "20261124", "2026-02-30"] {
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
