//! The `variables` extension (RFC 5229): the `set` command, the `string` test and variable scopes.

use std::collections::{BTreeMap, BTreeSet};

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Comparator, Keys, Matcher};
use crate::run::Run;
use crate::text::{self, Text, Values, is_identifier};
use crate::{SieveError, notify};

/// Maximum number of variables in a script. RFC 5229 §6 requires 128.
const VARIABLES_MAX: usize = 256;
/// Longer values are truncated. RFC 5229 §6 requires 4000 characters.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The local variables of the current script, and the global ones that it shares with others (RFC 6609 §3.4).
#[derive(Debug, Default)]
pub(crate) struct VariableScope {
    own: BTreeMap<String, String>,
    /// Names that this script declared `global`.
    shared: BTreeSet<String>,
    global: BTreeMap<String, String>,
    /// The captures of the last successful match.
    pub(crate) found: Vec<String>,
}

impl VariableScope {
    pub(crate) fn get(&self, name: &str) -> &str {
        let value = match self.global_name(name) {
            Some(name) => self.global.get(name),
            None => self.own.get(name),
        };
        value.map_or("", String::as_str)
    }

    fn global_name<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_prefix("global.").or_else(|| self.shared.contains(name).then_some(name))
    }

    pub(crate) fn share(&mut self, names: &[String]) {
        self.shared.extend(names.iter().cloned());
    }

    /// Switches to a new scope for an included script. Returns the outer scope, which `leave` restores.
    pub(crate) fn enter(&mut self) -> Self {
        let inner = Self { global: std::mem::take(&mut self.global), ..Self::default() };
        std::mem::replace(self, inner)
    }

    pub(crate) fn leave(&mut self, outer: Self) {
        let global = std::mem::take(&mut self.global);
        *self = Self { global, ..outer };
    }
}

impl Values for VariableScope {
    fn variable(&self, name: &str) -> &str {
        self.get(name)
    }

    fn capture(&self, number: usize) -> &str {
        self.found.get(number).map_or("", String::as_str)
    }
}

/// The modifiers of `set`, in order of application (RFC 5229 §4.1). Modifiers of equal precedence cannot be
/// combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Modifier {
    Lower,
    Upper,
    LowerFirst,
    UpperFirst,
    QuoteWildcard,
    QuoteRegex,
    EncodeUrl,
    Length,
}

const MODIFIERS: [(&str, Modifier, u8); 8] = [
    ("lower", Modifier::Lower, 40),
    ("upper", Modifier::Upper, 40),
    ("lowerfirst", Modifier::LowerFirst, 30),
    ("upperfirst", Modifier::UpperFirst, 30),
    ("quotewildcard", Modifier::QuoteWildcard, 20),
    ("quoteregex", Modifier::QuoteRegex, 20),
    ("encodeurl", Modifier::EncodeUrl, 15),
    ("length", Modifier::Length, 10),
];

impl Modifier {
    pub(crate) fn apply_all(modifiers: &[Self], value: String) -> String {
        modifiers.iter().fold(value, |value, modifier| modifier.apply(value))
    }

    fn apply(self, value: String) -> String {
        let first = |change: fn(&char) -> char| {
            let mut characters = value.chars();
            characters.next().map(|first| change(&first)).into_iter().chain(characters).collect()
        };
        let quoted = |marks: &str| {
            let quote = |c: char| marks.contains(c).then_some('\\').into_iter().chain([c]);
            value.chars().flat_map(quote).collect()
        };

        match self {
            // Change only ASCII letters, as the RFC specifies, so that existing scripts keep producing the
            // same names.
            Self::Lower => value.to_ascii_lowercase(),
            Self::Upper => value.to_ascii_uppercase(),
            Self::LowerFirst => first(char::to_ascii_lowercase),
            Self::UpperFirst => first(char::to_ascii_uppercase),
            Self::QuoteWildcard => quoted("*?\\"),
            Self::QuoteRegex => quoted("\\.[]{}()*+?^$|"),
            Self::EncodeUrl => notify::encoded(&value),
            Self::Length => value.chars().count().to_string(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Set {
    name: String,
    modifiers: Vec<Modifier>,
    value: Text,
}

pub(crate) fn set(checker: &Checker, a: &mut Arguments<'_>) -> Result<Set, SieveError> {
    checker.needs("variables", "'set'", a.line)?;
    let modifiers = modifiers(checker, a)?;
    let name = name(checker, a)?;
    let value = a.text("the value")?;
    Ok(Set { name, modifiers, value: checker.text(value, a.line)? })
}

/// Parses modifiers such as `:lower`.
pub(crate) fn modifiers(checker: &Checker, a: &mut Arguments<'_>) -> Result<Vec<Modifier>, SieveError> {
    let mut modifiers = Vec::new();
    let mut before = 0;
    for (tag, modifier, precedence) in MODIFIERS {
        if !a.tag(tag) {
            continue;
        }
        if precedence == before {
            return Err(a.error(format!("':{tag}' cannot be used together with the one before it")));
        }
        before = precedence;
        modifiers.push(modifier);
    }

    if modifiers.contains(&Modifier::QuoteRegex) {
        checker.needs("regex", "':quoteregex'", a.line)?;
    }
    if modifiers.contains(&Modifier::EncodeUrl) {
        checker.needs("enotify", "':encodeurl'", a.line)?;
    }
    Ok(modifiers)
}

/// Parses the name of the variable to assign.
pub(crate) fn name(checker: &Checker, a: &mut Arguments<'_>) -> Result<String, SieveError> {
    let name = a.text("the name of a variable")?;
    let plain = name.to_ascii_lowercase();
    let in_space = plain.strip_prefix("global.");
    if in_space.is_some() {
        checker.needs("include", "'global.'", a.line)?;
    }
    if !is_identifier(in_space.unwrap_or(&plain)) {
        return Err(
            a.error(format!("\"{}\" is not a valid name: use letters, digits and '_'", text::cut(name, 40)))
        );
    }
    Ok(plain)
}

impl Set {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let value = run.text(&self.value)?;
        run.assign(&self.name, Modifier::apply_all(&self.modifiers, value))
    }
}

impl Run<'_> {
    pub(crate) fn assign(&mut self, name: &str, value: String) -> Result<(), SieveError> {
        let value = text::cut(&value, VALUE_BYTES_MAX).to_owned();
        let scope = &mut self.scope;
        let (name, values) = match scope.global_name(name) {
            Some(name) => (name, &mut scope.global),
            None => (name, &mut scope.own),
        };
        if !values.contains_key(name) && values.len() >= VARIABLES_MAX {
            return Err(self.failure(format!("too many variables; the limit is {VARIABLES_MAX}")));
        }
        values.insert(name.to_owned(), value);
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct StringTest {
    matcher: Matcher,
    sources: Vec<Text>,
    keys: Keys,
}

pub(crate) fn string(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<StringTest, SieveError> {
    checker.needs("variables", "'string'", a.line)?;
    // The RFC's default ignores case, but Pigeonhole's does not, and existing scripts were tested against
    // Pigeonhole.
    let matcher = checker.matcher_or(Comparator::Octet, a)?;
    let sources = a.texts("the source string")?;
    let sources = checker.texts(&sources, a.line)?;
    Ok(StringTest { matcher, sources, keys: checker.keys(matcher, a)? })
}

impl StringTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let mut values = run.texts(&self.sources)?;
        if self.matcher.is_count() {
            // "counts the number of non-empty strings" (RFC 5229 §5).
            values.retain(|value| !value.is_empty());
        }
        run.matches(self.matcher, &values, &self.keys)
    }
}
