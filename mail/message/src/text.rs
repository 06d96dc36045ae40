//! The text of a part as its reader sees it. SEARCH, the index and PREVIEW all get it from here.

use crate::decode::{CharsetDecoder, TransferDecoder, TransferEncoding, charset};
use crate::html::WordFilter;
use crate::source::Source;
use crate::{MimePart, html};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextKind {
    Ordinary,
    /// Within a `blockquote` of HTML.
    Quoted,
    /// The targets of the links in HTML, and the descriptions of its images. They follow all other text, so that they break up no phrase.
    Links,
}

/// Receives a piece of text, and returns whether it wants more.
pub(crate) type TakeText<'a> = dyn FnMut(TextKind, &str) -> bool + 'a;

/// Decodes a part's transfer encoding, its charset and its HTML, in pieces of bounded size.
pub(crate) fn read(part: &MimePart, source: &mut dyn Source, take: &mut TakeText<'_>) {
    let mut decoded = DecodedText::new(part, source);
    if is_html(part) {
        let mut fill = |buffer: &mut Vec<u8>| {
            decoded.next().map(|piece| buffer.extend_from_slice(piece.as_bytes())).is_some()
        };
        return html::read(&mut fill, take);
    }

    while decoded.next().is_some_and(|piece| take(TextKind::Ordinary, piece)) {}
}

/// Whether the part is HTML whose text cannot have the filter's word.
pub(crate) fn is_ruled_out(part: &MimePart, source: &mut dyn Source, filter: &WordFilter) -> bool {
    if !is_html(part) {
        return false;
    }

    let mut decoded = DecodedText::new(part, source);
    let mut scan = filter.scan();
    while decoded.next().is_some_and(|piece| scan.push(piece)) {}
    !scan.may_match()
}

fn is_html(part: &MimePart) -> bool {
    part.mime.content_type.is("text", "html")
}

struct DecodedText<'s> {
    source: &'s mut dyn Source,
    transfer: TransferDecoder,
    charset: CharsetDecoder,
    has_ended: bool,
}

impl<'s> DecodedText<'s> {
    fn new(part: &MimePart, source: &'s mut dyn Source) -> Self {
        let encoding = TransferEncoding::named(part.mime.encoding.as_deref());
        let declared = part.mime.content_type.param("charset").unwrap_or(b"us-ascii");
        Self {
            source,
            transfer: TransferDecoder::new(encoding, part.body),
            charset: CharsetDecoder::new(charset(declared)),
            has_ended: false,
        }
    }

    fn next(&mut self) -> Option<&str> {
        if self.has_ended {
            return None;
        }

        let piece = self.transfer.next(self.source);
        self.has_ended = piece.is_none();
        Some(self.charset.push(piece.unwrap_or_default(), self.has_ended))
    }
}
