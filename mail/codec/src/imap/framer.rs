//! Splits an IMAP client's byte stream into commands, literals and raw lines.
//!
//! `push` accepts chunks of any size, and `next_frame` returns one complete frame at a time. Clients pipeline
//! commands, so the session's response to a frame (`expect_line`, `decide`, `discard_buffered`, `set_limits`)
//! applies to all bytes after that frame, including those already pushed.
//!
//! Invariants:
//! - Memory use is bounded by `Limits` plus the unconsumed input. An idle framer holds no buffers.
//! - APPEND message data and refused literals are never accumulated.
//! - A continuation is requested only if the command is valid so far. A refused synchronising literal is not
//!   read.
//! - A refused non-synchronising literal is read and discarded, because the client sends it regardless (RFC
//!   7888 §4).
//! - No frame follows `Frame::Fatal`.

use bytes::{Bytes, BytesMut};

use super::command::{
    AppendLiteral, AppendMessage, BadCommand, BadKind, Command, PartPosition, TAG_BYTES_MAX, Tag,
};
use super::literal::{LineTail, LiteralOverflow, strip_line_ending, trailing_literal};
use super::parse::{self, ParseOutcome};

/// Limits on how much the server buffers or reads for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a line, excluding the line ending.
    pub line_bytes_max: usize,
    /// Maximum size of a literal within a command.
    pub literal_bytes_max: usize,
    /// Maximum total size of a command's lines and literals, excluding APPEND message data.
    pub command_bytes_max: usize,
    pub literals_max: usize,
    /// Maximum size of one APPEND message, which is streamed.
    pub append_bytes_max: u64,
    /// Maximum number of bytes to discard after refusing a command. Exceeding it closes the connection.
    pub swallow_bytes_max: u64,
}

impl Limits {
    /// Enough for an unauthenticated client to send ID, start TLS and log in. ID may have 30 fields, with
    /// names of 30 octets and values of 1,024 (RFC 2971 §3.3).
    pub const BEFORE_LOGIN: Self = Self {
        line_bytes_max: 36 << 10,
        literal_bytes_max: 4 << 10,
        command_bytes_max: 36 << 10,
        literals_max: 60,
        append_bytes_max: 64 << 20,
        swallow_bytes_max: 1 << 20,
    };
    pub const AFTER_LOGIN: Self = Self {
        line_bytes_max: 64 << 10,
        literal_bytes_max: 64 << 10,
        command_bytes_max: 256 << 10,
        literals_max: 128,
        append_bytes_max: 64 << 20,
        swallow_bytes_max: 256 << 20,
    };
}

/// One unit of client input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Command(Result<Command, BadCommand>),
    /// The client waits for `+` before sending a literal that is part of the command. To refuse it, the
    /// session calls `refuse_literal` and sends a tagged response.
    NeedContinuation,
    /// The start of a `Body::Append` or `Body::Replace`. No frame follows until the session calls `decide`.
    AppendStart(Command),
    /// A non-empty chunk of message data.
    LiteralChunk(Bytes),
    /// The same APPEND announces another message (RFC 3502) or another part of this one (RFC 4469). No frame
    /// follows until the session calls `decide`.
    AppendNext(AppendMessage),
    /// The last message and the command are complete. `Err` means that the input after a message is invalid,
    /// so none of the messages may be appended. The error has no tag.
    LiteralEnd(Result<(), BadCommand>),
    /// The line requested with `expect_line`, without its line ending.
    Line(Result<Bytes, LineTooLong>),
    /// The client sends more than the server will read. The session must report the error, send BYE and
    /// disconnect. Within an APPEND, the error has no tag.
    Fatal(BadCommand),
}

/// A line requested with `expect_line` exceeded `Limits::line_bytes_max` and was discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Line is too long")]
pub struct LineTooLong;

/// Whether the session accepts a message announced by APPEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendDecision {
    /// The session sends `+` if the literal is synchronising. Chunks follow.
    Accept,
    /// The session sends a tagged response. No frames follow for this message or the rest of the command.
    Refuse,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Reading a command line, either the first or one that follows a literal.
    Line,
    /// Reading a literal within the command.
    Literal {
        left: usize,
    },
    /// Reading the raw line requested with `expect_line`.
    Expected,
    /// Waiting for `decide` after returning `AppendStart` or `AppendNext`.
    Deciding(AppendLiteral),
    Message {
        left: u64,
    },
    /// Reading the rest of the line after a message.
    MessageEnd,
    /// Discarding a refused literal.
    SwallowLiteral {
        left: u64,
    },
    /// Discarding the rest of a refused line. If `literals` is set, a non-synchronising literal announced at
    /// its end is discarded too.
    SwallowLine {
        literals: bool,
        tail: LineTail,
    },
    Dead,
}

/// The result of one step of the state machine.
enum Step {
    Frame(Frame),
    /// The state changed; try again.
    Again,
    /// The framer needs more input or a call to `decide`.
    Wait,
}

/// Converts a byte stream into frames. See the module documentation.
#[derive(Debug)]
pub struct Framer {
    limits: Limits,
    state: State,
    /// Input that has not been consumed yet.
    buffered: BytesMut,
    /// How much of `buffered` is known to have no line feed.
    scanned: usize,
    /// The command's lines and literals so far.
    command: Vec<u8>,
    literals: usize,
    /// Total length of the lines that announced further messages in the current APPEND.
    further: usize,
    /// True inside the parentheses of CATENATE.
    in_list: bool,
    /// Bytes discarded since the last command was refused.
    swallowed: u64,
}

impl Framer {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            state: State::Line,
            buffered: BytesMut::new(),
            scanned: 0,
            command: Vec::new(),
            literals: 0,
            further: 0,
            in_list: false,
            swallowed: 0,
        }
    }

    pub fn limits(&self) -> Limits {
        self.limits
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Appends client input to the buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        if !matches!(self.state, State::Dead) {
            self.buffered.extend_from_slice(bytes);
        }
    }

    /// Returns the number of unconsumed input bytes. The driver stops reading the socket while it is large.
    pub fn buffered_len(&self) -> usize {
        self.buffered.len()
    }

    /// Returns the unconsumed input.
    pub fn buffered(&self) -> &[u8] {
        &self.buffered
    }

    /// Returns the allocated buffer size, for the memory limit shared by all connections.
    pub fn held_bytes(&self) -> usize {
        self.buffered.capacity() + self.command.capacity()
    }

    /// Returns whether input is buffered, or a command, literal or expected line is incomplete.
    pub fn is_mid_command(&self) -> bool {
        !matches!(self.state, State::Line) || !self.buffered.is_empty() || !self.command.is_empty()
    }

    /// Returns whether the next unconsumed byte starts a command. Part of its first line may be buffered.
    pub fn is_between_commands(&self) -> bool {
        matches!(self.state, State::Line) && self.command.is_empty()
    }

    /// Returns whether the line requested with `expect_line` is still outstanding.
    pub fn expects_line(&self) -> bool {
        matches!(self.state, State::Expected)
    }

    /// Treats the next line as raw text: an AUTHENTICATE response, or DONE. Call this before `next_frame`.
    pub fn expect_line(&mut self) {
        debug_assert!(matches!(self.state, State::Line), "expect_line was called in the middle of a command");
        self.state = State::Expected;
    }

    /// Accepts or refuses the message announced by `AppendStart` or `AppendNext`.
    pub fn decide(&mut self, decision: AppendDecision) {
        let State::Deciding(literal) = self.state else {
            debug_assert!(false, "no APPEND message is waiting for a decision");
            return;
        };
        self.state = match (decision, literal.non_sync) {
            (AppendDecision::Accept, _) => State::Message { left: literal.size },
            (AppendDecision::Refuse, true) => State::SwallowLiteral { left: literal.size },
            (AppendDecision::Refuse, false) => State::Line,
        };
    }

    /// Drops the current command after `NeedContinuation`, instead of reading the literal.
    pub fn refuse_literal(&mut self) {
        self.reset_command();
        self.state = State::Line;
    }

    /// Discards the rest of the current message without producing frames, for example because the disk is
    /// full. The session sends the tagged response.
    pub fn abandon_message(&mut self) {
        self.state = match self.state {
            State::Message { left } => State::SwallowLiteral { left },
            State::MessageEnd => State::SwallowLine { literals: true, tail: LineTail::default() },
            other @ (State::Line
            | State::Literal { .. }
            | State::Expected
            | State::Deciding(_)
            | State::SwallowLiteral { .. }
            | State::SwallowLine { .. }
            | State::Dead) => other,
        };
    }

    /// Discards all buffered input and returns its length.
    ///
    /// The session calls this when it accepts STARTTLS, because an attacker may have injected the plaintext
    /// that follows the command (CVE-2011-0411; RFC 3501 §6.2.1).
    pub fn discard_buffered(&mut self) -> usize {
        let count = self.buffered.len();
        *self = Self::new(self.limits);
        count
    }

    /// Returns the next frame, or `None` if the framer needs more input or a call to `decide`.
    pub fn next_frame(&mut self) -> Option<Frame> {
        loop {
            let step = match self.state {
                State::Line => self.line(),
                State::Literal { left } => self.literal(left),
                State::Expected => self.expected(),
                State::Message { left } => self.message(left),
                State::MessageEnd => self.message_end(),
                State::SwallowLiteral { left } => self.swallow_literal(left),
                State::SwallowLine { literals, tail } => self.swallow_line(literals, tail),
                State::Deciding(_) | State::Dead => Step::Wait,
            };
            if self.buffered.is_empty() && self.buffered.capacity() > 0 {
                self.buffered = BytesMut::new();
            }
            match step {
                Step::Frame(frame) => return Some(frame),
                Step::Again => {}
                Step::Wait => return None,
            }
        }
    }

    /// Returns the index of the first line feed in `buffered`, if there is one.
    fn line_feed(&mut self) -> Option<usize> {
        let unscanned = self.buffered.get(self.scanned..).unwrap_or_default();
        let found = memchr::memchr(b'\n', unscanned).map(|index| self.scanned + index);
        self.scanned = if found.is_some() { 0 } else { self.buffered.len() };
        found
    }

    /// Consumes the line that ends at `line_feed` and returns it without its line ending.
    fn take_line(&mut self, line_feed: usize) -> BytesMut {
        let mut line = self.take(line_feed + 1);
        line.truncate(strip_line_ending(&line).len());
        line
    }

    fn take(&mut self, count: usize) -> BytesMut {
        self.scanned = 0;
        self.buffered.split_to(count.min(self.buffered.len()))
    }

    fn line(&mut self) -> Step {
        let line_feed = self.line_feed();
        // Refuse at the first byte over the limit, so that the result does not depend on chunk boundaries.
        let space = self.limits.command_bytes_max.saturating_sub(self.command.len());
        let limit = self.limits.line_bytes_max.min(space);
        // Allow one extra byte for the carriage return.
        if line_feed.unwrap_or(self.buffered.len()) > limit + 1 {
            return self.refuse_line(limit);
        }

        let Some(line_feed) = line_feed else { return Step::Wait };
        let line = self.take_line(line_feed);
        match trailing_literal(&line) {
            None => self.finish_command(&line),
            Some(Ok(literal)) => self.literal_announced(&line, literal),
            Some(Err(LiteralOverflow { non_sync })) => {
                let bad = self.too_big(&line, "Literal is too large");
                if non_sync { self.fatal(bad) } else { Step::Frame(Frame::Command(Err(bad))) }
            }
        }
    }

    /// Parses the command, given its last line.
    fn finish_command(&mut self, line: &[u8]) -> Step {
        let outcome = if self.command.is_empty() {
            parse::parse(line, true)
        } else {
            self.command.extend_from_slice(line);
            parse::parse(&self.command, true)
        };

        let tag = || parse::tag_of(&self.command).or_else(|| parse::tag_of(line));
        let result = match outcome {
            ParseOutcome::UrlPart(command, rest) => return self.start_with_url(command, line, rest),
            ParseOutcome::Command(command) if command.body.message().is_some() => {
                Err(incomplete(Some(command.tag)))
            }
            ParseOutcome::Command(command) => Ok(command),
            ParseOutcome::Bad(bad) => Err(bad),
            ParseOutcome::Incomplete => Err(incomplete(tag())),
        };

        self.reset_command();
        Step::Frame(Frame::Command(result))
    }

    /// Starts an APPEND whose first part is a URL. The last `rest` bytes of `line` become input again.
    fn start_with_url(&mut self, command: Command, line: &[u8], rest: usize) -> Step {
        let rest = line.get(line.len().saturating_sub(rest)..).unwrap_or_default();
        self.buffered = [rest, b"\r\n", &self.buffered].concat().as_slice().into();
        self.start_append(command)
    }

    fn start_append(&mut self, command: Command) -> Step {
        self.reset_command();
        if let Some(message) = command.body.message() {
            self.await_decision(message);
        }
        Step::Frame(Frame::AppendStart(command))
    }

    fn await_decision(&mut self, message: &AppendMessage) {
        self.in_list = message.part.position != PartPosition::Only;
        self.state = State::Deciding(message.literal);
    }

    /// Handles a line that announces a literal: checks the syntax so far and the size limits.
    fn literal_announced(&mut self, line: &[u8], literal: AppendLiteral) -> Step {
        self.literals += 1;
        if self.literals > self.limits.literals_max {
            let bad = self.too_big(line, "Too many literals");
            return self.refuse(bad, literal);
        }

        self.command.extend_from_slice(line);
        self.command.extend_from_slice(b"\r\n");

        let limits = self.limits;
        match parse::parse(&self.command, false) {
            ParseOutcome::Command(command) if literal.size > limits.append_bytes_max => {
                let bad = message_too_big(Some(command.tag), limits);
                self.refuse(bad, literal)
            }
            ParseOutcome::Command(command) => self.start_append(command),
            ParseOutcome::UrlPart(command, rest) => {
                self.start_with_url(command, line, rest.saturating_sub(2))
            }
            ParseOutcome::Bad(bad) => self.refuse(bad, literal),
            ParseOutcome::Incomplete => {
                let space =
                    limits.command_bytes_max.saturating_sub(self.command.len()).min(limits.literal_bytes_max);
                match usize::try_from(literal.size) {
                    Ok(left) if left <= space => {
                        self.state = State::Literal { left };
                        if literal.non_sync { Step::Again } else { Step::Frame(Frame::NeedContinuation) }
                    }
                    Ok(_) | Err(_) => {
                        let bad = self.too_big(&[], "Literal is too large");
                        self.refuse(bad, literal)
                    }
                }
            }
        }
    }

    fn literal(&mut self, left: usize) -> Step {
        let octets = self.take(left);
        self.command.extend_from_slice(&octets);
        let left = left - octets.len();
        if left > 0 {
            self.state = State::Literal { left };
            return Step::Wait;
        }
        self.state = State::Line;
        Step::Again
    }

    fn expected(&mut self) -> Step {
        let line_feed = self.line_feed();
        if line_feed.unwrap_or(self.buffered.len()) > self.limits.line_bytes_max + 1 {
            self.scanned = 0;
            self.state = State::SwallowLine { literals: false, tail: LineTail::default() };
            return Step::Frame(Frame::Line(Err(LineTooLong)));
        }
        let Some(line_feed) = line_feed else { return Step::Wait };
        self.state = State::Line;
        Step::Frame(Frame::Line(Ok(self.take_line(line_feed).freeze())))
    }

    fn message(&mut self, left: u64) -> Step {
        if left == 0 {
            self.state = State::MessageEnd;
            return Step::Again;
        }
        if self.buffered.is_empty() {
            return Step::Wait;
        }
        let chunk = self.take(usize::try_from(left).unwrap_or(usize::MAX));
        self.state = State::Message { left: left.saturating_sub(chunk.len() as u64) };
        Step::Frame(Frame::LiteralChunk(chunk.freeze()))
    }

    /// Handles the input after a message, which either ends the line or announces another message (RFC 3502).
    fn message_end(&mut self) -> Step {
        let end = match self.buffered.as_ref() {
            [b')', ..] if self.in_list => {
                self.take(1);
                self.in_list = false;
                return Step::Again;
            }
            [b'\r' | b'\n', ..] if self.in_list => return self.refuse_rest(BadKind::Syntax, "Expected ')'"),
            [b'\n', ..] => 1,
            [b'\r', b'\n', ..] => 2,
            [] | [b'\r'] => return Step::Wait,
            [b' ', ..] => return self.further_message(),
            [_, ..] => return self.refuse_rest(BadKind::Syntax, "Unexpected text after the message"),
        };

        self.take(end);
        self.state = State::Line;
        Step::Frame(Frame::LiteralEnd(Ok(())))
    }

    /// Parses the announcement of the next message. An error in any message fails the whole command.
    fn further_message(&mut self) -> Step {
        let line_feed = self.line_feed();
        let limits = self.limits;
        let limit = limits.line_bytes_max.min(limits.command_bytes_max.saturating_sub(self.further));
        // Allow one extra byte for the carriage return.
        if line_feed.unwrap_or(self.buffered.len()) > limit + 1 {
            self.scanned = 0;
            return self.refuse_rest(BadKind::TooBig, "Command is too long");
        }

        let Some(line_feed) = line_feed else { return Step::Wait };
        let parsed =
            match parse::further_message(self.buffered.get(..=line_feed).unwrap_or_default(), self.in_list) {
                Ok((message, read)) if message.part.is_url() => {
                    self.further += self.take(read).len();
                    self.await_decision(&message);
                    return Step::Frame(Frame::AppendNext(message));
                }
                parsed => parsed,
            };

        let line = self.take(line_feed + 1);
        self.further += line.len();
        let ended = |bad| Frame::LiteralEnd(Err(bad));
        self.state = State::Line;
        if line.trim_ascii().is_empty() && !self.in_list {
            return Step::Frame(Frame::LiteralEnd(Ok(())));
        }

        let literal = match trailing_literal(strip_line_ending(&line)) {
            Some(Ok(literal)) => literal,
            Some(Err(LiteralOverflow { non_sync })) => {
                let bad = untagged(BadKind::TooBig, "Literal is too large");
                return if non_sync { self.fatal(bad) } else { Step::Frame(ended(bad)) };
            }
            None => {
                return Step::Frame(ended(untagged(
                    BadKind::Syntax,
                    "Expected another message as a literal",
                )));
            }
        };

        match parsed {
            Ok((message, _)) if literal.size <= limits.append_bytes_max => {
                self.await_decision(&message);
                Step::Frame(Frame::AppendNext(message))
            }
            Ok(_) => self.skip_literal(literal, message_too_big(None, limits), ended),
            Err(bad) => self.skip_literal(literal, bad, ended),
        }
    }

    /// Fails the APPEND because of the input in `buffered`, and discards the rest of the command.
    fn refuse_rest(&mut self, kind: BadKind, message: &str) -> Step {
        self.state = State::SwallowLine { literals: true, tail: LineTail::default() };
        Step::Frame(Frame::LiteralEnd(Err(untagged(kind, message))))
    }

    fn swallow_literal(&mut self, left: u64) -> Step {
        if self.swallowed.saturating_add(left) > self.limits.swallow_bytes_max {
            return self.fatal(untagged(BadKind::TooBig, "Too much to read"));
        }
        let count = self.take(usize::try_from(left).unwrap_or(usize::MAX)).len() as u64;
        self.swallowed += count;
        if count < left {
            self.state = State::SwallowLiteral { left: left - count };
            return Step::Wait;
        }
        self.state = State::SwallowLine { literals: true, tail: LineTail::default() };
        Step::Again
    }

    fn swallow_line(&mut self, literals: bool, mut tail: LineTail) -> Step {
        let line_feed = self.line_feed();
        let line = self.take(line_feed.map_or(usize::MAX, |line_feed| line_feed + 1));
        self.swallowed += line.len() as u64;
        if self.swallowed > self.limits.swallow_bytes_max {
            return self.fatal(untagged(BadKind::TooBig, "Too much to read"));
        }

        tail.extend(&line);
        if line_feed.is_none() {
            self.state = State::SwallowLine { literals, tail };
            return Step::Wait;
        }

        let announced = if literals { trailing_literal(tail.line()) } else { None };
        match announced {
            Some(Ok(literal)) if literal.non_sync => {
                self.state = State::SwallowLiteral { left: literal.size }
            }
            Some(Err(LiteralOverflow { non_sync: true })) => {
                return self.fatal(untagged(BadKind::TooBig, "Too much to read"));
            }
            // For a synchronising literal, the client reads the refusal instead of `+` and sends no data.
            Some(Ok(_) | Err(_)) | None => {
                self.state = State::Line;
                self.swallowed = 0;
            }
        }
        Step::Again
    }

    /// Refuses a command whose current line is too long. At least `limit` bytes of it are in `buffered`.
    fn refuse_line(&mut self, limit: usize) -> Step {
        let start = self.buffered.get(..limit.min(TAG_BYTES_MAX + 1)).unwrap_or_default();
        let tag = parse::tag_of(&self.command).or_else(|| parse::tag_of(start));
        self.reset_command();
        self.scanned = 0;
        self.state = State::SwallowLine { literals: true, tail: LineTail::default() };
        Step::Frame(Frame::Command(Err(BadCommand {
            tag,
            kind: BadKind::TooBig,
            message: "Command is too long".to_owned(),
        })))
    }

    /// Refuses the command at the end of a line that announces `literal`.
    fn refuse(&mut self, bad: BadCommand, literal: AppendLiteral) -> Step {
        self.reset_command();
        self.skip_literal(literal, bad, |bad| Frame::Command(Err(bad)))
    }

    /// Reports `bad` through `frame`, and discards the literal if it is non-synchronising.
    fn skip_literal(
        &mut self,
        literal: AppendLiteral,
        bad: BadCommand,
        frame: fn(BadCommand) -> Frame,
    ) -> Step {
        if literal.non_sync {
            if literal.size > self.limits.swallow_bytes_max {
                return self.fatal(bad);
            }
            self.state = State::SwallowLiteral { left: literal.size };
        }
        Step::Frame(frame(bad))
    }

    /// Drops the command and returns a TOOBIG error. The tag comes from `line` if that is the command's first
    /// line.
    fn too_big(&mut self, line: &[u8], message: &str) -> BadCommand {
        let tag = if self.command.is_empty() { parse::tag_of(line) } else { parse::tag_of(&self.command) };
        self.reset_command();
        BadCommand { tag, kind: BadKind::TooBig, message: message.to_owned() }
    }

    fn reset_command(&mut self) {
        self.command = Vec::new();
        self.literals = 0;
        self.further = 0;
    }

    fn fatal(&mut self, bad: BadCommand) -> Step {
        self.reset_command();
        self.buffered = BytesMut::new();
        self.scanned = 0;
        self.state = State::Dead;
        Step::Frame(Frame::Fatal(bad))
    }
}

fn untagged(kind: BadKind, message: &str) -> BadCommand {
    BadCommand { tag: None, kind, message: message.to_owned() }
}

fn message_too_big(tag: Option<Tag>, limits: Limits) -> BadCommand {
    let message = format!("Message is larger than {} bytes", limits.append_bytes_max);
    BadCommand { tag, kind: BadKind::MessageTooBig, message }
}

pub(super) fn incomplete(tag: Option<Tag>) -> BadCommand {
    BadCommand { tag, kind: BadKind::Syntax, message: "Command is incomplete".to_owned() }
}
