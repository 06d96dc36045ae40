//! The ManageSieve session (RFC 5804), in which users upload, list and activate Sieve scripts.
//!
//! Invariants:
//! - Commands run one at a time in arrival order, however the input is split.
//! - A script is stored only if it is valid. Errors are reported with line numbers (RFC 5804 §2.6).
//! - Listings include the changes of all sessions, on any node.
//! - If the outcome of a change is unknown, the session disconnects instead of answering OK or NO (L-CM2).

mod export;
mod login;
mod scripts;

use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Snapshot;

use codec::managesieve::{Code, Command, Frame, Framer, Limits, Status, parse_response};

use crate::export::SessionExport;
use crate::outbox::Outbox;
use crate::{
    AuthReply, BackendReply, CloseReason, CommandTally, Connection, FinishedCommand, Input, LoggedIn, Output,
    Session, SessionActivity, Ticket,
};
use scripts::{AfterCheck, OnScriptReply};

pub use scripts::check;

/// Reading pauses when this many input bytes are buffered. Larger than a command line.
const INPUT_HIGH: usize = 64 * 1024;
/// Free output capacity needed to start a command. A longer script is sent in chunks.
const COMMAND_RESERVE: usize = 64 * 1024;
/// Consecutive bad commands after which the client is disconnected.
const BAD_BEFORE_LOGIN_MAX: u32 = 5;
const BAD_AFTER_LOGIN_MAX: u32 = 20;

/// Settings for a ManageSieve session.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub before_login: Duration,
    pub idle: Duration,
    /// The size limit for uploads, which may be below the account's.
    pub script_bytes_max: u64,
    /// Failed logins after which the connection is closed.
    pub login_failures_max: u32,
}

/// A ManageSieve session.
pub struct ManageSieve {
    connection: Connection,
    options: Options,
    framer: Framer,
    out: Outbox,
    state: State,
    user: Option<User>,
    errors: u32,
    tally: CommandTally,
    login_failures: u32,
    now: Instant,
    /// When the client last sent a complete command or read output.
    last_activity: Instant,
    /// The login deadline. Client activity does not extend it.
    login_by: Instant,
    hung_up: bool,
    stopping: bool,
    /// True while the session is moving to another node. No new command is started.
    is_moving: bool,
    /// True while the site has no quorum. Changes are refused and reads may be stale.
    frozen: bool,
    closed: bool,
}

/// Session state that exists only after login.
struct User {
    /// Canonical user name.
    name: String,
    snapshot: Arc<Snapshot>,
}

/// The event that the session is waiting for.
enum State {
    /// Waiting for the next command.
    Commands,
    /// AUTHENTICATE is waiting for the backend.
    LoggingIn(Ticket),
    /// The session is being handed over to the node that owns the account.
    HandingOver(Ticket),
    /// Waiting for the client's response to a challenge.
    Challenged,
    StartingTls,
    /// Waiting for a script to be validated.
    Checking(Ticket, AfterCheck),
    /// Waiting for the reply to an account request.
    AwaitingReply(Ticket, OnScriptReply),
}

impl ManageSieve {
    /// Creates a session and queues its greeting (RFC 5804 §1.7).
    pub fn new(now: Instant, connection: Connection, options: Options) -> Self {
        let mut session = Self::without_greeting(now, connection, options);
        let greeting = session.connection.greeting_text("ManageSieve Roost ready");
        session.capabilities();
        session.ok(&greeting);
        session
    }

    /// Creates a session for a client that authenticated on another node, and responds to its pending login.
    pub fn handed_over(now: Instant, connection: Connection, options: Options, logged_in: LoggedIn) -> Self {
        let mut session = Self::without_greeting(now, connection, options);
        session.logged_in(logged_in);
        session
    }

    fn without_greeting(now: Instant, connection: Connection, options: Options) -> Self {
        Self {
            login_by: now + options.before_login,
            connection,
            options,
            framer: Framer::new(Limits::BEFORE_LOGIN),
            out: Outbox::default(),
            state: State::Commands,
            user: None,
            errors: 0,
            tally: CommandTally::default(),
            login_failures: 0,
            now,
            last_activity: now,
            hung_up: false,
            stopping: false,
            is_moving: false,
            frozen: false,
            closed: false,
        }
    }

    fn ok(&mut self, text: &str) {
        self.ok_with(None, text);
    }

    fn ok_with(&mut self, code: Option<&Code>, text: &str) {
        self.tally.end("ok");
        Status::Ok.encode(code, text, &mut self.out.text);
    }

    fn no(&mut self, code: Option<&Code>, text: &str) {
        self.tally.end("no");
        Status::No.encode(code, text, &mut self.out.text);
    }

    fn close(&mut self, closing: CloseReason) {
        if !self.closed {
            self.closed = true;
            self.state = State::Commands;
            self.out.push(Output::Close(closing));
        }
    }

    /// Closes the session with BYE, which is allowed at any time (RFC 5804 §1.3).
    fn bye(&mut self, code: Option<&Code>, text: &str, closing: CloseReason) {
        // A pending change has an unknown outcome, so send nothing that could be read as its result.
        let is_changing = matches!(&self.state, State::AwaitingReply(_, then) if then.is_change());
        if !is_changing && !self.closed {
            Status::Bye.encode(code, text, &mut self.out.text);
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
            State::Commands | State::Challenged => self.next_command(),
            State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Checking(..)
            | State::AwaitingReply(..) => false,
        }
    }

    fn next_command(&mut self) -> bool {
        if self.stopping {
            self.bye(Some(&Code::TryLater), "Server is stopping, connect again", CloseReason::Stopping);
            return false;
        }
        let is_held_back = self.is_moving && !self.hung_up && self.user.is_some();
        if is_held_back && self.framer.is_between_commands() || !self.out.has_capacity(COMMAND_RESERVE) {
            return false;
        }

        let Some(frame) = self.framer.next_frame() else {
            if self.hung_up {
                self.close(CloseReason::ClientHungUp);
            }
            return false;
        };

        self.last_activity = self.now;
        let is_response = matches!(self.state, State::Challenged);
        self.state = State::Commands;
        match frame {
            Frame::Command(response) if is_response => self.response(parse_response(&response)),
            Frame::Command(command) => self.command(&command),
            Frame::TooBig if is_response => self.cancel("Response is too long"),
            Frame::TooBig => {
                self.tally.begin("unknown");
                self.too_large();
            }
            Frame::Endless => {
                self.bye(None, "Too much input", CloseReason::Misbehaved("too much input".to_owned()));
            }
        }
        true
    }

    fn command(&mut self, command: &[u8]) {
        if self.user.is_none()
            && let Some(request) = self.connection.xclient(command)
        {
            self.tally.begin("XCLIENT");
            return match request {
                Ok(request) => {
                    self.out.request(request);
                    self.ok("Updated");
                }
                Err(unreadable) => self.bye(None, "XCLIENT needs a valid ADDR", unreadable.into()),
            };
        }

        match Command::parse(command) {
            Ok(command) => {
                self.tally.begin(command.verb());
                if self.user.is_none() { self.before_login(command) } else { self.after_login(command) }
            }
            Err(syntax) => {
                self.tally.begin("unknown");
                self.bad_command(&syntax.to_string());
            }
        }
    }

    fn too_large(&mut self) {
        self.no(Some(&Code::QuotaMaxSize), &format!("At most {} octets", self.options.script_bytes_max));
    }

    fn bad_command(&mut self, text: &str) {
        self.no(None, text);
        self.errors += 1;
        let limit = if self.user.is_some() { BAD_AFTER_LOGIN_MAX } else { BAD_BEFORE_LOGIN_MAX };
        if self.errors >= limit {
            let closing = CloseReason::Misbehaved("too many bad commands".to_owned());
            self.bye(None, "Too many bad commands", closing);
        }
    }

    fn answered(&mut self, ticket: Ticket, answer: BackendReply) {
        let waiting = match &self.state {
            State::LoggingIn(pending)
            | State::HandingOver(pending)
            | State::Checking(pending, _)
            | State::AwaitingReply(pending, _) => Some(*pending),
            State::Commands | State::Challenged | State::StartingTls => None,
        };
        if waiting != Some(ticket) {
            // Ignore the reply to an abandoned request, such as a cancelled AUTHENTICATE.
            return;
        }

        self.last_activity = self.now;
        match (std::mem::replace(&mut self.state, State::Commands), answer) {
            (State::LoggingIn(_), BackendReply::Auth(answer)) => match answer {
                AuthReply::Challenge(challenge) => self.challenge(&challenge),
                AuthReply::LoggedIn(logged_in) => self.logged_in(logged_in),
                AuthReply::Remote(elsewhere) => self.hand_over(elsewhere),
                AuthReply::Failed(failed) => self.login_failed(&failed),
            },
            (State::HandingOver(_), BackendReply::Auth(AuthReply::LoggedIn(logged_in))) => {
                self.logged_in(logged_in)
            }
            (State::HandingOver(_), BackendReply::Auth(AuthReply::Failed(failed))) => {
                self.login_failed(&failed)
            }
            (State::Checking(_, then), BackendReply::Checked(Ok(()))) => self.checked(then),
            (State::Checking(..), BackendReply::Checked(Err(errors))) => self.no(None, &errors),
            (State::AwaitingReply(_, then), BackendReply::Account(outcome)) => {
                self.account_answered(then, outcome)
            }
            (_, _) => self.close(CloseReason::Failed("unexpected backend reply".to_owned())),
        }
    }

    /// Handles loss of quorum. Queued output cannot be marked as stale, so the client is disconnected if
    /// there is any.
    fn freeze(&mut self) {
        self.frozen = true;
        if self.out.discard_unsent() {
            self.close(CloseReason::Kicked("the site became read-only mid-response"));
        }
    }
}

impl Session for ManageSieve {
    fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.now = now;
        if matches!(input, Input::Drained) {
            self.out.drained();
        }
        if self.closed {
            return;
        }

        match input {
            Input::Received([]) => self.hung_up = true,
            Input::Received(bytes) => self.framer.push(bytes),
            Input::Drained => self.last_activity = now,
            Input::TlsStarted => self.tls_started(),
            Input::Answered(ticket, answer) => self.answered(ticket, answer),
            Input::Changed(snapshot) => self.update_snapshot(snapshot),
            Input::Expired => {
                if self.deadline().is_some_and(|deadline| deadline <= now) {
                    self.bye(None, "Disconnected for inactivity", CloseReason::TimedOut("inactivity"));
                }
            }
            Input::Stopping => self.stopping = true,
            Input::HandoverStarted => self.is_moving = true,
            Input::HandoverCancelled => self.is_moving = false,
            Input::Frozen => self.freeze(),
            Input::Thawed => self.frozen = false,
            Input::Kicked(why) => self.bye(Some(&Code::TryLater), why, CloseReason::Kicked(why)),
        }

        self.advance();
    }

    fn poll(&mut self) -> Option<Output> {
        self.out.next()
    }

    fn deadline(&self) -> Option<Instant> {
        let until = if self.user.is_some() { self.last_activity + self.options.idle } else { self.login_by };
        match self.state {
            State::Commands | State::Challenged if !self.closed => Some(until),
            // No timeout applies while the server is busy. The driver times out a client that stops reading.
            State::Commands
            | State::Challenged
            | State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Checking(..)
            | State::AwaitingReply(..) => None,
        }
    }

    fn wants_input(&self) -> bool {
        // Further input belongs to the TLS handshake or to another node.
        let not_ours = matches!(self.state, State::StartingTls | State::HandingOver(_));
        let not_ours = not_ours || self.is_moving && self.is_at_boundary();
        !self.closed && !self.hung_up && !not_ours && self.framer.buffered().len() < INPUT_HIGH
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
            State::LoggingIn(_) | State::HandingOver(_) | State::Challenged => "login",
            State::StartingTls => "STARTTLS",
            State::Checking(..) | State::AwaitingReply(..) => self.tally.command,
        };
        SessionActivity { user: self.user.as_ref().map(|user| user.name.clone()), command, mailbox: None }
    }
}
