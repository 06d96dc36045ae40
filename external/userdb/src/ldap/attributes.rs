//! Maps the attributes of an LDAP entry to user fields, as `pass_attrs`, `user_attrs` and `iterate_attrs` say.
//!
//! Each comma-separated item is `attribute=field`, `attribute=field=template` where `%$` is the value, or
//! `=field=template`. An item that names an attribute applies only if the entry has it.

use std::collections::{BTreeMap, BTreeSet};

use auth::passdb::{Lookup, UserFields, decode_text};
use auth::variables::{Template, VariableSource};
use ldap3::SearchEntry;

use crate::SettingsError;

/// Requests no attribute (RFC 4511 §4.5.1.8). An empty list would request all of them.
pub(super) const NONE: &str = "1.1";

pub(super) struct AttributeMap(Vec<FieldMapping>);

struct FieldMapping {
    /// In lower case. Empty if the field is always set.
    attribute: String,
    field: String,
    value: Template,
}

impl AttributeMap {
    pub(super) fn parse(key: &'static str, text: &str) -> Result<Self, SettingsError> {
        let mapping = |item: &str| {
            let mut parts = item.splitn(3, '=').map(str::trim);
            let attribute = parts.next().unwrap_or_default().to_ascii_lowercase();
            let field = parts.next().unwrap_or(&attribute).to_ascii_lowercase();
            if attribute.starts_with(['@', '!']) || field.starts_with(['@', '!']) {
                return Err(SettingsError::invalid(key, "subqueries and pointers are not supported"));
            }

            let value = parts.next().unwrap_or(if attribute.is_empty() { "yes" } else { "%$" });
            let value = with_named_attribute(value, &attribute);
            Ok(FieldMapping { value: super::template(key, &value)?, attribute, field })
        };

        // These steer Dovecot's replicator, often with variables that Roost lacks.
        let is_unused = |item: &str| {
            let field = item.split('=').nth(1).unwrap_or_default().trim().trim_start_matches("userdb_");
            ["noreplicate", "mail_replica"].contains(&field)
        };
        text.split(',')
            .filter(|item| !item.trim().is_empty() && !is_unused(item))
            .map(mapping)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn templates(&self) -> impl Iterator<Item = &Template> {
        self.0.iter().map(|mapping| &mapping.value)
    }

    /// The attributes to request.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names: BTreeSet<&str> = self.0.iter().map(|mapping| mapping.attribute.as_str()).collect();
        for source in self.templates().flat_map(Template::sources) {
            if let VariableSource::Attribute(name) = source {
                names.insert(name);
            }
        }
        names.remove("");
        if names.is_empty() { vec![NONE.to_owned()] } else { names.into_iter().map(str::to_owned).collect() }
    }

    /// Uses the first value of each attribute. A field whose variables expand to nothing is left out.
    pub(super) fn fields(&self, entry: SearchEntry, lookup: &Lookup) -> UserFields {
        let text =
            entry.attrs.into_iter().filter_map(|(name, values)| Some((name, values.into_iter().next()?)));
        let binary = entry
            .bin_attrs
            .into_iter()
            .filter_map(|(name, values)| Some((name, decode_text(values.first()?))));
        let attributes: BTreeMap<_, _> =
            text.chain(binary).map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        self.0
            .iter()
            .filter(|mapping| mapping.attribute.is_empty() || attributes.contains_key(&mapping.attribute))
            .filter_map(|mapping| {
                let value = mapping.value.expand(|variable| variable.value_in(lookup, &attributes));
                (!value.is_empty() || mapping.value.sources().next().is_none())
                    .then(|| (mapping.field.clone(), value))
            })
            .collect()
    }
}

/// Writes `%$` as `%{ldap:ATTRIBUTE}`, and keeps the modifiers of a form such as `%2.1M$`.
fn with_named_attribute(template: &str, attribute: &str) -> String {
    let is_modifier =
        |letter: char| letter.is_ascii_digit() || letter.is_ascii_uppercase() || ".-".contains(letter);

    let mut named = String::new();
    let mut is_in_variable = false;
    for letter in template.chars() {
        if letter == '$' && is_in_variable {
            named.push_str(&format!("{{ldap:{attribute}}}"));
        } else {
            named.push(letter);
        }
        is_in_variable = if is_in_variable { is_modifier(letter) } else { letter == '%' };
    }
    named
}

#[cfg(test)]
mod tests {
    use super::with_named_attribute;

    #[test]
    fn only_a_variable_names_the_attribute() {
        for (template, expected) in [
            ("/%1M$/%-2.1L$/%$", "/%1M{ldap:uid}/%-2.1L{ldap:uid}/%{ldap:uid}"),
            ("%%$ %u$ A$ %%%$", "%%$ %u$ A$ %%%{ldap:uid}"),
        ] {
            assert_eq!(with_named_attribute(template, "uid"), expected);
        }
    }
}
