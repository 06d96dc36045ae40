//! Converts the binary parts of an incoming message to base64 (RFC 3516 §4.4).
//!
//! Stores and protocols treat a message as lines, and would change a bare line feed in binary data. All other
//! bytes pass unchanged, and the result does not depend on how the input is split.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::binary::encoding_field;
use crate::{Limits, wire};

/// A longer line is processed in pieces. It cannot be a boundary delimiter.
const LINE_BYTES_MAX: usize = 4096;
/// A part with a longer header passes unchanged.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// Input bytes in a base64 line of 76 characters.
const BASE64_LINE_BYTES: usize = 57;

#[derive(Default)]
pub struct BinaryEncoder {
    state: EncoderState,
    line: Vec<u8>,
    is_mid_line: bool,
    /// The header so far, or the binary data that is not encoded yet.
    pending: Vec<u8>,
    /// The boundaries of the enclosing multiparts, outermost first.
    boundaries: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum EncoderState {
    #[default]
    Header,
    Text,
    Binary,
}

impl BinaryEncoder {
    pub fn push(&mut self, mut input: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(input.len());
        while !input.is_empty() {
            let fitting = input.len().min(LINE_BYTES_MAX - self.line.len());
            let (piece, rest) =
                input.split_at(memchr::memchr(b'\n', &input[..fitting]).map_or(fitting, |at| at + 1));
            self.line.extend_from_slice(piece);
            input = rest;
            if self.line.ends_with(b"\n") || self.line.len() == LINE_BYTES_MAX {
                self.end_line(&mut out);
            }
        }
        out
    }

    pub fn finish(mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.end_line(&mut out);
        self.flush(self.pending.len(), &mut out);
        out
    }

    fn end_line(&mut self, out: &mut Vec<u8>) {
        let line = std::mem::take(&mut self.line);
        let starts_line = !std::mem::replace(&mut self.is_mid_line, !line.ends_with(b"\n"));
        if starts_line && let Some(next) = self.delimiter(&line) {
            if self.state == EncoderState::Binary {
                // The line ending before a delimiter is not data (RFC 2046 §5.1.1).
                self.pending.pop();
                self.pending.pop_if(|byte| *byte == b'\r');
            }
            self.flush(self.pending.len(), out);
            self.state = next;
            return out.extend(line);
        }

        self.pending.extend_from_slice(&line);
        match self.state {
            EncoderState::Header if starts_line && matches!(line[..], [b'\n'] | [b'\r', b'\n']) => {
                self.end_header(out)
            }
            EncoderState::Header if self.pending.len() > HEADER_BYTES_MAX => self.state = EncoderState::Text,
            EncoderState::Header => {}
            EncoderState::Text => out.append(&mut self.pending),
            EncoderState::Binary => {
                self.flush(self.pending.len().saturating_sub(3) / BASE64_LINE_BYTES * BASE64_LINE_BYTES, out)
            }
        }
    }

    /// If the line is a boundary delimiter, closes the parts that it ends and returns the next state.
    fn delimiter(&mut self, line: &[u8]) -> Option<EncoderState> {
        let text = line.strip_prefix(b"--")?.trim_ascii_end();
        let level = self
            .boundaries
            .iter()
            .rposition(|boundary| matches!(text.strip_prefix(&boundary[..]), Some(b"" | b"--")))?;
        let has_next = text == self.boundaries[level];
        self.boundaries.truncate(level + usize::from(has_next));
        Some(if has_next { EncoderState::Header } else { EncoderState::Text })
    }

    fn end_header(&mut self, out: &mut Vec<u8>) {
        let limits = Limits::default();
        let mime = crate::parse(&wire::convert(&self.pending), &limits).root.mime;

        self.state = EncoderState::Text;
        if mime.content_type.is_kind("multipart") {
            if self.boundaries.len() < limits.depth_max
                && let Some(boundary) = mime.content_type.param("boundary")
            {
                self.boundaries.push(boundary.to_vec());
            }
        } else if mime.content_type.is("message", "rfc822") {
            self.state = EncoderState::Header;
        } else if mime.encoding.is_some_and(|name| name.eq_ignore_ascii_case(b"binary"))
            && let Some(field) = encoding_field(&self.pending)
        {
            self.pending.splice(field, *b"Content-Transfer-Encoding: base64\r\n");
            self.state = EncoderState::Binary;
        }

        out.append(&mut self.pending);
    }

    fn flush(&mut self, count: usize, out: &mut Vec<u8>) {
        let data = self.pending.drain(..count);
        if self.state != EncoderState::Binary {
            return out.extend(data);
        }
        for line in data.as_slice().chunks(BASE64_LINE_BYTES) {
            out.extend_from_slice(STANDARD.encode(line).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}
