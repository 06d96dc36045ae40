//! Configuration keys and their defaults, read from `roost config show --defaults`.

use std::path::Path;

use anyhow::{Context, Result};

use super::output;
use crate::facts::Facts;

/// The smallest configuration that the command accepts.
const MINIMAL: &str = "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n";

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), MINIMAL)?;
    let shown =
        output(binary, &["config", "show", "--defaults", file.path().to_str().context("not UTF-8")?])?;
    let (mut facts, mut table) = (Facts::default(), "");
    let is_name =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || b"0123456789_.[]".contains(&byte));
    // Keys without a default, and tables that can repeat, are shown as comments.
    for line in shown.lines().map(|line| line.strip_prefix("# ").unwrap_or(line)) {
        if line.starts_with('[') && is_name(line) {
            table = line;
        } else if let Some((key, default)) = line.split_once(" =").filter(|(key, _)| is_name(key)) {
            facts.add(format!("{table} {key} ={default}"));
        }
    }
    Ok(facts)
}
