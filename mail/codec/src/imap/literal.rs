//! Detects a literal announced at the end of a line: `{12}`, or the non-synchronising `{12+}` (RFC 7888).
//!
//! The framer needs this before the command is parsed. The parser later reads the same announcement in
//! context.

use super::command::AppendLiteral;

/// An announced literal whose size does not fit in 63 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LiteralOverflow {
    pub(super) non_sync: bool,
}

/// Returns the literal announced at the end of `line`, using the same syntax as the parser.
pub(super) fn trailing_literal(line: &[u8]) -> Option<Result<AppendLiteral, LiteralOverflow>> {
    let inner = line.strip_suffix(b"}")?;
    let (inner, non_sync) = inner.strip_suffix(b"+").map_or((inner, false), |inner| (inner, true));
    let start = inner.iter().rposition(|byte| !byte.is_ascii_digit())?;
    let brace = inner.get(start)?;
    let digits = inner.get(start + 1..)?;
    if *brace != b'{' || digits.is_empty() {
        return None;
    }
    let size = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok());
    let size = size.filter(|size| *size <= i64::MAX as u64);
    Some(size.map(|size| AppendLiteral { size, non_sync }).ok_or(LiteralOverflow { non_sync }))
}

/// The last bytes of a discarded line, kept to detect whether it announces a literal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LineTail {
    bytes: [u8; LineTail::BYTES],
    length: usize,
}

impl LineTail {
    /// Enough for `{`, 19 digits, `+}` and CRLF, plus extra digits to detect an overflowing size.
    const BYTES: usize = 32;

    pub(super) fn extend(&mut self, more: &[u8]) {
        let more = more.get(more.len().saturating_sub(Self::BYTES)..).unwrap_or_default();
        let keep = self.length.min(Self::BYTES - more.len());
        self.bytes.copy_within(self.length - keep..self.length, 0);
        if let Some(place) = self.bytes.get_mut(keep..keep + more.len()) {
            place.copy_from_slice(more);
        }
        self.length = keep + more.len();
    }

    /// Returns the kept bytes without the line ending.
    pub(super) fn line(&self) -> &[u8] {
        strip_line_ending(self.bytes.get(..self.length).unwrap_or_default())
    }
}

/// Strips CRLF, or the bare LF that some clients send.
pub(super) fn strip_line_ending(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_is_announced_at_the_end_of_a_line_only() {
        let literal = |size, non_sync| Some(Ok(AppendLiteral { size, non_sync }));
        assert_eq!(trailing_literal(b"a LOGIN {5}"), literal(5, false));
        assert_eq!(trailing_literal(b"{0+}"), literal(0, true));
        assert_eq!(
            trailing_literal(b"{9223372036854775808+}"),
            Some(Err(LiteralOverflow { non_sync: true }))
        );
        for line in ["", "}", "{}", "{+}", "5}", "{5", "{5} ", "{-5}", "{5++}", "{a5}", "\"{5}\""] {
            assert_eq!(trailing_literal(line.as_bytes()), None, "{line}");
        }
    }

    #[test]
    fn the_tail_does_not_depend_on_chunk_size() {
        let line = b"a line that is longer than any tail {9223372036854775807+}\r\n";
        for size in 1..line.len() {
            let mut tail = LineTail::default();
            line.chunks(size).for_each(|chunk| tail.extend(chunk));
            assert!(tail.line().ends_with(b" {9223372036854775807+}"));
            assert_eq!(tail.line().len(), LineTail::BYTES - 2);
        }
    }
}
