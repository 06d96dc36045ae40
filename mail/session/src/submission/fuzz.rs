//! The body of the fuzz target for submission, and the stand-in for a node that the tests share with it.

use std::net::Ipv4Addr;
use std::slice::Chunks;

use codec::smtp::MtaReply;

use super::{
    CheckOutcome, Login, LoginRequest, Refusal, Sending, SendingOptions, SendingRequest, SmtpInput,
    SmtpOutput, SmtpSession,
};
use crate::{AuthRequest, Connection, LoginFailed};

/// What a session has written.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Transcript {
    pub(super) to_client: String,
    pub(super) commands: Vec<Vec<u8>>,
    /// The content of each message that has got its final dot.
    pub(super) messages: Vec<Vec<u8>>,
    pub(super) message_ids: Vec<Option<String>>,
}

/// Runs `input` as a client's side of a session.
///
/// # Panics
/// If the result depends on how the input arrives, or the MTA could read a command or a message that was not meant.
pub fn converse(input: &[u8]) {
    let whole = run(input, input.len().max(1));
    // STARTTLS discards what has arrived with it.
    if !whole.to_client.contains("Begin TLS") {
        assert_eq!(whole, run(input, 1));
    }

    for command in &whole.commands {
        assert!([&b"MAIL FROM:<"[..], b"RCPT TO:<", b"DATA"].iter().any(|verb| command.starts_with(verb)));
        assert!(!command.iter().any(u8::is_ascii_control));
        assert!(memchr::memmem::find(&command.to_ascii_uppercase(), b" AUTH=").is_none());
    }
    for message in &whole.messages {
        let lines: Vec<_> = message.split_inclusive(|byte| *byte == b'\n').collect();
        assert!(lines.iter().all(|line| memchr::memchr(b'\r', line).is_some_and(|at| at + 2 == line.len())));
        assert_eq!(lines.iter().position(|line| line == b".\r\n"), Some(lines.len() - 1));
    }
    assert_eq!(whole.to_client.matches("250 queued").count(), whole.messages.len());
}

/// The only password is "secret". The MTA refuses each address with "nobody", and hangs up on one with "dies".
pub(super) fn run(input: &[u8], chunk_size: usize) -> Transcript {
    let mut client = Client { input: input.chunks(chunk_size), transcript: Transcript::default() };
    if let Some(sending) = client.log_in() {
        client.send(sending);
    }
    client.transcript
}

struct Client<'a> {
    input: Chunks<'a, u8>,
    transcript: Transcript,
}

impl Client<'_> {
    fn next_request<S: SmtpSession>(&mut self, session: &mut S) -> Option<S::Request> {
        loop {
            match session.poll() {
                None => session.handle(SmtpInput::Received(self.input.next()?)),
                Some(SmtpOutput::Send(bytes)) => {
                    self.transcript.to_client += &String::from_utf8_lossy(&bytes)
                }
                Some(SmtpOutput::Request(request)) => return Some(request),
                Some(SmtpOutput::Close(_)) => return None,
            }
        }
    }

    fn log_in(&mut self) -> Option<Sending> {
        let mechanisms = ["PLAIN".to_owned()];
        let connection = Connection {
            remote: Ipv4Addr::new(192, 0, 2, 7).into(),
            may_forward: false,
            may_compress: false,
            may_unauthenticate: false,
            hidden_capabilities: Default::default(),
            tls: false,
            tls_available: true,
            plaintext_without_tls: true,
            mechanisms_plain: mechanisms.clone().into(),
            mechanisms_tls: mechanisms.into(),
            host: "mx".into(),
            greeting: None,
        };

        let mut login = Login::new(connection.clone(), 3);
        loop {
            match self.next_request(&mut login)? {
                LoginRequest::Extensions => login.offer(Vec::new()),
                LoginRequest::StartTls => login.tls_started(),
                LoginRequest::Check(request) => login.checked(check(request)),
                LoginRequest::Continue { host_name, unread } => {
                    let Connection { host, remote, tls, .. } = connection;
                    let options = SendingOptions {
                        host,
                        session: "s".to_owned(),
                        host_name,
                        remote,
                        tls,
                        message_bytes_max: 1000,
                        adds_received: true,
                    };
                    return Some(Sending::new(options, &unread));
                }
            }
        }
    }

    fn send(&mut self, mut sending: Sending) {
        let mut content = Vec::new();
        while let Some(request) = self.next_request(&mut sending) {
            match request {
                SendingRequest::Extensions => sending.offer(Vec::new()),
                SendingRequest::Begin(mail) => sending.relayed(self.ask_mta(mail.encode()), 0),
                SendingRequest::Command(command) => sending.relayed(self.ask_mta(command), 0),
                SendingRequest::Content(bytes) => content.extend(bytes),
                SendingRequest::Finish(bytes) => {
                    content.extend(bytes);
                    self.transcript.messages.push(std::mem::take(&mut content));
                    sending.relayed(Ok(reply(250, "queued")), 0);
                }
                SendingRequest::Abandon => content.clear(),
                SendingRequest::Sent(message, _) => self.transcript.message_ids.push(message.message_id),
                SendingRequest::Refused(..) => {}
            }
        }
    }

    fn ask_mta(&mut self, command: Vec<u8>) -> Result<MtaReply, Refusal> {
        let text = String::from_utf8_lossy(&command).into_owned();
        self.transcript.commands.push(command);
        match text.as_str() {
            "DATA" => Ok(reply(354, "go on")),
            _ if text.contains("nobody") => Ok(reply(550, "no such user")),
            _ if text.contains("dies") => Err(Refusal::no_relay("the MTA hung up")),
            _ => Ok(reply(250, "OK")),
        }
    }
}

fn check(request: AuthRequest) -> CheckOutcome {
    match request {
        AuthRequest::SaslStart { initial: None, .. } => CheckOutcome::Challenge(Vec::new()),
        AuthRequest::SaslStart { initial: Some(response), .. } | AuthRequest::SaslResponse(response)
            if response.ends_with(b"\0secret") =>
        {
            CheckOutcome::Accepted
        }
        AuthRequest::SaslStart { .. }
        | AuthRequest::SaslResponse(_)
        | AuthRequest::SetClientAddress(_)
        | AuthRequest::Login { .. }
        | AuthRequest::SaslCancel
        | AuthRequest::HandOver(_) => CheckOutcome::Failed(LoginFailed::Credentials),
    }
}

fn reply(code: u16, text: &str) -> MtaReply {
    MtaReply { code, lines: vec![text.to_owned()] }
}
