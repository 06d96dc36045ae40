//! Durations as configuration values. [`model::period`] has their grammar.

use std::path::Path;
use std::time::Duration;

use model::period::{self, YEAR_MS};
use toml::de::DeValue;

use crate::value::{Value, quoted, text};

const DURATION: &str =
    "a duration with its unit, such as \"250ms\", \"30s\", \"10min\", \"2h\", \"7d\" or \"6 months\"";
/// Every release reads these.
const PRINTED_UNITS: [(&str, u64); 6] =
    [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("y", YEAR_MS)];

/// Reads a duration of at most this many years. The bound keeps deadlines from overflowing.
fn read(value: &DeValue<'_>, years_max: u64) -> Result<Duration, String> {
    let text = text(DURATION, value)?.trim();
    let is_lone_capital =
        text.strip_suffix('M').is_some_and(|number| number.trim_end().parse::<u64>().is_ok());
    if is_lone_capital {
        period::check_unambiguous(text)?;
    }

    let duration =
        period::parse(text).ok_or_else(|| format!("{text:?} is not a duration; write {DURATION}"))?;
    if duration > Duration::from_millis(years_max * YEAR_MS) {
        return Err(format!("{text:?} is more than {years_max} years"));
    }
    Ok(duration)
}

impl Value for Duration {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        read(value, 10)
    }

    fn toml(&self) -> Option<String> {
        let millis = u64::try_from(self.as_millis()).unwrap_or(u64::MAX);
        let fits = |(_, factor): &&(&str, u64)| millis > 0 && millis.is_multiple_of(*factor);
        let (unit, factor) = PRINTED_UNITS.iter().rev().find(fits).unwrap_or(&("s", 1000));
        Some(quoted(&format!("{}{unit}", millis / factor)))
    }
}

/// A duration of up to 100 years, after which mail is destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailPeriod {
    pub length: Duration,
}

impl MailPeriod {
    pub const fn of(length: Duration) -> Self {
        Self { length }
    }
}

impl Value for MailPeriod {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        period::check_unambiguous(text(DURATION, value)?.trim())?;
        read(value, 100).map(Self::of)
    }

    fn toml(&self) -> Option<String> {
        Some(self.length.toml()?.replace("m\"", "min\""))
    }
}
