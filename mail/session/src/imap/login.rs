//! Connection setup and teardown: CAPABILITY, ID, STARTTLS, LOGIN, AUTHENTICATE, COMPRESS, UNAUTHENTICATE and
//! LOGOUT.
//!
//! Invariants:
//! - Without TLS, no password is requested or passed to the backend unless `Connection` allows plaintext.
//! - Input buffered before the TLS handshake is discarded (RFC 3501 §6.2.1).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use codec::imap::command::{Authenticate, IdField, Login};
use codec::imap::framer::Limits;
use codec::imap::{Code, Frame, Status, Tag, capability};

use super::updates::UpdateMode;
use super::{AfterReply, CommandState, Imap, StartResult, Step, TaggedReply, User, bad, no, ok};
use crate::{
    AuthReply, AuthRequest, AuthSuccess, BackendRequest, CloseReason, HandOver, LoggedIn, LoginFailed,
    Password, PendingLogin, Switch,
};

/// The state of an AUTHENTICATE exchange.
pub(super) enum Sasl {
    /// Waiting for the backend.
    AwaitingBackend,
    /// Waiting for the client's response to a challenge.
    Challenged,
    /// The final server message was sent as a challenge, because IMAP's OK cannot include it. Waiting for the
    /// client's empty line.
    Final(AuthSuccess),
}

impl Imap {
    /// The capabilities for the session's current state.
    pub(super) fn capabilities(&self) -> Vec<String> {
        let mut names = self.supported_capabilities();
        names.retain(|name| !self.connection.hidden_capabilities.contains(name));
        names
    }

    fn supported_capabilities(&self) -> Vec<String> {
        let mut names = vec!["IMAP4rev1".to_owned()];
        names.extend(capability::ALWAYS.iter().map(|name| (*name).to_owned()));

        if self.user.is_some() {
            names.extend(capability::AFTER_LOGIN.iter().map(|name| (*name).to_owned()));
            if self.connection.may_compress {
                names.push("COMPRESS=DEFLATE".to_owned());
            }
            if self.connection.may_unauthenticate {
                names.push("UNAUTHENTICATE".to_owned());
            }
            // The same limit applies to all mailboxes (RFC 7889 §2).
            names.push(format!("APPENDLIMIT={}", self.options.append_bytes_max));
            names.extend(self.options.sieve_url.iter().map(|url| format!("IMAPSIEVE={url}")));
            return names;
        }

        if self.may_start_tls() {
            names.push("STARTTLS".to_owned());
        }
        if !self.plaintext_is_allowed() {
            names.push("LOGINDISABLED".to_owned());
        }
        names.extend(self.mechanisms().iter().map(|mechanism| format!("AUTH={mechanism}")));
        names
    }

    fn mechanisms(&self) -> &[String] {
        if self.tls { &self.connection.mechanisms_tls } else { &self.connection.mechanisms_plain }
    }

    fn may_start_tls(&self) -> bool {
        self.connection.tls_available && !self.tls
    }

    fn plaintext_is_allowed(&self) -> bool {
        self.tls || self.connection.plaintext_without_tls
    }

    pub(super) fn capability(&mut self) -> StartResult {
        let names = self.capabilities();
        self.encoder().capability(&names);
        Ok(Step::Done(ok("Capability completed")))
    }

    pub(super) fn id(&mut self, fields: &[IdField]) -> StartResult {
        if self.user.is_none()
            && let Some(forwarded) = self.connection.forward_by_id(fields)
        {
            let Ok(request) = forwarded else {
                let text = "x-originating-ip is not an address";
                self.untagged(Status::Bye, None, text);
                return Err(TaggedReply { after: AfterReply::LogOut, ..super::bad(text) });
            };
            self.out.request(request);
        }
        let field = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let fields = [field("name", "Roost"), field("version", env!("CARGO_PKG_VERSION"))];
        self.encoder().id(Some(&fields));
        Ok(Step::Done(ok("ID completed")))
    }

    pub(super) fn logout(&mut self) -> StartResult {
        self.untagged(Status::Bye, None, "Logging out");
        Ok(Step::Done(TaggedReply { after: AfterReply::LogOut, ..ok("Logout completed") }))
    }

    pub(super) fn compress(&mut self) -> StartResult {
        let user = match &mut self.user {
            Some(user) if self.connection.may_compress => user,
            Some(_) | None => return Err(bad("Compression is not available")),
        };
        if user.is_compressed {
            return Err(no(Code::CompressionActive, "Compression is active already"));
        }
        // A proxied session is exported to start compression, which a shared selection prevents.
        if user.shared_selection.is_some() {
            return Err(no(Code::Cannot, "Start compression before you select a shared mailbox"));
        }

        user.is_compressed = true;
        Ok(Step::Done(TaggedReply {
            after: AfterReply::Switch(Switch::Compress),
            ..ok("Compression starts")
        }))
    }

    pub(super) fn unauthenticate(&mut self) -> StartResult {
        if !self.connection.may_unauthenticate {
            return Err(bad("UNAUTHENTICATE is not available"));
        }
        Ok(Step::Done(TaggedReply { after: AfterReply::Switch(Switch::Unauthenticate), ..ok("Logged out") }))
    }

    /// Hands the remaining input back to the driver, after the OK to COMPRESS or UNAUTHENTICATE.
    pub(super) fn switch(&mut self, switch: Switch) {
        self.out.switch(switch, Bytes::copy_from_slice(self.framer.buffered()));
        self.framer.discard_buffered();
        self.ended |= switch == Switch::Unauthenticate;
    }

    pub(super) fn starttls(&mut self) -> StartResult {
        if !self.may_start_tls() {
            return Err(bad(if self.tls { "TLS is active already" } else { "TLS is not available" }));
        }
        Ok(Step::Done(TaggedReply { after: AfterReply::StartTls, ..ok("Begin TLS negotiation now") }))
    }

    /// Asks the driver to start the TLS handshake, after the OK to STARTTLS.
    pub(super) fn hand_over_to_tls(&mut self, tag: &Tag) {
        self.framer.discard_buffered();
        self.out.start_tls();
        self.suspend(tag.clone(), "STARTTLS", CommandState::Handshake);
    }

    pub(super) fn tls_started(&mut self) {
        self.framer.discard_buffered();
        self.tls = true;
        self.last_activity = self.now;
        self.running = None;
    }

    pub(super) fn login(&mut self, login: Login) -> StartResult {
        if !self.plaintext_is_allowed() {
            return Err(privacy_required());
        }
        self.request(BackendRequest::Auth(AuthRequest::Login {
            user: login.user,
            password: Password(login.password),
        }));
        Ok(Step::Running(CommandState::Login))
    }

    pub(super) fn authenticate(&mut self, authenticate: Authenticate) -> StartResult {
        let Authenticate { mechanism, initial } = authenticate;
        if !self.mechanisms().iter().any(|offered| offered.eq_ignore_ascii_case(&mechanism)) {
            let later =
                self.connection.mechanisms_tls.iter().any(|offered| offered.eq_ignore_ascii_case(&mechanism));
            let known = later && !self.tls && self.connection.tls_available;
            return Err(if known { privacy_required() } else { no(Code::Cannot, "No such mechanism") });
        }
        self.request(BackendRequest::Auth(AuthRequest::SaslStart { mechanism, initial }));
        Ok(Step::Running(CommandState::Sasl(Sasl::AwaitingBackend)))
    }

    pub(super) fn login_answered(&mut self, tag: Tag, name: &'static str, answer: AuthReply) {
        match answer {
            AuthReply::LoggedIn(logged_in) => self.logged_in(&tag, logged_in),
            AuthReply::Remote(elsewhere) => self.hand_over(tag, name, elsewhere.user),
            AuthReply::Failed(failed) => self.login_failed(&tag, &failed),
            AuthReply::Challenge(_) => self.fail("unexpected backend reply to LOGIN".to_owned()),
        }
    }

    pub(super) fn sasl_answered(&mut self, tag: Tag, name: &'static str, answer: AuthReply) {
        match answer {
            AuthReply::Challenge(challenge) => self.challenge(tag, name, &challenge, Sasl::Challenged),
            AuthReply::LoggedIn(mut logged_in) => match logged_in.final_data.take() {
                Some(data) => self.challenge(tag, name, &data, Sasl::Final(AuthSuccess::Local(logged_in))),
                None => self.logged_in(&tag, logged_in),
            },
            AuthReply::Remote(mut elsewhere) => match elsewhere.final_data.take() {
                Some(data) => self.challenge(tag, name, &data, Sasl::Final(AuthSuccess::Remote(elsewhere))),
                None => self.hand_over(tag, name, elsewhere.user),
            },
            AuthReply::Failed(failed) => self.login_failed(&tag, &failed),
        }
    }

    fn challenge(&mut self, tag: Tag, name: &'static str, challenge: &[u8], next: Sasl) {
        self.encoder().challenge(challenge);
        self.framer.expect_line();
        self.suspend(tag, name, CommandState::Sasl(next));
    }

    /// Processes the client's SASL response, if it has arrived.
    pub(super) fn sasl_line(&mut self, tag: Tag, name: &'static str, sasl: Sasl) -> bool {
        let Some(frame) = self.framer.next_frame() else {
            if self.hung_up {
                self.end(CloseReason::ClientHungUp);
            } else if self.stopping {
                self.close_for_shutdown();
            } else {
                self.suspend(tag, name, CommandState::Sasl(sasl));
            }
            return false;
        };

        let Frame::Line(Ok(line)) = frame else {
            return self.cancel_sasl(&tag, "Line is too long");
        };
        if line.as_ref() == b"*" {
            return self.cancel_sasl(&tag, "Authentication cancelled");
        }
        let Ok(response) = STANDARD.decode(&line) else {
            return self.cancel_sasl(&tag, "Response is not base64");
        };

        match sasl {
            Sasl::Final(AuthSuccess::Local(logged_in)) if response.is_empty() => {
                self.logged_in(&tag, logged_in)
            }
            Sasl::Final(AuthSuccess::Remote(elsewhere)) if response.is_empty() => {
                self.hand_over(tag, name, elsewhere.user);
            }
            Sasl::Final(_) => return self.cancel_sasl(&tag, "Expected an empty response"),
            Sasl::AwaitingBackend | Sasl::Challenged => {
                self.request(BackendRequest::Auth(AuthRequest::SaslResponse(response)));
                self.suspend(tag, name, CommandState::Sasl(Sasl::AwaitingBackend));
            }
        }
        true
    }

    /// "If the client wishes to cancel an authentication exchange, it issues a line consisting of a single "*". If the
    /// server receives such a response, it MUST reject the AUTHENTICATE command by sending a tagged BAD response."
    fn cancel_sasl(&mut self, tag: &Tag, text: &str) -> bool {
        // Do not wait for the reply. The exchange is over either way.
        self.out.request(BackendRequest::Auth(AuthRequest::SaslCancel));
        self.login_failures += 1;
        self.finish(tag, bad(text), UpdateMode::Nothing);
        true
    }

    /// Hands the pending login and any pipelined input to the node that owns the account.
    fn hand_over(&mut self, tag: Tag, name: &'static str, user: String) {
        let unread = Bytes::copy_from_slice(self.framer.buffered());
        let login = PendingLogin::Imap { tag: tag.clone() };
        self.request(BackendRequest::Auth(AuthRequest::HandOver(HandOver { user, login, unread })));
        self.suspend(tag, name, CommandState::HandOver);
    }

    pub(super) fn logged_in(&mut self, tag: &Tag, logged_in: LoggedIn) {
        let LoggedIn { user, snapshot, final_data: _ } = logged_in;
        self.user = Some(Box::new(User::new(user, snapshot)));
        self.framer.set_limits(limits(&self.options));
        self.bad_commands = 0;
        let code = Code::Capability(self.capabilities());
        self.finish(tag, ok("Logged in").with(Some(code)), UpdateMode::Nothing);
    }

    pub(super) fn login_failed(&mut self, tag: &Tag, failed: &LoginFailed) {
        self.login_failures += 1;
        let ending = match failed {
            LoginFailed::Credentials => no(Code::AuthenticationFailed, "Authentication failed"),
            LoginFailed::MechanismUnavailable => no(Code::Cannot, "No such mechanism"),
            LoginFailed::PlaintextForbidden => privacy_required(),
            LoginFailed::Unavailable(_) => no(Code::Unavailable, "Login is not possible now, try again"),
            LoginFailed::TooManySessions => no(Code::Limit, "Too many connections of this user"),
        };
        self.finish(tag, ending, UpdateMode::Nothing);
    }
}

fn privacy_required() -> TaggedReply {
    no(Code::PrivacyRequired, "Plaintext passwords are not allowed without TLS")
}

/// Input limits after login: the defaults, overridden by the configuration.
pub(super) fn limits(options: &super::Options) -> Limits {
    let preset = Limits::AFTER_LOGIN;
    let line_bytes_max = options.line_bytes_max;
    let literal_bytes_max = options.literal_bytes_max;
    Limits {
        line_bytes_max,
        literal_bytes_max,
        command_bytes_max: preset.command_bytes_max.max(line_bytes_max.saturating_add(literal_bytes_max)),
        append_bytes_max: options.append_bytes_max,
        ..preset
    }
}
