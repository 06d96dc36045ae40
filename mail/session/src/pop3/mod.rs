//! The POP3 session (RFC 1939), with CAPA (RFC 2449), STLS (RFC 2595), AUTH (RFC 5034) and response codes
//! (RFC 2449, RFC 3206).
//!
//! Invariants:
//! - Commands run one at a time in arrival order, however the input is split.
//! - Message numbers refer to the view of INBOX taken at login and never change during the session.
//! - Messages are removed only at QUIT (RFC 1939 §6), in one request, and `+OK` is sent only once that is
//!   durable. If the outcome is unknown, the session disconnects without a response (L-CM2).
//! - A message that cannot be sent in full never gets the terminating dot. The connection is closed instead.

mod export;
mod login;
mod maildrop;
mod read_ahead;
mod transfer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use account::snapshot::uidl::UidlFormat;
use account::{Snapshot, api};
use codec::line::{Line, LineReader};
use codec::pop3::{COMMAND_BYTES_MAX, Code, Command, Status};

use crate::export::SessionExport;
use crate::outbox::Outbox;
use crate::{
    AuthReply, AuthSuccess, BackendReply, BackendRequest, CloseReason, CommandTally, Connection,
    FinishedCommand, Input, LoggedIn, Output, ReadReply, Session, SessionActivity, Ticket, refused,
};
use maildrop::Maildrop;
use transfer::{Listing, Retrieval};

/// Free output capacity needed to start a command. Long responses check for capacity as they proceed.
const COMMAND_RESERVE: usize = 8 * 1024;
/// Consecutive bad commands after which the client is disconnected.
const BAD_BEFORE_LOGIN_MAX: u32 = 5;
const BAD_AFTER_LOGIN_MAX: u32 = 20;

/// The notice appended to responses that may be stale.
pub const FROZEN: &str = "read-only for now";

/// Settings for a POP3 session.
#[derive(Clone, Debug)]
pub struct Options {
    pub before_login: Duration,
    /// Maximum inactivity after login. RFC 1939 §3 requires at least ten minutes.
    pub idle: Duration,
    /// The UIDL template, such as `%08Xu%08Xv`: `%u` is the UID, `%v` the UIDVALIDITY, `%f` the file name and
    /// `%g` the message's ID.
    pub uidl_format: String,
    /// Whether to allow only one POP3 session per account (RFC 1939 §4).
    pub lock: bool,
    /// Whether QUIT sets `\Seen` on the messages that RETR has sent.
    pub sets_seen: bool,
    /// Sends NUL as 0x80, because Outlook hangs on NUL.
    pub replaces_nuls: bool,
    /// Adds the empty line to a message that ends within its header.
    pub ends_headers: bool,
    /// Failed logins after which the connection is closed.
    pub login_failures_max: u32,
}

/// A POP3 session.
pub struct Pop3 {
    connection: Connection,
    options: Options,
    uidl: UidlFormat,
    lines: LineReader,
    out: Outbox,
    state: State,
    /// The name from the USER command.
    named: Option<String>,
    /// Canonical user name, after login.
    user: Option<String>,
    maildrop: Maildrop,
    ahead: read_ahead::ReadAhead,
    errors: u32,
    tally: CommandTally,
    login_failures: u32,
    now: Instant,
    /// When the client last sent a complete line or read output.
    last_activity: Instant,
    /// The login deadline. Client activity does not extend it.
    login_by: Instant,
    hung_up: bool,
    stopping: bool,
    /// True while the session is moving to another node. No new command is started.
    is_moving: bool,
    /// True while the site has no quorum. Deletion is refused, and a session on another node may have the
    /// maildrop.
    frozen: bool,
    /// The latest snapshot, kept only while `is_moving` because the export needs it.
    latest: Option<Arc<Snapshot>>,
    closed: bool,
}

/// The step that the session is performing or waiting for.
enum State {
    /// Waiting for the next command. This is the AUTHORIZATION state until a user has logged in.
    Commands,
    /// PASS or AUTH is waiting for the backend.
    LoggingIn(Ticket),
    /// The session is being handed over to the node that owns the account.
    HandingOver(Ticket),
    /// Waiting for the client's response to a challenge. After the final challenge, holds the login that an
    /// empty response completes.
    Challenged(Option<Box<AuthSuccess>>),
    StartingTls,
    Locking(Ticket, Box<LoggedIn>),
    /// Waiting for the scan for mail delivered by other programs.
    Observing(Ticket),
    Listing(Listing),
    Sending(Box<Retrieval>),
    /// After QUIT, waiting for `\Seen` to be set.
    SettingSeen(Ticket),
    /// The UPDATE state (RFC 1939 §6): waiting for the expunge after QUIT.
    Updating(Ticket),
}

impl Pop3 {
    /// Creates a session and queues its greeting.
    pub fn new(now: Instant, connection: Connection, options: Options) -> Self {
        let mut session = Self::without_greeting(now, connection, options);
        // The greeting has no timestamp, because APOP is not offered (RFC 1939 §7).
        let code = if session.connection.may_forward { "[XCLIENT] " } else { "" };
        let greeting = format!("{code}{}", session.connection.greeting_text("POP3 Roost ready"));
        session.ok(greeting);
        session
    }

    /// Creates a session for a client that authenticated on another node, and completes its pending login.
    pub fn handed_over(now: Instant, connection: Connection, options: Options, logged_in: LoggedIn) -> Self {
        let mut session = Self::without_greeting(now, connection, options);
        session.logged_in(logged_in);
        session
    }

    fn without_greeting(now: Instant, connection: Connection, options: Options) -> Self {
        Self {
            login_by: now + options.before_login,
            uidl: UidlFormat::read(&options.uidl_format),
            connection,
            options,
            lines: LineReader::new(COMMAND_BYTES_MAX),
            out: Outbox::default(),
            state: State::Commands,
            named: None,
            user: None,
            maildrop: Maildrop::default(),
            errors: 0,
            tally: CommandTally::default(),
            login_failures: 0,
            now,
            last_activity: now,
            hung_up: false,
            stopping: false,
            is_moving: false,
            frozen: false,
            latest: None,
            ahead: Default::default(),
            closed: false,
        }
    }

    fn ok(&mut self, text: impl Into<String>) {
        self.tally.end("ok");
        Status::ok(text).encode(&mut self.out.text);
    }

    /// Responds `+OK`, with a read-only notice if quorum is lost. POP3 has no other way to mark stale data.
    /// Use this only for responses with free-form text (RFC 1939 §3).
    fn ok_marked(&mut self, text: String) {
        let space = if text.is_empty() { "" } else { ", " };
        let mark = if self.frozen { format!("{space}{FROZEN}") } else { String::new() };
        self.ok(text + &mark);
    }

    fn err(&mut self, code: Option<Code>, text: impl Into<String>) {
        self.tally.end("err");
        Status::err(code, text).encode(&mut self.out.text);
    }

    fn text_line(&mut self, text: &str) {
        self.out.text.extend_from_slice(text.as_bytes());
        self.out.text.extend_from_slice(b"\r\n");
    }

    fn close(&mut self, closing: CloseReason) {
        if !self.closed {
            self.closed = true;
            self.state = State::Commands;
            self.out.push(Output::Close(closing));
        }
    }

    /// Handles loss of quorum by marking later responses. Queued output cannot be marked, so the client is
    /// disconnected if there is any.
    fn freeze(&mut self) {
        self.frozen = true;
        if self.out.discard_unsent() {
            self.close(CloseReason::Kicked("the site became read-only mid-response"));
        }
    }

    /// Closes the session. Sends `-ERR` first, unless the client could misread it.
    fn goodbye(&mut self, text: &'static str, closing: CloseReason) {
        let may_speak = match self.state {
            State::Commands
            | State::LoggingIn(_)
            | State::HandingOver(_)
            | State::Challenged(_)
            | State::Locking(..)
            | State::Observing(_)
            | State::SettingSeen(_) => true,
            State::Listing(_) | State::Sending(_) | State::StartingTls => false,
            // The outcome of the expunge is unknown, so `-ERR` could be wrong.
            State::Updating(_) => false,
        };
        if may_speak {
            self.err(Some(Code::SysTemp), text);
        }
        self.close(closing);
    }

    /// Processes buffered input until the session has to wait.
    fn advance(&mut self) {
        while !self.closed && self.step() {}
    }

    /// Performs one step. Returns `false` if there is nothing to do until the next event.
    fn step(&mut self) -> bool {
        match self.state {
            State::Commands | State::Challenged(_) => self.next_line(),
            State::Listing(_) => self.list_step(),
            State::Sending(_) => self.retrieve_step(),
            State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Locking(..)
            | State::Observing(_)
            | State::SettingSeen(_)
            | State::Updating(_) => false,
        }
    }

    fn next_line(&mut self) -> bool {
        if self.stopping {
            self.goodbye("Server is stopping, try again", CloseReason::Stopping);
            return false;
        }
        if self.is_moving && !self.hung_up && self.user.is_some() {
            return false;
        }
        if !self.out.has_capacity(COMMAND_RESERVE) {
            return false;
        }

        let Some(line) = self.lines.next_line() else {
            if self.hung_up {
                self.close(CloseReason::ClientHungUp);
            }
            return false;
        };

        self.last_activity = self.now;
        if let State::Challenged(last) = std::mem::replace(&mut self.state, State::Commands) {
            self.response(&line, last);
        } else {
            self.line(&line);
        }
        true
    }

    fn line(&mut self, line: &Line) {
        self.tally.begin("unknown");
        if let (Line::Complete(line), None) = (line, &self.user)
            && let Some(request) = self.connection.xclient(line)
        {
            self.tally.begin("XCLIENT");
            return match request {
                Ok(request) => {
                    self.out.request(request);
                    self.ok("Updated");
                }
                Err(unreadable) => {
                    self.err(None, "XCLIENT needs a valid ADDR");
                    self.close(unreadable.into());
                }
            };
        }

        let parsed = match line {
            Line::Complete(line) => Command::parse(line),
            Line::TooLong => return self.bad_command("Line too long."),
        };
        if let Ok(command) = &parsed {
            self.tally.begin(name_of(command));
        }

        match parsed {
            Ok(command) if self.user.is_none() => self.before_login(command),
            Ok(command) => self.after_login(command),
            Err(syntax) => self.bad_command(&syntax.to_string()),
        }
    }

    fn bad_command(&mut self, text: &str) {
        self.err(None, text);
        self.errors += 1;
        let limit = if self.user.is_some() { BAD_AFTER_LOGIN_MAX } else { BAD_BEFORE_LOGIN_MAX };
        if self.errors >= limit {
            self.close(CloseReason::Misbehaved("too many bad commands".to_owned()));
        }
    }

    /// Runs a command in the TRANSACTION state (RFC 1939 §5).
    fn after_login(&mut self, command: Command) {
        self.errors = 0;

        match command {
            Command::Stat => {
                let (count, octets) = self.maildrop.remaining();
                self.ok(format!("{count} {octets}"));
            }
            Command::List(number) => self.list(number),
            Command::Uidl(number) => self.uidl(number),
            Command::Retr(number) => self.retrieve(number, None),
            Command::Top { message, lines } => self.retrieve(message, Some(lines)),
            Command::Dele(_) if self.frozen => {
                self.err(Some(Code::SysTemp), "Read-only for now, nothing is removed, try again");
            }
            Command::Dele(number) => match self.maildrop.delete(number) {
                Ok(()) => self.ok(format!("Message {number} deleted")),
                Err(missing) => self.err(None, missing),
            },
            Command::Noop => self.ok_marked(String::new()),
            Command::Rset => {
                self.maildrop.reset();
                let (count, octets) = self.maildrop.remaining();
                self.ok_marked(format!("Maildrop has {count} messages ({octets} octets)"));
            }
            Command::Capa => self.capabilities(),
            Command::Quit => self.quit(),
            Command::User(_) | Command::Pass(_) | Command::Auth(_) | Command::Stls => {
                self.bad_command("You are logged in already.");
            }
        }
    }

    fn quit(&mut self) {
        let uids = self.maildrop.retrieved();
        let Some(mailbox) = self.maildrop.mailbox().filter(|_| !uids.is_empty()) else {
            return self.update();
        };

        let edit = api::EditFlags {
            mailbox: mailbox.into(),
            uids,
            edit: api::FlagEdit::Add,
            flags: vec![model::Flag::System(model::SystemFlag::Seen)],
            unchanged_since: None,
        };
        let request = api::Request::Change(api::Change::EditFlags(edit));
        self.state = State::SettingSeen(self.out.request(BackendRequest::Account(request)));
    }

    /// Expunges all marked messages in one request.
    fn update(&mut self) {
        let marked = self.maildrop.deleted();
        let mailbox = match self.maildrop.mailbox() {
            Some(mailbox) if !marked.is_empty() => mailbox,
            Some(_) | None => {
                self.ok_marked("Bye".to_owned());
                return self.close(CloseReason::LoggedOut);
            }
        };

        let which = api::Expunge::These(marked);
        let expunge = api::Request::Change(api::Change::Expunge { mailbox: mailbox.into(), which });
        let ticket = self.out.request(BackendRequest::Account(expunge));
        self.state = State::Updating(ticket);
    }

    fn updated(&mut self, outcome: Result<api::AccountResponse, api::Refused>) {
        let refused = match outcome {
            Ok(_) => {
                self.ok("Bye, messages deleted");
                return self.close(CloseReason::LoggedOut);
            }
            Err(refused) => refused,
        };

        match refused::pop3(&refused) {
            Some(words) => {
                self.err(words.code, words.text);
                self.close(CloseReason::Failed(format!("messages not deleted: {refused}")));
            }
            None => self.close(CloseReason::UnknownFate),
        }
    }

    fn answered(&mut self, ticket: Ticket, answer: BackendReply) {
        let waiting = match &self.state {
            State::LoggingIn(pending)
            | State::HandingOver(pending)
            | State::Locking(pending, _)
            | State::Observing(pending)
            | State::SettingSeen(pending)
            | State::Updating(pending) => Some(*pending),
            State::Sending(sending) => sending.pending_ticket(),
            State::Commands | State::Challenged(_) | State::StartingTls | State::Listing(_) => None,
        };
        if waiting != Some(ticket) {
            // Ignore the reply to an abandoned request, such as a cancelled AUTH.
            return;
        }

        self.last_activity = self.now;
        match (std::mem::replace(&mut self.state, State::Commands), answer) {
            (State::LoggingIn(_), BackendReply::Auth(answer)) => match answer {
                AuthReply::Challenge(challenge) => self.challenge(&challenge, None),
                AuthReply::LoggedIn(logged_in) => self.authenticated(AuthSuccess::Local(logged_in)),
                AuthReply::Remote(elsewhere) => self.authenticated(AuthSuccess::Remote(elsewhere)),
                AuthReply::Failed(failed) => self.login_failed(&failed),
            },
            (State::HandingOver(_), BackendReply::Auth(AuthReply::LoggedIn(logged_in))) => {
                self.logged_in(logged_in)
            }
            (State::HandingOver(_), BackendReply::Auth(AuthReply::Failed(failed))) => {
                self.login_failed(&failed)
            }
            (State::Locking(_, logged_in), BackendReply::Locked(Ok(()))) => self.scan_inbox(*logged_in),
            (State::Locking(..), BackendReply::Locked(Err(refused))) => self.lock_refused(refused),
            (State::Observing(_), BackendReply::Account(outcome)) => self.opened(outcome),
            (State::Sending(sending), BackendReply::Read(ReadReply::Octets(octets))) => {
                self.on_octets(sending, octets)
            }
            // The client has its mail, whether or not the flags could be set.
            (State::SettingSeen(_), BackendReply::Account(_)) => self.update(),
            (State::Updating(_), BackendReply::Account(outcome)) => self.updated(outcome),
            (_, _) => self.close(CloseReason::Failed("unexpected backend reply".to_owned())),
        }
    }
}

/// The command's name in metrics.
fn name_of(command: &Command) -> &'static str {
    match command {
        Command::User(_) => "USER",
        Command::Pass(_) => "PASS",
        Command::Stat => "STAT",
        Command::List(_) => "LIST",
        Command::Retr(_) => "RETR",
        Command::Dele(_) => "DELE",
        Command::Noop => "NOOP",
        Command::Rset => "RSET",
        Command::Quit => "QUIT",
        Command::Top { .. } => "TOP",
        Command::Uidl(_) => "UIDL",
        Command::Capa => "CAPA",
        Command::Stls => "STLS",
        Command::Auth(_) => "AUTH",
    }
}

impl Session for Pop3 {
    fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.now = now;
        if self.closed {
            return;
        }

        match input {
            Input::Received([]) => self.hung_up = true,
            Input::Received(bytes) => self.lines.feed(bytes),
            Input::Drained => {
                self.out.drained();
                self.last_activity = now;
            }
            Input::TlsStarted => self.tls_started(),
            Input::Answered(ticket, answer) => self.answered(ticket, answer),
            // Message numbers do not change within a session (RFC 1939 §3).
            Input::Changed(snapshot) => self.latest = self.is_moving.then_some(snapshot),
            Input::Expired => {
                // "the server should close the TCP connection without removing any messages or sending any response
                // to the client" (RFC 1939 §3).
                if self.deadline().is_some_and(|deadline| deadline <= now) {
                    self.close(CloseReason::TimedOut("inactivity"));
                }
            }
            Input::Stopping => self.stopping = true,
            Input::HandoverStarted => self.is_moving = true,
            Input::HandoverCancelled => {
                self.is_moving = false;
                self.latest = None;
            }
            Input::Frozen => self.freeze(),
            Input::Thawed => self.frozen = false,
            Input::Kicked(why) => self.goodbye("This session was ended", CloseReason::Kicked(why)),
        }

        self.advance();
    }

    fn poll(&mut self) -> Option<Output> {
        self.out.next()
    }

    fn deadline(&self) -> Option<Instant> {
        let until = if self.user.is_some() { self.last_activity + self.options.idle } else { self.login_by };
        match self.state {
            State::Commands | State::Challenged(_) if !self.closed => Some(until),
            // No timeout applies while the server is busy. The driver times out a client that stops reading.
            State::Commands
            | State::Challenged(_)
            | State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Locking(..)
            | State::Observing(_)
            | State::Listing(_)
            | State::Sending(_)
            | State::SettingSeen(_)
            | State::Updating(_) => None,
        }
    }

    fn wants_input(&self) -> bool {
        // Further input belongs to the TLS handshake or to another node.
        let not_ours = matches!(self.state, State::StartingTls | State::HandingOver(_));
        let not_ours = not_ours || self.is_moving && self.is_at_boundary();
        !self.closed && !self.hung_up && !not_ours && self.lines.buffered() <= COMMAND_BYTES_MAX
    }

    fn export(&self, now: Instant) -> Option<SessionExport> {
        self.encode_export(now)
    }

    fn take_finished(&mut self) -> Option<FinishedCommand> {
        self.tally.take()
    }

    fn activity(&self) -> SessionActivity {
        let command = match &self.state {
            State::Commands => "waiting",
            State::LoggingIn(_)
            | State::HandingOver(_)
            | State::Challenged(_)
            | State::Locking(..)
            | State::Observing(_) => "login",
            State::StartingTls => "STLS",
            State::Listing(listing) => listing.command(),
            State::Sending(sending) => sending.command(),
            State::SettingSeen(_) | State::Updating(_) => "QUIT",
        };
        SessionActivity { user: self.user.clone(), command, mailbox: None }
    }
}
