//! SASL mechanisms as state machines without I/O. Each takes a client response and returns the next step.
//!
//! PLAIN and LOGIN end with `Verify`, which leaves the password check to the caller. SCRAM requests the
//! user's keys and checks the proof itself. GSSAPI leaves each of its tokens to the caller.

mod bearer;
mod login;
mod plain;
mod scram;

use std::fmt;

use scram::Scram;

use crate::scheme::{ScramDigest, ScramKeys};

/// A longer response fails the exchange.
pub const RESPONSE_BYTES_MAX: usize = 8192;
/// The same for GSSAPI. A ticket from Active Directory lists its user's groups.
const TICKET_BYTES_MAX: usize = 48_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Login,
    ScramSha256,
    ScramSha1,
    OauthBearer,
    Xoauth2,
    Gssapi,
}

impl Mechanism {
    pub const ALL: [Self; 7] = [
        Self::Gssapi,
        Self::ScramSha256,
        Self::ScramSha1,
        Self::Plain,
        Self::Login,
        Self::OauthBearer,
        Self::Xoauth2,
    ];

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Login => "LOGIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha1 => "SCRAM-SHA-1",
            Self::OauthBearer => "OAUTHBEARER",
            Self::Xoauth2 => "XOAUTH2",
            Self::Gssapi => "GSSAPI",
        }
    }

    /// Whether the client sends an OAuth 2 token.
    pub fn is_bearer(self) -> bool {
        matches!(self, Self::OauthBearer | Self::Xoauth2)
    }

    /// Whether the client sends the password or the token itself.
    pub fn is_plaintext(self) -> bool {
        self.scram_digest().is_none() && self != Self::Gssapi
    }

    pub fn scram_digest(self) -> Option<ScramDigest> {
        match self {
            Self::ScramSha256 => Some(ScramDigest::Sha256),
            Self::ScramSha1 => Some(ScramDigest::Sha1),
            Self::Plain | Self::Login | Self::OauthBearer | Self::Xoauth2 | Self::Gssapi => None,
        }
    }
}

/// A password sent by a client. Its `Debug` output hides the text.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub(crate) String);

impl Password {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Password(...)")
    }
}

/// The caller's next action in a SASL exchange.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslStep {
    /// Send this challenge, which may be empty, and pass the response to [`SaslMachine::respond`].
    Challenge(Vec<u8>),
    /// The exchange is over. The caller must check the password.
    Verify {
        user: String,
        password: Password,
    },
    /// Like `Verify`, but the password is that of `master`, who asks to act as `user`.
    VerifyMaster {
        master: String,
        user: String,
        password: Password,
    },
    /// Look up this user's keys and pass them to [`SaslMachine::keys`]. For an unknown user, pass decoy
    /// keys.
    NeedKeys {
        user: String,
        digest: ScramDigest,
    },
    /// A token of GSSAPI, which only the Kerberos library can read.
    Token(Vec<u8>),
    /// The client has proved its identity.
    Done {
        user: String,
    },
    Failed(SaslFailure),
}

/// Why a SASL exchange failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslFailure {
    #[error("the client's response is not valid for this mechanism")]
    Malformed,
    #[error("logging in as one user and acting as another is not supported")]
    ActingForOther,
    #[error("channel binding is not supported")]
    ChannelBinding,
    #[error("the client's proof is wrong")]
    Proof,
    #[error("unexpected response from the client")]
    OutOfOrder,
}

/// The server's state in one client's SASL exchange.
#[derive(Debug)]
pub struct SaslMachine {
    state: State,
}

#[derive(Debug)]
enum State {
    Plain,
    Bearer(Mechanism),
    Login(login::Login),
    Scram(Box<Scram>),
    Gssapi,
    Over,
}

impl SaslMachine {
    /// Starts an exchange. `initial` is the decoded initial response, if the client sent one (`=` decodes to
    /// an empty one).
    pub fn start(mechanism: Mechanism, initial: Option<&[u8]>) -> (Self, SaslStep) {
        let state = match mechanism {
            Mechanism::Plain => State::Plain,
            Mechanism::Gssapi => State::Gssapi,
            Mechanism::OauthBearer | Mechanism::Xoauth2 => State::Bearer(mechanism),
            Mechanism::Login => State::Login(login::Login::default()),
            Mechanism::ScramSha256 => State::Scram(Box::new(Scram::new(ScramDigest::Sha256))),
            Mechanism::ScramSha1 => State::Scram(Box::new(Scram::new(ScramDigest::Sha1))),
        };
        let mut conversation = Self { state };
        let step = match (initial, &mut conversation.state) {
            (Some(response), _) => conversation.respond(response),
            (None, State::Login(login)) => login.prompt(),
            (None, State::Plain | State::Bearer(_) | State::Scram(_) | State::Gssapi | State::Over) => {
                SaslStep::Challenge(Vec::new())
            }
        };
        (conversation, step)
    }

    /// Handles the client's response to the last challenge.
    pub fn respond(&mut self, response: &[u8]) -> SaslStep {
        let bytes_max =
            if matches!(self.state, State::Gssapi) { TICKET_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        if response.len() > bytes_max {
            self.state = State::Over;
            return SaslStep::Failed(SaslFailure::Malformed);
        }
        let step = match &mut self.state {
            State::Plain => plain::respond(response),
            State::Bearer(mechanism) => bearer::respond(*mechanism, response),
            State::Login(login) => login.respond(response),
            State::Scram(scram) => scram.respond(response),
            State::Gssapi => SaslStep::Token(response.to_vec()),
            State::Over => SaslStep::Failed(SaslFailure::OutOfOrder),
        };
        self.end_if_final(step)
    }

    /// Supplies the keys that `NeedKeys` requested.
    pub fn keys(&mut self, keys: ScramKeys) -> SaslStep {
        let step = match &mut self.state {
            State::Scram(scram) => scram.keys(keys),
            State::Plain | State::Bearer(_) | State::Login(_) | State::Gssapi | State::Over => {
                SaslStep::Failed(SaslFailure::OutOfOrder)
            }
        };
        self.end_if_final(step)
    }

    fn end_if_final(&mut self, step: SaslStep) -> SaslStep {
        match step {
            SaslStep::Challenge(_) | SaslStep::NeedKeys { .. } | SaslStep::Token(_) => {}
            SaslStep::Verify { .. }
            | SaslStep::VerifyMaster { .. }
            | SaslStep::Done { .. }
            | SaslStep::Failed(_) => self.state = State::Over,
        }
        step
    }
}

#[cfg(test)]
mod tests;
