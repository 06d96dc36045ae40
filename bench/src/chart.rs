//! SVG chart of Roost's cost relative to Dovecot's for every step, on a logarithmic scale. Bars to the left
//! of the line favour Roost.

use std::fmt::Write as _;

use crate::markdown::short;
use crate::results::{Cost, LoadResult, Results, Row};

const ROW: f64 = 20.0;
const HEAD: f64 = 50.0;
const LABEL_WIDTH: f64 = 220.0;
const AXIS_WIDTH: f64 = 460.0;
const COLUMN_WIDTH: f64 = 85.0;
const COLUMNS: [&str; 3] = ["Ratio", "Dovecot", "Roost"];
/// The ratios at the ends of the axis.
const LOWEST: f64 = 0.003;
const HIGHEST: f64 = 30.0;
const MARKS: [f64; 7] = [0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0];
const BETTER: &str = "#2a7f62";
const WORSE: &str = "#c0504d";

/// Bars under one heading.
pub(crate) struct Group {
    pub(crate) name: String,
    /// Follows the figures.
    pub(crate) unit: &'static str,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    pub(crate) name: String,
    pub(crate) dovecot: f64,
    pub(crate) roost: f64,
}

/// One group for each load, with a time in milliseconds.
pub(crate) fn of_loads(results: &Results, of: fn(&Cost) -> f64) -> Vec<Group> {
    let bar = |row: &Row| Bar { name: row.step.clone(), dovecot: of(&row.dovecot), roost: of(&row.roost) };
    let group = |load: &LoadResult| Group {
        name: load.load.clone(),
        unit: "ms",
        bars: load.rows.iter().map(bar).collect(),
    };
    results.loads.iter().map(group).collect()
}

pub(crate) fn svg(title: &str, groups: &[Group]) -> Result<String, std::fmt::Error> {
    let lines = groups.iter().map(|group| group.bars.len() + 1).sum::<usize>() as f64;
    let width = LABEL_WIDTH + AXIS_WIDTH + COLUMN_WIDTH * COLUMNS.len() as f64 + 10.0;
    let height = HEAD + lines * ROW + 10.0;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n\
         <text x=\"10\" y=\"18\" font-size=\"14\" font-weight=\"bold\">{title}</text>\n"
    );

    for ratio in MARKS {
        let x = x_position(ratio);
        let colour = if ratio == 1.0 { "#444" } else { "#ddd" };
        writeln!(text, "<text x=\"{x:.0}\" y=\"40\" text-anchor=\"middle\" fill=\"#555\">{ratio}</text>")?;
        writeln!(
            text,
            "<line x1=\"{x:.0}\" x2=\"{x:.0}\" y1=\"{HEAD}\" y2=\"{height}\" stroke=\"{colour}\"/>"
        )?;
    }
    columns(&mut text, COLUMNS, 40.0)?;

    let mut y = HEAD;
    for group in groups {
        y += ROW;
        writeln!(text, "<text x=\"10\" y=\"{:.0}\" font-weight=\"bold\">{}</text>", y - 5.0, group.name)?;
        for one in &group.bars {
            y += ROW;
            bar(&mut text, one, y, group.unit)?;
        }
    }
    text.push_str("</svg>\n");
    Ok(text)
}

fn bar(text: &mut String, bar: &Bar, y: f64, unit: &str) -> std::fmt::Result {
    let Bar { name, dovecot: theirs, roost: ours } = bar;
    let ratio = ours / theirs.max(1e-6);
    let from = x_position(ratio.min(1.0));
    let to = x_position(ratio.max(1.0));
    let colour = if ratio <= 1.0 { BETTER } else { WORSE };
    let top = y - ROW + 4.0;
    let line = y - 5.0;

    writeln!(
        text,
        "<text x=\"{:.0}\" y=\"{line:.0}\" text-anchor=\"end\">{}</text>",
        LABEL_WIDTH - 10.0,
        name
    )?;
    writeln!(
        text,
        "<rect x=\"{from:.1}\" y=\"{top:.0}\" width=\"{:.1}\" height=\"{}\" fill=\"{colour}\"/>",
        (to - from).max(1.0),
        ROW - 7.0
    )?;

    let figure = |value: f64| format!("{} {unit}", short(value));
    columns(text, [&short(ratio), &figure(*theirs), &figure(*ours)], line)
}

/// Writes one line of the figures to the right of the bars.
fn columns(text: &mut String, cells: [&str; 3], y: f64) -> std::fmt::Result {
    let mut x = LABEL_WIDTH + AXIS_WIDTH;
    for cell in cells {
        x += COLUMN_WIDTH;
        writeln!(text, "<text x=\"{x:.0}\" y=\"{y:.0}\" text-anchor=\"end\" fill=\"#333\">{cell}</text>")?;
    }
    Ok(())
}

fn x_position(ratio: f64) -> f64 {
    let ratio = ratio.clamp(LOWEST, HIGHEST);
    LABEL_WIDTH + AXIS_WIDTH * (ratio / LOWEST).log10() / (HIGHEST / LOWEST).log10()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_axis_is_logarithmic_and_clamped() {
        assert!((x_position(1.0) - x_position(0.1) - (x_position(0.1) - x_position(0.01))).abs() < 1e-9);
        assert_eq!(x_position(0.0), LABEL_WIDTH);
        assert_eq!(x_position(1e9), LABEL_WIDTH + AXIS_WIDTH);
    }
}
