//! Suggests the intended name for a misspelt key or value.

/// Names are truncated to this many characters before comparison.
const LENGTH_MAX: usize = 64;

/// Returns the closest name in `known`, if the difference is small enough to be a typo.
pub(crate) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name: String = name.chars().take(LENGTH_MAX).collect();
    let near_enough = (name.chars().count() / 3).max(2);
    known
        .into_iter()
        .map(|candidate| (strsim::levenshtein(&name, candidate), candidate))
        .filter(|(distance, _)| *distance <= near_enough)
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_gets_a_suggestion_and_an_unrelated_word_does_not() {
        assert_eq!(nearest("certifcate", ["key", "certificate"]), Some("certificate"));
        assert_eq!(nearest("colour", ["key", "certificate"]), None);
        assert_eq!(nearest(&"x".repeat(100_000), ["key"]), None);
    }
}
