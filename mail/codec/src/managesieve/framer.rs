//! Splits a ManageSieve client's byte stream into complete commands, including their literals.
//!
//! Invariants:
//! - Memory use is bounded by [`Limits`] plus the unconsumed input.
//! - An oversized command is read to its end and discarded. Clients send literals without waiting (RFC 5804
//!   §4), and that data must not be interpreted as commands.
//! - The frames do not depend on how the input is split across `push` calls.

use bytes::BytesMut;
use memchr::memchr;

/// Limits on how much the server buffers or reads for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a line, excluding the line ending. A line may hold script names or base64.
    pub line_bytes_max: usize,
    /// Maximum total size of a command's lines and literals.
    pub command_bytes_max: usize,
    /// Maximum number of bytes to discard from one command. Exceeding it closes the connection.
    pub swallow_bytes_max: u64,
}

impl Limits {
    /// Enough for an unauthenticated client to list capabilities, start TLS and log in.
    pub const BEFORE_LOGIN: Self =
        Self { line_bytes_max: 36 << 10, command_bytes_max: 40 << 10, swallow_bytes_max: 64 << 10 };

    /// Returns the limits for a user whose scripts may be up to `script_bytes_max` long.
    pub fn after_login(script_bytes_max: usize) -> Self {
        Self {
            line_bytes_max: 8 << 10,
            command_bytes_max: script_bytes_max + (16 << 10),
            swallow_bytes_max: 64 << 20,
        }
    }
}

/// One unit of client input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The raw lines and literals of a command, without the final line ending.
    Command(Vec<u8>),
    /// An oversized command was discarded.
    TooBig,
    /// The client sends more than the server will read. The session must send BYE and disconnect. No frame
    /// follows.
    Endless,
}

/// Converts a byte stream into frames. See the module documentation.
#[derive(Debug)]
pub struct Framer {
    limits: Limits,
    /// Input that has not been consumed yet.
    buffered: BytesMut,
    /// How much of `buffered` is known to have no line feed.
    scanned: usize,
    command: Vec<u8>,
    /// Bytes remaining in the current literal.
    literal: u64,
    /// If the current command is oversized, the number of bytes being discarded.
    swallowed: Option<u64>,
    ended: bool,
}

impl Framer {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            buffered: BytesMut::new(),
            scanned: 0,
            command: Vec::new(),
            literal: 0,
            swallowed: None,
            ended: false,
        }
    }

    /// Sets the limits for subsequent commands.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if !self.ended {
            self.buffered.extend_from_slice(bytes);
        }
    }

    /// Returns the unconsumed input.
    pub fn buffered(&self) -> &[u8] {
        &self.buffered
    }

    /// Discards the buffered input and any partial command.
    pub fn clear(&mut self) {
        *self = Self::new(self.limits);
    }

    /// Returns whether the next unconsumed byte starts a command.
    pub fn is_between_commands(&self) -> bool {
        self.command.is_empty() && self.literal == 0 && self.swallowed.is_none()
    }

    pub fn next_frame(&mut self) -> Option<Frame> {
        loop {
            if self.ended {
                return None;
            }
            if self.literal > 0 && !self.take_literal() {
                return None;
            }

            let rest = self.buffered.get(self.scanned..).unwrap_or_default();
            let Some(end) = memchr(b'\n', rest).map(|at| at + self.scanned) else {
                self.scanned = self.buffered.len();
                if self.buffered.len() > self.limits.line_bytes_max + 1 {
                    return Some(self.end());
                }
                return None;
            };

            self.scanned = 0;
            let line = self.buffered.split_to(end + 1);
            let text = line.strip_suffix(b"\r\n").or_else(|| line.strip_suffix(b"\n")).unwrap_or(&line);
            if text.len() > self.limits.line_bytes_max {
                return Some(self.end());
            }

            match trailing_literal(text) {
                Some(literal) => {
                    self.take(&line);
                    self.expect(literal);
                    if self.swallowed.is_some_and(|swallowed| swallowed > self.limits.swallow_bytes_max) {
                        return Some(self.end());
                    }
                }
                None => {
                    self.take(text);
                    let command = std::mem::take(&mut self.command);
                    let is_too_big = self.swallowed.take().is_some();
                    return Some(if is_too_big { Frame::TooBig } else { Frame::Command(command) });
                }
            }
        }
    }

    /// Consumes buffered literal data. Returns `true` if the literal is complete.
    fn take_literal(&mut self) -> bool {
        let count = usize::try_from(self.literal).unwrap_or(usize::MAX).min(self.buffered.len());
        let octets = self.buffered.split_to(count);
        self.scanned = 0;
        self.literal -= count as u64;
        if self.swallowed.is_none() {
            self.command.extend_from_slice(&octets);
        }
        self.literal == 0
    }

    fn take(&mut self, text: &[u8]) {
        if self.swallowed.is_none() && self.command.len() + text.len() > self.limits.command_bytes_max {
            self.swallow();
        }
        match &mut self.swallowed {
            Some(swallowed) => *swallowed = swallowed.saturating_add(text.len() as u64),
            None => self.command.extend_from_slice(text),
        }
    }

    fn expect(&mut self, literal: u64) {
        self.literal = literal;
        let space = self.limits.command_bytes_max.saturating_sub(self.command.len());
        if self.swallowed.is_none() && literal > space as u64 {
            self.swallow();
        }
        if let Some(swallowed) = &mut self.swallowed {
            *swallowed = swallowed.saturating_add(literal);
        }
    }

    fn swallow(&mut self) {
        self.swallowed = Some(0);
        self.command = Vec::new();
    }

    fn end(&mut self) -> Frame {
        self.clear();
        self.ended = true;
        Frame::Endless
    }
}

/// Returns the size from a trailing `{12+}`. Old clients omit the `+` but still do not wait for a
/// continuation.
fn trailing_literal(line: &[u8]) -> Option<u64> {
    let inner = line.strip_suffix(b"}")?;
    let inner = inner.strip_suffix(b"+").unwrap_or(inner);
    let open = inner.iter().rposition(|byte| !byte.is_ascii_digit())?;
    let digits = inner.get(open + 1..).filter(|digits| !digits.is_empty())?;
    if inner.get(open) != Some(&b'{') {
        return None;
    }
    // Saturate on overflow, so that the size exceeds every limit.
    Some(std::str::from_utf8(digits).ok()?.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Limits = Limits { line_bytes_max: 20, command_bytes_max: 30, swallow_bytes_max: 100 };

    fn frames(text: &str) -> Vec<Frame> {
        let by = |size: usize| {
            let mut framer = Framer::new(SMALL);
            let mut frames = Vec::new();
            for piece in text.as_bytes().chunks(size) {
                framer.push(piece);
                frames.extend(std::iter::from_fn(|| framer.next_frame()));
            }
            frames
        };
        let whole = by(text.len());
        (1..text.len()).for_each(|size| assert_eq!(by(size), whole, "in pieces of {size}"));
        whole
    }

    fn command(text: &str) -> Frame {
        Frame::Command(text.into())
    }

    #[test]
    fn literal_data_is_never_read_as_a_command() {
        let text = "NOOP\r\nPUT \"a\" {8+}\r\nLOGOUT\r\n\r\nNOOP\r\n";
        assert_eq!(frames(text), [command("NOOP"), command("PUT \"a\" {8+}\r\nLOGOUT\r\n"), command("NOOP")]);
        assert_eq!(frames("A {0+}\r\n\r\nB\n"), [command("A {0+}\r\n"), command("B")]);
    }

    #[test]
    fn an_oversized_command_is_discarded_entirely() {
        let script = "x\r\n".repeat(20);
        assert_eq!(frames(&format!("PUT {{60+}}\r\n{script}\r\nNOOP\r\n")), [Frame::TooBig, command("NOOP")]);
    }

    #[test]
    fn exceeding_the_read_limits_ends_the_connection() {
        for text in ["PUT {101+}\r\nx\r\n", "PUT {99999999999999999999+}\r\nx\r\n", &"x".repeat(40)] {
            assert_eq!(frames(text), [Frame::Endless], "{text}");
        }
    }
}
