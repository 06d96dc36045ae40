//! Summarizes a measurement over several rounds as a median and a range.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// The reported value, usually the median.
    pub told: f64,
    pub low: f64,
    pub high: f64,
}

impl Figure {
    /// Returns the median and range of the rounds, or `None` if there are none.
    pub fn median(mut rounds: Vec<f64>) -> Option<Self> {
        rounds.sort_by(f64::total_cmp);
        let told = *rounds.get(rounds.len() / 2)?;
        Some(Self { told, low: *rounds.first()?, high: *rounds.last()? })
    }
}
