//! Passes the transactions of a client that has logged in to the MTA, one command at a time.
//!
//! Invariants:
//! - The reply to the final dot is 2xx only if the MTA's was.
//! - The MTA gets only commands that are written here, so a client's own XCLIENT or AUTH= never reaches it.
//! - The MTA gets the final dot only after the client's, so a broken session sends nothing.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use codec::smtp::{ContentEncoder, ContentReader, EnvelopeCommand, MtaReply};

use super::dialogue::{Command, Dialogue, Verb};
use super::head::{self, Hop};
use super::{SmtpInput, SmtpOutput, SmtpSession};
use crate::CloseReason;

const TOO_LARGE: &str = "552 5.3.4 The message is too large";
const MISPLACED_END: &str = "554 5.5.2 The line before the final dot must end in CRLF";
const MAIL_FIRST: &str = "503 5.5.1 MAIL first";

pub struct SendingOptions {
    /// This node's name.
    pub host: Arc<str>,
    /// The session's id in the log.
    pub session: String,
    /// The argument of the client's EHLO.
    pub host_name: String,
    pub remote: IpAddr,
    pub tls: bool,
    pub message_bytes_max: u64,
    pub adds_received: bool,
}

pub struct Sending {
    dialogue: Dialogue<SendingRequest>,
    options: SendingOptions,
    state: State,
    /// How many messages have reached DATA.
    messages: u64,
}

/// Unless a variant says otherwise, the answer is [`Sending::relayed`].
#[derive(Debug)]
pub enum SendingRequest {
    /// The extensions that depend on the MTA. The answer is [`Sending::offer`].
    Extensions,
    /// Begins a transaction, in place of any unfinished one.
    Begin(EnvelopeCommand),
    /// RCPT or DATA, without the line end.
    Command(Vec<u8>),
    /// It has no answer. After a failure, `Finish` fails.
    Content(Bytes),
    /// The final dot.
    Finish(Bytes),
    /// Drops the connection within the content. It has no answer.
    Abandon,
    /// For the log. It has no answer.
    Sent(Submitted, MtaReply),
    /// For the log. It has no answer.
    Refused(Submitted, Refusal),
}

/// A message, as far as it is known.
#[derive(Clone, Debug, Default)]
pub struct Submitted {
    pub sender: Option<String>,
    pub recipients: usize,
    pub first_recipient: Option<String>,
    pub message_id: Option<String>,
    /// The id in its `Received` field.
    pub trace_id: Option<String>,
}

/// A reply that refuses, and what the log says about it.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub reply: String,
    pub why: String,
}

impl Refusal {
    fn new(reply: &str) -> Self {
        Self { reply: reply.to_owned(), why: reply.to_owned() }
    }

    /// The cause can name hosts, so only the log gets it.
    pub fn no_relay(why: impl ToString) -> Self {
        Self { reply: "451 4.4.0 The message cannot be sent now, try again".to_owned(), why: why.to_string() }
    }

    /// The MTA has had the final dot, and has not answered.
    pub fn unknown_fate(why: impl std::fmt::Display) -> Self {
        let reply = "451 4.4.2 It is unknown whether the message was sent".to_owned();
        Self { reply, why: format!("the message may have been sent: {why}") }
    }
}

enum State {
    /// Waits for a command, within the transaction if there is one.
    Ready(Option<Submitted>),
    AwaitsExtensions,
    AwaitsMta(Submitted, MtaStep),
    Content(Submitted, Box<Content>),
}

enum MtaStep {
    Mail,
    Recipient(String),
    Data,
    FinalDot,
}

#[derive(Default)]
struct Content {
    reader: ContentReader,
    encoder: ContentEncoder,
    size: u64,
    /// Holds the text back until its header is complete.
    head: Option<Head>,
}

struct Head {
    received_field: Option<String>,
    text: BytesMut,
}

impl Sending {
    /// Replies to the accepted login. `unread` is what the client has sent after it.
    pub fn new(options: SendingOptions, unread: &[u8]) -> Self {
        let mut dialogue = Dialogue::new(Arc::clone(&options.host));
        dialogue.reply("235 2.7.0 Logged in");
        dialogue.lines.feed(unread);
        Self { dialogue, options, state: State::Ready(None), messages: 0 }
    }

    pub fn offer(&mut self, extensions: Vec<String>) {
        self.state = State::Ready(None);
        self.dialogue.reply_to_ehlo(extensions);
    }

    /// `Ok` has the MTA's reply, whether it accepts or refuses.
    pub fn relayed(&mut self, answer: Result<MtaReply, Refusal>, now_unix_s: i64) {
        let State::AwaitsMta(mut message, step) = std::mem::replace(&mut self.state, State::Ready(None))
        else {
            return;
        };

        let reply = match answer.and_then(|reply| accepted(reply, &step)) {
            Ok(reply) => reply,
            Err(refusal) => {
                if matches!(step, MtaStep::Recipient(_) | MtaStep::Data) {
                    self.state = State::Ready(Some(message.clone()));
                }
                return self.refuse(message, refusal);
            }
        };

        self.state = match step {
            MtaStep::Mail => State::Ready(Some(message)),
            MtaStep::Recipient(address) => {
                message.recipients += 1;
                message.first_recipient.get_or_insert(address);
                State::Ready(Some(message))
            }
            MtaStep::Data => self.begin_content(message, now_unix_s),
            MtaStep::FinalDot => {
                self.dialogue.request(SendingRequest::Sent(message, reply.clone()));
                State::Ready(None)
            }
        };
        self.dialogue.reply(&reply.encode());
    }

    fn refuse(&mut self, message: Submitted, refusal: Refusal) {
        let reply = refusal.reply.clone();
        self.dialogue.request(SendingRequest::Refused(message, refusal));
        self.dialogue.reply(&reply);
    }

    /// Returns the next state.
    fn execute(&mut self, command: &Command, transaction: Option<Submitted>) -> State {
        let (request, message, step) = match (command.verb, transaction) {
            (Verb::Ehlo, _) => {
                self.dialogue.request(SendingRequest::Extensions);
                return State::AwaitsExtensions;
            }
            (Verb::Helo, _) => {
                self.dialogue.reply_to_helo();
                return State::Ready(None);
            }
            (Verb::Rset, _) => {
                self.dialogue.reply("250 2.0.0 OK");
                return State::Ready(None);
            }
            (Verb::StartTls | Verb::Auth, transaction) => {
                self.dialogue.reply("503 5.5.1 You are logged in already");
                return State::Ready(transaction);
            }

            (Verb::Mail, None) => match EnvelopeCommand::mail(&command.arguments) {
                Ok(mail) if mail.size > Some(self.options.message_bytes_max) => {
                    return self.refuse_command(TOO_LARGE, None);
                }
                Ok(mail) => {
                    let message = Submitted { sender: Some(mail.address()), ..Submitted::default() };
                    (SendingRequest::Begin(mail), message, MtaStep::Mail)
                }
                Err(error) => return self.refuse_command(error.reply(), None),
            },
            (Verb::Rcpt, Some(message)) => match EnvelopeCommand::recipient(&command.arguments) {
                Ok(rcpt) => {
                    (SendingRequest::Command(rcpt.encode()), message, MtaStep::Recipient(rcpt.address()))
                }
                Err(error) => return self.refuse_command(error.reply(), Some(message)),
            },
            (Verb::Data, Some(message)) => {
                (SendingRequest::Command(b"DATA".to_vec()), message, MtaStep::Data)
            }

            (Verb::Mail, transaction) => {
                return self.refuse_command("503 5.5.1 A transaction has begun already", transaction);
            }
            (Verb::Rcpt | Verb::Data, None) => return self.refuse_command(MAIL_FIRST, None),
        };

        self.dialogue.request(request);
        State::AwaitsMta(message, step)
    }

    fn refuse_command(&mut self, reply: &str, transaction: Option<Submitted>) -> State {
        self.refuse(transaction.clone().unwrap_or_default(), Refusal::new(reply));
        State::Ready(transaction)
    }

    fn begin_content(&mut self, mut message: Submitted, now_unix_s: i64) -> State {
        self.messages += 1;
        let id = format!("{}-{}", self.options.session, self.messages);
        let hop = Hop {
            options: &self.options,
            id: &id,
            sender: message.sender.as_deref().unwrap_or_default(),
            lone_recipient: message.first_recipient.as_deref().filter(|_| message.recipients == 1),
            now_unix_s,
        };
        let received_field = self.options.adds_received.then(|| hop.received_field());

        message.trace_id = received_field.is_some().then_some(id);
        let head = Some(Head { received_field, text: BytesMut::new() });
        State::Content(message, Box::new(Content { head, ..Content::default() }))
    }

    /// Passes on what has arrived, and returns the next state. Beyond the size limit, the content is only read.
    fn pass_content(&mut self, mut message: Submitted, mut content: Box<Content>) -> State {
        let input = self.dialogue.lines.take_rest();
        let mut text = BytesMut::new();
        let end = content.reader.push(&input, &mut text);
        if content.reader.has_misplaced_end() {
            self.dialogue
                .close(MISPLACED_END, CloseReason::Misbehaved("the final dot follows a bare LF".to_owned()));
            return State::Ready(None);
        }

        content.size += text.len() as u64;
        let is_too_large = content.size > self.options.message_bytes_max;
        let mut encoded = BytesMut::new();
        if !is_too_large {
            encoded = content.encode(&text, end.is_some(), &mut message);
        }

        let Some(end) = end else {
            if !encoded.is_empty() {
                self.dialogue.request(SendingRequest::Content(encoded.freeze()));
            }
            return State::Content(message, content);
        };
        self.dialogue.lines.feed(input.split_at(end).1);

        if is_too_large {
            self.dialogue.request(SendingRequest::Abandon);
            self.refuse(message, Refusal::new(TOO_LARGE));
            return State::Ready(None);
        }
        if !encoded.is_empty() {
            self.dialogue.request(SendingRequest::Content(encoded.freeze()));
        }
        self.dialogue.request(SendingRequest::Finish(content.encoder.finish().freeze()));
        State::AwaitsMta(message, MtaStep::FinalDot)
    }
}

impl Content {
    /// Returns what can go to the MTA now, and notes the Message-ID.
    fn encode(&mut self, text: &[u8], is_last: bool, message: &mut Submitted) -> BytesMut {
        let Some(mut head) = self.head.take() else { return self.encoder.push(text) };
        let known = head.text.len();
        head.text.extend_from_slice(text);
        if !is_last && !head::is_complete(&head.text, known) {
            self.head = Some(head);
            return BytesMut::new();
        }

        message.message_id = head::message_id(&head.text);
        let added = head.received_field.map(|field| field + head::joint(&head.text)).unwrap_or_default();
        self.encoder.push(&[added.as_bytes(), &head.text].concat())
    }
}

fn accepted(reply: MtaReply, step: &MtaStep) -> Result<MtaReply, Refusal> {
    let wanted = if matches!(step, MtaStep::Data) { 354..355 } else { 200..300 };
    match reply.code {
        code if wanted.contains(&code) => Ok(reply),
        // 421 would tell the client that its own connection closes.
        ..400 | 421 => Err(Refusal::no_relay(reply)),
        _ => Err(Refusal::new(&reply.encode())),
    }
}

impl SmtpSession for Sending {
    type Request = SendingRequest;

    fn handle(&mut self, input: SmtpInput<'_>) {
        self.dialogue.handle(input);
    }

    fn poll(&mut self) -> Option<SmtpOutput<SendingRequest>> {
        if self.dialogue.is_quiet() {
            self.state = match std::mem::replace(&mut self.state, State::Ready(None)) {
                State::Ready(transaction) => match self.dialogue.read_command() {
                    Some(command) => self.execute(&command, transaction),
                    None => State::Ready(transaction),
                },
                State::Content(message, content) => self.pass_content(message, content),
                waiting @ (State::AwaitsExtensions | State::AwaitsMta(..)) => waiting,
            };
        }
        self.dialogue.take_output()
    }
}
