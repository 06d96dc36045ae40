//! What is the same before and after the login: reading commands, counting errors, EHLO and the end of the session.

use std::collections::VecDeque;
use std::sync::Arc;

use codec::line::{Line, LineReader};
use codec::smtp::MtaReply;

use super::{SmtpInput, SmtpOutput};
use crate::CloseReason;

/// RFC 4954 §4 asks for 12,288 bytes in AUTH.
const LINE_BYTES_MAX: usize = 36 << 10;
/// Refused commands in a row.
const ERRORS_MAX: usize = 20;

pub(super) struct Dialogue<R> {
    pub(super) lines: LineReader,
    host: Arc<str>,
    outputs: VecDeque<SmtpOutput<R>>,
    errors: usize,
    course: Course,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Course {
    Open,
    Stopping,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Ehlo,
    Helo,
    StartTls,
    Auth,
    Mail,
    Rcpt,
    Data,
    Rset,
}

pub(super) struct Command {
    pub(super) verb: Verb,
    pub(super) arguments: Vec<u8>,
}

impl<R> Dialogue<R> {
    pub(super) fn new(host: Arc<str>) -> Self {
        let lines = LineReader::new(LINE_BYTES_MAX);
        Self { lines, host, outputs: VecDeque::new(), errors: 0, course: Course::Open }
    }

    pub(super) fn handle(&mut self, input: SmtpInput<'_>) {
        match input {
            SmtpInput::Received(bytes) => self.lines.feed(bytes),
            SmtpInput::Idle => self.close("421 4.4.2 Idle for too long", CloseReason::TimedOut("idle")),
            SmtpInput::NoLogin => self.close("421 4.4.2 No login in time", CloseReason::TimedOut("no login")),
            SmtpInput::Stopping if self.course == Course::Open => self.course = Course::Stopping,
            SmtpInput::Stopping => {}
            SmtpInput::Kicked(why) => self.close(&format!("421 4.7.0 {why}"), CloseReason::Kicked(why)),
        }
    }

    /// Whether the machine may take its next step.
    pub(super) fn is_quiet(&self) -> bool {
        self.outputs.is_empty() && self.course != Course::Closed
    }

    pub(super) fn take_output(&mut self) -> Option<SmtpOutput<R>> {
        self.outputs.pop_front()
    }

    /// Reads one line. Returns its command, unless the reply is the same in every state.
    pub(super) fn read_command(&mut self) -> Option<Command> {
        if self.course == Course::Stopping {
            self.close("421 4.3.2 The server is stopping", CloseReason::Stopping);
            return None;
        }
        if self.errors >= ERRORS_MAX {
            let closing = CloseReason::Misbehaved("too many refused commands".to_owned());
            self.close("421 4.7.0 Too many errors", closing);
            return None;
        }

        let Line::Complete(line) = self.lines.next_line()? else {
            self.reply("500 5.5.2 The line is too long");
            return None;
        };
        let (word, arguments) = line.split_at(memchr::memchr(b' ', &line).unwrap_or(line.len()));
        let command = |verb| Some(Command { verb, arguments: arguments.trim_ascii().to_vec() });

        match word.to_ascii_uppercase().as_slice() {
            b"EHLO" => return command(Verb::Ehlo),
            b"HELO" => return command(Verb::Helo),
            b"STARTTLS" => return command(Verb::StartTls),
            b"AUTH" => return command(Verb::Auth),
            b"MAIL" => return command(Verb::Mail),
            b"RCPT" => return command(Verb::Rcpt),
            b"DATA" => return command(Verb::Data),
            b"RSET" => return command(Verb::Rset),
            b"QUIT" => self.close("221 2.0.0 Bye", CloseReason::LoggedOut),
            b"NOOP" => self.reply("250 2.0.0 OK"),
            b"VRFY" => self.reply("252 2.5.0 Addresses are not verified here"),
            _ => self.reply("500 5.5.1 Unknown command"),
        }
        None
    }

    /// `text` has the code, but no final line end.
    pub(super) fn reply(&mut self, text: &str) {
        self.errors = if text.starts_with("50") || text.starts_with("53") { self.errors + 1 } else { 0 };
        self.push(SmtpOutput::Send(format!("{text}\r\n").into()));
    }

    pub(super) fn reply_to_helo(&mut self) {
        self.reply(&format!("250 {}", self.host));
    }

    pub(super) fn reply_to_ehlo(&mut self, extensions: Vec<String>) {
        let mut lines = [&self.host, "PIPELINING", "ENHANCEDSTATUSCODES"].map(str::to_owned).to_vec();
        lines.extend(extensions);
        self.reply(&MtaReply { code: 250, lines }.encode());
    }

    pub(super) fn request(&mut self, request: R) {
        self.push(SmtpOutput::Request(request));
    }

    /// Requests that the driver has not taken are dropped, so a kicked session sends nothing further.
    pub(super) fn close(&mut self, reply: &str, closing: CloseReason) {
        self.outputs.retain(|output| !matches!(output, SmtpOutput::Request(_)));
        self.reply(reply);
        self.push(SmtpOutput::Close(closing));
        self.course = Course::Closed;
    }

    fn push(&mut self, output: SmtpOutput<R>) {
        if self.course != Course::Closed {
            self.outputs.push_back(output);
        }
    }
}
