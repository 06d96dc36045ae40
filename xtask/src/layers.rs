//! Checks that imports between the top-level modules of `node` and `account` point one way.
//!
//! Cargo enforces the order between crates, but not inside one. This check reads paths as text, so it does
//! not see a call to a method that a higher layer adds to a lower layer's type.

/// A source directory and its modules, highest first. A module may import only those listed after it.
const LAYERS: [(&str, &str); 5] = [
    ("node/src/", NODE),
    ("node/admin/src/", NODE),
    ("node/serving/src/", NODE),
    ("node/accounts/src/", NODE),
    ("mail/account/src/", "lib inspect access owner virtual_mailbox handle reader api snapshot"),
];
/// Each of the node's crates reaches the modules of those below through its own root.
const NODE: &str = "main lib cli process edge arbiter server replication_host admin context roster settings \
    signed_versions frontend deliverer rebalance services delivery relay accounts cluster volume sandbox integrations budgets pool telemetry time seeded_bugs";

pub(crate) fn check(file: &str, text: &str) -> Vec<String> {
    let layered = LAYERS.iter().find_map(|(root, layers)| Some((file.strip_prefix(root)?, layers)));
    let Some((path, layers)) = layered else { return Vec::new() };
    let module: Vec<&str> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
    // Tests and planted bugs reach into every layer.
    if module.contains(&"tests") || module.contains(&"seeded_bugs") {
        return Vec::new();
    }
    let allowed: Vec<&str> = layers.split(' ').skip_while(|layer| *layer != module[0]).collect();
    if allowed.is_empty() {
        return vec![format!("{file}: its module has no layer; add it to xtask/src/layers.rs")];
    }
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join(" ");
    let code = code.replace(&"super::".repeat(module.len()), "crate::");
    let imports = code.split("crate::").skip(1).flat_map(first_segments);
    let upward = imports.filter(|name| !allowed.contains(name));
    upward.map(|name| format!("{file}: `crate::{name}` is not in a layer below `{}`", module[0])).collect()
}

/// The first segment of the path at the start of `text`, or of each path in a group such as `{a::b, c}`.
fn first_segments(text: &str) -> Vec<&str> {
    let group = text.strip_prefix('{').and_then(|group| group.split('}').next());
    let paths = group.map_or_else(|| vec![text], |group| group.split(',').collect());
    let names = paths
        .into_iter()
        .filter_map(|path| path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next());
    names.filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upward_import_is_reported_in_each_spelling() {
        for text in ["use crate::cli::Cli;", "use crate::{time,\n cli};", "super::super::cli::run()"] {
            let expected = "node/src/volume/a.rs: `crate::cli` is not in a layer below `volume`";
            assert_eq!(check("node/src/volume/a.rs", text), [expected], "{text}");
        }
    }

    #[test]
    fn downward_imports_and_comments_pass_and_a_new_module_needs_a_layer() {
        assert!(
            check("node/src/volume/mod.rs", "//! [`crate::cli`]\nuse crate::{pool, volume::a};").is_empty()
        );
        assert_eq!(check("node/src/unlisted.rs", "").len(), 1);
    }
}
