//! Serves a range of a message without its transfer encodings (RFC 3516).
//!
//! One pass over the range yields a [`DecodedLayout`]: a list of small pieces that decode independently. It
//! gives the decoded size, and lets a client fetch any slice at the cost of that slice.

use crate::decode::TransferEncoding;
use crate::source::Source;
use crate::{Content, Limits, MimePart, Span, header};

/// Maximum encoded size of a piece.
const PIECE_BYTES: usize = 48 << 10;
const BINARY_FIELD: &[u8] = b"Content-Transfer-Encoding: binary\r\n";
const KNOWN_ENCODINGS: [&[u8]; 6] = [b"", b"7bit", b"8bit", b"binary", b"base64", b"quoted-printable"];

#[derive(Debug, Default)]
pub struct DecodedLayout {
    pieces: Vec<EncodedPiece>,
    pub size: u64,
    pub has_nul: bool,
    /// True if a part has an encoding that cannot be removed. The layout is then incomplete.
    pub has_unknown_encoding: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct EncodedPiece {
    pub encoded: Span,
    /// The piece's place in the decoded data.
    pub decoded: Span,
    /// `None` for an inserted Content-Transfer-Encoding field, which ignores its encoded bytes.
    encoding: Option<TransferEncoding>,
}

impl EncodedPiece {
    pub fn decode(&self, encoded: &[u8]) -> Vec<u8> {
        self.encoding.map_or_else(|| BINARY_FIELD.to_vec(), |encoding| encoding.decode_piece(encoded))
    }
}

impl DecodedLayout {
    /// Measures `span` with every part in it decoded.
    pub fn of(root: &MimePart, span: Span, source: &mut dyn Source) -> Self {
        let mut layout = Self::default();
        let mut at = span.offset;
        let is_inside = |part: &&MimePart| {
            matches!(part.content, Content::Leaf)
                && span.offset <= part.body.offset
                && part.body.end() <= span.end()
        };

        for part in root.walk().filter(is_inside) {
            let name = part.mime.encoding.as_deref();
            if name.is_some_and(|name| !KNOWN_ENCODINGS.iter().any(|known| name.eq_ignore_ascii_case(known)))
            {
                return Self { has_unknown_encoding: true, ..layout };
            }
            let encoding = TransferEncoding::named(name);
            if encoding == TransferEncoding::Identity {
                continue;
            }

            if at <= part.header.offset {
                // Reading in order avoids a seek back.
                layout.add(source, at..part.header.offset, TransferEncoding::Identity);
                at = part.header.offset;
                if let Some(field) =
                    encoding_field(&source.copy(part.header, Limits::default().header_bytes_max))
                {
                    let field = Span { offset: at + field.start as u64, len: field.len() as u64 };
                    layout.add(source, at..field.offset, TransferEncoding::Identity);
                    // The new field comes last, before the blank line, as with Dovecot.
                    at = part.body.offset.saturating_sub(2).max(field.end());
                    layout.add(source, field.end()..at, TransferEncoding::Identity);
                    layout.push(Span { offset: at - 1, len: 1 }, None, b"");
                }
            }

            layout.add(source, at..part.body.offset, TransferEncoding::Identity);
            at = part.body.end();
            layout.add(source, part.body.offset..at, encoding);
        }

        layout.add(source, at..span.end(), TransferEncoding::Identity);
        layout
    }

    /// The piece that contains this offset of the decoded data.
    pub fn piece_at(&self, offset: u64) -> Option<EncodedPiece> {
        self.pieces.get(self.pieces.partition_point(|piece| piece.decoded.end() <= offset)).copied()
    }

    fn add(&mut self, source: &mut dyn Source, range: std::ops::Range<u64>, encoding: TransferEncoding) {
        let mut rest = Span { offset: range.start, len: range.end.saturating_sub(range.start) };
        while let input @ [_, ..] = source.piece_of(Span { len: rest.len.min(PIECE_BYTES as u64), ..rest }) {
            let is_last = input.len() as u64 == rest.len;
            let len = if is_last { encoding.unpadded_len(input) } else { encoding.independent_len(input) };
            self.push(Span { len: len as u64, ..rest }, Some(encoding), &input[..len]);
            rest = rest.after(if is_last { input.len() } else { len });
        }
    }

    fn push(&mut self, encoded: Span, encoding: Option<TransferEncoding>, input: &[u8]) {
        let mut piece = EncodedPiece { encoded, decoded: Span { offset: self.size, len: 0 }, encoding };
        let decoded = piece.decode(input);
        piece.decoded.len = decoded.len() as u64;
        self.has_nul |= decoded.contains(&0);
        self.size = piece.decoded.end();
        self.pieces.push(piece);
    }
}

/// The place of the Content-Transfer-Encoding field in a header, with its line ending.
pub(crate) fn encoding_field(header: &[u8]) -> Option<std::ops::Range<usize>> {
    let field = header::fields_named(header, b"content-transfer-encoding").next()?.raw;
    let start = field.as_ptr().addr() - header.as_ptr().addr();
    Some(start..start + field.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binary_encode::BinaryEncoder;

    fn decoded(mut wire: &[u8]) -> Vec<u8> {
        let root = crate::parse(wire, &Limits::default()).root;
        let layout = DecodedLayout::of(&root, root.span(), &mut wire);
        layout.pieces.iter().flat_map(|piece| piece.decode(piece.encoded.of(wire))).collect()
    }

    #[test]
    fn binary_parts_of_any_size_come_back_unchanged() {
        for size in [1, 54, 55, 56, 57, 58, 114, 4095, 4096, 200_001] {
            let data: Vec<u8> = (0..size).map(|at: usize| b"\0\n\r-\xffb"[at * at % 7 % 6]).collect();
            let part = [BINARY_FIELD, b"\r\n", &data].concat();
            let nested = [
                b"Content-Type: multipart/mixed; boundary=x\r\n\r\n--x\r\n",
                &part[..],
                b"\r\n--x\r\nContent-Type: message/rfc822\r\n\r\n",
                &part,
                b"\r\n--x--\r\n",
            ]
            .concat();
            for (message, step) in [(&part, 1000), (&nested, 7), (&nested, usize::MAX)] {
                let mut encoder = BinaryEncoder::default();
                let mut stored: Vec<u8> =
                    message.chunks(step).flat_map(|chunk| encoder.push(chunk)).collect();
                stored.extend(encoder.finish());
                assert!(stored.is_ascii() && crate::wire::is_wire(&stored));
                assert!(decoded(&stored) == *message, "{size} bytes in steps of {step}");
            }
        }
    }

    #[test]
    fn a_quoted_name_of_an_encoding_is_understood() {
        let decoded = decoded(b"Content-Transfer-Encoding: \"base64\"\r\n\r\naGk=");
        assert_eq!(decoded, [BINARY_FIELD, b"\r\nhi"].concat());
    }

    #[test]
    fn the_padding_of_quoted_printable_lines_is_dropped() {
        let lines = "a  \r\nb=20 \r\n".repeat(50_000);
        let wire = format!("Content-Transfer-Encoding: quoted-printable\r\n\r\n{lines} ");
        let expected = [BINARY_FIELD, b"\r\n", "a\r\nb \r\n".repeat(50_000).as_bytes()].concat();
        assert!(decoded(wire.as_bytes()) == expected);
    }

    #[test]
    fn a_piece_never_ends_within_an_escape() {
        let wire =
            format!("Content-Transfer-Encoding: quoted-printable\r\n\r\n{}", "a=3D=\r\n".repeat(50_000));
        assert!(decoded(wire.as_bytes()) == [BINARY_FIELD, b"\r\n", "a=".repeat(50_000).as_bytes()].concat());
    }
}
