//! Turns folded text into the terms of the index.
//!
//! A term is a hash of a few adjacent characters, and depends on nothing around them. So a text has every
//! term of each of its substrings. The terms are:
//! - all trigrams within words;
//! - in bodies, a fixed third of all 5-grams, which tell apart words that consist of common trigrams;
//! - for CJK, which has no word breaks, all characters and a fixed third of all pairs.

use message::collation::Accents;
use message::search::Region;
use unicode_normalization::char::canonical_combining_class;

/// Bounds the term dictionary, whatever the mail contains. A collision only adds a candidate.
const TERM_BITS: u32 = 20;
const CHAR_BITS: u32 = 21;
const SAMPLE_ONE_IN: u64 = 3;
/// The first character of the CJK blocks.
const WIDE_FROM: char = '\u{2e80}';
/// More terms of a search string would cost time and exclude no more.
const NEEDLE_TERMS_MAX: usize = 48;

/// The last characters of the current word.
#[derive(Default)]
struct GramWindow {
    chars: u128,
    len: u32,
    is_wide: bool,
}

impl GramWindow {
    fn push(&mut self, region: Region, text: &str, mut emit: impl FnMut(u64)) {
        // The terms are the same whether or not searches ignore accents.
        for letter in text.chars().filter_map(|letter| Accents::Ignored.searched(letter)) {
            if letter.is_ascii() && !letter.is_ascii_alphanumeric() {
                self.len = 0;
                continue;
            }
            // Folding can reorder combining marks, so they are left out.
            if !letter.is_ascii() && canonical_combining_class(letter) != 0 {
                continue;
            }

            let is_wide = letter >= WIDE_FROM;
            self.len = if is_wide == self.is_wide { self.len.saturating_add(1) } else { 1 };
            self.chars = self.chars << CHAR_BITS | u128::from(letter);
            self.is_wide = is_wide;

            let (short, long) = if is_wide { (1, 2) } else { (3, 5) };
            if self.len >= short {
                emit(self.hash(region, short) >> (64 - TERM_BITS));
            }
            if self.len >= long && region == Region::Body {
                let hash = self.hash(region, long);
                if hash.is_multiple_of(SAMPLE_ONE_IN) {
                    emit(hash >> (64 - TERM_BITS));
                }
            }
        }
    }

    fn hash(&self, region: Region, len: u32) -> u64 {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let gram = (self.chars & ((1 << (len * CHAR_BITS)) - 1)) << 1 | u128::from(region == Region::Header);
        let mixed = (((gram >> 64) as u64).wrapping_mul(ODD) ^ gram as u64).wrapping_mul(ODD);
        (mixed ^ mixed >> 32).wrapping_mul(ODD)
    }
}

/// A term that no text has.
pub(crate) fn edition_term(fingerprint: u64) -> u64 {
    (1 << TERM_BITS) + (fingerprint >> 34)
}

/// Terms that a text has if it contains `needle`. Empty if the needle's words are too short.
pub fn terms_of(region: Region, needle: &str) -> Vec<u64> {
    let mut terms = Vec::new();
    GramWindow::default().push(region, &message::collation::folded(needle), |term| terms.push(term));
    terms.sort_unstable();
    terms.dedup();
    terms.truncate(NEEDLE_TERMS_MAX);
    terms
}

/// Collects the distinct terms of one message after another.
pub struct TermSet {
    window: GramWindow,
    /// One bit for each possible term.
    seen: Vec<u64>,
    terms: Vec<u64>,
}

impl Default for TermSet {
    fn default() -> Self {
        Self { window: GramWindow::default(), seen: vec![0; (1 << TERM_BITS) / 64], terms: Vec::new() }
    }
}

impl TermSet {
    pub fn push(&mut self, region: Region, folded: &str) {
        self.window.push(region, folded, |term| {
            let word = &mut self.seen[term as usize / 64];
            let bit = 1 << (term % 64);
            if *word & bit == 0 {
                *word |= bit;
                self.terms.push(term);
            }
        });
    }

    /// Returns the terms, and empties the set.
    pub fn take(&mut self) -> Vec<u64> {
        for term in &self.terms {
            self.seen[*term as usize / 64] = 0;
        }
        self.terms.drain(..).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_has_the_terms_of_its_substrings_and_not_those_of_other_words() {
        let text: Vec<char> =
            "Größere Straßenbahnen, Cafe\u{301}-crème ﬁn 東京の会議です abc東 한국어 привет"
                .chars()
                .collect();
        let mut set = TermSet::default();
        set.push(Region::Body, &message::collation::folded(&String::from_iter(&text)));
        let terms = set.take();
        let is_candidate =
            |needle: &str| terms_of(Region::Body, needle).iter().all(|term| terms.contains(term));
        assert!(
            (1..=text.len())
                .flat_map(|len| text.windows(len))
                .all(|piece| is_candidate(&String::from_iter(piece)))
        );
        assert!(is_candidate("Gro\u{ad}ßere Cafe-creme") && is_candidate("grøßere"));
        assert!(!["bahnhof", "大", "пока", "xyz"].into_iter().any(is_candidate));
    }
}
