//! Commands before login: CAPABILITY, STARTTLS and AUTHENTICATE (RFC 5804 §2.1, §2.2, §2.4).
//!
//! Invariants:
//! - Plaintext mechanisms are offered only if `Connection` allows them.
//! - Input buffered before the TLS handshake is discarded.

use account::api::scripts::SCRIPT_BYTES_MAX;
use bytes::Bytes;
use codec::managesieve::{
    Authenticate, Code, Command, Limits, ManageSieveSyntaxError, Status, capability,
    challenge as encode_challenge,
};
use codec::pop3::Secret;
use codec::sasl;

use super::{ManageSieve, State, User};
use crate::{
    AuthRequest, BackendRequest, CloseReason, HandOver, LoggedIn, LoginFailed, Output, PendingLogin,
    RemoteLogin,
};

impl ManageSieve {
    fn mechanisms(&self) -> &[String] {
        if self.connection.tls { &self.connection.mechanisms_tls } else { &self.connection.mechanisms_plain }
    }

    fn may_start_tls(&self) -> bool {
        self.connection.tls_available && !self.connection.tls && self.user.is_none()
    }

    /// Writes the capability list (RFC 5804 §1.7).
    pub(super) fn capabilities(&mut self) {
        let mechanisms = if self.user.is_none() { self.mechanisms().join(" ") } else { String::new() };
        let starttls = self.may_start_tls();

        let out = &mut self.out.text;
        capability("IMPLEMENTATION", Some(concat!("Roost ", env!("CARGO_PKG_VERSION"))), out);
        capability("SIEVE", Some(&sieve::EXTENSIONS.join(" ")), out);
        capability("NOTIFY", Some("mailto"), out);
        capability("SASL", Some(&mechanisms), out);

        if starttls {
            capability("STARTTLS", None, out);
        }
        if let Some(user) = &self.user {
            capability("OWNER", Some(&user.name), out);
        }
        if self.connection.may_forward && self.user.is_none() {
            capability("XCLIENT", None, out);
        }
        capability("VERSION", Some("1.0"), out);
    }

    pub(super) fn before_login(&mut self, command: Command) {
        match command {
            Command::Capability => {
                self.capabilities();
                self.ok("Capability completed");
            }
            Command::StartTls => self.start_tls(),
            Command::Authenticate(authenticate) => self.authenticate(authenticate),
            Command::Logout => {
                self.ok("Logout completed");
                self.close(CloseReason::LoggedOut);
            }
            Command::Noop(tag) => self.noop(tag),
            Command::HaveSpace { .. }
            | Command::PutScript { .. }
            | Command::CheckScript(_)
            | Command::ListScripts
            | Command::SetActive(_)
            | Command::GetScript(_)
            | Command::DeleteScript(_)
            | Command::RenameScript { .. } => self.bad_command("Log in first."),
        }
    }

    fn start_tls(&mut self) {
        if !self.may_start_tls() {
            let text = if self.connection.tls { "TLS is active already." } else { "TLS is not available." };
            return self.bad_command(text);
        }
        self.ok("Begin TLS negotiation now");
        self.framer.clear();
        self.state = State::StartingTls;
        self.out.push(Output::StartTls);
    }

    /// After the handshake, "the server MUST re-issue the capability results, followed by an OK response"
    /// (RFC 5804 §2.2).
    pub(super) fn tls_started(&mut self) {
        self.framer.clear();
        self.connection.tls = true;
        self.state = State::Commands;
        self.last_activity = self.now;
        self.capabilities();
        Status::Ok.encode(None, "TLS negotiation successful", &mut self.out.text);
    }

    fn authenticate(&mut self, authenticate: Authenticate) {
        let Authenticate { mechanism, initial } = authenticate;
        let offers = |offered: &[String]| offered.iter().any(|name| name.eq_ignore_ascii_case(&mechanism));
        if !offers(self.mechanisms()) {
            let is_for_later = self.may_start_tls() && offers(&self.connection.mechanisms_tls);
            let code = is_for_later.then_some(Code::EncryptNeeded);
            return self.reject_login(
                code.as_ref(),
                if is_for_later { PLAINTEXT_FORBIDDEN } else { "No such mechanism" },
            );
        }

        let initial = match initial.map(|initial| sasl::decode_response(initial.as_bytes())) {
            None => None,
            Some(Some(initial)) => Some(initial),
            Some(None) => return self.bad_command("Initial response is not base64."),
        };
        let ticket = self.out.request(BackendRequest::Auth(AuthRequest::SaslStart { mechanism, initial }));
        self.state = State::LoggingIn(ticket);
    }

    pub(super) fn challenge(&mut self, challenge: &[u8]) {
        encode_challenge(challenge, &mut self.out.text);
        self.state = State::Challenged;
    }

    /// Processes the client's response to a SASL challenge.
    pub(super) fn response(&mut self, response: Result<Secret, ManageSieveSyntaxError>) {
        let response = match response {
            Ok(response) if response.as_bytes() == b"*" => return self.cancel("Authentication cancelled"),
            Ok(response) => sasl::decode_response(response.as_bytes()),
            Err(_) => None,
        };
        let Some(response) = response else { return self.cancel("Response is not a string of base64") };
        let ticket = self.out.request(BackendRequest::Auth(AuthRequest::SaslResponse(response)));
        self.state = State::LoggingIn(ticket);
    }

    pub(super) fn cancel(&mut self, text: &str) {
        // Do not wait for the reply. The exchange is over either way.
        self.out.request(BackendRequest::Auth(AuthRequest::SaslCancel));
        self.reject_login(None, text);
    }

    /// Hands the pending login and any pipelined input to the node that owns the account.
    pub(super) fn hand_over(&mut self, elsewhere: RemoteLogin) {
        let RemoteLogin { user, final_data } = elsewhere;
        let unread = Bytes::copy_from_slice(self.framer.buffered());
        let login = PendingLogin::ManageSieve { final_data };
        let ticket =
            self.out.request(BackendRequest::Auth(AuthRequest::HandOver(HandOver { user, login, unread })));
        self.state = State::HandingOver(ticket);
    }

    pub(super) fn login_failed(&mut self, failed: &LoginFailed) {
        match failed {
            LoginFailed::Credentials => self.reject_login(None, "Authentication failed"),
            LoginFailed::MechanismUnavailable => self.reject_login(None, "No such mechanism"),
            LoginFailed::PlaintextForbidden => {
                self.reject_login(Some(&Code::EncryptNeeded), PLAINTEXT_FORBIDDEN)
            }
            LoginFailed::Unavailable(_) => {
                self.reject_login(Some(&Code::TryLater), "Login is not possible now, try again");
            }
            LoginFailed::TooManySessions => {
                self.reject_login(Some(&Code::TryLater), "Too many connections of this user");
            }
        }
    }

    fn reject_login(&mut self, code: Option<&Code>, text: &str) {
        self.no(code, text);
        self.login_failures += 1;
        if self.login_failures >= self.options.login_failures_max {
            let closing = CloseReason::Misbehaved("too many failed logins".to_owned());
            self.bye(None, "Too many failed logins", closing);
        }
    }

    pub(super) fn logged_in(&mut self, logged_in: LoggedIn) {
        let LoggedIn { user, snapshot, final_data } = logged_in;
        self.user = Some(User { name: user, snapshot });
        self.framer.set_limits(Limits::after_login(SCRIPT_BYTES_MAX));
        self.errors = 0;
        self.state = State::Commands;
        let code = final_data.map(Code::Sasl);
        self.ok_with(code.as_ref(), "Logged in");
    }
}

const PLAINTEXT_FORBIDDEN: &str = "Plaintext passwords are not allowed without TLS";
