//! Normalizes user names so that different spellings compare equal.
//!
//! An account keeps the spelling used in the database, because its id and its home are derived from that
//! name.

use std::borrow::Cow;

use model::user::{UserName, saslprep};

/// The name in lower case and composed characters, with its domain in ASCII (RFC 5890 §2.3.2.1).
pub(super) fn folded(name: &UserName) -> Cow<'_, str> {
    if name.as_str().is_ascii() {
        return Cow::Borrowed(name.as_str());
    }
    let local = saslprep(name.local()).to_lowercase();
    let Some(domain) = name.domain() else { return Cow::Owned(local) };
    let ascii = |label: &str| match punycode::encode(label) {
        Ok(encoded) if !label.is_ascii() => format!("xn--{encoded}"),
        Ok(_) | Err(()) => label.to_owned(),
    };
    let labels: Vec<String> = saslprep(domain).to_lowercase().split('.').map(ascii).collect();
    Cow::Owned(format!("{local}@{}", labels.join(".")))
}

/// The spellings that a collation may equate with this one, the plainest first. The name itself is not among them.
pub(crate) fn plainer_spellings(name: &UserName) -> Vec<UserName> {
    if name.as_str().is_ascii() {
        return Vec::new();
    }
    let parse = |text: String| UserName::parse(&text, None).ok();
    // MySQL's `general_ci` takes this letter for a single s.
    let single_s = parse(name.as_str().replace('ß', "s")).and_then(|name| name.unaccented());
    let lower_case = parse(saslprep(name.as_str()).to_lowercase());

    let mut spellings: Vec<_> = [name.unaccented(), single_s, lower_case].into_iter().flatten().collect();
    spellings.retain(|spelling| spelling != name);
    spellings.dedup();
    spellings
}

/// A third spelling of two names, which only a database that ignores accents finds. Latin-1 has its new letter.
pub(super) fn third_spelling(one: &UserName, other: &UserName) -> Option<UserName> {
    const ACCENTED: [(char, &str); 5] = [('a', "àâ"), ('e', "èê"), ('i', "ìî"), ('o', "òô"), ('u', "ùû")];

    let text = other.as_str();
    let (vowel, accented) =
        text.chars().find_map(|letter| ACCENTED.into_iter().find(|(vowel, _)| *vowel == letter))?;
    let spell = |letter: char| UserName::parse(&text.replacen(vowel, &letter.to_string(), 1), None).ok();
    accented.chars().filter_map(spell).find(|third| third != one)
}
