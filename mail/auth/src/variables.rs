//! Dovecot's variables in queries, filters and paths, in the syntax of both 2.3 (`%Ln`) and 2.4
//! (`%{user | username | lower}`).
//!
//! Invariants:
//! - An unknown variable is an error when the text is parsed. It never expands to nothing.
//! - A value is never scanned for further variables.

use std::collections::BTreeMap;

use crate::UserName;
use crate::passdb::Lookup;

#[derive(Debug, thiserror::Error)]
#[error("unknown variable at {0:?}: use %u, %n, %d or another documented one, and %% for a percent sign")]
pub struct UnknownVariable(String);

/// A text with variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Template(pub Vec<TemplatePart>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplatePart {
    Text(String),
    Variable(Variable),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variable {
    pub source: VariableSource,
    filters: Vec<Filter>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VariableSource {
    User,
    /// The user as whom a master user logs in.
    LoginUser,
    Password,
    Service,
    Secured,
    RemoteAddress,
    /// An attribute of an LDAP entry, by its name in lower case.
    Attribute(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Filter {
    Lower,
    Upper,
    /// Puts a backslash before each quote and backslash.
    Escape,
    LocalPart,
    Domain,
    /// A length of 0 means the rest of the value.
    Substring {
        offset: usize,
        length: usize,
    },
    Default(String),
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, UnknownVariable> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('%') {
            parts.push(TemplatePart::Text(before.to_owned()));
            let (part, after) = TemplatePart::after_percent(after)?;
            parts.push(part);
            rest = after;
        }
        parts.push(TemplatePart::Text(rest.to_owned()));
        Ok(Self(parts))
    }

    pub fn sources(&self) -> impl Iterator<Item = &VariableSource> {
        self.0.iter().filter_map(|part| match part {
            TemplatePart::Text(_) => None,
            TemplatePart::Variable(variable) => Some(&variable.source),
        })
    }

    pub fn uses_password(&self) -> bool {
        self.sources().any(|source| *source == VariableSource::Password)
    }

    /// Uses the text as a format for user names. Returns `None` if the result is not a valid name.
    pub fn rename(&self, user: UserName) -> Option<UserName> {
        let lookup = Lookup::internal(user);
        UserName::parse(&self.render(&lookup), None).ok()
    }

    /// Expands the text for a use that needs no escaping.
    pub fn render(&self, lookup: &Lookup) -> String {
        self.expand(|variable| variable.value(lookup))
    }

    /// Parses a text whose only variables are the user's name and its parts.
    pub fn of_user(text: &str) -> Option<Self> {
        Self::parse(text)
            .ok()
            .filter(|template| template.sources().all(|source| *source == VariableSource::User))
    }

    /// Replaces each variable with the result of `value`, which must do any escaping.
    pub fn expand(&self, value: impl Fn(&Variable) -> String) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                TemplatePart::Text(fixed) => text.push_str(fixed),
                TemplatePart::Variable(variable) => text.push_str(&value(variable)),
            }
        }
        text
    }
}

impl TemplatePart {
    /// Parses what follows a percent sign, and returns the remaining text.
    pub fn after_percent(text: &str) -> Result<(Self, &str), UnknownVariable> {
        if let Some(rest) = text.strip_prefix('%') {
            return Ok((Self::Text("%".to_owned()), rest));
        }
        let (variable, rest) =
            Variable::parse(text).ok_or_else(|| UnknownVariable(format!("%{text:.20}")))?;
        Ok((Self::Variable(variable), rest))
    }
}

impl Variable {
    pub fn value(&self, lookup: &Lookup) -> String {
        self.value_in(lookup, &BTreeMap::new())
    }

    /// Like [`Self::value`], with the attributes of an LDAP entry.
    pub fn value_in(&self, lookup: &Lookup, attributes: &BTreeMap<String, String>) -> String {
        let value = match &self.source {
            VariableSource::User => lookup.user.to_string(),
            VariableSource::LoginUser => {
                lookup.login_user.as_ref().map(ToString::to_string).unwrap_or_default()
            }
            VariableSource::Password => lookup.password().to_owned(),
            VariableSource::Service => lookup.service.to_owned(),
            VariableSource::Secured => lookup.secured.to_owned(),
            VariableSource::RemoteAddress => {
                lookup.remote.map(|remote| remote.to_string()).unwrap_or_default()
            }
            VariableSource::Attribute(name) => attributes.get(name).cloned().unwrap_or_default(),
        };
        self.filtered(value)
    }

    /// Applies the modifiers to the value of the source.
    pub fn filtered(&self, value: String) -> String {
        self.filters.iter().fold(value, |value, filter| filter.apply(value))
    }

    /// Parses `[[OFFSET.]LENGTH][L|U|E]`, followed by a letter or by `{NAME | FILTER ...}`.
    fn parse(text: &str) -> Option<(Self, &str)> {
        let (range, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let (cases, rest) = rest.split_at(rest.find(|c| !"LUE".contains(c))?);
        let (expression, rest) = match rest.strip_prefix('{') {
            Some(long) => long.split_once('}')?,
            None => rest.split_at_checked(1)?,
        };

        let mut words = expression.split('|').map(str::trim);
        let (source, implied) = Self::named(words.next()?)?;
        let mut filters =
            implied.map(Some).into_iter().chain(words.map(Filter::named)).collect::<Option<Vec<_>>>()?;
        filters.extend(cases.chars().map(|case| match case {
            'L' => Filter::Lower,
            'U' => Filter::Upper,
            _ => Filter::Escape,
        }));
        if !range.is_empty() {
            filters.push(Filter::substring(range.split_once('.').unwrap_or(("0", range)))?);
        }
        Some((Self { source, filters }, rest))
    }

    fn named(name: &str) -> Option<(VariableSource, Option<Filter>)> {
        Some(match name {
            "u" | "user" => (VariableSource::User, None),
            "n" | "username" => (VariableSource::User, Some(Filter::LocalPart)),
            "d" | "domain" => (VariableSource::User, Some(Filter::Domain)),
            "login_user" => (VariableSource::LoginUser, None),
            "login_username" => (VariableSource::LoginUser, Some(Filter::LocalPart)),
            "login_domain" => (VariableSource::LoginUser, Some(Filter::Domain)),
            "w" | "password" => (VariableSource::Password, None),
            "s" | "service" | "protocol" => (VariableSource::Service, None),
            "c" | "secured" => (VariableSource::Secured, None),
            "r" | "rip" | "remote_ip" => (VariableSource::RemoteAddress, None),
            _ => {
                let attribute = name.strip_prefix("ldap:")?;
                let (attribute, default) = attribute.split_once(':').unwrap_or((attribute, ""));
                (
                    VariableSource::Attribute(attribute.to_ascii_lowercase()),
                    Some(Filter::Default(default.to_owned())),
                )
            }
        })
    }
}

impl Filter {
    fn named(text: &str) -> Option<Self> {
        match text.strip_suffix(')').and_then(|call| call.split_once('(')).unwrap_or((text, "")) {
            ("lower", "") => Some(Self::Lower),
            ("upper", "") => Some(Self::Upper),
            ("username", "") => Some(Self::LocalPart),
            ("domain", "") => Some(Self::Domain),
            ("substr", range) => Self::substring(range.split_once(',').unwrap_or((range, "0"))),
            ("default", value) => Some(Self::Default(value.trim_matches(['\'', '"']).to_owned())),
            _ => None,
        }
    }

    fn substring((offset, length): (&str, &str)) -> Option<Self> {
        Some(Self::Substring { offset: offset.trim().parse().ok()?, length: length.trim().parse().ok()? })
    }

    fn apply(&self, value: String) -> String {
        match self {
            Self::Lower => value.to_ascii_lowercase(),
            Self::Upper => value.to_ascii_uppercase(),
            Self::Escape => value.replace('\\', r"\\").replace('"', "\\\"").replace('\'', "\\'"),
            Self::LocalPart => value.split('@').next().unwrap_or_default().to_owned(),
            Self::Domain => value.split_once('@').unwrap_or_default().1.to_owned(),
            Self::Substring { offset, length: 0 } => value.chars().skip(*offset).collect(),
            Self::Substring { offset, length } => value.chars().skip(*offset).take(*length).collect(),
            Self::Default(default) if value.is_empty() => default.clone(),
            Self::Default(_) => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LoginContext;

    #[test]
    fn both_syntaxes_expand() {
        let context = LoginContext::direct("managesieve", [192, 0, 2, 1].into(), true);
        let lookup = Lookup::login(UserName::parse("a%da@example.org", None).unwrap(), &context, None);
        for (text, expected) in [
            ("%u %n %d 5%%", "a%da@example.org a%da example.org 5%"),
            ("%{user | domain | upper}/%{username}", "EXAMPLE.ORG/a%da"),
            ("enable%Ls%Lc %c %r", "enablesievetls TLS 192.0.2.1"),
            ("%1d/%1.2Ud/%{domain | substr(8)}", "e/XA/org"),
            ("%{ldap:mailboxFormat:maildir}", "maildir"),
        ] {
            assert_eq!(Template::parse(text).unwrap().expand(|variable| variable.value(&lookup)), expected);
        }
    }

    #[test]
    fn unknown_variables_are_refused() {
        for text in ["%", "%x", "%é", "%{user", "%{user | md5}", "%L", "%1..2n", "%{}"] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }
}
