//! Mechanical style checks: file and function length, module headers, links, and text that must not be committed.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::workspace::{self, Package, TargetKind};

/// A longer file should be split by subject.
const FILE_LINES_MAX: usize = 800;
/// A function should fit on one or two screens.
const FUNCTION_LINES_MAX: usize = 100;

pub(crate) fn run(root: &Path) -> Result<()> {
    let mut complaints = crate::features::check(root)?;
    let packages = workspace::packages(root)?;
    let files = tracked(root)?;
    complaints.extend(crate::book::check(root, &files)?);
    for file in files.iter().filter(|file| !root.join(file).is_symlink()) {
        let Ok(text) = std::fs::read_to_string(root.join(file)) else { continue };
        if file.ends_with(".rs") {
            check_rust(file, &text, &mut complaints);
            check_tests_run(&packages, file, &text, &mut complaints);
            complaints.extend(crate::layers::check(file, &text));
        }
        check_words(file, &text, &mut complaints);
        complaints.extend(crate::links::check(root, file, &text));
    }
    if !complaints.is_empty() {
        bail!("{} to fix:\n  {}", complaints.len(), complaints.join("\n  "));
    }
    println!("{} files are tidy", files.len());
    Ok(())
}

fn tracked(root: &Path) -> Result<Vec<String>> {
    let output =
        Command::new("git").args(["ls-files"]).current_dir(root).output().context("cannot run git")?;
    let list = String::from_utf8(output.stdout).context("a file name is not UTF-8")?;
    Ok(list.lines().map(str::to_owned).collect())
}

fn check_rust(file: &str, text: &str, complaints: &mut Vec<String>) {
    let lines = count_nonblank(text.lines());
    if lines > FILE_LINES_MAX {
        complaints.push(format!("{file}: {lines} lines (at most {FILE_LINES_MAX}); split it by subject"));
    }
    let is_test = file.contains("/tests/") || file.ends_with("/tests.rs");
    if !is_test && !text.trim_start().starts_with("//!") {
        complaints.push(format!("{file}: no module header; add one that says what the module is"));
    }
    check_functions(file, text, complaints);
}

/// A test in a target with `test = false` would silently never run.
fn check_tests_run(packages: &[Package], file: &str, text: &str, complaints: &mut Vec<String>) {
    let Some(package) = workspace::package_of(packages, Path::new(file)) else { return };
    let kind = if file.ends_with("/main.rs") { TargetKind::Binary } else { TargetKind::Library };

    let is_source = Path::new(file).starts_with(package.directory.join("src"));
    let is_untested = package.targets.iter().any(|target| target.kind == kind && !target.is_tested);
    if is_source && is_untested && (text.contains("#[test]") || text.contains("#[tokio::test")) {
        complaints.push(format!("{file}: its tests never run; remove `test = false` from its Cargo.toml"));
    }
}

/// Checks function lengths. It relies on rustfmt's indentation: a function ends at the next closing brace in
/// the same column.
fn check_functions(file: &str, text: &str, complaints: &mut Vec<String>) {
    let mut open: Option<(usize, usize, &str)> = None;
    for (number, line) in text.lines().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let code = line.trim_start();
        match open {
            Some((start, column, name)) if indent == column && code.starts_with('}') => {
                let length = count_nonblank(text.lines().take(number + 1).skip(start));
                if length > FUNCTION_LINES_MAX {
                    let at = start + 1;
                    complaints.push(format!(
                        "{file}:{at}: fn {name} has {length} lines (at most {FUNCTION_LINES_MAX})"
                    ));
                }
                open = None;
            }
            Some(_) => {}
            None => {
                open = function_name(code)
                    .filter(|_| !code.ends_with(['}', ';']))
                    .map(|name| (number, indent, name))
            }
        }
    }
}

/// Blank lines are free, so that a length limit is never a reason to write dense code.
fn count_nonblank<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.filter(|line| !line.is_empty()).count()
}

pub(crate) fn function_name(code: &str) -> Option<&str> {
    let mut rest = code;
    for word in ["pub ", "pub(crate) ", "pub(super) ", "async ", "const "] {
        rest = rest.strip_prefix(word).unwrap_or(rest);
    }
    let name = rest.strip_prefix("fn ")?;
    name.split(['(', '<']).next()
}

/// Rejects markers of unfinished work.
fn check_words(file: &str, text: &str, complaints: &mut Vec<String>) {
    // The words are split so that this file passes its own check.
    let forbidden = [["TO", "DO"], ["FIX", "ME"], ["X", "XX"], ["dbg", "!("]];
    let forbidden = forbidden.map(|halves| halves.concat());
    if file.ends_with(".lock") || file.contains("/corpus/") {
        return;
    }
    for (number, line) in text.lines().enumerate() {
        if let Some(word) = forbidden.iter().find(|word| line.contains(word.as_str())) {
            complaints.push(format!("{file}:{}: `{word}` must not be committed", number + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_function_is_reported() {
        let body = "    let x = 1;\n".repeat(FUNCTION_LINES_MAX);
        let mut complaints = Vec::new();
        check_functions(
            "f.rs",
            &format!("pub fn long(a: u8) {{\n{body}}}\n\nfn short() {{\n}}\n"),
            &mut complaints,
        );
        assert_eq!(complaints.len(), 1);
        assert!(complaints[0].contains("f.rs:1: fn long"));
    }

    #[test]
    fn a_test_in_a_target_without_tests_is_reported() {
        let packages = workspace::packages(&crate::root()).unwrap();
        let mut complaints = Vec::new();
        for file in ["node/src/main.rs", "node/src/lib.rs", "node/tests/commands/main.rs"] {
            check_tests_run(&packages, file, "#[test]", &mut complaints);
        }
        assert!(matches!(&complaints[..], [only] if only.starts_with("node/src/main.rs")), "{complaints:?}");
    }

    #[test]
    fn blank_lines_do_not_count() {
        let body = "\n".repeat(FILE_LINES_MAX);
        let mut complaints = Vec::new();
        check_rust("f.rs", &format!("//! A header.\nfn airy() {{\n{body}}}\n"), &mut complaints);
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn a_missing_header_is_reported_except_in_tests() {
        let mut complaints = Vec::new();
        check_rust("a/src/b.rs", "use x;\n", &mut complaints);
        check_rust("a/tests/b.rs", "use x;\n", &mut complaints);
        assert_eq!(complaints.len(), 1);
    }
}
