//! Summarizes a measurement over several rounds as a median and a range.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figure {
    /// The reported value, usually the median.
    pub(crate) told: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl Figure {
    /// Returns the median and range of the rounds, or `None` if there are none.
    pub(crate) fn median(mut rounds: Vec<f64>) -> Option<Self> {
        rounds.sort_by(f64::total_cmp);
        let told = rounds.get(rounds.len() / 2)?.midpoint(rounds[(rounds.len() - 1) / 2]);
        Some(Self { told, low: *rounds.first()?, high: *rounds.last()? })
    }
}

#[cfg(test)]
mod tests {
    use super::Figure;

    #[test]
    fn the_median_of_an_even_number_of_rounds_lies_between_the_middle_two() {
        assert_eq!(Figure::median(vec![3.0, 1.0]), Some(Figure { told: 2.0, low: 1.0, high: 3.0 }));
        assert_eq!(Figure::median(vec![9.0, 1.0, 3.0]), Some(Figure { told: 3.0, low: 1.0, high: 9.0 }));
        assert_eq!(Figure::median(Vec::new()), None);
    }
}
