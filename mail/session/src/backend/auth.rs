//! Authentication, and the handover of an authenticated client to the node that owns its account.

use std::net::IpAddr;
use std::sync::Arc;

use account::snapshot::Snapshot;
use bytes::Bytes;
use codec::imap::Tag;

use super::shared::GuestLogin;

/// A step of a login. Its reply is an [`AuthReply`].
#[derive(Debug)]
pub enum AuthRequest {
    /// A trusted proxy has named its client's address. No reply.
    SetClientAddress(IpAddr),
    /// IMAP LOGIN, POP3 USER and PASS.
    Login { user: Vec<u8>, password: Password },
    /// Start a SASL exchange.
    SaslStart { mechanism: String, initial: Option<Vec<u8>> },
    /// The client's next SASL message, decoded.
    SaslResponse(Vec<u8>),
    /// Abort the SASL exchange.
    SaslCancel,
    /// Hand the client over to the node that owns the account. On success this session gets no more events.
    /// Otherwise the reply is `Failed`, or `LoggedIn` if the account has since moved to this node.
    HandOver(HandOver),
}

#[derive(Debug)]
pub enum AuthReply {
    /// A SASL challenge to send to the client.
    Challenge(Vec<u8>),
    LoggedIn(LoggedIn),
    Remote(RemoteLogin),
    Failed(LoginFailed),
}

/// A password that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Vec<u8>);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}

/// An authenticated client to hand over to the node that owns its account (L-CN1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandOver {
    /// Canonical user name.
    pub user: String,
    pub login: PendingLogin,
    /// Input that the client pipelined after its login.
    pub unread: Bytes,
}

/// A successful login whose response has not been sent yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingLogin {
    Imap {
        tag: Tag,
    },
    Pop3,
    /// `final_data` is the SASL data to send with the success response.
    ManageSieve {
        final_data: Option<Vec<u8>>,
    },
    /// A shared-mailbox session. Its login needs no response.
    Visitor(GuestLogin),
}

#[derive(Debug)]
pub struct LoggedIn {
    /// Canonical user name.
    pub user: String,
    pub snapshot: Arc<Snapshot>,
    /// SASL data to send to the client on success, such as SCRAM's server-final message.
    pub final_data: Option<Vec<u8>>,
}

/// A successful login to an account that another node owns. The next request is [`AuthRequest::HandOver`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteLogin {
    /// Canonical user name.
    pub user: String,
    /// SASL data to send on success, as in [`LoggedIn`].
    pub final_data: Option<Vec<u8>>,
}

/// A successful authentication, for an account on this node or on another.
#[derive(Debug)]
pub(crate) enum AuthSuccess {
    Local(LoggedIn),
    Remote(RemoteLogin),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginFailed {
    /// The user is unknown or forbidden, or the password is wrong. These are deliberately not distinguished.
    Credentials,
    /// The mechanism is not offered, or is offered only with TLS.
    MechanismUnavailable,
    PlaintextForbidden,
    /// The user database or the account is unreachable.
    Unavailable(String),
    /// The user has reached the session limit (`LIMIT` in RFC 5530).
    TooManySessions,
}
