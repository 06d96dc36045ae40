//! Records a series of runs in a file, one line per run.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;

use super::Report;

/// Appends a run's summary to the file `list`.
pub fn record(list: &Path, report: &Report) -> anyhow::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(list)?;
    writeln!(file, "{}", report.line())?;
    Ok(())
}
