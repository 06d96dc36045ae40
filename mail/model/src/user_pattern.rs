//! Compares user names, and patterns of them, whatever their spelling. Every rule and command that selects users does
//! so here.

use std::borrow::Cow;

use crate::user::{original_name, saslprep};
use crate::wildcard;

/// The name in lower case and composed characters, with its domain in ASCII (RFC 5890 §2.3.2.1).
pub fn folded(name: &str) -> Cow<'_, str> {
    if name.is_ascii() {
        return Cow::Borrowed(name);
    }
    let name = saslprep(name).to_lowercase();
    match name.split_once('@') {
        Some((local, domain)) => format!("{local}@{}", ascii_domain(domain)).into(),
        None => name.into(),
    }
}

/// The form in which two spellings of a domain are equal. A label with a wildcard is left as it is.
pub fn ascii_domain(domain: &str) -> String {
    let ascii = |label: &str| match punycode::encode(label) {
        Ok(encoded) if !label.is_ascii() && !label.contains(['*', '?', '%']) => format!("xn--{encoded}"),
        Ok(_) | Err(()) => label.to_owned(),
    };
    let labels: Vec<String> = saslprep(domain).to_lowercase().split('.').map(ascii).collect();
    labels.join(".")
}

/// Whether the user matches a [`wildcard`] pattern, in any letter case and with the domain in either form.
pub fn matches(pattern: &str, user: &str) -> bool {
    let pattern = saslprep(pattern.trim()).to_lowercase();
    let user = saslprep(user).to_lowercase();
    if wildcard::matches(&pattern, &user) {
        return true;
    }
    if pattern.is_ascii() && user.is_ascii() {
        return false;
    }

    // A pattern such as `*.example.org` has only a domain.
    let pattern = if pattern.contains('@') { folded(&pattern) } else { ascii_domain(&pattern).into() };
    wildcard::matches(&pattern, &folded(&user))
}

/// The names by which rules select an account: the present one, and those that it had before a rename.
///
/// A rule is a list of patterns, and one that starts with `!` is an exclusion. Any name counts for both kinds, so a
/// rename ends neither a rule nor an exclusion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountNames(Vec<String>);

impl AccountNames {
    /// The names of an account that has had only this one.
    pub fn only(user: &str) -> Self {
        Self(vec![original_name(user).into_owned()])
    }

    pub fn add(&mut self, name: &str) {
        if !self.contains(name) {
            self.0.push(original_name(name).into_owned());
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        let name = original_name(name);
        self.iter().any(|known| known == name)
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub fn is_selected_by(&self, rule: &[String]) -> bool {
        self.iter().any(|name| self.is_selected_as(name, rule))
    }

    /// Whether the rule selects the account by this one of its names.
    pub fn is_selected_as(&self, name: &str, rule: &[String]) -> bool {
        let includes = |pattern: &String| exclusion(pattern).is_none() && matches(pattern, name);
        rule.iter().any(includes) && !self.is_excluded_by(rule)
    }

    fn is_excluded_by(&self, rule: &[String]) -> bool {
        let mut exclusions = rule.iter().filter_map(|pattern| exclusion(pattern));
        exclusions.any(|pattern| self.iter().any(|name| matches(pattern, name)))
    }
}

/// Whether a name passes a filter. Unlike a rule, one that has nothing but exclusions passes all other names.
pub fn passes(filter: &[String], user: &str) -> bool {
    // A client can type a name that looks made up, so it is taken as it is.
    let names = AccountNames(vec![user.to_owned()]);
    let only_excludes = filter.iter().all(|pattern| exclusion(pattern).is_some());
    if only_excludes { !names.is_excluded_by(filter) } else { names.is_selected_by(filter) }
}

/// What follows the `!` of a pattern that excludes.
pub fn exclusion(pattern: &str) -> Option<&str> {
    pattern.trim_start().strip_prefix('!')
}

#[cfg(test)]
mod tests {
    use super::{AccountNames, matches};

    #[test]
    fn any_name_selects_an_account_and_any_name_excludes_it() {
        let mut names = AccountNames::only("ada~kept-1@example.com");
        names.add("ada@example.org");
        for (rule, expected) in [
            ("*@example.org", true),
            ("ada@example.com", true),
            ("* !grace@*", true),
            ("*@example.net", false),
            ("*@example.org !ada@example.com", false),
            ("!*@example.org *@example.com", false),
            ("!grace@*", false),
        ] {
            let patterns: Vec<String> = rule.split(' ').map(str::to_owned).collect();
            assert_eq!(names.is_selected_by(&patterns), expected, "{rule}");
        }
    }

    #[test]
    fn a_pattern_matches_every_spelling_of_a_user() {
        for (pattern, user, expected) in [
            (" *@Example.ORG ", "ada@example.org", true),
            ("*@büro.example", "ada@xn--bro-hoa.example", true),
            ("*@xn--bro-hoa.example", "ada@büro.example", true),
            ("*@BÜRO.example", "ada@bu\u{308}ro.example", true),
            ("*.büro.example", "ada@mail.xn--bro-hoa.example", true),
            ("*@bü*", "ada@büro.example", true),
            ("ünal@*", "Ünal@example.org", true),
            ("*@büro.example", "ada@buro.example", false),
            ("*@example.org", "ada@example.com", false),
        ] {
            assert_eq!(matches(pattern, user), expected, "{pattern} {user}");
        }
    }
}
