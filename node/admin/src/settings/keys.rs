//! Which keys belong to a node and which to its site, and access to a TOML table by dotted names.

use std::collections::BTreeMap;

use config::Key;
use toml::{Table, Value};

/// Whether `key` is `name`, or a key in that table or array.
pub fn is_below(key: &str, name: &str) -> bool {
    key.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

pub fn is_own(key: &str) -> bool {
    Key::named(key).properties.scope.is_own()
}

/// Whether all nodes of a site need the same value.
pub fn must_agree(key: &str) -> bool {
    Key::named(key).properties.scope.must_agree()
}

/// Whether the sites share the key.
pub fn is_shared(key: &str) -> bool {
    Key::named(key).properties.is_shared()
}

/// The keys in an entry of the shared `acl.namespace` that name one site's paths.
pub const NAMESPACE_PATHS: [&str; 2] = ["location", "private_index"];

/// Values by their dotted names. An array is one value, and so is a table with a dot in a key.
pub type Leaves = BTreeMap<String, Value>;

pub fn leaves(table: &Table) -> Leaves {
    let mut all = Leaves::new();
    for (name, value) in table {
        if let Value::Table(inner) = value
            && !inner.keys().any(|key| key.contains('.'))
        {
            all.extend(leaves(inner).into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
        } else {
            all.insert(name.clone(), value.clone());
        }
    }
    all
}

/// The part of a table with the keys for which `is_wanted` holds.
pub fn select(table: &Table, is_wanted: impl Fn(&str) -> bool) -> Table {
    let mut part = Table::new();
    for (key, value) in leaves(table).into_iter().filter(|(key, _)| is_wanted(key)) {
        set(&mut part, &key, value);
    }
    part
}

pub fn set(table: &mut Table, key: &str, value: impl Into<Value>) {
    let Some((first, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value.into());
        return;
    };
    if let Value::Table(inner) = table.entry(first).or_insert_with(|| Table::new().into()) {
        set(inner, rest, value);
    }
}

/// Sets each key of `other`.
pub fn overlay(table: &mut Table, other: &Table) {
    leaves(other).into_iter().for_each(|(key, value)| set(table, &key, value));
}

pub fn remove(table: &mut Table, key: &str) -> Option<Value> {
    match key.split_once('.') {
        None => table.remove(key),
        Some((first, rest)) => remove(table.get_mut(first)?.as_table_mut()?, rest),
    }
}

/// Calls `act` for each string, with its name as in `auth.passdb[0].url[1]`.
pub fn visit_strings(table: &mut Table, act: &mut dyn FnMut(&str, &mut String)) {
    fn visit(name: &str, value: &mut Value, act: &mut dyn FnMut(&str, &mut String)) {
        if let Value::String(text) = value {
            act(name, text);
        } else if let Value::Table(table) = value {
            table.iter_mut().for_each(|(key, value)| visit(&format!("{name}.{key}"), value, act));
        } else if let Value::Array(items) = value {
            items
                .iter_mut()
                .enumerate()
                .for_each(|(index, item)| visit(&format!("{name}[{index}]"), item, act));
        }
    }
    table.iter_mut().for_each(|(name, value)| visit(name, value, act));
}

/// `auth.passdb.url` for `auth.passdb[0].url[1]`.
pub fn without_indexes(name: &str) -> String {
    name.split('.').map(|part| part.split('[').next().unwrap_or(part)).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_with_a_dot_stays_one_key() {
        let table = "[sieve]\nenvironment = { 'spam.level' = '5', other = '1' }".parse().unwrap();
        assert_eq!(super::select(&table, |_| true), table);
    }
}
