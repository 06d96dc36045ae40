//! Decodes transfer encodings and charsets in chunks of bounded size.
//!
//! Mail is often damaged, so decoding is best-effort and never fails. Invalid base64 octets are skipped, an
//! `=` that starts no escape is kept, and unknown charsets are decoded as lossy UTF-8.

use crate::source::{PIECE_BYTES_MIN, Source};
use crate::{MimePart, Span};

pub use crate::charset::{Charset, CharsetDecoder, charset, knows_charset, to_text, undeclared};

/// Target size of an output chunk.
const PIECE_BYTES: usize = 8 << 10;
/// The longest quoted-printable escape that is recognized across pieces: `=`, trailing blanks and a line end.
const ESCAPE_BYTES_MAX: usize = 1000;
const _: () = assert!(ESCAPE_BYTES_MAX < PIECE_BYTES_MIN);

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
        let all = Span { offset: 0, len: body.len() as u64 };
        self.decode_span(&mut body, all, take);
    }

    /// The length of a prefix of `input` that decodes independently of what follows it.
    pub(crate) fn independent_len(self, input: &[u8]) -> usize {
        let len = match self {
            Self::Identity => None,
            // An escape near the end may be incomplete.
            Self::QuotedPrintable => {
                memchr::memrchr(b'=', input).filter(|at| at + ESCAPE_BYTES_MAX >= input.len())
            }
            Self::Base64 => {
                let start = memchr::memrchr(b'=', input).unwrap_or(0);
                let digits = (start..input.len()).filter(|at| base64_value(input[*at]).is_some());
                let incomplete = digits.clone().count() % 4;
                digits.rev().take(incomplete).last()
            }
        };
        len.filter(|len| *len > 0).unwrap_or(input.len())
    }

    /// Like `decode`, but reads the body from a `Source`.
    pub(crate) fn decode_span(
        self,
        source: &mut dyn Source,
        mut body: Span,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) {
        let mut pieces = ChunkSink::new(take);
        let mut group = (0, 0);
        while let mut input @ [_, ..] = source.piece_of(body) {
            if self == Self::QuotedPrintable && (input.len() as u64) < body.len {
                input = &input[..self.independent_len(input)];
            }

            let more = match self {
                Self::Identity => input.chunks(PIECE_BYTES).all(&mut *pieces.consume),
                Self::QuotedPrintable => quoted_printable(input, &mut pieces),
                Self::Base64 => base64(input, &mut group, &mut pieces),
            };
            if !more {
                return;
            }
            body = body.after(input.len());
        }

        pieces.flush();
    }
}

/// Decodes the transfer encoding and the charset of a part. Stops when `take` returns `false`.
pub(crate) fn text_of(part: &MimePart, source: &mut dyn Source, take: &mut dyn FnMut(&str) -> bool) {
    let mut text =
        CharsetDecoder::new(charset(part.mime.content_type.param("charset").unwrap_or(b"us-ascii")));
    let transfer = TransferEncoding::named(part.mime.encoding.as_deref());
    transfer.decode_span(source, part.body, &mut |piece| take(text.push(piece, false)));
    take(text.push(b"", true));
}

/// Buffers decoded octets and passes them to a callback in chunks.
struct ChunkSink<'t> {
    piece: Vec<u8>,
    consume: &'t mut dyn FnMut(&[u8]) -> bool,
}

impl<'t> ChunkSink<'t> {
    fn new(consume: &'t mut dyn FnMut(&[u8]) -> bool) -> Self {
        Self { piece: Vec::new(), consume }
    }

    /// Returns `false` if the callback wants no more output.
    fn push(&mut self, bytes: &[u8]) -> bool {
        self.piece.extend_from_slice(bytes);
        self.piece.len() < PIECE_BYTES || self.flush()
    }

    fn flush(&mut self) -> bool {
        let more = self.piece.is_empty() || (self.consume)(&self.piece);
        self.piece.clear();
        more
    }
}

fn base64_value(byte: u8) -> Option<u32> {
    let value = match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' => 62,
        b'/' => 63,
        _ => return None,
    };
    Some(u32::from(value))
}

/// Decodes base64. `group` carries the leftover bits and their count between calls. Returns `false` if the
/// callback wants no more output.
fn base64(body: &[u8], group: &mut (u32, u32), pieces: &mut ChunkSink<'_>) -> bool {
    let (mut bits, mut count) = *group;
    for &byte in body {
        if byte == b'=' {
            // Padding ends a group. Keep going, because the body may be several encodings concatenated.
            bits = 0;
            count = 0;
            continue;
        }

        let Some(value) = base64_value(byte) else { continue };
        bits = bits << 6 | value;
        count += 6;
        if count >= 8 {
            count -= 8;
            let [.., octet] = (bits >> count).to_be_bytes();
            bits &= (1 << count) - 1;
            if !pieces.push(&[octet]) {
                return false;
            }
        }
    }

    *group = (bits, count);
    true
}

fn hex(high: Option<&u8>, low: Option<&u8>) -> Option<u8> {
    let high = char::from(*high?).to_digit(16)?;
    let low = char::from(*low?).to_digit(16)?;
    u8::try_from(high * 16 + low).ok()
}

/// Decodes quoted-printable. Returns `false` if the callback wants no more output.
fn quoted_printable(body: &[u8], pieces: &mut ChunkSink<'_>) -> bool {
    let mut rest = body;
    while !rest.is_empty() {
        let plain = rest.get(..PIECE_BYTES).unwrap_or(rest);
        let plain = memchr::memchr(b'=', plain).unwrap_or(plain.len());
        let (text, escape) = rest.split_at_checked(plain).unwrap_or((rest, b""));
        if !pieces.push(text) {
            return false;
        }
        rest = escape;
        if rest.first() != Some(&b'=') {
            continue;
        }

        if let Some(octet) = hex(rest.get(1), rest.get(2)) {
            if !pieces.push(&[octet]) {
                return false;
            }
            rest = rest.get(3..).unwrap_or_default();
        } else if let Some(after) = soft_break(rest) {
            rest = after;
        } else {
            if !pieces.push(b"=") {
                return false;
            }
            rest = rest.get(1..).unwrap_or_default();
        }
    }
    true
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
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, after)) = rest.split_first() {
        if first == b'%'
            && let Some(octet) = hex(after.first(), after.get(1))
        {
            out.push(octet);
            rest = after.get(2..).unwrap_or_default();
        } else {
            out.push(first);
            rest = after;
        }
    }
    out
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
