//! Suggests the intended name for a misspelt key or value.

/// Names are truncated to this many characters before comparison.
const LENGTH_MAX: usize = 64;

/// Returns the closest name in `known`, if the difference is small enough to be a typo.
pub(crate) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let near_enough = (name.chars().take(LENGTH_MAX).count() / 3).max(2);
    known
        .into_iter()
        .map(|candidate| (distance(name, candidate), candidate))
        .filter(|(distance, _)| *distance <= near_enough)
        .min()
        .map(|(_, candidate)| candidate)
}

/// Levenshtein distance: the number of single-character insertions, deletions and substitutions.
fn distance(left: &str, right: &str) -> usize {
    let (left, right): (Vec<char>, Vec<char>) =
        (left.chars().take(LENGTH_MAX).collect(), right.chars().take(LENGTH_MAX).collect());
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.iter().enumerate() {
        let mut diagonal = i;
        let mut before = i + 1;
        for (cell, b) in row.iter_mut().skip(1).zip(&right) {
            let changed = diagonal + usize::from(a != b);
            diagonal = *cell;
            before = changed.min(before + 1).min(diagonal + 1);
            *cell = before;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_edits() {
        for (left, right, expected) in
            [("", "", 0), ("", "abc", 3), ("kitten", "sitting", 3), ("imap", "imaps", 1)]
        {
            assert_eq!(
                (distance(left, right), distance(right, left)),
                (expected, expected),
                "{left} {right}"
            );
        }
    }

    #[test]
    fn a_typo_gets_a_suggestion_and_an_unrelated_word_does_not() {
        assert_eq!(nearest("certifcate", ["key", "certificate"]), Some("certificate"));
        assert_eq!(nearest("colour", ["key", "certificate"]), None);
        assert_eq!(nearest(&"x".repeat(100_000), ["key"]), None);
    }
}
