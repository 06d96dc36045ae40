//! Filters: conditions, combined by AND, OR and NOT (RFC 8620 §5.5).

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::limits::{FILTER_DEPTH_MAX, FILTER_SIZE_MAX};
use crate::{Error, ErrorKind, Result};

#[derive(Clone, Debug)]
pub(crate) enum Filter<C> {
    And(Vec<Self>),
    Or(Vec<Self>),
    Not(Box<Self>),
    Condition(C),
}

/// One property of a FilterCondition.
pub(crate) trait Condition: Sized {
    fn parse(name: &str, value: &Value) -> Result<Self>;

    /// What it counts towards the limit of a filter.
    fn size(&self) -> usize {
        1
    }
}

pub(crate) fn unsupported(why: impl ToString) -> Error {
    ErrorKind::UnsupportedFilter.because(why)
}

/// Reads the value of a condition.
pub(crate) fn operand<T: DeserializeOwned>(name: &str, value: &Value) -> Result<T> {
    T::deserialize(value).map_err(|error| Error::invalid_arguments(format!("the filter's {name}: {error}")))
}

impl<C: Condition> Filter<C> {
    /// No filter matches everything.
    pub(crate) fn parse(filter: Option<&Value>) -> Result<Self> {
        filter.map_or(Ok(Self::And(Vec::new())), |filter| Self::parse_within(filter, 1, &mut 0))
    }

    fn parse_within(filter: &Value, depth: usize, size: &mut usize) -> Result<Self> {
        let object = filter.as_object().ok_or_else(|| Error::invalid_arguments("a filter is an object"))?;
        grow(size, 1)?;
        let Some(operator) = object.get("operator") else {
            let condition = |(name, value): (&String, &Value)| {
                let condition = C::parse(name, value)?;
                grow(size, condition.size()).map(|()| Self::Condition(condition))
            };
            return object.iter().map(condition).collect::<Result<_>>().map(Self::all);
        };
        if depth > FILTER_DEPTH_MAX {
            return Err(unsupported(format!("a filter has at most {FILTER_DEPTH_MAX} levels of operators")));
        }

        let conditions = object.get("conditions").and_then(Value::as_array);
        let conditions =
            conditions.ok_or_else(|| Error::invalid_arguments("an operator needs conditions"))?;
        let parts =
            conditions.iter().map(|part| Self::parse_within(part, depth + 1, size)).collect::<Result<_>>()?;
        match operator.as_str() {
            Some("AND") => Ok(Self::all(parts)),
            Some("OR") => Ok(Self::Or(parts)),
            Some("NOT") => Ok(Self::Not(Box::new(Self::Or(parts)))),
            Some(_) | None => Err(Error::invalid_arguments("an operator is AND, OR or NOT")),
        }
    }
}

fn grow(size: &mut usize, by: usize) -> Result<()> {
    *size += by;
    if *size > FILTER_SIZE_MAX {
        return Err(unsupported(format!("a filter has at most {FILTER_SIZE_MAX} conditions and words")));
    }
    Ok(())
}

impl<C> Filter<C> {
    /// An AND without nested ones.
    fn all(parts: Vec<Self>) -> Self {
        let flatten = |part| if let Self::And(inner) = part { inner } else { vec![part] };
        Self::And(parts.into_iter().flat_map(flatten).collect())
    }

    pub(crate) fn matches(&self, holds: &impl Fn(&C) -> bool) -> bool {
        match self {
            Self::And(parts) => parts.iter().all(|part| part.matches(holds)),
            Self::Or(parts) => parts.iter().any(|part| part.matches(holds)),
            Self::Not(part) => !part.matches(holds),
            Self::Condition(condition) => holds(condition),
        }
    }

    pub(crate) fn conditions(&self) -> Vec<&C> {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().flat_map(Self::conditions).collect(),
            Self::Not(part) => part.conditions(),
            Self::Condition(condition) => vec![condition],
        }
    }

    /// The filters that every match satisfies.
    pub(crate) fn required(&self) -> &[Self] {
        if let Self::And(parts) = self { parts } else { std::slice::from_ref(self) }
    }
}
