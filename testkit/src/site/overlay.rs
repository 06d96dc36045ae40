//! Lays one TOML text over another, because TOML forbids a table or a key that appears twice.
//!
//! It works on lines and not on parsed values, so that a test finds its own spelling in the file when it edits that.
//! A header must therefore be alone on its line, and a key that is replaced must have a value of one line.

/// A header and the lines below it. The lines before the first header have an empty one.
struct Table<'a> {
    header: &'a str,
    lines: Vec<&'a str>,
}

impl Table<'_> {
    fn is_list_entry(&self) -> bool {
        self.header.starts_with("[[")
    }
}

/// New keys go to the start of their table, and new tables to the end of the text.
pub(super) fn overlay(base: &str, keys: &str) -> String {
    let mut merged = tables(base);
    let added = tables(keys);

    for new in &added {
        merged.retain(|old| !(old.is_list_entry() && old.header == new.header));
        for old in merged.iter_mut().filter(|old| old.header == new.header) {
            old.lines.retain(|line| {
                key(line).is_none_or(|name| !new.lines.iter().any(|line| key(line) == Some(name)))
            });
        }
    }

    for new in added {
        match merged.iter_mut().find(|old| !old.is_list_entry() && old.header == new.header) {
            Some(old) => old.lines = [new.lines.as_slice(), &old.lines].concat(),
            None => merged.push(new),
        }
    }

    let mut lines = Vec::new();
    for table in merged {
        if !table.header.is_empty() {
            lines.push(table.header);
        }
        lines.extend(table.lines);
    }
    lines.join("\n") + "\n"
}

fn tables(text: &str) -> Vec<Table<'_>> {
    let mut tables = Vec::new();
    let mut current = Table { header: "", lines: Vec::new() };
    for line in text.lines() {
        if line.starts_with('[') && line.ends_with(']') {
            tables.push(std::mem::replace(&mut current, Table { header: line, lines: Vec::new() }));
        } else {
            current.lines.push(line);
        }
    }

    tables.push(current);
    tables
}

fn key(line: &str) -> Option<&str> {
    Some(line.split_once('=')?.0.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_join_their_tables_and_replace_keys_of_the_same_name() {
        let base = "[mail]\nroot = 'a'\nformat = 'mdbox'\n[log]\nroot = 1\n";
        let keys = "[mail]\nroot='b'\n[limits]\n[mail]\nhold = '1s'";
        let expected = "[mail]\nhold = '1s'\nroot='b'\nformat = 'mdbox'\n[log]\nroot = 1\n[limits]\n";
        assert_eq!(overlay(base, keys), expected);
    }

    #[test]
    fn entries_replace_only_their_own_list() {
        let base = "[[a]]\nid = 1\n[[a]]\nid = 2\n[[b]]\nid = 3\n";
        let keys = "[[a]]\nid = 4\n[[a]]\nid = 5\n";
        assert_eq!(overlay(base, keys), format!("[[b]]\nid = 3\n{keys}"));
    }
}
