//! A calendar day as a configuration value.

use std::path::Path;

use chrono::{NaiveDate, NaiveTime};
use toml::de::DeValue;

use crate::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Day(NaiveDate);

impl Day {
    /// When the day begins in UTC.
    pub fn unix_s(self) -> i64 {
        self.0.and_time(NaiveTime::MIN).and_utc().timestamp()
    }
}

impl Value for Day {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        let text = value.as_str().map(str::to_owned).or_else(|| value.as_datetime().map(ToString::to_string));
        let day = text.and_then(|text| text.trim().parse().ok());
        day.map(Self).ok_or_else(|| "write a day such as \"2030-12-31\"".to_owned())
    }

    fn toml(&self) -> Option<String> {
        Some(format!("\"{}\"", self.0))
    }
}
