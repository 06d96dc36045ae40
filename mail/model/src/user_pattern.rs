//! Compares user names, and patterns of them, whatever their spelling. Every rule and command that selects users does
//! so here.

use std::borrow::Cow;

use crate::user::saslprep;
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

#[cfg(test)]
mod tests {
    use super::matches;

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
