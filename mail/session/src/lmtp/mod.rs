//! The LMTP session (RFC 2033). Transactions run one at a time, and each recipient succeeds or fails
//! separately.
//!
//! Invariants:
//! - After the message, each accepted recipient gets one reply, in RCPT order (RFC 2033 §4.2).
//! - 250 is sent only after the owner of the recipient's account confirms that the message is durable.
//! - Messages are streamed to the spool. The session keeps only the first [`HEADER_BYTES_MAX`] bytes, for the
//!   header.
//! - Message bytes are never parsed as commands, even if the command that announced them failed.

mod deliver;
mod trace;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use codec::line::{Line, LineReader};
use codec::lmtp::{self, COMMAND_BYTES_MAX, Command, DataReader, Mail, Recipient, Reply};
use store::spool::Spooled;

use deliver::Delivering;
pub use trace::TraceFields;

use crate::export::SessionExport;
use crate::outbox::Outbox;
use crate::{
    BackendReply, BackendRequest, CloseReason, CommandTally, Connection, DeliveryReply, DeliveryRequest,
    FinishedCommand, Input, Output, RecipientId, RecipientRefused, Session, SessionActivity, SpoolFailed,
    SpoolRequest, Ticket,
};

/// Bytes kept from the start of a message, enough for the topmost `Received:` field.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Consecutive bad commands after which the client is disconnected.
const BAD_COMMANDS_MAX: u32 = 20;
/// Free output capacity needed to start a command or write a reply.
const REPLY_RESERVE: usize = 4 * 1024;

#[derive(Clone, Debug)]
pub struct Options {
    pub message_bytes_max: u64,
    /// Maximum recipients per transaction. RFC 5321 §4.5.3.1.8 requires at least 100.
    pub recipients_max: usize,
    pub idle: Duration,
    pub trace: TraceFields,
}

/// An LMTP session.
pub struct Lmtp {
    options: Options,
    connection: Connection,
    lines: LineReader,
    out: Outbox,
    mode: Mode,
    /// The name that the client gave in LHLO; `None` before that.
    client: Option<String>,
    /// The session's start as monotonic time and Unix seconds, for the date in `Received:`.
    started: (Instant, i64),
    transaction: Option<Box<Transaction>>,
    errors: u32,
    tally: CommandTally,
    last_input: Instant,
    stopping: bool,
    closed: bool,
}

/// How the session interprets its next input, or the event that it is waiting for.
enum Mode {
    Commands,
    Data(DataReader),
    Chunk {
        left: u64,
        last: bool,
    },
    /// Waiting for a recipient lookup.
    Finding(Ticket, Recipient),
    /// Waiting for the spool to finish the message.
    Finishing(Ticket),
    Delivering(Box<Delivering>),
    /// This many recipients still need the same failure reply.
    Refusing(usize, Reply),
    /// Waiting for the TLS handshake.
    StartingTls,
}

struct Transaction {
    mail: Mail,
    recipients: Vec<(Recipient, RecipientId)>,
    header: Vec<u8>,
    size: u64,
    /// True once spooling has started.
    is_spooling: bool,
    /// The reply for all recipients if the message has failed.
    failed: Option<Reply>,
    /// The ticket on which the spool may report an early failure.
    spool: Ticket,
}

impl Lmtp {
    /// Creates a session and queues its greeting. `now_unix_s` is the wall-clock time at `now`.
    pub fn new(now: Instant, now_unix_s: i64, connection: Connection, options: Options) -> Self {
        let mut session = Self {
            options,
            lines: LineReader::new(COMMAND_BYTES_MAX),
            out: Outbox::default(),
            mode: Mode::Commands,
            client: None,
            started: (now, now_unix_s),
            transaction: None,
            errors: 0,
            tally: CommandTally::default(),
            last_input: now,
            stopping: false,
            closed: false,
            connection,
        };
        session.greet();
        session
    }

    fn greet(&mut self) {
        // The node's name comes first in any case (RFC 5321 §4.2).
        let text = self.connection.greeting.as_deref().unwrap_or("LMTP Roost ready");
        self.reply(&Reply::new(220, None, format!("{} {text}", self.connection.host)));
    }

    fn reply(&mut self, reply: &Reply) {
        self.tally.end(match reply.code / 100 {
            4 => "4xx",
            5 => "5xx",
            _ => "ok",
        });
        reply.encode(&mut self.out.text);
    }

    fn respond(&mut self, code: u16, enhanced: &'static str, text: &'static str) {
        self.reply(&Reply::new(code, Some(enhanced), text));
    }

    fn close(&mut self, closing: CloseReason) {
        if !self.closed {
            self.closed = true;
            self.out.push(Output::Close(closing));
        }
    }

    fn goodbye(&mut self, text: &'static str, closing: CloseReason) {
        self.respond(421, "4.3.2", text);
        self.close(closing);
    }

    /// Processes buffered input until the session has to wait.
    fn advance(&mut self) {
        while !self.closed && self.step() {}
    }

    /// Performs one step. Returns `false` if there is nothing to do until the next event.
    fn step(&mut self) -> bool {
        match &self.mode {
            Mode::Finding(..) | Mode::Finishing(_) | Mode::StartingTls => false,
            Mode::Delivering(_) => {
                self.deliver_more();
                !matches!(self.mode, Mode::Delivering(_))
            }
            Mode::Refusing(..) => self.refuse_more(),
            Mode::Commands => self.next_command(),
            Mode::Data(_) | Mode::Chunk { .. } => {
                let bytes = self.lines.take_rest();
                if bytes.is_empty() && !matches!(self.mode, Mode::Chunk { left: 0, .. }) {
                    return false;
                }
                self.content(bytes);
                true
            }
        }
    }

    fn next_command(&mut self) -> bool {
        if self.stopping {
            self.abandon();
            self.goodbye("Server is stopping, try again", CloseReason::Stopping);
            return false;
        }
        if !self.out.has_capacity(REPLY_RESERVE) {
            return false;
        }
        let Some(line) = self.lines.next_line() else { return false };
        self.line(&line);
        true
    }

    fn line(&mut self, line: &Line) {
        if let (Line::Complete(line), None) = (line, &self.transaction)
            && let Some(request) = self.connection.xclient(line)
        {
            self.tally.begin("XCLIENT");
            let Ok(request) = request else {
                return self.bad_command(&Reply::new(501, Some("5.5.4"), "XCLIENT needs a valid ADDR"));
            };
            self.out.request(request);
            // An LMTP proxy can reuse its connection for another client.
            self.connection.may_forward = true;
            return self.greet();
        }

        let parsed = match line {
            Line::Complete(line) => Command::parse(line),
            Line::TooLong => {
                self.bad_command(&Reply::new(500, Some("5.5.6"), "Line too long"));
                return;
            }
        };

        match parsed {
            Ok(command) => {
                self.errors = 0;
                self.command(command);
            }
            Err(syntax) => {
                // A malformed BDAT is followed by data of unknown length, which must not be parsed as
                // commands.
                let lost = is_bdat(line);
                self.bad_command(&syntax.reply());
                if lost {
                    self.close(CloseReason::Misbehaved("BDAT without a size".into()));
                }
            }
        }
    }

    fn bad_command(&mut self, reply: &Reply) {
        self.reply(reply);
        self.errors += 1;
        if self.errors >= BAD_COMMANDS_MAX {
            self.goodbye("Too many errors", CloseReason::Misbehaved("too many errors".into()));
        }
    }

    fn command(&mut self, command: Command) {
        self.tally.begin(name_of(&command));
        match command {
            Command::Lhlo(name) => self.lhlo(name),
            Command::Mail(mail) => self.mail(mail),
            Command::Rcpt(to) => self.rcpt(to),
            Command::Data => self.data(),
            Command::Bdat { size, last } => self.bdat(size, last),
            Command::Rset => {
                self.abandon();
                self.respond(250, "2.0.0", "OK");
            }
            Command::Noop => self.respond(250, "2.0.0", "OK"),
            Command::Vrfy => self.respond(252, "2.1.5", "Send the message and see"),
            Command::Quit => {
                self.abandon();
                self.respond(221, "2.0.0", "Bye");
                self.close(CloseReason::LoggedOut);
            }
            Command::StartTls => self.start_tls(),
        }
    }

    fn lhlo(&mut self, name: String) {
        self.abandon();
        self.client = Some(name);
        let mut lines = vec![self.connection.host.to_string().into()];
        for extension in ["8BITMIME", "CHUNKING", "ENHANCEDSTATUSCODES", "PIPELINING", "SMTPUTF8"] {
            lines.push(extension.into());
        }
        lines.push(format!("SIZE {}", self.options.message_bytes_max).into());
        if self.connection.tls_available && !self.connection.tls {
            lines.push("STARTTLS".into());
        }
        if self.connection.may_forward {
            lines.push("XCLIENT ADDR".into());
        }
        self.reply(&Reply::lhlo(lines));
    }

    fn start_tls(&mut self) {
        if self.connection.tls || !self.connection.tls_available {
            self.respond(503, "5.5.1", "TLS is not available");
            return;
        }
        self.abandon();
        // Discard plaintext pipelined after the command (RFC 3207 §4.2).
        self.lines.clear();
        self.client = None;
        self.respond(220, "2.0.0", "Ready to start TLS");
        self.mode = Mode::StartingTls;
        self.out.push(Output::StartTls);
    }

    fn mail(&mut self, mail: Mail) {
        if self.client.is_none() {
            self.respond(503, "5.5.1", "Say LHLO first");
        } else if self.transaction.is_some() {
            self.respond(503, "5.5.1", "MAIL already given");
        } else if mail.body == Some(lmtp::Body::BinaryMime) {
            self.respond(555, "5.5.4", "BINARYMIME is not offered");
        } else if mail.size.is_some_and(|size| size > self.options.message_bytes_max) {
            self.respond(552, "5.3.4", "Message is larger than this server takes");
        } else {
            self.out.push(Output::Request(
                Ticket(0),
                BackendRequest::Delivery(DeliveryRequest::BeginTransaction),
            ));
            self.transaction = Some(Box::new(Transaction {
                mail,
                recipients: Vec::new(),
                header: Vec::new(),
                size: 0,
                is_spooling: false,
                failed: None,
                spool: Ticket(0),
            }));
            self.respond(250, "2.1.0", "OK");
        }
    }

    fn rcpt(&mut self, to: Recipient) {
        let Some(transaction) = &self.transaction else {
            self.respond(503, "5.5.1", "MAIL first");
            return;
        };

        if transaction.is_spooling {
            self.respond(503, "5.5.1", "The message has begun");
        } else if transaction.recipients.len() >= self.options.recipients_max {
            self.respond(452, "4.5.3", "Too many recipients, send the rest in another transaction");
        } else {
            let ticket = self.out.request(BackendRequest::Delivery(DeliveryRequest::FindRecipient {
                address: to.address.unquoted(),
            }));
            self.mode = Mode::Finding(ticket, to);
        }
    }

    fn on_recipient(&mut self, to: Recipient, found: Result<RecipientId, RecipientRefused>) {
        self.mode = Mode::Commands;
        match found {
            Ok(recipient) => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.recipients.push((to, recipient));
                }
                self.respond(250, "2.1.5", "OK");
            }
            Err(RecipientRefused::UnknownUser) => {
                let text = format!("<{}> User doesn't exist here", to.address);
                self.reply(&Reply::new(550, Some("5.1.1"), text));
            }
            Err(RecipientRefused::BadAddress) => self.respond(553, "5.1.3", "Bad recipient address"),
            Err(RecipientRefused::Unavailable(_)) => {
                self.respond(451, "4.3.0", "The user database is out of reach, try again");
            }
        }
    }

    fn data(&mut self) {
        match self
            .transaction
            .as_ref()
            .map(|transaction| (transaction.recipients.is_empty(), transaction.is_spooling))
        {
            None => self.respond(503, "5.5.1", "MAIL first"),
            Some((true, _)) => self.respond(503, "5.5.1", "No valid recipients"),
            Some((_, true)) => self.respond(503, "5.5.1", "Go on with BDAT"),
            Some((false, false)) => {
                self.begin_spool();
                self.reply(&Reply::new(354, None, "Start mail input; end with <CRLF>.<CRLF>"));
                self.mode = Mode::Data(DataReader::new());
            }
        }
    }

    /// The chunk must be consumed even if the command fails (RFC 3030 §2).
    fn bdat(&mut self, size: u64, last: bool) {
        let begins = self
            .transaction
            .as_ref()
            .is_some_and(|transaction| !transaction.recipients.is_empty() && !transaction.is_spooling);
        if begins {
            self.begin_spool();
        }
        self.mode = Mode::Chunk { left: size, last };
    }

    fn begin_spool(&mut self) {
        let ticket = self.out.request(BackendRequest::Spool(SpoolRequest::Begin));
        if let Some(transaction) = &mut self.transaction {
            transaction.is_spooling = true;
            transaction.spool = ticket;
        }
        let fields = self.trace_fields();
        if !fields.is_empty() {
            self.out
                .push(Output::Request(ticket, BackendRequest::Spool(SpoolRequest::Prefix(fields.into()))));
        }
    }

    /// Consumes message bytes, and returns any pipelined commands after them to the line reader.
    fn content(&mut self, mut bytes: BytesMut) {
        match &mut self.mode {
            Mode::Data(reader) => {
                let mut text = BytesMut::new();
                let end = reader.push(&bytes, &mut text);
                self.spool_octets(text.freeze());
                if let Some(end) = end {
                    self.lines.feed(bytes.get(end..).unwrap_or_default());
                    self.message_ended();
                }
            }
            Mode::Chunk { left, last } => {
                let take = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                *left -= take as u64;
                let done = *left == 0;
                let last = *last;

                let chunk = bytes.split_to(take).freeze();
                self.spool_octets(chunk);
                if done {
                    self.lines.feed(&bytes);
                    self.chunk_ended(last);
                }
            }
            Mode::Commands
            | Mode::Finding(..)
            | Mode::Finishing(_)
            | Mode::Delivering(_)
            | Mode::Refusing(..)
            | Mode::StartingTls => {}
        }
    }

    fn spool_octets(&mut self, octets: Bytes) {
        let max = self.options.message_bytes_max;
        let Some(transaction) = self.transaction.as_mut().filter(|transaction| transaction.is_spooling)
        else {
            return;
        };

        transaction.size += octets.len() as u64;
        if transaction.failed.is_some() || octets.is_empty() {
            return;
        }
        if transaction.size > max {
            transaction.failed =
                Some(Reply::new(552, Some("5.3.4"), "Message is larger than this server takes"));
            self.out.push(Output::Request(Ticket(0), BackendRequest::Spool(SpoolRequest::Abandon)));
            return;
        }

        let space = HEADER_BYTES_MAX.saturating_sub(transaction.header.len());
        transaction.header.extend(octets.iter().take(space));
        let ticket = transaction.spool;
        self.out.push(Output::Request(ticket, BackendRequest::Spool(SpoolRequest::Write(octets))));
    }

    fn chunk_ended(&mut self, last: bool) {
        self.mode = Mode::Commands;
        match &self.transaction {
            None => self.respond(503, "5.5.1", "MAIL first"),
            Some(transaction) if !transaction.is_spooling => {
                self.respond(503, "5.5.1", "No valid recipients")
            }
            Some(_) if last => self.message_ended(),
            Some(transaction) => match transaction.failed.clone() {
                Some(failed) => self.reply(&failed),
                None => self.respond(250, "2.0.0", "OK"),
            },
        }
    }

    /// Finishes spooling a fully received message, or refuses it if it has failed.
    fn message_ended(&mut self) {
        self.mode = Mode::Commands;
        let Some(transaction) = &self.transaction else { return };
        match transaction.failed.clone() {
            Some(failed) => self.refuse_all(failed),
            None => {
                let ticket =
                    self.out.request(BackendRequest::Spool(SpoolRequest::Finish { earlier: Vec::new() }));
                self.mode = Mode::Finishing(ticket);
            }
        }
    }

    /// Handles the spool's final reply or an early failure. A failure for a previous message can arrive
    /// during the next transaction, and is ignored.
    fn spooled(&mut self, ticket: Ticket, spooled: Result<Arc<Spooled>, SpoolFailed>) {
        let finished = matches!(self.mode, Mode::Finishing(pending) if pending == ticket);
        let Some(transaction) = self.transaction.as_mut().filter(|transaction| transaction.is_spooling)
        else {
            return;
        };
        if !finished && transaction.spool != ticket {
            return;
        }

        let body = match spooled {
            Ok(body) => Some(body),
            Err(failed) => {
                // Report the first failure. The rest of the message is read and discarded.
                transaction.failed.get_or_insert(match failed {
                    SpoolFailed::NoSpace => Reply::new(452, Some("4.3.1"), "No space left for mail"),
                    SpoolFailed::Failed(_) => Reply::new(451, Some("4.3.0"), "Storage failed, try again"),
                });
                None
            }
        };

        if finished {
            match (transaction.failed.clone(), body) {
                (Some(failed), _) => self.refuse_all(failed),
                (None, Some(body)) => self.deliver(body),
                (None, None) => {}
            }
        }
    }

    /// Aborts the transaction and discards any spooled data.
    fn abandon(&mut self) {
        if self.transaction.take().is_some_and(|transaction| transaction.is_spooling) {
            self.out.push(Output::Request(Ticket(0), BackendRequest::Spool(SpoolRequest::Abandon)));
        }
    }

    fn answered(&mut self, ticket: Ticket, answer: BackendReply) {
        match (&self.mode, answer) {
            (Mode::Finding(pending, to), BackendReply::Delivery(DeliveryReply::Recipient(found)))
                if *pending == ticket =>
            {
                self.on_recipient(to.clone(), found)
            }
            // The lookup was abandoned.
            (_, BackendReply::Delivery(DeliveryReply::Recipient(_))) => {}
            (_, BackendReply::Spooled(spooled)) => self.spooled(ticket, spooled),
            (_, BackendReply::Delivery(DeliveryReply::Delivered(outcome))) => self.delivered(ticket, outcome),
            _ => self.close(CloseReason::Failed("unexpected backend reply".into())),
        }
    }
}

fn is_bdat(line: &Line) -> bool {
    match line {
        Line::Complete(line) => line.get(..4).is_some_and(|verb| verb.eq_ignore_ascii_case(b"BDAT")),
        Line::TooLong => false,
    }
}

/// The command's name in metrics.
fn name_of(command: &Command) -> &'static str {
    match command {
        Command::Lhlo(_) => "LHLO",
        Command::Mail(_) => "MAIL",
        Command::Rcpt(_) => "RCPT",
        Command::Data => "DATA",
        Command::Bdat { .. } => "BDAT",
        Command::Rset => "RSET",
        Command::Noop => "NOOP",
        Command::Quit => "QUIT",
        Command::Vrfy => "VRFY",
        Command::StartTls => "STARTTLS",
    }
}

impl Session for Lmtp {
    fn handle(&mut self, now: Instant, input: Input<'_>) {
        if self.closed {
            return;
        }

        match input {
            // An incomplete message is never delivered.
            Input::Received([]) => {
                self.abandon();
                self.close(CloseReason::ClientHungUp);
            }
            Input::Received(bytes) => {
                self.last_input = now;
                self.lines.feed(bytes);
            }
            Input::Drained => {
                self.last_input = now;
                self.out.drained();
            }
            Input::TlsStarted => {
                self.last_input = now;
                self.lines.clear();
                self.connection.tls = true;
                self.mode = Mode::Commands;
            }
            Input::Answered(ticket, answer) => {
                self.last_input = now;
                self.answered(ticket, answer);
            }
            Input::Expired => {
                if self.deadline().is_some_and(|deadline| deadline <= now) {
                    self.abandon();
                    self.goodbye("Idle for too long", CloseReason::TimedOut("inactivity"));
                }
            }
            Input::Stopping => self.stopping = true,
            // An LMTP session is not tied to an account. Each delivery locates its own owner.
            Input::HandoverStarted | Input::HandoverCancelled | Input::Frozen | Input::Thawed => {}
            Input::Kicked(why) => {
                self.abandon();
                self.goodbye("Ended by the operator", CloseReason::Kicked(why));
            }
            Input::Changed(_) => {}
        }

        self.advance();
    }

    fn poll(&mut self) -> Option<Output> {
        self.out.next()
    }

    fn deadline(&self) -> Option<Instant> {
        match self.mode {
            Mode::Commands | Mode::Data(_) | Mode::Chunk { .. } if !self.closed => {
                Some(self.last_input + self.options.idle)
            }
            // No timeout applies while the server is busy. The driver times out a client that stops reading.
            Mode::Commands
            | Mode::Data(_)
            | Mode::Chunk { .. }
            | Mode::Finding(..)
            | Mode::Finishing(_)
            | Mode::Delivering(_)
            | Mode::Refusing(..)
            | Mode::StartingTls => None,
        }
    }

    fn wants_input(&self) -> bool {
        match self.mode {
            Mode::Commands | Mode::Data(_) | Mode::Chunk { .. } => {
                !self.closed && self.lines.buffered() <= COMMAND_BYTES_MAX
            }
            Mode::Finding(..)
            | Mode::Finishing(_)
            | Mode::Delivering(_)
            | Mode::Refusing(..)
            | Mode::StartingTls => false,
        }
    }

    /// LMTP sessions are never moved, because an MTA retries after a temporary failure.
    fn export(&self, _now: Instant) -> Option<SessionExport> {
        None
    }

    fn take_finished(&mut self) -> Option<FinishedCommand> {
        self.tally.take()
    }

    fn activity(&self) -> SessionActivity {
        let command = match self.mode {
            Mode::Commands => "waiting",
            Mode::Data(_) => "DATA",
            Mode::Chunk { .. } => "BDAT",
            Mode::Finding(..) => "RCPT",
            Mode::Finishing(_) | Mode::Delivering(_) | Mode::Refusing(..) => "delivering",
            Mode::StartingTls => "STARTTLS",
        };
        SessionActivity { user: None, command, mailbox: None }
    }
}
