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
    /// The greatest value, if the parameter is a number.
    pub(super) maximum: Option<u64>,
}

impl Parameter {
    /// One for each field of a struct. A field must be a string, or a number with a maximum.
    pub(super) fn of_struct(schema: &Value) -> Vec<Self> {
        let required = schema["required"].as_array();
        let parameter = |(name, field): (&String, &Value)| Self {
            name: name.clone(),
            description: field["description"].as_str().unwrap_or_default().to_owned(),
            is_required: required.is_some_and(|names| names.iter().any(|one| one == name)),
            maximum: field["maximum"].as_u64(),
        };
        schema["properties"].as_object().into_iter().flatten().map(parameter).collect()
    }

    pub(super) fn user() -> Self {
        Self {
            name: "user".to_owned(),
            description: "A user name, without wildcards".to_owned(),
            is_required: true,
            maximum: None,
        }
    }

    /// Checks this parameter's value. It is null if an optional parameter is missing.
    pub(super) fn read(&self, arguments: &Arguments) -> Result<Value, String> {
        let refuse = |problem: &str| Err(format!("the parameter {} {problem}", self.name));
        let Some(text) = arguments.get(&self.name) else {
            return if self.is_required { refuse("is missing") } else { Ok(Value::Null) };
        };

        match self.maximum {
            Some(most) => match text.parse::<u64>() {
                Ok(number) if (1..=most).contains(&number) => Ok(number.into()),
                Ok(_) | Err(_) => refuse(&format!("must be a number from 1 to {most}")),
            },
            None if (1..=TEXT_CHARACTERS_MAX).contains(&text.chars().count()) => Ok(text.as_str().into()),
            None => refuse(&format!("must have 1 to {TEXT_CHARACTERS_MAX} characters")),
        }
    }
}
