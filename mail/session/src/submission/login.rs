//! A submission session until its login is accepted: EHLO, STARTTLS (RFC 3207) and AUTH (RFC 4954).

use std::sync::Arc;

use bytes::Bytes;
use codec::line::Line;
use codec::sasl;
use codec::smtp::address_literal;

use super::dialogue::{Command, Dialogue, Verb};
use super::{SmtpInput, SmtpOutput, SmtpSession};
use crate::{AuthRequest, CloseReason, Connection, LoginFailed};

const NEEDS_TLS: &str = "538 5.7.11 Passwords are not allowed without TLS";
const NO_MECHANISM: &str = "504 5.5.4 No such mechanism";
const NOT_BASE64: &str = "501 5.5.2 The response is not base64";

pub struct Login {
    dialogue: Dialogue<LoginRequest>,
    connection: Connection,
    awaited: Awaited,
    /// Set by EHLO and HELO.
    host_name: Option<String>,
    failures_left: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Command,
    SaslResponse,
    Node,
}

#[derive(Debug)]
pub enum LoginRequest {
    /// The extensions that depend on the MTA. The answer is [`Login::offer`].
    Extensions,
    /// The answer is [`Login::tls_started`].
    StartTls,
    /// The answer is [`Login::checked`].
    Check(AuthRequest),
    /// The login is accepted, and has no reply yet. [`super::Sending`] takes over.
    Continue { host_name: String, unread: Bytes },
}

/// What a step of a SASL exchange has led to.
pub enum CheckOutcome {
    Challenge(Vec<u8>),
    Accepted,
    Failed(LoginFailed),
}

/// The MTA may get this text as the argument of EHLO.
pub fn is_host_name(text: &str) -> bool {
    (1..=255).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Login {
    pub fn new(connection: Connection, failures_max: u32) -> Self {
        let mut dialogue = Dialogue::new(Arc::clone(&connection.host));
        let greeting = connection.greeting.as_deref().unwrap_or("Roost");
        dialogue.reply(&format!("220 {} ESMTP {greeting}", connection.host));
        Self { dialogue, connection, awaited: Awaited::Command, host_name: None, failures_left: failures_max }
    }

    pub fn offer(&mut self, mut extensions: Vec<String>) {
        self.awaited = Awaited::Command;
        if self.can_start_tls() {
            extensions.push("STARTTLS".to_owned());
        }
        if !self.mechanisms().is_empty() {
            extensions.push(format!("AUTH {}", self.mechanisms().join(" ")));
        }
        self.dialogue.reply_to_ehlo(extensions);
    }

    /// Discards what the client has sent in the clear (RFC 3207 §4.2).
    pub fn tls_started(&mut self) {
        self.awaited = Awaited::Command;
        self.connection.tls = true;
        self.host_name = None;
        self.dialogue.lines.clear();
    }

    pub fn checked(&mut self, outcome: CheckOutcome) {
        match outcome {
            CheckOutcome::Challenge(challenge) => {
                self.awaited = Awaited::SaslResponse;
                self.dialogue.reply(&format!("334 {}", sasl::encode_challenge(&challenge)));
            }
            CheckOutcome::Accepted => {
                let host_name = self.host_name.take().unwrap_or_default();
                let unread = self.dialogue.lines.take_rest().freeze();
                self.ask(LoginRequest::Continue { host_name, unread });
            }
            CheckOutcome::Failed(failed) => self.refuse(refusal(&failed)),
        }
    }

    fn ask(&mut self, request: LoginRequest) {
        self.awaited = Awaited::Node;
        self.dialogue.request(request);
    }

    fn execute(&mut self, command: &Command) {
        let arguments = String::from_utf8_lossy(&command.arguments);
        let mut words = arguments.split_ascii_whitespace();
        match command.verb {
            Verb::Ehlo => {
                self.note_host_name(words.next());
                self.ask(LoginRequest::Extensions);
            }
            Verb::Helo => {
                self.note_host_name(words.next());
                self.dialogue.reply_to_helo();
            }
            Verb::StartTls if self.can_start_tls() => {
                self.dialogue.reply("220 2.0.0 Begin TLS");
                self.ask(LoginRequest::StartTls);
            }
            Verb::StartTls => self.dialogue.reply("503 5.5.1 TLS cannot be started"),
            Verb::Auth if self.host_name.is_none() => self.dialogue.reply("503 5.5.1 Say EHLO first"),
            Verb::Auth => self.begin_sasl(words.next().unwrap_or_default(), words.next()),
            Verb::Rset => self.dialogue.reply("250 2.0.0 OK"),
            Verb::Mail | Verb::Rcpt | Verb::Data => self.dialogue.reply("530 5.7.0 Log in first"),
        }
    }

    /// Clients send their computer's name, which can be any text.
    fn note_host_name(&mut self, given: Option<&str>) {
        let given = given.filter(|name| is_host_name(name));
        self.host_name = Some(given.map_or_else(|| address_literal(self.connection.remote), str::to_owned));
    }

    fn begin_sasl(&mut self, mechanism: &str, initial: Option<&str>) {
        let mechanism = mechanism.to_ascii_uppercase();
        if !self.mechanisms().contains(&mechanism) {
            let needs_tls = self.connection.mechanisms_tls.contains(&mechanism);
            return self.refuse(if needs_tls { NEEDS_TLS } else { NO_MECHANISM });
        }

        match initial.map(|text| sasl::decode_response(text.as_bytes())) {
            Some(None) => self.refuse(NOT_BASE64),
            initial => self
                .ask(LoginRequest::Check(AuthRequest::SaslStart { mechanism, initial: initial.flatten() })),
        }
    }

    fn continue_sasl(&mut self, line: Line) {
        let Line::Complete(line) = line else { return self.refuse(NOT_BASE64) };
        if line == "*" {
            return self.refuse("501 5.7.0 The login was cancelled");
        }

        match sasl::decode_response(&line) {
            Some(response) => self.ask(LoginRequest::Check(AuthRequest::SaslResponse(response))),
            None => self.refuse(NOT_BASE64),
        }
    }

    fn refuse(&mut self, reply: &str) {
        self.awaited = Awaited::Command;
        self.dialogue.reply(reply);

        self.failures_left = self.failures_left.saturating_sub(1);
        if self.failures_left == 0 {
            let closing = CloseReason::Misbehaved("too many failed logins".to_owned());
            self.dialogue.close("421 4.7.0 Too many failed logins", closing);
        }
    }

    fn can_start_tls(&self) -> bool {
        self.connection.tls_available && !self.connection.tls
    }

    fn mechanisms(&self) -> &[String] {
        if self.connection.tls { &self.connection.mechanisms_tls } else { &self.connection.mechanisms_plain }
    }
}

impl SmtpSession for Login {
    type Request = LoginRequest;

    fn handle(&mut self, input: SmtpInput<'_>) {
        self.dialogue.handle(input);
    }

    fn poll(&mut self) -> Option<SmtpOutput<LoginRequest>> {
        if self.dialogue.is_quiet() {
            match self.awaited {
                Awaited::Command => {
                    if let Some(command) = self.dialogue.read_command() {
                        self.execute(&command);
                    }
                }
                Awaited::SaslResponse => {
                    let line = self.dialogue.lines.next_line()?;
                    self.continue_sasl(line);
                }
                Awaited::Node => {}
            }
        }
        self.dialogue.take_output()
    }
}

fn refusal(failed: &LoginFailed) -> &'static str {
    match failed {
        LoginFailed::Credentials => "535 5.7.8 Authentication failed",
        LoginFailed::MechanismUnavailable => NO_MECHANISM,
        LoginFailed::PlaintextForbidden => NEEDS_TLS,
        LoginFailed::Unavailable(_) => "454 4.7.0 Login is not possible now, try again",
        LoginFailed::TooManySessions => "454 4.7.0 Too many connections of this user",
    }
}
