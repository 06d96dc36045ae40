//! The AUTHORIZATION state of RFC 1939: CAPA, STLS, USER, PASS and AUTH, and opening the maildrop.
//!
//! Invariants:
//! - Without TLS, no password is requested or passed to the backend unless `Connection` allows plaintext.
//! - Input buffered before the TLS handshake is discarded (RFC 2595 §4).
//! - A failed login never reveals whether the user exists.

use account::api;
use bytes::Bytes;
use codec::line::Line;
use codec::pop3::{Auth, Code, Command, continuation};
use codec::sasl;
use model::MailboxName;

use super::maildrop::Maildrop;
use super::{Pop3, State};
use crate::{
    AuthRequest, AuthSuccess, BackendRequest, CloseReason, HandOver, LockRefused, LoggedIn, LoginFailed,
    Output, Password, PendingLogin, refused,
};

/// Capabilities announced both before and after login. RFC 2449 §6 allows no difference for most of them.
const CAPABILITIES: [&str; 7] =
    ["TOP", "UIDL", "RESP-CODES", "AUTH-RESP-CODE", "PIPELINING", "EXPIRE NEVER", "IMPLEMENTATION Roost"];

impl Pop3 {
    fn mechanisms(&self) -> &[String] {
        if self.connection.tls { &self.connection.mechanisms_tls } else { &self.connection.mechanisms_plain }
    }

    fn plaintext_is_allowed(&self) -> bool {
        self.connection.tls || self.connection.plaintext_without_tls
    }

    fn may_start_tls(&self) -> bool {
        self.connection.tls_available && !self.connection.tls && self.user.is_none()
    }

    pub(super) fn capabilities(&mut self) {
        self.ok("Capability list follows");
        for capability in CAPABILITIES {
            self.text_line(capability);
        }

        if self.plaintext_is_allowed() {
            self.text_line("USER");
        }
        let mechanisms = self.mechanisms().join(" ");
        if !mechanisms.is_empty() {
            self.text_line(&format!("SASL {mechanisms}"));
        }
        if self.may_start_tls() {
            self.text_line("STLS");
        }
        self.text_line(".");
    }

    pub(super) fn before_login(&mut self, command: Command) {
        match command {
            Command::Capa => self.capabilities(),
            Command::Stls => self.start_tls(),
            Command::User(name) => self.name(name),
            Command::Pass(password) => self.password(password.as_bytes()),
            Command::Auth(None) => self.list_mechanisms(),
            Command::Auth(Some(auth)) => self.authenticate(auth),
            Command::Quit => {
                self.ok("Bye");
                self.close(CloseReason::LoggedOut);
            }
            Command::Stat
            | Command::List(_)
            | Command::Retr(_)
            | Command::Dele(_)
            | Command::Noop
            | Command::Rset
            | Command::Top { .. }
            | Command::Uidl(_) => self.bad_command("Log in first."),
        }
    }

    fn start_tls(&mut self) {
        if !self.may_start_tls() {
            return self.bad_command(if self.connection.tls {
                "TLS is active already."
            } else {
                "TLS is not available."
            });
        }
        self.ok("Begin TLS negotiation");
        self.forget_plain_text();
        self.state = State::StartingTls;
        self.out.push(Output::StartTls);
    }

    pub(super) fn tls_started(&mut self) {
        self.forget_plain_text();
        self.connection.tls = true;
        self.state = State::Commands;
        self.last_activity = self.now;
    }

    /// "the server MUST discard any knowledge obtained from the client" (RFC 2595 §4), including pipelined
    /// lines.
    fn forget_plain_text(&mut self) {
        self.lines.clear();
        self.named = None;
    }

    /// USER succeeds whether or not the user exists (RFC 1939 §7).
    fn name(&mut self, name: String) {
        if !self.plaintext_is_allowed() {
            return self.err(None, PLAINTEXT_FORBIDDEN);
        }
        self.errors = 0;
        self.named = Some(name);
        self.ok("Send the password");
    }

    fn password(&mut self, password: &[u8]) {
        if !self.plaintext_is_allowed() {
            return self.err(None, PLAINTEXT_FORBIDDEN);
        }
        let Some(name) = self.named.take() else { return self.bad_command("USER first.") };
        let password = Password(password.to_vec());
        let ticket =
            self.out.request(BackendRequest::Auth(AuthRequest::Login { user: name.into_bytes(), password }));
        self.state = State::LoggingIn(ticket);
    }

    /// Handles AUTH without arguments, which clients that predate CAPA use to list mechanisms.
    fn list_mechanisms(&mut self) {
        self.ok("Mechanisms follow");
        for mechanism in self.mechanisms().to_vec() {
            self.text_line(&mechanism);
        }
        self.text_line(".");
    }

    fn authenticate(&mut self, auth: Auth) {
        let Auth { mechanism, initial } = auth;
        if !self.mechanisms().iter().any(|offered| offered.eq_ignore_ascii_case(&mechanism)) {
            return self.bad_command("No such mechanism.");
        }
        let initial = match initial.map(|initial| sasl::decode_response(initial.as_bytes())) {
            None => None,
            Some(Some(initial)) => Some(initial),
            Some(None) => return self.bad_command("Initial response is not base64."),
        };
        self.named = None;
        let ticket = self.out.request(BackendRequest::Auth(AuthRequest::SaslStart { mechanism, initial }));
        self.state = State::LoggingIn(ticket);
    }

    /// Sends a SASL challenge. For the final server message, `last` is the login to complete when the client
    /// acknowledges it.
    pub(super) fn challenge(&mut self, challenge: &[u8], last: Option<Box<AuthSuccess>>) {
        continuation(challenge, &mut self.out.text);
        self.state = State::Challenged(last);
    }

    /// Processes the client's response to a challenge (RFC 5034 §4).
    pub(super) fn response(&mut self, line: &Line, last: Option<Box<AuthSuccess>>) {
        let line = match line {
            Line::Complete(line) if line.as_ref() == b"*" => return self.cancel("Authentication cancelled"),
            Line::Complete(line) => line,
            Line::TooLong => return self.cancel("Line too long."),
        };
        let Some(response) = sasl::decode_response(line) else {
            return self.cancel("Response is not base64.");
        };

        match last {
            Some(proven) if response.is_empty() => self.complete_login(*proven),
            Some(_) => self.cancel("Expected an empty response."),
            None => {
                let ticket = self.out.request(BackendRequest::Auth(AuthRequest::SaslResponse(response)));
                self.state = State::LoggingIn(ticket);
            }
        }
    }

    fn cancel(&mut self, text: &str) {
        // Do not wait for the reply. The exchange is over either way.
        self.out.request(BackendRequest::Auth(AuthRequest::SaslCancel));
        self.reject_login(None, text);
    }

    /// Handles successful authentication. SCRAM's final message is sent as a challenge, because `+OK` cannot
    /// include it (RFC 5034 §4).
    pub(super) fn authenticated(&mut self, mut proven: AuthSuccess) {
        let last_word = match &mut proven {
            AuthSuccess::Local(logged_in) => logged_in.final_data.take(),
            AuthSuccess::Remote(elsewhere) => elsewhere.final_data.take(),
        };
        match last_word {
            Some(data) => self.challenge(&data, Some(Box::new(proven))),
            None => self.complete_login(proven),
        }
    }

    fn complete_login(&mut self, proven: AuthSuccess) {
        match proven {
            AuthSuccess::Local(logged_in) => self.logged_in(logged_in),
            AuthSuccess::Remote(elsewhere) => self.hand_over(elsewhere.user),
        }
    }

    /// Hands the pending login and any pipelined input to the node that owns the account.
    fn hand_over(&mut self, user: String) {
        let unread = Bytes::copy_from_slice(self.lines.unread());
        let request =
            BackendRequest::Auth(AuthRequest::HandOver(HandOver { user, login: PendingLogin::Pop3, unread }));
        let ticket = self.out.request(request);
        self.state = State::HandingOver(ticket);
    }

    pub(super) fn login_failed(&mut self, failed: &LoginFailed) {
        match failed {
            LoginFailed::Credentials => self.reject_login(Some(Code::Auth), "Authentication failed"),
            LoginFailed::MechanismUnavailable => self.reject_login(None, "No such mechanism."),
            LoginFailed::PlaintextForbidden => self.reject_login(None, PLAINTEXT_FORBIDDEN),
            LoginFailed::Unavailable(_) => {
                self.reject_login(Some(Code::SysTemp), "Login is not possible now, try again")
            }
            LoginFailed::TooManySessions => {
                self.reject_login(Some(Code::SysTemp), "Too many connections of this user")
            }
        }
    }

    fn reject_login(&mut self, code: Option<Code>, text: &str) {
        self.err(code, text);
        self.login_failures += 1;
        if self.login_failures >= self.options.login_failures_max {
            self.close(CloseReason::Misbehaved("too many failed logins".to_owned()));
        }
    }

    pub(super) fn logged_in(&mut self, logged_in: LoggedIn) {
        if !self.options.lock {
            return self.scan_inbox(logged_in);
        }
        let ticket = self.out.request(BackendRequest::LockMaildrop);
        self.state = State::Locking(ticket, Box::new(logged_in));
    }

    /// Reports that the maildrop is locked and closes, as RFC 1939 §4 allows. The connection is already bound
    /// to this user, so it cannot take another login.
    pub(super) fn lock_refused(&mut self, refused: LockRefused) {
        match refused {
            LockRefused::InUse => self.err(Some(Code::InUse), "Another POP3 session has this maildrop"),
        }
        self.close(CloseReason::Failed("the maildrop is in use".to_owned()));
    }

    /// Scans INBOX for mail delivered by other programs before opening the maildrop.
    pub(super) fn scan_inbox(&mut self, logged_in: LoggedIn) {
        let LoggedIn { user, snapshot, final_data: _ } = logged_in;
        self.user = Some(user);
        let inbox = snapshot.by_name(&MailboxName::inbox()).and_then(|entry| entry.view.as_ref());
        let request = api::Request::Scan(api::Scan::Messages { mailbox: inbox.map(|view| view.id) });
        let ticket = self.out.request(BackendRequest::Account(request));
        self.state = State::Observing(ticket);
    }

    pub(super) fn opened(&mut self, outcome: Result<api::AccountResponse, api::Refused>) {
        let snapshot = match outcome {
            Ok(response) => response.snapshot,
            Err(refused) => {
                if let Some(words) = refused::pop3(&refused) {
                    self.err(words.code, words.text);
                }
                return self.close(CloseReason::Failed(format!("cannot open the maildrop: {refused}")));
            }
        };

        let inbox = snapshot.by_name(&MailboxName::inbox()).and_then(|entry| entry.view.clone());
        self.maildrop = Maildrop::new(inbox, &snapshot.metadata);
        self.errors = 0;
        let (count, octets) = self.maildrop.remaining();
        self.ok(format!("Maildrop has {count} messages ({octets} octets)"));
    }
}

const PLAINTEXT_FORBIDDEN: &str = "Plaintext passwords are not allowed without TLS";
