//! Normalizes user names so that different spellings compare equal.
//!
//! An account keeps the spelling used in the database, because its id and its home are derived from that
//! name.

use std::borrow::Cow;

use model::user::{UserName, saslprep};

pub(super) fn folded(name: &UserName) -> Cow<'_, str> {
    model::user_pattern::folded(name.as_str())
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
