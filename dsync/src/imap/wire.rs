//! Splits server input into responses, and each response into values.
//!
//! Lines end in CRLF or, with some servers, a bare LF. A literal is buffered as part of its line unless it is
//! a message body. Bodies are streamed to the caller, and [`Value::Octets`] marks their position.

use bytes::{Buf as _, Bytes, BytesMut};

/// Maximum size of a response, excluding message bodies. It fits the UIDs of several million messages.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// Maximum nesting of lists. The responses that dsync requests have at most three levels.
const DEPTH_MAX: usize = 16;

/// Malformed or oversized input from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("the server sent a response of more than {RESPONSE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the server sent something that is not IMAP")]
    NoImap,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ResponseFrame {
    /// A chunk of a message body. The response that contains the body follows the last chunk.
    Octets(Bytes),
    /// `+ TEXT`
    Continue,
    /// A tagged or untagged `OK`, `NO`, `BAD`, `BYE` or `PREAUTH` with its text.
    Status { tag: Vec<u8>, word: Vec<u8>, text: Vec<u8> },
    /// An untagged response.
    Data(Vec<Value>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Atom(Vec<u8>),
    Text(Vec<u8>),
    List(Vec<Value>),
    /// Placeholder for a message body that was streamed to the caller.
    Octets,
}

/// One part of a response line.
enum Segment {
    Plain(Vec<u8>),
    Literal(Vec<u8>),
    Octets,
}

/// A literal that has not been received completely.
struct Literal {
    left: u64,
    /// The bytes so far, or `None` for a message body, which is streamed.
    gathered: Option<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Reader {
    waiting: BytesMut,
    /// Length of the prefix of `waiting` that is known to contain no line end.
    searched: usize,
    segments: Vec<Segment>,
    length: usize,
    literal: Option<Literal>,
}

impl Reader {
    pub(super) fn push(&mut self, octets: &[u8]) {
        self.waiting.extend_from_slice(octets);
    }

    /// Whether unparsed input is buffered.
    pub(super) fn has_more(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn next(&mut self) -> Result<Option<ResponseFrame>, WireError> {
        loop {
            if self.literal.is_some() {
                match self.continue_literal() {
                    Some(piece) => return Ok(Some(piece)),
                    None if self.literal.is_some() => return Ok(None),
                    None => {}
                }
            }

            let Some(line) = self.line()? else { return Ok(None) };
            if self.segments.is_empty() {
                if line.is_empty() {
                    continue;
                }
                if let Some(piece) = status(&line) {
                    return Ok(Some(piece));
                }
            }

            match literal_length(&line) {
                Some((text, length)) => self.begin_literal(text.to_vec(), length)?,
                None => {
                    self.segments.push(Segment::Plain(line));
                    self.length = 0;
                    return values(std::mem::take(&mut self.segments))
                        .map(|values| Some(ResponseFrame::Data(values)));
                }
            }
        }
    }

    /// Takes the next complete line, without its terminator.
    fn line(&mut self) -> Result<Option<Vec<u8>>, WireError> {
        let unseen = self.waiting.get(self.searched..).unwrap_or_default();
        let Some(at) = unseen.iter().position(|byte| *byte == b'\n') else {
            self.searched = self.waiting.len();
            return if self.length + self.searched > RESPONSE_BYTES_MAX {
                Err(WireError::TooLong)
            } else {
                Ok(None)
            };
        };

        let mut line = self.waiting.split_to(self.searched + at);
        self.waiting.advance(1);
        self.searched = 0;
        if line.last() == Some(&b'\r') {
            line.truncate(line.len() - 1);
        }

        self.length += line.len();
        if self.length > RESPONSE_BYTES_MAX {
            return Err(WireError::TooLong);
        }
        Ok(Some(line.to_vec()))
    }

    fn begin_literal(&mut self, before: Vec<u8>, length: u64) -> Result<(), WireError> {
        let is_message = is_message_text(&before);
        self.segments.push(Segment::Plain(before));
        if !is_message {
            self.length = self.length.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
            if self.length > RESPONSE_BYTES_MAX {
                return Err(WireError::TooLong);
            }
        }
        self.literal = Some(Literal { left: length, gathered: (!is_message).then(Vec::new) });
        Ok(())
    }

    /// Consumes buffered literal bytes and returns them if they belong to a message body. Clears `literal`
    /// once it is complete.
    fn continue_literal(&mut self) -> Option<ResponseFrame> {
        let literal = self.literal.as_mut()?;
        let here = usize::try_from(literal.left).unwrap_or(usize::MAX).min(self.waiting.len());
        let octets = self.waiting.split_to(here);
        literal.left -= here as u64;
        let is_complete = literal.left == 0;

        let piece = match &mut literal.gathered {
            Some(gathered) => {
                gathered.extend_from_slice(&octets);
                None
            }
            None => (!octets.is_empty()).then(|| ResponseFrame::Octets(octets.freeze())),
        };
        if is_complete {
            let gathered = self.literal.take().and_then(|literal| literal.gathered);
            self.segments.push(gathered.map_or(Segment::Octets, Segment::Literal));
        }
        piece
    }
}

/// Whether the literal that follows `before` is a message body.
fn is_message_text(before: &[u8]) -> bool {
    let before = before.trim_ascii_end();
    let ends_with = |name: &[u8]| {
        let start = before.len().checked_sub(name.len());
        start.and_then(|start| before.get(start..)).is_some_and(|end| end.eq_ignore_ascii_case(name))
    };
    ends_with(b"BODY[]") || ends_with(b"BODY[]<0>") || ends_with(b" RFC822") || ends_with(b"(RFC822")
}

/// Splits a line that ends in `{123}` into the preceding text and the literal's length.
fn literal_length(line: &[u8]) -> Option<(&[u8], u64)> {
    let rest = line.strip_suffix(b"}")?;
    let at = rest.iter().rposition(|byte| *byte == b'{')?;
    let digits = rest.get(at + 1..)?;
    let digits = digits.strip_suffix(b"+").unwrap_or(digits);
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let length = std::str::from_utf8(digits).ok()?;
    let before = rest.get(..at)?;
    // `~{5}` is a literal that may hold NUL (RFC 3516).
    Some((before.strip_suffix(b"~").unwrap_or(before), length.parse().ok()?))
}

/// Parses a status response or continuation request. Their text is free-form and must not be tokenized.
fn status(line: &[u8]) -> Option<ResponseFrame> {
    if line == b"+" || line.starts_with(b"+ ") {
        return Some(ResponseFrame::Continue);
    }

    let mut words = line.splitn(3, |byte| *byte == b' ');
    let tag = words.next()?;
    let word = words.next()?;
    let text = words.next().unwrap_or_default();
    let is_status =
        [&b"OK"[..], b"NO", b"BAD", b"BYE", b"PREAUTH"].iter().any(|known| word.eq_ignore_ascii_case(known));
    is_status.then(|| ResponseFrame::Status {
        tag: tag.to_vec(),
        word: word.to_ascii_uppercase(),
        text: text.to_vec(),
    })
}

fn values(segments: Vec<Segment>) -> Result<Vec<Value>, WireError> {
    let mut open: Vec<Vec<Value>> = vec![Vec::new()];
    let put = |open: &mut Vec<Vec<Value>>, value: Value| {
        open.last_mut().map(|list| list.push(value)).ok_or(WireError::NoImap)
    };

    for segment in segments {
        let text = match segment {
            Segment::Literal(text) => {
                put(&mut open, Value::Text(text))?;
                continue;
            }
            Segment::Octets => {
                put(&mut open, Value::Octets)?;
                continue;
            }
            Segment::Plain(text) => text,
        };

        let mut rest = &text[..];
        while let Some((first, tail)) = rest.split_first() {
            match first {
                b' ' => rest = tail,
                b'(' if open.len() > DEPTH_MAX => return Err(WireError::NoImap),
                b'(' => {
                    open.push(Vec::new());
                    rest = tail;
                }
                b')' if open.len() == 1 => return Err(WireError::NoImap),
                b')' => {
                    let list = open.pop().ok_or(WireError::NoImap)?;
                    put(&mut open, Value::List(list))?;
                    rest = tail;
                }
                b'"' => {
                    let (text, tail) = quoted(tail)?;
                    put(&mut open, Value::Text(text))?;
                    rest = tail;
                }
                _ => {
                    let (atom, tail) = rest.split_at(atom_length(rest, is_in_fetch_items(&open)));
                    put(&mut open, Value::Atom(atom.to_vec()))?;
                    rest = tail;
                }
            }
        }
    }

    if open.len() > 1 {
        return Err(WireError::NoImap);
    }
    open.pop().ok_or(WireError::NoImap)
}

fn quoted(rest: &[u8]) -> Result<(Vec<u8>, &[u8]), WireError> {
    let mut text = Vec::new();
    let mut bytes = rest.iter().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' => return Ok((text, rest.get(at + 1..).unwrap_or_default())),
            b'\\' => text.extend(bytes.next().map(|(_, escaped)| *escaped)),
            _ => text.push(*byte),
        }
    }
    Err(WireError::NoImap)
}

/// Whether the innermost open list is the one that follows `* NUMBER FETCH`.
fn is_in_fetch_items(open: &[Vec<Value>]) -> bool {
    let [response, _] = open else { return false };
    matches!(&response[..], [_, Value::Atom(number), Value::Atom(word)]
        if number.iter().all(u8::is_ascii_digit) && word.eq_ignore_ascii_case(b"FETCH"))
}

/// At least 1. The name of a FETCH item includes its section: `BODY[HEADER.FIELDS (DATE)]`. In mailbox names and keywords, a bracket is
/// an ordinary character (RFC 3501 §9, ATOM-CHAR).
fn atom_length(text: &[u8], has_sections: bool) -> usize {
    let mut is_in_section = false;
    let end = text.iter().position(|byte| {
        match byte {
            b'[' => is_in_section = has_sections,
            b']' => is_in_section = false,
            _ => {}
        }
        !is_in_section && matches!(byte, b' ' | b'(' | b')' | b'"')
    });
    end.unwrap_or(text.len()).max(1)
}
