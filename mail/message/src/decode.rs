//! Decodes transfer encodings and charsets in chunks of bounded size.
//!
//! Mail is often damaged, so decoding is best-effort and never fails. Invalid base64 octets are skipped, an
//! `=` that starts no escape is kept, and unknown charsets are decoded as lossy UTF-8.

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};

use crate::Span;
use crate::source::{PIECE_BYTES_MIN, Source};

pub use crate::charset::{Charset, CharsetDecoder, charset, knows_charset, to_text, undeclared};

/// The most input that is decoded at a time.
const PIECE_BYTES: usize = 8 << 10;
/// The longest quoted-printable escape that is recognized across pieces: `=`, trailing blanks and a line end.
const ESCAPE_BYTES_MAX: usize = 1000;
const _: () = assert!(ESCAPE_BYTES_MAX < PIECE_BYTES_MIN);

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// A Content-Transfer-Encoding (RFC 2045 §6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferEncoding {
    Identity,
    QuotedPrintable,
    Base64,
}

impl TransferEncoding {
    /// Looks up an encoding by name. A missing or unknown name means `Identity`.
    pub fn named(name: Option<&[u8]>) -> Self {
        match name.map(<[u8]>::to_ascii_lowercase).as_deref() {
            Some(b"quoted-printable") => Self::QuotedPrintable,
            Some(b"base64") => Self::Base64,
            Some(_) | None => Self::Identity,
        }
    }

    /// Decodes `body` and passes each chunk to `consume`. Stops when `consume` returns `false`.
    pub fn decode(self, mut body: &[u8], take: &mut dyn FnMut(&[u8]) -> bool) {
        let mut decoder = TransferDecoder::new(self, Span { offset: 0, len: body.len() as u64 });
        while decoder.next(&mut body).is_some_and(&mut *take) {}
    }

    /// Decodes a part of a body that [`Self::independent_len`] or [`Self::unpadded_len`] has measured.
    pub(crate) fn decode_piece(self, input: &[u8]) -> Vec<u8> {
        let mut decoded = Vec::with_capacity(input.len());
        match self {
            Self::Identity => decoded.extend_from_slice(input),
            Self::QuotedPrintable => quoted_printable(input, &mut decoded),
            Self::Base64 => {
                let mut digits = Base64Digits::default();
                digits.push(input, &mut decoded);
                digits.end_group(&mut decoded);
            }
        }
        decoded
    }

    /// The length of a prefix of `input` that decodes independently of what follows it.
    pub(crate) fn independent_len(self, input: &[u8]) -> usize {
        let len = match self {
            Self::Identity => None,
            // In an overlong line, an escape near the end may be incomplete.
            Self::QuotedPrintable => memchr::memrchr(b'\n', input)
                .map(|at| at + 1)
                .or_else(|| memchr::memrchr(b'=', input).filter(|at| at + ESCAPE_BYTES_MAX >= input.len())),
            Self::Base64 => {
                let start = memchr::memrchr(b'=', input).unwrap_or(0);
                // Only the remainder counts, so a sum of bytes will do, which is vectorized.
                let add = |sum: u8, byte: &u8| sum.wrapping_add(is_base64_digit(*byte).into());
                let incomplete = input[start..].iter().fold(0, add) % 4;
                let digits = (start..input.len()).filter(|at| is_base64_digit(input[*at]));
                digits.rev().take(incomplete.into()).last()
            }
        };
        len.filter(|len| *len > 0).unwrap_or(input.len())
    }

    /// The length of a body's last piece without the white space that its last line gained in transit.
    pub(crate) fn unpadded_len(self, input: &[u8]) -> usize {
        match self {
            Self::QuotedPrintable => without_padding(input).len(),
            Self::Identity | Self::Base64 => input.len(),
        }
    }
}

/// Decodes a body piece by piece.
pub(crate) struct TransferDecoder {
    encoding: TransferEncoding,
    rest: Span,
    digits: Base64Digits,
    decoded: Vec<u8>,
}

impl TransferDecoder {
    pub(crate) fn new(encoding: TransferEncoding, body: Span) -> Self {
        Self { encoding, rest: body, digits: Base64Digits::default(), decoded: Vec::new() }
    }

    /// Returns the next piece, which may be empty, or `None` at the end.
    pub(crate) fn next<'a>(&'a mut self, source: &'a mut dyn Source) -> Option<&'a [u8]> {
        let mut input = source.piece_of(Span { len: self.rest.len.min(PIECE_BYTES as u64), ..self.rest });
        if input.is_empty() {
            return None;
        }

        let is_last = input.len() as u64 == self.rest.len;
        if self.encoding == TransferEncoding::QuotedPrintable && !is_last {
            input = &input[..self.encoding.independent_len(input)];
        }
        self.rest = self.rest.after(input.len());
        if is_last {
            input = &input[..self.encoding.unpadded_len(input)];
        }

        self.decoded.clear();
        match self.encoding {
            TransferEncoding::Identity => return Some(input),
            TransferEncoding::QuotedPrintable => quoted_printable(input, &mut self.decoded),
            TransferEncoding::Base64 => self.digits.push(input, &mut self.decoded),
        }
        if is_last {
            self.digits.end_group(&mut self.decoded);
        }
        Some(&self.decoded)
    }
}

fn is_base64_digit(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() | (byte == b'+') | (byte == b'/')
}

/// The digits that have not been decoded. Between two pieces, they are less than a group.
#[derive(Default)]
struct Base64Digits(Vec<u8>);

impl Base64Digits {
    fn push(&mut self, mut input: &[u8], decoded: &mut Vec<u8>) {
        while let Some(at) = memchr::memchr2(b'\n', b'=', input) {
            self.0.extend_from_slice(input[..at].trim_ascii_end());
            // Padding ends a group. Keep going, because the body may be several encodings concatenated.
            if input[at] == b'=' {
                self.end_group(decoded);
            }
            input = &input[at + 1..];
        }

        self.0.extend_from_slice(input.trim_ascii_end());
        self.drop_invalid();
        self.decode(self.0.len() / 4 * 4, decoded);
    }

    fn end_group(&mut self, decoded: &mut Vec<u8>) {
        self.drop_invalid();
        // One digit makes no octet.
        self.decode(self.0.len() - usize::from(self.0.len() % 4 == 1), decoded);
        self.0.clear();
    }

    fn drop_invalid(&mut self) {
        // Unlike `retain` and `all`, this test is vectorized.
        if self.0.iter().fold(false, |found, byte| found | !is_base64_digit(*byte)) {
            self.0.retain(|byte| is_base64_digit(*byte));
        }
    }

    fn decode(&mut self, count: usize, decoded: &mut Vec<u8>) {
        let result = BASE64.decode_vec(&self.0[..count], decoded);
        debug_assert!(result.is_ok());
        self.0.drain(..count);
    }
}

fn hex(high: Option<&u8>, low: Option<&u8>) -> Option<u8> {
    let high = char::from(*high?).to_digit(16)?;
    let low = char::from(*low?).to_digit(16)?;
    u8::try_from(high * 16 + low).ok()
}

fn quoted_printable(mut rest: &[u8], decoded: &mut Vec<u8>) {
    while let Some(at) = memchr::memchr2(b'=', b'\r', rest) {
        let (text, special) = rest.split_at(at);
        if let Some(after) = special.strip_prefix(b"\r\n") {
            decoded.extend_from_slice(without_padding(text));
            decoded.extend_from_slice(b"\r\n");
            rest = after;
            continue;
        }

        decoded.extend_from_slice(text);
        rest = if let Some(octet) = hex(special.get(1), special.get(2)).filter(|_| special[0] == b'=') {
            decoded.push(octet);
            &special[3..]
        } else if let Some(after) = soft_break(special) {
            after
        } else {
            decoded.push(special[0]);
            &special[1..]
        };
    }
    decoded.extend_from_slice(rest);
}

/// White space at the end of a line was added in transit (RFC 2045 §6.7, rule 3).
fn without_padding(line: &[u8]) -> &[u8] {
    let padding = line.iter().rev().take_while(|byte| matches!(byte, b' ' | b'\t')).count();
    &line[..line.len() - padding]
}

/// Strips a soft line break: `=`, any white space added in transit, and the line ending (RFC 2045 §6.7).
fn soft_break(rest: &[u8]) -> Option<&[u8]> {
    let after = rest.strip_prefix(b"=")?;
    let blank = after.iter().take_while(|&&byte| byte == b' ' || byte == b'\t').count();
    let after = after.get(blank..)?;
    after
        .strip_prefix(b"\r\n")
        .or_else(|| after.strip_prefix(b"\n"))
        .or_else(|| after.is_empty().then_some(after))
}

/// Decodes percent encoding (RFC 2231 §4).
pub fn percent(text: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(transfer: TransferEncoding, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        transfer.decode(body, &mut |piece| {
            out.extend_from_slice(piece);
            true
        });
        out
    }

    #[test]
    fn base64_skips_line_breaks_and_invalid_octets() {
        assert_eq!(decoded(TransferEncoding::Base64, b"SGVs\r\nbG8s!IHdvcmxk\r\n"), b"Hello, world");
        assert_eq!(decoded(TransferEncoding::Base64, b"SGk=SGk="), b"HiHi");
        assert_eq!(decoded(TransferEncoding::Base64, b"SGk"), b"Hi");
        assert_eq!(decoded(TransferEncoding::Base64, b"S=SG l\r\n==\r\nSGkhS"), b"HiHi!");

        let long = decoded(TransferEncoding::Base64, "SGVs\r\nb G8s\n".repeat(5000).as_bytes());
        assert!(long == b"Hello,".repeat(5000));
    }

    #[test]
    fn quoted_printable_drops_white_space_at_the_end_of_a_line() {
        let line = "one \t\r\ntwo=20 \r\nthree =\r\n\r\n";
        let decoded = decoded(TransferEncoding::QuotedPrintable, (line.repeat(5000) + "end  ").as_bytes());
        assert!(decoded == ("one\r\ntwo \r\nthree \r\n".repeat(5000) + "end").as_bytes());
    }

    #[test]
    fn quoted_printable_tolerates_invalid_escapes() {
        assert_eq!(
            decoded(TransferEncoding::QuotedPrintable, b"a=3Db=\r\nc= \t\r\nd=zz=e9=C3=A9="),
            b"a=bcd=zz\xe9\xc3\xa9"
        );
        let long = vec![b'x'; 100_000];
        assert_eq!(decoded(TransferEncoding::QuotedPrintable, &long), long);
    }
}
