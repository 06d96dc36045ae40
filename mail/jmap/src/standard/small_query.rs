//! `/query` and `/queryChanges` for a type with few objects, whose conditions and comparators name properties.

use message::collation::folded;
use serde::Deserialize;
use serde_json::Value;

use super::filter::{Condition, Filter, unsupported};
use super::query::{Comparator, QueryChanges, SortValue, Splice, Window};
use crate::Result;
use crate::state::cannot_calculate;

/// What the queries of a type may use.
pub(crate) struct Queryable {
    pub(crate) conditions: &'static [&'static str],
    pub(crate) comparators: &'static [&'static str],
}

#[derive(Deserialize)]
pub(crate) struct SmallQuery<T> {
    filter: Option<Value>,
    #[serde(default)]
    sort: Vec<Comparator>,
    #[serde(flatten)]
    standard: T,
}

struct PropertyCondition {
    name: String,
    value: Value,
}

impl Condition for PropertyCondition {
    fn parse(name: &str, value: &Value) -> Result<Self> {
        Ok(Self { name: name.to_owned(), value: value.clone() })
    }
}

impl PropertyCondition {
    fn holds(&self, object: &Value) -> bool {
        match (self.name.as_str(), self.value.as_str()) {
            ("name", Some(part)) => {
                object["name"].as_str().is_some_and(|name| folded(name).contains(&folded(part)))
            }
            ("type", _) => object["types"].as_array().is_some_and(|types| types.contains(&self.value)),
            (name, _) => object[name] == self.value,
        }
    }
}

impl<T> SmallQuery<T> {
    fn results(&self, of: &Queryable, mut objects: Vec<Value>) -> Result<Vec<String>> {
        let filter = Filter::<PropertyCondition>::parse(self.filter.as_ref())?;
        if let Some(unknown) =
            filter.conditions().iter().find(|one| !of.conditions.contains(&one.name.as_str()))
        {
            return Err(unsupported(format!("there is no condition {}", unknown.name)));
        }
        Comparator::check_all(&self.sort, of.comparators)?;

        let value = |by: &Comparator, object: &Value| match &object[&by.property] {
            Value::String(text) => by.text(text),
            Value::Bool(is_set) => SortValue::Number((*is_set).into()),
            Value::Number(number) => SortValue::Number(number.as_i64().unwrap_or(i64::MAX)),
            Value::Null | Value::Array(_) | Value::Object(_) => SortValue::Number(0),
        };
        let values_of = |object: &Value| self.sort.iter().map(|by| value(by, object)).collect::<Vec<_>>();
        objects.retain(|object| filter.matches(&|condition| condition.holds(object)));
        objects.sort_by(|one, other| Comparator::compare(&self.sort, &values_of(one), &values_of(other)));
        Ok(objects.iter().filter_map(|object| object["id"].as_str().map(str::to_owned)).collect())
    }
}

impl SmallQuery<Window> {
    pub(crate) fn respond(&self, of: &Queryable, state: &str, objects: Vec<Value>) -> Result<Value> {
        let results = self.results(of, objects)?.into_iter();
        let mut response = self.standard.respond(state, results, None, |id| Some(id.to_owned()))?;
        response["canCalculateChanges"] = false.into();
        Ok(response)
    }
}

impl SmallQuery<QueryChanges> {
    pub(crate) fn respond(&self, of: &Queryable, state: &str, objects: Vec<Value>) -> Result<Value> {
        let results = self.results(of, objects)?;
        if self.standard.since_query_state != state {
            return Err(cannot_calculate("the objects have changed; query again"));
        }
        self.standard.respond(state, &Splice::default(), || Ok(results.len()))
    }
}
