//! Formats the measurements as a Markdown table.

use std::fmt::Write as _;
use std::time::Duration;

use crate::figure::Figure;

impl Figure {
    /// Computes a quantile, given in thousandths, over all rounds together. The range spans the per-round
    /// quantiles.
    pub(super) fn pooled_quantile(rounds: &[Vec<Duration>], thousandths: usize) -> Option<Self> {
        let each = rounds.iter().map(|round| percentile(round.clone(), thousandths)).collect();
        let told = percentile(rounds.concat(), thousandths);
        Self::median(each).map(|figure| Self { told, ..figure })
    }
}

pub(super) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn percentile(mut times: Vec<Duration>, thousandths: usize) -> f64 {
    times.sort_unstable();
    let place = (times.len() * thousandths).div_ceil(1000).saturating_sub(1);
    ms(times.get(place).copied().unwrap_or_default())
}

/// The unit of a row, which determines whether lower or higher is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Milliseconds,
    Kilobytes,
    ASecond,
}

pub(super) struct Row {
    pub(super) what: String,
    pub(super) unit: Unit,
    /// The results for Dovecot and Roost, in that order.
    pub(super) figures: [Option<Figure>; 2],
}

pub(super) fn table(rows: &[Row]) -> Result<String, std::fmt::Error> {
    let mut told = "| | Dovecot | Roost | times as fast |\n|---|---|---|---|\n".to_owned();
    for Row { what, unit, figures } in rows {
        let cell = |figure: Option<Figure>| {
            figure.map_or_else(
                || "–".to_owned(),
                |Figure { told, low, high }| match unit {
                    Unit::Milliseconds => format!("{} ms ({}–{})", short(told), short(low), short(high)),
                    Unit::Kilobytes => format!("{} KB ({}–{})", short(told), short(low), short(high)),
                    Unit::ASecond => format!("{}/s ({}–{})", short(told), short(low), short(high)),
                },
            )
        };
        let times = match (figures, unit) {
            ([Some(dovecot), Some(roost)], Unit::Milliseconds | Unit::Kilobytes) => {
                format!("{:.1}", dovecot.told / roost.told)
            }
            ([Some(dovecot), Some(roost)], Unit::ASecond) => {
                format!("{:.1}", roost.told / dovecot.told)
            }
            ([None, _] | [_, None], _) => String::new(),
        };
        let [dovecot, roost] = figures.map(cell);
        writeln!(told, "| {what} | {dovecot} | {roost} | {times} |")?;
    }
    Ok(told)
}

/// Rounds a value for display. The measurements are accurate to fewer than three digits.
fn short(figure: f64) -> String {
    if figure < 100.0 { format!("{figure:.1}") } else { format!("{figure:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_pool_all_rounds_and_ranges_span_them() {
        let round = |from: u64| (from..from + 100).map(Duration::from_millis).collect::<Vec<_>>();
        let figure = Figure::pooled_quantile(&[round(1), round(101)], 500);
        assert_eq!(figure, Some(Figure { told: 100.0, low: 50.0, high: 150.0 }));
    }

    #[test]
    fn the_speed_ratio_depends_on_the_unit() {
        let figure = |told| Some(Figure { told, low: told, high: told });
        let row = |unit| Row { what: "x".to_owned(), unit, figures: [figure(10.0), figure(5.0)] };
        let told = table(&[row(Unit::Milliseconds), row(Unit::ASecond)]).unwrap();
        assert!(told.contains("| 10.0 ms (10.0–10.0) | 5.0 ms (5.0–5.0) | 2.0 |"), "{told}");
        assert!(told.contains("| 0.5 |"), "{told}");
    }
}
