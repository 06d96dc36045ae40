//! `/set` (RFC 8620 §5.3).

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::get::check_count;
use super::object;
use crate::limits::QUERY_IDS_MAX;
use crate::{Account, Error, ErrorKind, Object, Result};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SetArguments {
    pub(crate) if_in_state: Option<String>,
    pub(crate) create: BTreeMap<String, Object>,
    pub(crate) update: BTreeMap<String, Object>,
    pub(crate) destroy: Vec<String>,
}

impl SetArguments {
    /// Clients empty a mailbox by destroying the result of a query.
    pub(crate) fn check_count(&self) -> Result<()> {
        if self.destroy.len() > QUERY_IDS_MAX {
            return Err(ErrorKind::RequestTooLarge
                .because(format!("a call destroys at most {QUERY_IDS_MAX} objects")));
        }
        check_count(self.create.len() + self.update.len())
    }

    /// For a type whose state is a digest.
    pub(crate) fn check_state(&self, state: &str) -> Result<()> {
        let differs = self.if_in_state.as_deref().is_some_and(|expected| expected != state);
        if differs { Err(crate::state::state_mismatch()) } else { Ok(()) }
    }
}

/// The results so far. A method that takes a result fails if the error ends the whole call.
#[derive(Default)]
pub(crate) struct SetOutcome {
    created: Object,
    not_created: Object,
    updated: Object,
    not_updated: Object,
    destroyed: Vec<String>,
    not_destroyed: Object,
}

fn refuse(list: &mut Object, id: String, error: Error) -> Result<()> {
    if error.ends_call() {
        return Err(error);
    }
    list.insert(id, error.to_json());
    Ok(())
}

impl SetOutcome {
    /// The value has the properties that the client did not send.
    pub(crate) fn create(
        &mut self,
        account: &Account,
        creation_id: String,
        result: Result<Value>,
    ) -> Result<()> {
        let created = match result {
            Ok(created) => created,
            Err(error) => return refuse(&mut self.not_created, creation_id, error),
        };
        account.note_created(&creation_id, created["id"].as_str().unwrap_or_default());
        self.created.insert(creation_id, created);
        Ok(())
    }

    pub(crate) fn update(&mut self, id: String, result: Result<()>) -> Result<()> {
        if let Err(error) = result {
            return refuse(&mut self.not_updated, id, error);
        }
        self.updated.insert(id, Value::Null);
        Ok(())
    }

    pub(crate) fn destroy(&mut self, id: String, result: Result<()>) -> Result<()> {
        if let Err(error) = result {
            return refuse(&mut self.not_destroyed, id, error);
        }
        self.destroyed.push(id);
        Ok(())
    }

    pub(crate) fn has_refusals(&self) -> bool {
        [&self.not_created, &self.not_updated, &self.not_destroyed].iter().any(|list| !list.is_empty())
    }

    /// Reports a property that the server has set.
    pub(crate) fn amend(&mut self, id: &str, name: &str, value: Value) {
        let created = self.created.values_mut().find(|created| created["id"] == id);
        created.unwrap_or_else(|| self.updated.entry(id).or_insert(Value::Null))[name] = value;
    }

    pub(crate) fn into_response(self, old_state: String, new_state: String) -> Value {
        let or_null = |map: Object| if map.is_empty() { Value::Null } else { map.into() };
        object([
            ("oldState", old_state.into()),
            ("newState", new_state.into()),
            ("created", or_null(self.created)),
            ("notCreated", or_null(self.not_created)),
            ("updated", or_null(self.updated)),
            ("notUpdated", or_null(self.not_updated)),
            ("destroyed", if self.destroyed.is_empty() { Value::Null } else { self.destroyed.into() }),
            ("notDestroyed", or_null(self.not_destroyed)),
        ])
    }
}

/// Fails if a new object has a property that clients cannot set. Some add `@type`, which says nothing new.
pub(crate) fn check_settable(new: &Object, settable: &[&str]) -> Result<()> {
    let is_foreign = |name: &&String| *name != "@type" && !settable.contains(&name.as_str());
    let others: Vec<String> = new.keys().filter(is_foreign).cloned().collect();
    if others.is_empty() {
        return Ok(());
    }
    Err(ErrorKind::InvalidProperties.because("these properties cannot be set").naming(others))
}

/// Applies a patch to an object whose mutable properties have no parts. Others may be given with their present values.
pub(crate) fn patched(current: &Value, mut patch: Object, mutable: &[&str]) -> Result<Object> {
    patch.retain(|path, value| current.pointer(&format!("/{path}")) != Some(value));
    if patch.keys().any(|path| path.contains('/')) {
        return Err(ErrorKind::InvalidPatch.because("only whole properties can be replaced"));
    }
    check_settable(&patch, mutable)?;

    let mut new = current.as_object().cloned().unwrap_or_default();
    new.extend(patch);
    Ok(new)
}

/// The properties of a new object that differ from what the client has sent.
pub(crate) fn unsent(mut created: Value, sent: &Object) -> Value {
    if let Value::Object(properties) = &mut created {
        properties.retain(|name, value| sent.get(name) != Some(value));
    }
    created
}
