//! Rules out, at a fraction of the tokenizer's cost, that the text of an HTML part has a word. Most parts that a
//! search reads do not match.
//!
//! The filter does not parse. It lets any `<` interrupt the word and any later `>` continue it, and it reads each
//! character reference both as written and as the tokenizer decodes it.
//!
//! Invariant: no part is ruled out whose text or links have the word. Only the tokenizer's text can match.

use unicode_normalization::char::canonical_combining_class;

use crate::collation::{Accents, fold};

/// Bit `n` is set if the text can end with the first `n + 1` octets of the word (the shift-and algorithm).
type Prefixes = u32;

const WORD_BYTES_MAX: usize = Prefixes::BITS as usize;
/// A shorter word is somewhere in most markup.
const WORD_BYTES_MIN: usize = 3;
/// Longer than any named reference.
const REFERENCE_BYTES_MAX: usize = 256;
const KNOWN_REFERENCES_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct WordFilter {
    /// For each octet, where the word has it.
    positions: Box<[Prefixes; 256]>,
    first: u8,
    whole: Prefixes,
    accents: Accents,
}

impl WordFilter {
    /// A filter for the longest word of a folded search string, if that is long enough.
    pub(crate) fn new(folded: &str, accents: Accents) -> Option<Self> {
        // Folding can reorder marks across a tag, so a mark ends the word.
        let ends_word = |letter: char| !letter.is_alphanumeric() || canonical_combining_class(letter) != 0;
        let word = folded.split(ends_word).max_by_key(|word| word.len())?.as_bytes();
        let word = &word[..word.len().min(WORD_BYTES_MAX)];
        if word.len() < WORD_BYTES_MIN {
            return None;
        }

        let mut positions = Box::new([0; 256]);
        for (at, byte) in word.iter().enumerate() {
            positions[usize::from(*byte)] |= 1 << at;
            positions[usize::from(byte.to_ascii_lowercase())] |= 1 << at;
        }
        Some(Self { positions, first: word[0], whole: 1 << (word.len() - 1), accents })
    }

    pub(crate) fn scan(&self) -> WordScan<'_> {
        WordScan { filter: self, progress: Progress::default(), reference: None, known: Vec::new() }
    }

    fn extend(&self, prefixes: Prefixes, byte: u8) -> Prefixes {
        (prefixes << 1 | 1) & self.positions[usize::from(byte)]
    }

    /// Reads folded text, or ASCII in either case, that has no markup.
    fn read(&self, progress: &mut Progress, text: &[u8]) {
        for byte in text {
            progress.current = self.extend(progress.current, *byte);
            progress.reached |= progress.current;
        }
    }

    fn folded(&self, text: &str) -> Vec<u8> {
        let mut folded = Vec::with_capacity(text.len());
        fold(text, &mut folded, |letter| self.accents.searched(letter));
        folded
    }
}

#[derive(Clone, Copy, Default)]
struct Progress {
    current: Prefixes,
    /// The prefixes that a `<` has followed.
    interrupted: Prefixes,
    /// All prefixes so far.
    reached: Prefixes,
}

/// A possible character reference whose end has not been read.
struct OpenReference {
    before: Progress,
    /// The start, if that was in an earlier piece.
    start: String,
}

/// The filter's pass through one part.
pub(crate) struct WordScan<'f> {
    filter: &'f WordFilter,
    progress: Progress,
    reference: Option<OpenReference>,
    /// References without their `&`, and their folded text.
    known: Vec<(String, Vec<u8>)>,
}

impl WordScan<'_> {
    /// Reads the next piece of HTML. Returns whether the word is still ruled out.
    pub(crate) fn push(&mut self, mut html: &str) -> bool {
        while !html.is_empty() {
            html = self.read_reference(html);

            let end = memchr::memchr(b'&', html.as_bytes()).unwrap_or(html.len());
            self.read_markup(&html[..end]);
            html = &html[end..];

            if let Some(rest) = html.strip_prefix('&') {
                self.reference = Some(OpenReference { before: self.progress, start: String::new() });
                self.progress.current = 0;
                html = rest;
            }
        }
        self.progress.reached & self.filter.whole == 0
    }

    /// Whether the part, which has ended, can have the word.
    pub(crate) fn may_match(mut self) -> bool {
        !self.push(" ")
    }

    /// Reads HTML that has no `&`.
    fn read_markup(&mut self, mut html: &str) {
        while !html.is_empty() {
            let (ascii, rest) = html.split_at(encoding_rs::Encoding::ascii_valid_up_to(html.as_bytes()));
            self.read_ascii(ascii.as_bytes());
            if rest.is_empty() {
                return;
            }

            let (other, rest) = rest.split_at(rest.bytes().take_while(|byte| !byte.is_ascii()).count());
            self.filter.read(&mut self.progress, &self.filter.folded(other));
            html = rest;
        }
    }

    fn read_ascii(&mut self, mut html: &[u8]) {
        let Progress { mut current, mut interrupted, mut reached } = self.progress;
        let [upper, lower] = [self.filter.first, self.filter.first.to_ascii_lowercase()];
        loop {
            if current == 0 {
                let next = match interrupted {
                    0 => memchr::memchr2(upper, lower, html),
                    _ => memchr::memchr3(upper, lower, b'>', html),
                };
                html = &html[next.unwrap_or(html.len())..];
            }
            let Some((byte, rest)) = html.split_first() else { break };

            current = match byte {
                b'<' => {
                    interrupted |= current;
                    0
                }
                b'>' => interrupted,
                _ => self.filter.extend(current, *byte),
            };
            reached |= current;
            html = rest;
        }
        self.progress = Progress { current, interrupted, reached };
    }

    /// Continues the open reference, if there is one. Returns what follows it.
    fn read_reference<'h>(&mut self, html: &'h str) -> &'h str {
        let Some(mut open) = self.reference.take() else { return html };
        let name_len = html.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'#').count();
        let has_semicolon = html.as_bytes().get(name_len) == Some(&b';');
        let (name, rest) = html.split_at(name_len + usize::from(has_semicolon));
        self.filter.read(&mut self.progress, name.as_bytes());

        if open.start.len() + name.len() > REFERENCE_BYTES_MAX {
            self.progress.reached = Prefixes::MAX;
        } else if name_len == html.len() {
            open.start.push_str(name);
            self.reference = Some(open);
        } else if open.start.is_empty() {
            self.read_decoded(open.before, name);
        } else {
            self.read_decoded(open.before, &(open.start + name));
        }
        rest
    }

    fn read_decoded(&mut self, mut decoded: Progress, name: &str) {
        let at = self.known.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
            let text = self.filter.folded(&super::visible_text(&format!("&{name}")));
            self.known.truncate(KNOWN_REFERENCES_MAX - 1);
            self.known.push((name.to_owned(), text));
            self.known.len() - 1
        });

        self.filter.read(&mut decoded, &self.known[at].1);
        self.progress.current |= decoded.current;
        self.progress.reached |= decoded.reached;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn folded(text: &str, accents: Accents) -> String {
        let mut folded = Vec::new();
        fold(text, &mut folded, |letter| accents.searched(letter));
        String::from_utf8(folded).unwrap()
    }

    fn may_match(word: &str, accents: Accents, pieces: &[&str]) -> bool {
        let filter = WordFilter::new(word, accents).unwrap();
        let mut scan = filter.scan();
        for piece in pieces {
            scan.push(piece);
        }
        scan.may_match()
    }

    #[test]
    fn ordinary_markup_is_ruled_out() {
        let html = "<p>I am</p><td>&nbsp;</td><a href='?a&b=1'>in voice</a> inv&ouml;ice <b>in</b>vite";
        assert!(!may_match("INVOICE", Accents::Matter, &[html]));
        assert!(may_match("INVOICE", Accents::Ignored, &[html]));
    }

    #[test]
    fn a_reference_of_any_length_is_not_ruled_out() {
        let html = format!("a&#{}98;c", "0".repeat(1000));
        assert!(may_match("ABC", Accents::Matter, &[&html]));
    }

    #[rustfmt::skip]
    const FRAGMENTS: [&str; 44] = [
        "a", "B", "no", "t", "1", "é", "ж", "ﬁ", "\u{ad}", "\u{301}", "\u{323}", " ", "\0", "\r", ";", "=", "#", "<", ">", "\"",
        "<b>", "</b>", "<p>", "<i title='>'>", "<!--", "-->", "<a href=\"", "\">", "<style>", "</style>", "<textarea>", "</>",
        "&", "&amp;", "&not", "&auml", "&Auml;", "&shy;", "&zwnj;", "&fjlig;", "&#98", "&#x436;", "&lt;", "&gt",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn no_word_that_the_tokenizer_reads_is_ruled_out(
            fragments in prop::collection::vec(prop::sample::select(&FRAGMENTS[..]), 0..24),
            accents in prop::sample::select(&[Accents::Matter, Accents::Ignored][..]),
        ) {
            let html = fragments.concat();
            let letters: Vec<&str> = html.split_inclusive(|_| true).collect();

            let mut rest = Some(html.as_bytes());
            let mut text = String::new();
            let mut fill = |buffer: &mut Vec<u8>| rest.take().map(|html| buffer.extend(html)).is_some();
            crate::html::read(&mut fill, &mut |_, piece| {
                text.push_str(piece);
                true
            });

            let text: Vec<char> = folded(&text, accents).chars().collect();
            for word in (2..=5).flat_map(|len| text.windows(len)).map(String::from_iter) {
                if WordFilter::new(&word, accents).is_some() {
                    prop_assert!(may_match(&word, accents, &[&html]), "{word} in {html}");
                    prop_assert!(may_match(&word, accents, &letters), "{word} in pieces of {html}");
                }
            }
        }
    }
}
