//! The `i;unicode-casemap` collation (RFC 5051), which SEARCH, SORT and THREAD use to compare text.
//!
//! Each character is mapped to its simple title case and then decomposed (NFKD). The results are compared
//! octet by octet. In addition, a tab equals a space, because many headers are folded with tabs.

use unicode_normalization::UnicodeNormalization;

/// Returns the canonical form of `text` for comparison.
pub fn folded(text: &str) -> String {
    let mut folded = Vec::with_capacity(text.len());
    fold(text, &mut folded, Some);
    String::from_utf8(folded).unwrap_or_default()
}

/// Whether a search tells `e` from `é`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Accents {
    #[default]
    Matter,
    Ignored,
}

impl Accents {
    /// What a search compares in place of a folded character.
    pub fn searched(self, letter: char) -> Option<char> {
        match (self, letter) {
            _ if is_invisible(letter) => None,
            (Self::Matter, _) => Some(letter),
            // The marks of other scripts, such as kana or Devanagari, make a different letter.
            (Self::Ignored, '\u{300}'..='\u{36f}') => None,
            // Unicode does not decompose letters with a stroke.
            (Self::Ignored, 'Đ') => Some('D'),
            (Self::Ignored, 'Ħ') => Some('H'),
            (Self::Ignored, 'Ł') => Some('L'),
            (Self::Ignored, 'Ø') => Some('O'),
            (Self::Ignored, 'Ŧ') => Some('T'),
            (Self::Ignored, _) => Some(letter),
        }
    }
}

/// Soft hyphens and characters of zero width.
pub(crate) fn is_invisible(letter: char) -> bool {
    matches!(letter, '\u{ad}' | '\u{34f}' | '\u{200b}' | '\u{200c}' | '\u{2060}' | '\u{feff}')
}

/// Appends the folded form of `text`. `adjust` may drop or replace what characters beyond ASCII are folded to.
pub(crate) fn fold(mut text: &str, out: &mut Vec<u8>, adjust: impl Fn(char) -> Option<char>) {
    let mut buffer = [0; 4];
    while !text.is_empty() {
        let (ascii, rest) = text.split_at(encoding_rs::Encoding::ascii_valid_up_to(text.as_bytes()));
        out.extend(ascii.bytes().map(|byte| if byte == b'\t' { b' ' } else { byte.to_ascii_uppercase() }));
        let (other, rest) = rest.split_at(rest.bytes().take_while(|byte| !byte.is_ascii()).count());
        for character in other.chars().map(title_case).nfkd().filter_map(&adjust) {
            out.extend_from_slice(character.encode_utf8(&mut buffer).as_bytes());
        }
        text = rest;
    }
}

/// Returns the simple title case. The standard library offers only the full upper case, so the exceptions are
/// listed here.
fn title_case(character: char) -> char {
    let after = |distance| char::from_u32(u32::from(character) + distance).unwrap_or(character);
    match character {
        'Ǆ'..='ǆ' => 'ǅ',
        'Ǉ'..='ǉ' => 'ǈ',
        'Ǌ'..='ǌ' => 'ǋ',
        'Ǳ'..='ǳ' => 'ǲ',
        'ᾀ'..='ᾇ' | 'ᾐ'..='ᾗ' | 'ᾠ'..='ᾧ' => after(8),
        'ᾳ' | 'ῃ' | 'ῳ' => after(9),
        // Beyond the RFC: the capital sharp s equals the small one.
        'ẞ' => 'ß',
        _ => {
            let mut upper = character.to_uppercase();
            if upper.len() == 1 { upper.next().unwrap_or(character) } else { character }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_unicode_forms_do_not_matter() {
        for (one, other) in [
            ("crème", "CRE\u{300}ME"),
            ("ｔｅｌ１", "TEL1"),
            ("ｶﾞ", "ガ"),
            ("한", "\u{1112}\u{1161}\u{11ab}"),
            ("ệ", "ê\u{323}"),
            ("a\u{a0}b\tc", "a b c"),
            ("ǆ", "Ǆ"),
            ("ᾳ", "ᾼ"),
            ("ς", "Σ"),
            ("maß", "MAẞ"),
        ] {
            assert_eq!(folded(one), folded(other), "{one}");
        }
        // The example of RFC 5051 §2.
        assert_eq!(folded("\u{1c4}"), "Dz\u{30c}");
    }

    #[test]
    fn letters_with_accents_sort_beside_their_base_letters() {
        assert!(["1", "azur", "Ångström", "Çelik", "dune", "zoo", "[x]", "_x"].map(folded).is_sorted());
    }
}
