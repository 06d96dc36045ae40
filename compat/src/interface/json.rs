//! The shape of a JSON value: the path and the type of each field, without the values.

use serde_json::Value;

use crate::facts::Facts;

/// The contents of these fields depend on the node's state or on the machine. The metrics are pinned through `/metrics`.
const VARYING: [&str; 2] = [".metrics", ".findings"];
/// Only a deployment that root starts sets this key. The configuration part pins it.
const ROOT_ONLY: &str = ".node.run_as";

pub(super) fn add_shape(facts: &mut Facts, command: &str, path: &str, value: &Value) {
    if path == ROOT_ONLY {
        return;
    }
    let mut add = |kind: &str| {
        facts.add(format!("{command} prints {}{kind}", if path.is_empty() { "." } else { path }))
    };
    add("");
    match value {
        // A field that can be null has another type at other times.
        Value::Null => {}
        Value::Bool(_) => add(" as a boolean"),
        Value::Number(_) => add(" as a number"),
        Value::String(_) => add(" as a string"),
        Value::Array(items) => {
            add(" as an array");
            items
                .iter()
                .filter(|_| !VARYING.contains(&path))
                .for_each(|item| add_shape(facts, command, &format!("{path}[]"), item));
        }
        Value::Object(fields) => {
            add(" as an object");
            for (name, field) in fields.iter().filter(|_| !VARYING.contains(&path)) {
                add_shape(facts, command, &format!("{path}.{name}"), field);
            }
        }
    }
}
