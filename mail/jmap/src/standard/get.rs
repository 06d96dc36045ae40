//! `/get` (RFC 8620 §5.1).

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::Value;

use super::object;
use crate::limits::{OBJECTS_MAX, PROPERTIES_MAX};
use crate::{Account, Error, ErrorKind, Result};

#[derive(Deserialize)]
pub(crate) struct GetArguments {
    pub(crate) ids: Option<Vec<String>>,
    pub(crate) properties: Option<Vec<String>>,
}

pub(crate) fn check_count(count: usize) -> Result<()> {
    if count > OBJECTS_MAX {
        return Err(ErrorKind::RequestTooLarge.because(format!("a call takes at most {OBJECTS_MAX} objects")));
    }
    Ok(())
}

fn check_property_count(names: &[String]) -> Result<()> {
    if names.len() > PROPERTIES_MAX {
        return Err(Error::invalid_arguments(format!("a call takes at most {PROPERTIES_MAX} properties")));
    }
    Ok(())
}

/// Drops repeated names, which would each be computed again.
pub(crate) fn distinct_properties(mut names: Vec<String>) -> Result<Vec<String>> {
    check_property_count(&names)?;
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

impl Account {
    /// Like [`Self::without_repeats`], within the limit of a `/get`.
    pub(crate) fn distinct_ids(&self, ids: &[String]) -> Result<Vec<String>> {
        check_count(ids.len()).map(|()| self.without_repeats(ids))
    }

    /// Resolves creation ids, and drops repeated ids.
    pub(crate) fn without_repeats(&self, ids: &[String]) -> Vec<String> {
        let mut seen = HashSet::new();
        ids.iter().map(|id| self.resolve(id)).filter(|id| seen.insert(id.clone())).collect()
    }
}

impl GetArguments {
    /// `None` asks for all objects.
    pub(crate) fn ids(&self, account: &Account) -> Result<Option<Vec<String>>> {
        self.ids.as_deref().map(|ids| account.distinct_ids(ids)).transpose()
    }

    /// The response for a type whose objects are cheap to build whole.
    pub(crate) fn respond(
        &self,
        known: &[&str],
        state: String,
        ids: Vec<String>,
        find: impl Fn(&str) -> Option<Value>,
    ) -> Result<Value> {
        check_property_count(self.properties.as_deref().unwrap_or_default())?;
        if let Some(unknown) = self.properties.iter().flatten().find(|name| !known.contains(&name.as_str())) {
            return Err(Error::invalid_arguments(format!("there is no property {unknown}")));
        }

        let mut found = Found::default();
        for id in ids {
            let mut value = find(&id);
            if let (Some(Value::Object(object)), Some(wanted)) = (&mut value, &self.properties) {
                object.retain(|name, _| name == "id" || wanted.contains(name));
            }
            found.add(id, value);
        }
        Ok(found.into_response(state))
    }
}

#[derive(Default)]
pub(crate) struct Found {
    list: Vec<Value>,
    not_found: Vec<String>,
}

impl Found {
    pub(crate) fn add(&mut self, id: String, value: Option<Value>) {
        match value {
            Some(value) => self.list.push(value),
            None => self.not_found.push(id),
        }
    }

    pub(crate) fn into_response(self, state: String) -> Value {
        object([("state", state.into()), ("list", self.list.into()), ("notFound", self.not_found.into())])
    }
}
