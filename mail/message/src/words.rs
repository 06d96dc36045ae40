//! Decodes encoded words in header fields (RFC 2047).
//!
//! White space between two encoded words is dropped (RFC 2047 §6.2). A word in an unknown charset is left as
//! it is. The RFC's limit of 75 octets is not enforced, because mailers exceed it.

use crate::decode::{self, Charset, TransferEncoding};

/// Decodes a whole field value, unfolded or not.
pub fn decode(value: &[u8]) -> String {
    let mut text = String::new();
    decode_into(value, &mut |piece| text.push_str(piece));
    text
}

/// Decodes a field value and passes it to `take` in chunks. Line endings are removed.
pub fn decode_into(value: &[u8], take: &mut dyn FnMut(&str)) {
    let mut rest = value;
    let mut after_word = false;
    while !rest.is_empty() {
        let start = find_word(rest);
        let at = start.as_ref().map_or(rest.len(), |found| found.at);
        let (plain, _) = rest.split_at_checked(at).unwrap_or((rest, b""));
        let gap = after_word && start.is_some() && plain.iter().all(u8::is_ascii_whitespace);
        if !gap && !plain.is_empty() {
            take_plain(plain, take);
        }

        let Some(found) = start else { return };
        rest = found.word.decode_run(found.after, take);
        after_word = true;
    }
}

fn take_plain(plain: &[u8], take: &mut dyn FnMut(&str)) {
    if memchr::memchr2(b'\r', b'\n', plain).is_none() {
        // Most text is valid UTF-8 and needs no copy.
        return match std::str::from_utf8(plain) {
            Ok(text) => take(text),
            Err(_) => take(&decode::undeclared(plain)),
        };
    }
    let unfolded: Vec<u8> = plain.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
    take(&decode::undeclared(&unfolded));
}

struct WordMatch<'a> {
    at: usize,
    word: EncodedWord<'a>,
    after: &'a [u8],
}

#[derive(Clone, Copy)]
struct EncodedWord<'a> {
    charset: Charset,
    base64: bool,
    text: &'a [u8],
}

impl<'a> EncodedWord<'a> {
    /// Reads `=?charset?Q?text?=` at the start of `bytes`.
    fn parse(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let rest = bytes.strip_prefix(b"=?")?;
        let (charset, rest) = until_question_mark(rest)?;
        let (kind, rest) = until_question_mark(rest)?;
        let base64 = match kind {
            b"B" | b"b" => true,
            b"Q" | b"q" => false,
            _ => return None,
        };
        let (text, rest) = until_question_mark(rest)?;
        let rest = rest.strip_prefix(b"=")?;
        Some((Self { charset: Charset::named(charset)?, base64, text }, rest))
    }

    fn octets(self, out: &mut Vec<u8>) {
        let mut take = |piece: &[u8]| {
            out.extend_from_slice(piece);
            true
        };
        if self.base64 {
            return TransferEncoding::Base64.decode(self.text, &mut take);
        }
        let spaced: Vec<u8> = self.text.iter().map(|&byte| if byte == b'_' { b' ' } else { byte }).collect();
        TransferEncoding::QuotedPrintable.decode(&spaced, &mut take);
    }

    /// Decodes this word together with adjacent words in the same charset, because some mailers split a
    /// character across words. Returns the input after them.
    fn decode_run(self, after: &'a [u8], take: &mut dyn FnMut(&str)) -> &'a [u8] {
        let mut octets = Vec::new();
        self.octets(&mut octets);

        let mut rest = after;
        while let Some((next, after)) = EncodedWord::parse(rest.trim_ascii_start()) {
            if next.charset != self.charset {
                break;
            }
            let start = octets.len();
            next.octets(&mut octets);
            if self.charset.restarts_at(&octets[start..]) {
                take(&self.charset.decode(octets.drain(..start).as_slice()));
            }
            rest = after;
        }

        take(&self.charset.decode(&octets));
        rest
    }
}

fn until_question_mark(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // RFC 2047 §2 forbids white space within a word, but some mailers leave it in Q-encoded text.
    let end = bytes.iter().position(|&byte| byte == b'?' || byte == b'\n')?;
    let (text, rest) = bytes.split_at_checked(end)?;
    Some((text, rest.strip_prefix(b"?")?))
}

/// Finds the first encoded word. Each `=?` is tried once, and an attempt stops at the end of the line.
fn find_word(bytes: &[u8]) -> Option<WordMatch<'_>> {
    for at in memchr::memchr_iter(b'=', bytes) {
        let Some(tail) = bytes.get(at..) else { continue };
        if let Some((word, after)) = EncodedWord::parse(tail) {
            return Some(WordMatch { at, word, after });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &str) -> String {
        decode(value.as_bytes())
    }

    #[test]
    fn the_examples_of_rfc_2047_are_read() {
        assert_eq!(text("=?ISO-8859-1?Q?a?="), "a");
        assert_eq!(text("=?ISO-8859-1?Q?a?= b"), "a b");
        assert_eq!(text("=?ISO-8859-1?Q?a?= =?ISO-8859-1?Q?b?="), "ab");
        assert_eq!(text("=?ISO-8859-1?Q?a?=\r\n  =?ISO-8859-1?Q?b?="), "ab");
        assert_eq!(text("=?ISO-8859-1?Q?a_b?="), "a b");
        assert_eq!(text("=?US-ASCII?Q?Keith_Moore?= <moore@cs.utk.edu>"), "Keith Moore <moore@cs.utk.edu>");
        assert_eq!(
            text(
                "=?ISO-8859-1?B?SWYgeW91IGNhbiByZWFkIHRoaXMgeW8=?=\r\n =?ISO-8859-2?B?dSB1bmRlcnN0YW5kIHRoZSBleGFtcGxlLg==?="
            ),
            "If you can read this you understand the example."
        );
        assert_eq!(text("=?utf-8*en?q?=C3=A9?="), "é");
    }

    #[test]
    fn a_character_split_across_words_is_decoded() {
        assert_eq!(text("=?utf-8?Q?=E2=82?= =?utf-8?Q?=AC?="), "€");
    }

    #[test]
    fn adjacent_words_in_stateful_charsets_are_joined() {
        for (value, expected) in [
            ("=?iso-2022-jp?Q?=1B$B$3=1B(B?= =?ISO-2022-JP?Q?=1B$B$s=1B(B?=", "こん"),
            ("=?iso-2022-jp?Q?=1B$B$3$?= =?iso-2022-jp?Q?s=1B(B?=", "こん"),
            ("=?iso-2022-kr?Q?=1B$)C=0EGQ=0F?= =?iso-2022-kr?Q?=0EGQ=0F?=", "한한"),
            ("=?utf-7?Q?+AOQ?= =?utf-7?Q?hnlich?=", "ähnlich"),
            ("=?utf-16?Q?=FE=FF=00a?= =?utf-16?Q?=FF=FEb=00?= =?utf-16?Q?c=00?=", "abc"),
            ("=?utf-8?Q?=E2=82?= =?utf8?Q?=AC?=", "€"),
        ] {
            assert_eq!(text(value), expected, "{value}");
        }
    }

    #[test]
    fn invalid_encoded_words_are_left_unchanged() {
        for value in ["=?x", "=?utf-8?Q?a", "=?nonsense-8?Q?a?=", "=?utf-8?X?a?=", "a =? b ?= c", "=?=?=?=?"]
        {
            assert_eq!(text(value), value);
        }
        assert_eq!(decode(b"caf\xe9"), "café");
        assert_eq!(decode("café".as_bytes()), "café");
    }
}
