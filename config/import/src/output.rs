//! Builds and prints the TOML.

use std::path::Path;

use toml::{Table, Value};

use crate::{Finding, HEADER, Impact};

/// Keys that are printed first, in this order.
const ORDER: [&str; 8] = ["name", "driver", "node", "mail", "listen", "tls", "auth", "dict"];

/// Access by dotted names. Missing tables are created.
pub(crate) trait Put {
    fn slot(&mut self, path: &str) -> &mut Value;
    fn at(&self, path: &str) -> Option<&Value>;

    fn text_at(&self, path: &str) -> Option<&str> {
        self.at(path)?.as_str()
    }

    fn put(&mut self, path: &str, value: impl Into<Value>) {
        *self.slot(path) = value.into();
    }

    fn put_some(&mut self, path: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.put(path, value);
        }
    }

    /// Appends to an array, unless it has the value.
    fn push(&mut self, path: &str, value: impl Into<Value>) {
        let value = value.into();
        match self.slot(path).as_array_mut() {
            Some(values) if values.contains(&value) => {}
            Some(values) => values.push(value),
            None => self.put(path, vec![value]),
        }
    }
}

impl Put for Table {
    fn slot(&mut self, path: &str) -> &mut Value {
        let (first, rest) = path.split_once('.').unwrap_or((path, ""));
        match (self.entry(first).or_insert_with(|| Self::new().into()), rest.is_empty()) {
            (Value::Table(inner), false) => inner.slot(rest),
            (value, _) => value,
        }
    }

    fn at(&self, path: &str) -> Option<&Value> {
        let mut keys = path.split('.');
        let first = self.get(keys.next()?)?;
        keys.try_fold(first, |value, key| value.get(key))
    }
}

pub(crate) fn table<V: Into<Value>>(pairs: impl IntoIterator<Item = (impl Into<String>, V)>) -> Table {
    pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect()
}

pub(crate) fn render(root: &Table) -> String {
    section(root, "")
}

fn section(table: &Table, prefix: &str) -> String {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_by_key(|(key, _)| ORDER.iter().position(|first| first == key).unwrap_or(ORDER.len()));

    let mut lines = String::new();
    let mut inner = String::new();
    for (key, value) in entries {
        let tables: Vec<&Table> =
            value.as_array().into_iter().flatten().filter_map(Value::as_table).collect();
        if prefix.is_empty()
            && let Some(table) = value.as_table()
        {
            inner += &format!("\n[{key}]\n{}", section(table, &format!("{key}.")));
        } else if tables.is_empty() || prefix == "listen." {
            lines += &format!("{key} = {value}\n");
        } else {
            inner.extend(
                tables.iter().map(|table| {
                    format!("\n[[{prefix}{key}]]\n{}", section(table, &format!("{prefix}{key}.")))
                }),
            );
        }
    }
    lines + &inner
}

pub(crate) fn with_comments(source: &Path, body: &str, findings: &[Finding]) -> String {
    let (unneeded, others): (Vec<_>, Vec<_>) =
        findings.iter().partition(|finding| finding.impact == Impact::NotNeeded);
    let mut text = format!("{HEADER}{source:?} by `roost config import`.\n");
    text.extend(others.iter().map(|finding| format!("# {finding}\n")));
    text += body;
    if !unneeded.is_empty() {
        text += "\n# Not needed, because they tune Dovecot itself or had no effect:\n";
        text.extend(unneeded.iter().map(|finding| format!("#   {}\n", finding.setting)));
    }
    text
}
