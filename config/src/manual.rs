//! Renders the manual's configuration reference in Markdown: a heading and a table for each section.

use crate::key::{Key, OnRole, Properties, Reload, Scope};
use crate::section::{Field, Section as _, Shown};
use crate::sections::Config;
use crate::value::{DictDriver, Driver, NodeRole};

const LEGEND: &str = "\
Each key has a scope, the roles that use it, and a way to change it. What the keys of a section have in common stands above their table.

| Scope | The key is in | `roost check` reports a difference |
|---|---|---|
| node | Each node's own file | Never |
| node but equal | Each node's own file | Between the nodes of a site |
| site or node | [The site's settings](../operate/settings.md), or a node's file if its machine needs another value | Never |
| one site | The site's settings | Between the nodes of a site |
| shared | The settings of each site. `roost config apply` gives it to all of them. | Between nodes, and between sites |

A site that has never run `roost config apply` has all keys in its nodes' files. So does every edge and arbiter.

The roles are full node, [edge](../setup/edges.md) and arbiter. An edge or an arbiter refuses a key that it does not use, or \
warns that it has no effect.

| Change | A full node applies a new value |
|---|---|
| restart | When it starts |
| reload | On [reload](../operate/running.md#reloading), and on `roost config apply` |
| apply | On `roost config apply`. On reload too, unless the node's file names a new script. A new program needs a restart. |

An edge or an arbiter reloads only its members and its certificates.
";

/// A property of keys, as a column of a section's table.
struct Column {
    title: &'static str,
    text: fn(Properties) -> String,
}

const COLUMNS: [Column; 3] = [
    Column { title: "Scope", text: scope },
    Column { title: "Roles", text: roles },
    Column { title: "Change", text: change },
];

/// The body of `docs/reference/configuration.md`.
pub fn manual_page() -> String {
    let sections = Config::default().fields();
    let links: Vec<String> = sections.iter().map(|section| format!("[{0}](#{0})", section.name)).collect();
    let mut out = format!(
        "Every key with its default. `roost config show --defaults` prints the same as TOML. A section in double\n\
         brackets may be repeated. Relative paths start at the directory of the configuration file.\n\n\
         Sections: {}.\n\n{LEGEND}",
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

    key_table(out, fields, path);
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

/// A property in which the keys agree is stated once. Nested tables have their own headings.
fn key_table(out: &mut String, fields: &[Field], path: &str) {
    let properties = |field: &Field| Key::named(&format!("{path}.{}", field.name)).properties;
    let values: Vec<&Field> = fields.iter().filter(|field| matches!(field.shown, Shown::Value(_))).collect();
    let Some(first) = values.first() else { return };

    let mut common = Vec::new();
    let mut columns = Vec::new();
    for column in &COLUMNS {
        let text = (column.text)(properties(first));
        if values.iter().all(|field| (column.text)(properties(field)) == text) {
            common.push(format!("{}: {text}.", column.title));
        } else {
            columns.push(column);
        }
    }
    if !common.is_empty() {
        out.push_str(&format!("\n{}\n", common.join(" ")));
    }

    let titles: String = columns.iter().map(|column| format!(" {} |", column.title)).collect();
    out.push_str(&format!("\n| Key | Default | Meaning |{titles}\n|{}\n", "---|".repeat(3 + columns.len())));
    for field in values {
        let cell = |column: &&Column| format!(" {} |", (column.text)(properties(field)));
        let cells: String = columns.iter().map(cell).collect();
        out.push_str(&format!("| `{}` | {} | {} |{cells}\n", field.name, default(field), prose(field.doc)));
    }
}

fn default(field: &Field) -> String {
    match &field.shown {
        _ if field.is_required => "required".to_owned(),
        Shown::Value(Some(value)) => format!("`{value}`"),
        Shown::Value(None) | Shown::Table(_) | Shown::Tables { .. } => "unset".to_owned(),
    }
}

fn scope(key: Properties) -> String {
    let text = match key.scope {
        Scope::Node => "node",
        Scope::NodeButEqual => "node but equal",
        Scope::SiteOrNode => "site or node",
        Scope::Site if key.is_shared() => "shared",
        Scope::Site => "one site",
    };
    text.to_owned()
}

fn roles(key: Properties) -> String {
    let using = NodeRole::ALL.iter().filter(|(_, role)| key.on_role(*role) == OnRole::Used);
    using.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
}

fn change(key: Properties) -> String {
    let text = match key.reload {
        Reload::Restart => "restart",
        Reload::Live | Reload::WithCertificates => "reload",
        Reload::WithScripts => "apply",
    };
    text.to_owned()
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
    fn a_property_has_a_column_only_where_the_keys_differ_in_it() {
        let page = manual_page();
        let log = page.split("\n## ").find(|section| section.starts_with("`[log]`")).unwrap();
        assert!(log.contains("\n| Key | Default | Meaning | Scope | Roles | Change |\n"), "{log}");
        assert!(log.contains(" | site or node | full, edge, arbiter | reload |\n"), "{log}");

        let lua = page.split("\n## ").find(|section| section.starts_with("`[lua]`")).unwrap();
        let head = "\nScope: one site. Roles: full. Change: restart.\n\n| Key | Default | Meaning |\n";
        assert!(lua.contains(head), "{lua}");
    }

    #[test]
    fn wildcards_are_escaped_except_in_code() {
        assert_eq!(prose(&[" Use * or", " `*`."]), "Use \\* or `*`.");
    }
}
