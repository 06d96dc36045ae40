//! doveadm's output formats: table, flow, tab, pager and json.

use std::io::Write as _;

use super::{DoveadmCall, Output};
use crate::admin::AdminError;
use crate::admin::doveadm::{Column, to_json};

/// The columns that the flow format prints without their titles.
const UNTITLED: [&str; 5] = ["path", "username", "mailbox", "script", "active"];
const RIGHT_ALIGNED: [&str; 3] = ["value", "limit", "percent"];

impl DoveadmCall {
    /// Prints the rows in the format of `-f`, or else in `format`.
    pub(super) fn print(
        &self,
        format: &str,
        columns: &[Column<'_>],
        rows: &[Vec<String>],
    ) -> Result<(), AdminError> {
        let text = render(self.option('f').unwrap_or(format), columns, rows)?;
        match &self.output {
            Output::Printed => std::io::stdout().write_all(text.as_bytes())?,
            Output::Captured(rows) => rows.borrow_mut().extend(text.bytes()),
        }
        Ok(())
    }
}

fn render(format: &str, columns: &[Column<'_>], rows: &[Vec<String>]) -> Result<String, AdminError> {
    let titles: Vec<String> = columns.iter().map(|(_, title)| (*title).to_owned()).collect();
    let all = || std::iter::once(&titles).chain(rows);
    let widths: Vec<usize> =
        (0..columns.len()).map(|at| all().map(|row| row[at].chars().count()).max().unwrap_or(0)).collect();

    let line = |row: &Vec<String>, separator: &str| {
        let cell = |((text, (key, title)), width): ((&String, &Column<'_>), &usize)| match format {
            "table" if RIGHT_ALIGNED.contains(key) => format!("{text:>width$}"),
            "table" => format!("{text:width$}"),
            "flow" if !UNTITLED.contains(key) => format!("{title}={text}"),
            "pager" if text.contains('\n') => {
                format!("{title}:\n{}", text.strip_suffix('\n').unwrap_or(text))
            }
            "pager" => format!("{title}: {text}"),
            _ => text.clone(),
        };
        row.iter().zip(columns).zip(&widths).map(cell).collect::<Vec<_>>().join(separator) + "\n"
    };

    Ok(match format {
        "table" => all().map(|row| line(row, " ")).collect(),
        "tab" => all().map(|row| line(row, "\t")).collect(),
        "flow" => rows.iter().map(|row| line(row, " ")).collect(),
        "pager" => rows.iter().map(|row| line(row, "\n")).collect::<Vec<_>>().join("\x0c\n"),
        "json" => to_json(columns, rows).to_string(),
        _ => return Err(AdminError::usage("-f takes table, flow, tab, pager or json")),
    })
}
