//! Result references: arguments that are taken from earlier responses (RFC 8620 §3.7).

use serde::Deserialize;
use serde_json::Value;

use super::Run;
use crate::standard::{unescape, weight};
use crate::{Error, ErrorKind, Object, Result};

const LEVELS_MAX: usize = 128;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reference {
    result_of: String,
    name: String,
    path: String,
}

impl Run<'_> {
    pub(super) fn resolve_references(&mut self, mut arguments: Object) -> Result<Object> {
        let keys: Vec<String> = arguments.keys().filter(|key| key.starts_with('#')).cloned().collect();
        for key in keys {
            let name = &key[1..];
            if arguments.contains_key(name) {
                return Err(Error::invalid_arguments(format!("both {name} and {key} are given")));
            }

            let reference =
                arguments.remove(&key).and_then(|reference| Reference::deserialize(reference).ok());
            let mut visited = 0;
            let value = reference.and_then(|reference| self.look_up(&reference, &mut visited));
            let value = value.ok_or_else(|| {
                ErrorKind::InvalidResultReference.because(format!("{key} refers to nothing"))
            })?;
            // A long list can yield an empty one, so the way to the value is charged too.
            self.spend(weight(&value) + visited * size_of::<Value>())?;
            arguments.insert(name.to_owned(), value);
        }
        Ok(arguments)
    }

    fn look_up(&self, reference: &Reference, visited: &mut usize) -> Option<Value> {
        let response = self.responses.iter().find(|response| response.call_id == reference.result_of)?;
        let mut levels = reference.path.split('/').map(unescape);
        if response.name != reference.name || !levels.next()?.is_empty() {
            return None;
        }

        let levels: Vec<String> = levels.take(LEVELS_MAX + 1).collect();
        if levels.len() > LEVELS_MAX {
            return None;
        }
        follow(&response.arguments, &levels, visited)
    }
}

/// A JSON Pointer in which `*` maps over a list.
fn follow(value: &Value, levels: &[String], visited: &mut usize) -> Option<Value> {
    *visited += 1;
    let Some((level, rest)) = levels.split_first() else { return Some(value.clone()) };
    let Value::Array(items) = value else { return follow(value.get(level)?, rest, visited) };
    if level != "*" {
        return follow(items.get(level.parse::<usize>().ok()?)?, rest, visited);
    }

    let mut all = Vec::new();
    for item in items {
        let found = follow(item, rest, visited)?;
        if let Value::Array(inner) = found {
            all.extend(inner);
        } else {
            all.push(found);
        }
    }
    Some(all.into())
}
