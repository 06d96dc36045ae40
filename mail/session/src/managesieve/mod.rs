//! ManageSieve (RFC 5804): users put, list and activate their Sieve scripts.
//!
//! Invariants
//! - Commands are done one at a time, in the order they came, however the client's bytes were cut.
//! - A script is stored only if `sieve` finds no mistake in it; what is wrong is told with its line (§2.6).
//! - What is listed is what all sessions have changed so far, whichever node they are at.
//! - A change of unknown fate is neither OK nor NO: the session hangs up (L-CM2).

mod export;
mod login;
mod scripts;

use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Snapshot;
use account::scripts::SCRIPT_BYTES_MAX;
use codec::managesieve::{Code, Command, Frame, Framer, Limits, Status, parse_response};

use crate::blob::Blob;
use crate::outbox::Outbox;
use crate::{Answer, Closing, Connection, Doing, Finished, Input, LoggedIn, Output, Session, Tally, Ticket};
pub use scripts::check;
use scripts::{Checked, Then};

/// Bytes from the client that wait for their turn. More than one line may have.
const INPUT_HIGH: usize = 64 * 1024;
/// A command is begun only while so much output can still be made. A script that is longer leaves in pieces.
const COMMAND_ROOM: usize = 64 * 1024;
/// Bad commands in a row after which the other side is taken for no client.
const MISTAKES_BEFORE_LOGIN_MAX: u32 = 5;
const MISTAKES_AFTER_LOGIN_MAX: u32 = 20;

/// What the operator may set.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub before_login: Duration,
    pub idle: Duration,
    /// Names and passwords to try on one connection.
    pub login_failures_max: u32,
}

/// One ManageSieve conversation.
pub struct ManageSieve {
    connection: Connection,
    options: Options,
    framer: Framer,
    out: Outbox,
    state: State,
    user: Option<User>,
    mistakes: u32,
    tally: Tally,
    login_failures: u32,
    now: Instant,
    /// When the client last finished a command or took what it was sent.
    heard: Instant,
    /// When the connection ends if the client has not logged in, however much it sends.
    login_by: Instant,
    hung_up: bool,
    stopping: bool,
    /// Another node is to go on with this session: no command is begun.
    leaving: bool,
    /// The site has no majority: nothing can be changed, and what is shown may not be the latest.
    frozen: bool,
    closed: bool,
}

/// What there is after login.
struct User {
    /// Canonical.
    name: String,
    snapshot: Arc<Snapshot>,
}

/// What we are at.
enum State {
    /// Between two commands.
    Commands,
    /// AUTHENTICATE waits for an answer of ours.
    LoggingIn(Ticket),
    /// The account is elsewhere; once it is found, so is this session.
    HandingOver(Ticket),
    /// A challenge is out; the client's string is next.
    Challenged,
    StartingTls,
    /// A script is looked at, and this is to be done if it has no mistake.
    Checking(Ticket, Checked),
    /// The account was asked, and this is to be done with its answer.
    Asked(Ticket, Then),
}

impl ManageSieve {
    /// Greets (§1.7).
    pub fn new(now: Instant, connection: Connection, options: Options) -> Self {
        let mut session = Self::silent(now, connection, options);
        let greeting = format!("{} ManageSieve Roost ready", session.connection.host);
        session.capabilities();
        session.ok(&greeting);
        session
    }

    /// A client that has logged in at another node, to which this login is to be answered.
    pub fn admitted(now: Instant, connection: Connection, options: Options, logged_in: LoggedIn) -> Self {
        let mut session = Self::silent(now, connection, options);
        session.logged_in(logged_in);
        session
    }

    fn silent(now: Instant, connection: Connection, options: Options) -> Self {
        Self {
            login_by: now + options.before_login,
            connection,
            options,
            framer: Framer::new(Limits::BEFORE_LOGIN),
            out: Outbox::default(),
            state: State::Commands,
            user: None,
            mistakes: 0,
            tally: Tally::default(),
            login_failures: 0,
            now,
            heard: now,
            hung_up: false,
            stopping: false,
            leaving: false,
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

    fn close(&mut self, closing: Closing) {
        if !self.closed {
            self.closed = true;
            self.state = State::Commands;
            self.out.push(Output::Close(closing));
        }
    }

    /// Last words, which can be said at any time (§1.3).
    fn bye(&mut self, code: Option<&Code>, text: &str, closing: Closing) {
        // Whether the change counts is not known: the client takes nothing for an answer to it.
        let is_changing = matches!(&self.state, State::Asked(_, then) if then.is_change());
        if !is_changing && !self.closed {
            Status::Bye.encode(code, text, &mut self.out.text);
        }
        self.close(closing);
    }

    /// Does what can be done now.
    fn advance(&mut self) {
        while !self.closed && self.step() {}
    }

    /// One step; false when there is nothing to do until the next event.
    fn step(&mut self) -> bool {
        match self.state {
            State::Commands | State::Challenged => self.next_command(),
            State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Checking(..)
            | State::Asked(..) => false,
        }
    }

    fn next_command(&mut self) -> bool {
        if self.stopping {
            self.bye(Some(&Code::TryLater), "Server is stopping, connect again", Closing::Stopping);
            return false;
        }
        let is_held_back = self.leaving && !self.hung_up && self.user.is_some();
        if is_held_back && self.framer.is_between_commands() || !self.out.has_room(COMMAND_ROOM) {
            return false;
        }
        let Some(frame) = self.framer.next_frame() else {
            if self.hung_up {
                self.close(Closing::ClientHungUp);
            }
            return false;
        };
        self.heard = self.now;
        let is_response = matches!(self.state, State::Challenged);
        self.state = State::Commands;
        match frame {
            Frame::Command(response) if is_response => self.response(parse_response(&response)),
            Frame::Command(command) => self.command(&command),
            Frame::TooBig if is_response => self.cancel("Response is too long"),
            Frame::TooBig => {
                self.tally.begin("unknown");
                self.no(Some(&Code::QuotaMaxSize), &format!("At most {SCRIPT_BYTES_MAX} octets"));
            }
            Frame::Endless => {
                self.bye(None, "Too much input", Closing::Misbehaved("too much input".to_owned()));
            }
        }
        true
    }

    fn command(&mut self, command: &[u8]) {
        match Command::parse(command) {
            Ok(command) => {
                self.tally.begin(command.verb());
                if self.user.is_none() { self.before_login(command) } else { self.after_login(command) }
            }
            Err(syntax) => {
                self.tally.begin("unknown");
                self.mistake(&syntax.to_string());
            }
        }
    }

    fn mistake(&mut self, text: &str) {
        self.no(None, text);
        self.mistakes += 1;
        let most = if self.user.is_some() { MISTAKES_AFTER_LOGIN_MAX } else { MISTAKES_BEFORE_LOGIN_MAX };
        if self.mistakes >= most {
            let closing = Closing::Misbehaved("too many bad commands".to_owned());
            self.bye(None, "Too many bad commands", closing);
        }
    }

    fn answered(&mut self, ticket: Ticket, answer: Answer) {
        let waiting = match &self.state {
            State::LoggingIn(asked)
            | State::HandingOver(asked)
            | State::Checking(asked, _)
            | State::Asked(asked, _) => Some(*asked),
            State::Commands | State::Challenged | State::StartingTls => None,
        };
        if waiting != Some(ticket) {
            // The answer to a question that was given up, such as the last word of a cancelled AUTHENTICATE.
            return;
        }
        self.heard = self.now;
        match (std::mem::replace(&mut self.state, State::Commands), answer) {
            (State::LoggingIn(_), Answer::Sasl(challenge)) => self.challenge(&challenge),
            (State::LoggingIn(_), Answer::Elsewhere(elsewhere)) => self.hand_over(elsewhere),
            (State::LoggingIn(_) | State::HandingOver(_), Answer::LoggedIn(logged_in)) => {
                self.logged_in(logged_in);
            }
            (State::LoggingIn(_) | State::HandingOver(_), Answer::LoginFailed(failed)) => {
                self.login_failed(&failed);
            }
            (State::Checking(_, then), Answer::Checked(Ok(()))) => self.checked(then),
            (State::Checking(..), Answer::Checked(Err(mistakes))) => self.no(None, &mistakes),
            (State::Asked(_, then), Answer::Account(outcome)) => self.account_answered(then, outcome),
            (_, _) => self.close(Closing::Failed("an answer of the wrong kind".to_owned())),
        }
    }

    /// What was said before can be marked no more, if it was not sent: the client is disconnected.
    fn freeze(&mut self) {
        self.frozen = true;
        if self.out.take_back() {
            self.close(Closing::Kicked("read-only, in the middle of an answer"));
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
            Input::Drained => self.heard = now,
            Input::TlsStarted => self.tls_started(),
            Input::Answered(ticket, answer) => self.answered(ticket, answer),
            Input::Changed(snapshot) => self.see(snapshot),
            Input::Expired => {
                if self.deadline().is_some_and(|deadline| deadline <= now) {
                    self.bye(None, "Disconnected for inactivity", Closing::TimedOut("it was silent"));
                }
            }
            Input::Stopping => self.stopping = true,
            Input::Leaving => self.leaving = true,
            Input::Staying => self.leaving = false,
            Input::Frozen => self.freeze(),
            Input::Thawed => self.frozen = false,
            Input::Kicked(why) => self.bye(Some(&Code::TryLater), why, Closing::Kicked(why)),
        }
        self.advance();
    }

    fn poll(&mut self) -> Option<Output> {
        self.out.next()
    }

    fn deadline(&self) -> Option<Instant> {
        let until = if self.user.is_some() { self.heard + self.options.idle } else { self.login_by };
        match self.state {
            State::Commands | State::Challenged if !self.closed => Some(until),
            // Waiting for ourselves is no fault of the client's; one that takes no output is the driver's to end.
            State::Commands
            | State::Challenged
            | State::LoggingIn(_)
            | State::HandingOver(_)
            | State::StartingTls
            | State::Checking(..)
            | State::Asked(..) => None,
        }
    }

    fn wants_input(&self) -> bool {
        // What comes now is not for us: it is for TLS, or for another node.
        let not_ours = matches!(self.state, State::StartingTls | State::HandingOver(_));
        let not_ours = not_ours || self.leaving && self.is_at_boundary();
        !self.closed && !self.hung_up && !not_ours && self.framer.buffered().len() < INPUT_HIGH
    }

    fn export(&self, now: Instant) -> Option<Blob> {
        self.packed(now)
    }

    fn take_finished(&mut self) -> Option<Finished> {
        self.tally.take()
    }

    fn doing(&self) -> Doing {
        let command = match &self.state {
            State::Commands => "waiting",
            State::LoggingIn(_) | State::HandingOver(_) | State::Challenged => "login",
            State::StartingTls => "STARTTLS",
            State::Checking(..) | State::Asked(..) => self.tally.command,
        };
        Doing { user: self.user.as_ref().map(|user| user.name.clone()), command, mailbox: None }
    }
}
