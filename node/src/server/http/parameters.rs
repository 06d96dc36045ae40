//! The parameters of an API request. Their names, limits and descriptions come from the struct that receives them.
//!
//! One that is not in the path is in the query of a GET, and in the JSON body of other requests.

use std::collections::BTreeMap;

use serde_json::Value;

pub(super) const TEXT_CHARACTERS_MAX: usize = 2000;

/// The values in a request, by name.
pub(super) type Arguments = BTreeMap<String, String>;

pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) is_required: bool,
    pub(super) kind: ParameterKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ParameterKind {
    Text,
    Number {
        maximum: u64,
    },
    /// It is false if it is missing.
    Boolean,
}

impl Parameter {
    /// One for each field of a struct. A field must be a string, a boolean, or a number with a maximum.
    pub(super) fn of_struct(schema: &Value) -> Vec<Self> {
        let required = schema["required"].as_array();
        let parameter = |(name, field): (&String, &Value)| Self {
            name: name.clone(),
            description: field["description"].as_str().unwrap_or_default().to_owned(),
            is_required: required.is_some_and(|names| names.iter().any(|one| one == name)),
            kind: match field["maximum"].as_u64() {
                Some(maximum) => ParameterKind::Number { maximum },
                None if field["type"] == "boolean" => ParameterKind::Boolean,
                None => ParameterKind::Text,
            },
        };
        schema["properties"].as_object().into_iter().flatten().map(parameter).collect()
    }

    pub(super) fn user() -> Self {
        Self {
            name: "user".to_owned(),
            description: "A user name, without wildcards".to_owned(),
            is_required: true,
            kind: ParameterKind::Text,
        }
    }

    /// The text of this parameter's value in a JSON body.
    pub(super) fn text_of(&self, value: &Value) -> Result<String, String> {
        let name = &self.name;
        if self.kind == ParameterKind::Boolean {
            let text = value.as_bool().map(|is_set| is_set.to_string());
            return text.ok_or_else(|| format!("the parameter {name} must be true or false"));
        }
        value.as_str().map(str::to_owned).ok_or_else(|| format!("the parameter {name} must be a string"))
    }

    /// Checks this parameter's value. A missing optional text or number is null.
    pub(super) fn read(&self, arguments: &Arguments) -> Result<Value, String> {
        let refuse = |problem: &str| Err(format!("the parameter {} {problem}", self.name));
        let Some(text) = arguments.get(&self.name) else {
            return match self.kind {
                _ if self.is_required => refuse("is missing"),
                ParameterKind::Boolean => Ok(false.into()),
                ParameterKind::Text | ParameterKind::Number { .. } => Ok(Value::Null),
            };
        };

        match self.kind {
            ParameterKind::Boolean => {
                text.parse().map(Value::Bool).or_else(|_| refuse("must be true or false"))
            }
            ParameterKind::Number { maximum: most } => match text.parse::<u64>() {
                Ok(number) if (1..=most).contains(&number) => Ok(number.into()),
                Ok(_) | Err(_) => refuse(&format!("must be a number from 1 to {most}")),
            },
            ParameterKind::Text if (1..=TEXT_CHARACTERS_MAX).contains(&text.chars().count()) => {
                Ok(text.as_str().into())
            }
            ParameterKind::Text => refuse(&format!("must have 1 to {TEXT_CHARACTERS_MAX} characters")),
        }
    }
}
