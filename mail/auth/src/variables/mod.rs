//! Dovecot's variables in queries, filters and paths, in the syntax of both 2.3 (`%Ln`) and 2.4
//! (`%{user | username | lower}`).
//!
//! Invariants:
//! - An unknown variable is an error when the text is parsed. It never expands to nothing.
//! - A value is never scanned for further variables.

mod condition;
mod filter;

use std::collections::BTreeMap;

use crate::UserName;
use crate::passdb::Lookup;
use filter::Filter;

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
        filter::apply(&self.filters, value)
    }

    /// Whether the value is a part of a hash, which different users can have in common.
    pub fn is_short_hash(&self) -> bool {
        filter::is_short_hash(&self.filters)
    }

    /// Parses `[[OFFSET.]WIDTH][MODIFIERS]`, followed by a letter, by `{HASH:NAME}` or by `{NAME | FILTER ...}`.
    fn parse(text: &str) -> Option<(Self, &str)> {
        if let Some(operands) = text.strip_prefix("{if;%") {
            return Self::parse_condition(operands);
        }

        let (range, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && !".-".contains(c))?);
        let (modifiers, rest) = rest.split_at(rest.find(|c| !filter::MODIFIERS.contains(c))?);
        let (expression, rest) = match rest.strip_prefix('{') {
            Some(long) => long.split_once('}')?,
            None => rest.split_at_checked(1)?,
        };

        let mut words = expression.split('|').map(str::trim);
        let name = words.next()?;
        let hashed = name.split_once(':').and_then(|(hash, name)| Some((Filter::digest(hash)?, name)));
        let (source, implied) = Self::named(hashed.as_ref().map_or(name, |(_, name)| name))?;

        let mut filters: Vec<Filter> = implied.into_iter().collect();
        filters.extend(hashed.into_iter().flat_map(|(digest, _)| [digest, Filter::Text]));
        for word in words {
            filters.extend(Filter::of_call(word)?);
        }
        filters.extend(Filter::of_modifiers(range, modifiers)?);
        Some((Self { source, filters }, rest))
    }

    /// Parses `VARIABLE;OPERATOR;VALUE;THEN;ELSE}`.
    fn parse_condition(text: &str) -> Option<(Self, &str)> {
        let (mut variable, rest) = Self::parse(text)?;
        let (operands, rest) = rest.strip_prefix(';')?.split_once('}')?;
        let condition = condition::Condition::new(&operands.split(';').collect::<Vec<_>>())?;
        variable.filters.push(Filter::Condition(condition));
        Some((variable, rest))
    }

    fn named(name: &str) -> Option<(VariableSource, Option<Filter>)> {
        Some(match name {
            "u" | "user" | "orig_user" | "original_user" => (VariableSource::User, None),
            "n" | "username" | "orig_username" | "original_username" => {
                (VariableSource::User, Some(Filter::LocalPart))
            }
            "d" | "domain" | "orig_domain" | "original_domain" => {
                (VariableSource::User, Some(Filter::Domain))
            }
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
            ("%{if;%d;eq;example.org;a;b}%{if;%{user};!*;*.org;c;}.", "a."),
            ("%{user | domain | if('ne', 'example.org', 'a', 'b')}", "b"),
        ] {
            assert_eq!(Template::parse(text).unwrap().expand(|variable| variable.value(&lookup)), expected);
        }
    }

    /// The expected values are those of Dovecot 2.3.19 and 2.4.1.
    #[test]
    fn hashes_and_ranges_are_those_of_dovecot() {
        for (text, expected) in [
            ("%2.256Nu %Nu %3.1000Nu %2.256LNu", "45 e3946745 00d 45"),
            ("%1Mu %2.1Mu %UMu", "5 f af71f37b0ae65a7672e7ef70f9880b12"),
            ("%Hn %2.256Hn %2Hu", "67a1 a1 1"),
            ("%-1.1n %-9.2n %1.-2u %05n", "a ad da@example.o 00ada"),
            ("%Dd %{md5:user}", "example,dc=org 5bfcf2d8e394674550332640d72db509"),
            ("%{user | md5 | substr(0, 8) % 256 | hex(2)} %{user | sha1 % 256 | hex(2)}", "45 bb"),
            ("%{user | md5 | hexlify(1)} %{user | md5 | hexlify | substr(2,1)}", "5 f"),
            (
                "%{user | md5 | substr(0,2)} %{user | md5 % 1000} %{user | sha256 | hexlify(3)}",
                "5bfc 673 cfe",
            ),
            ("%{user | md5 | substr(0,4) % 7 | hex(3)} %{user | md5 % 65536 | hex(2)}", "001 09"),
            ("%{user | substr(1, -2)} %{user | reverse}", "da@example.o gro.elpmaxe@ada"),
            ("%{original_username} %{user | domain | ldap_dn}", "ada example,dc=org"),
        ] {
            let template = Template::of_user(text).unwrap();
            assert_eq!(template.expand(|variable| variable.filtered("ada@example.org".to_owned())), expected);
        }
    }

    #[test]
    fn unknown_variables_are_refused() {
        for text in [
            "%",
            "%x",
            "%é",
            "%{user",
            "%{user | md6}",
            "%{user | md5 % 0}",
            "%999.5Nu",
            "%L",
            "%1..2n",
            "%{}",
        ] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }
}
