//! Renders the manual's configuration reference in Markdown: a heading and a table for each section.

use crate::section::{Field, Section as _, Shown};
use crate::sections::Config;
use crate::value::{DictDriver, Driver};

/// The body of `docs/reference/configuration.md`.
pub fn manual_page() -> String {
    let sections = Config::default().fields();
    let links: Vec<String> = sections.iter().map(|section| format!("[{0}](#{0})", section.name)).collect();
    let mut out = format!(
        "Every key with its default. `roost config show --defaults` prints the same as TOML. A section in double\n\
         brackets may be repeated. Relative paths start at the directory of the configuration file.\n\n\
         Sections: {}.\n",
        links.join(", ")
    );

    for field in &sections {
        section(&mut out, field, field.name);
    }
    out
}

fn section(out: &mut String, field: &Field, path: &str) {
    let (title, fields) = match &field.shown {
        Shown::Value(_) => return,
        Shown::Table(fields) => (format!("[{path}]"), fields),
        Shown::Tables { template, .. } => (format!("[[{path}]]"), template),
    };
    let level = if path.contains('.') { "###" } else { "##" };
    out.push_str(&format!("\n{level} `{title}`\n\n{}\n", prose(field.doc)));

    match path {
        "auth.userdb" => return out.push_str("\nIts other keys are those of [a passdb](#authpassdb).\n"),
        "sieve.virustest" => return out.push_str("\nIts keys are those of [spamtest](#sievespamtest).\n"),
        "auth.passdb" => drivers(out, Driver::ALL.iter().map(|(name, driver)| (*name, driver.keys()))),
        "dict" => drivers(out, DictDriver::ALL.iter().map(|(name, driver)| (*name, driver.keys()))),
        _ => {}
    }

    let rows: String = fields.iter().filter_map(row).collect();
    if !rows.is_empty() {
        out.push_str(&format!("\n| Key | Default | Meaning |\n|---|---|---|\n{rows}"));
    }
    for inner in fields {
        section(out, inner, &format!("{path}.{}", inner.name));
    }
}

fn drivers(out: &mut String, drivers: impl Iterator<Item = (&'static str, &'static [&'static str])>) {
    out.push_str("\n| Driver | Keys besides the common ones |\n|---|---|\n");
    for (name, keys) in drivers {
        let keys = if keys.is_empty() { "none".to_owned() } else { format!("`{}`", keys.join("`, `")) };
        out.push_str(&format!("| `{name}` | {keys} |\n"));
    }
}

/// Returns `None` for a nested table, which has its own heading.
fn row(field: &Field) -> Option<String> {
    let Shown::Value(value) = &field.shown else { return None };
    let default = match value {
        _ if field.is_required => "required".to_owned(),
        Some(value) => format!("`{value}`"),
        None => "unset".to_owned(),
    };
    Some(format!("| `{}` | {default} | {} |\n", field.name, prose(field.doc)))
}

/// Joins the lines of a doc comment, and escapes what Markdown would interpret outside code spans.
fn prose(lines: &[&str]) -> String {
    let mut text = String::new();
    let mut is_code = false;
    for c in lines.concat().trim().chars() {
        if c == '`' {
            is_code = !is_code;
        } else if c == '|' || (!is_code && "*\\<~$".contains(c)) {
            text.push('\\');
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_the_user_databases_has_one_row() {
        let page = manual_page();
        assert_eq!(page.matches("\n| `pass_filter` | unset | ").count(), 1, "{page}");
        assert!(page.contains("\n| `pam` | `service` |\n"), "{page}");
        assert!(page.contains("\n| `driver` | required | "), "{page}");
    }

    #[test]
    fn wildcards_are_escaped_except_in_code() {
        assert_eq!(prose(&[" Use * or", " `*`."]), "Use \\* or `*`.");
    }
}
