//! Checks that every dependency of the binary and its tests has a permissive licence, which requires at most
//! attribution.

use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::Value;

/// The accepted licences. They are read from cargo-deny's file, so that the gate does not need that tool.
fn accepted() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../deny.toml").lines().skip_while(|line| *line != "allow = [");
    lines.take_while(|line| *line != "]").filter_map(|line| line.trim().strip_prefix('"')?.split('"').next())
}

fn packages(root: &Path) -> Result<Vec<Value>> {
    let output = crate::cargo::command(root, &["metadata", "--format-version", "1"])
        .output()
        .context("cannot run cargo metadata")?;
    let metadata: Value =
        serde_json::from_slice(&output.stdout).context("cargo metadata did not print valid JSON")?;
    metadata["packages"].as_array().cloned().context("cargo metadata listed no packages")
}

/// The licence files of the dependencies, which a distributed binary must carry. Each text appears once.
pub(crate) fn notices(root: &Path) -> Result<String> {
    let mut texts = std::collections::BTreeMap::<Vec<u8>, String>::new();
    for package in packages(root)?.iter().filter(|package| !package["source"].is_null()) {
        let manifest = Path::new(package["manifest_path"].as_str().context("a package has no manifest")?);
        for file in
            std::fs::read_dir(manifest.with_file_name(""))?.flatten().filter(|file| file.path().is_file())
        {
            let name = file.file_name().to_string_lossy().to_uppercase();
            if ["LICEN", "COPYING", "NOTICE"].iter().any(|start| name.starts_with(start)) {
                *texts.entry(std::fs::read(file.path())?).or_default() += &format!(" {}", package["name"]);
            }
        }
    }
    Ok(texts
        .iter()
        .map(|(text, names)| format!("===={names}\n\n{}\n", String::from_utf8_lossy(text)))
        .collect())
}

pub(crate) fn run(root: &Path) -> Result<()> {
    let packages = &packages(root)?;
    let mut bad = Vec::new();
    for package in packages {
        let licence = package["license"].as_str().unwrap_or("none");
        if !is_permissive(licence) {
            bad.push(format!("{} {}: {licence}", package["name"], package["version"]));
        }
    }
    if !bad.is_empty() {
        bail!("licences that are not on the list:\n  {}", bad.join("\n  "));
    }
    println!("{} packages, all under permissive licences", packages.len());
    Ok(())
}

/// Evaluates the subset of SPDX expressions that crates use: OR, AND, parentheses and the legacy `/`.
fn is_permissive(expression: &str) -> bool {
    let expression = expression.trim();
    if let Some(parts) = split(expression, " OR ") {
        return parts.iter().any(|part| is_permissive(part));
    }
    if let Some(parts) = split(expression, " AND ") {
        return parts.iter().all(|part| is_permissive(part));
    }
    if let Some(parts) = split(expression, "/") {
        return parts.iter().any(|part| is_permissive(part));
    }
    match expression.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
        Some(inner) => is_permissive(inner),
        None => accepted().any(|licence| licence == expression),
    }
}

/// Splits at each `separator` outside parentheses. Returns `None` if there is none.
fn split<'a>(expression: &'a str, separator: &str) -> Option<Vec<&'a str>> {
    let mut parts = Vec::new();
    let (mut depth, mut start) = (0i32, 0);
    for (at, character) in expression.char_indices() {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ if depth == 0 && at >= start && expression[at..].starts_with(separator) => {
                parts.push(&expression[start..at]);
                start = at + separator.len();
            }
            _ => {}
        }
    }
    if parts.is_empty() {
        return None;
    }
    parts.push(&expression[start..]);
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn or_needs_one_permissive_licence_while_and_needs_all() {
        assert!(is_permissive("MIT OR Apache-2.0"));
        assert!(is_permissive("Unlicense/MIT"));
        assert!(is_permissive("(MIT OR GPL-3.0) AND Unicode-3.0"));
        assert!(is_permissive("GPL-3.0-only OR MIT"));
        assert!(!is_permissive("MIT AND GPL-3.0-only"));
        assert!(!is_permissive("AGPL-3.0-only"));
        assert!(!is_permissive("MPL-2.0"));
        assert!(!is_permissive("none"));
    }
}
