//! IMAP's access to the accounts of other users.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use model::MailboxName;
use model::rights::AclPrincipal;

use super::BackendRequest;
use crate::imap;

/// A request that reaches another user's account. Only [`SharedSession::Listen`] has a reply.
#[derive(Debug)]
pub enum SharedRequest {
    /// Drive a shared-mailbox session.
    Session(SharedRole, SharedSession),
    /// Notify user `to` of gaining (`on`) or losing access to a mailbox of this account.
    Announce { mailbox: MailboxName, to: String, on: bool },
}

/// What a shared-mailbox session is used for. A client has at most one for each role in each account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharedRole {
    /// Runs commands on mailboxes, and holds the selection.
    Visit,
    /// Runs one LIST.
    List,
    /// Reports events for NOTIFY.
    Watch,
}

impl SharedRole {
    pub(crate) fn request(self, operation: SharedSession) -> BackendRequest {
        BackendRequest::Shared(SharedRequest::Session(self, operation))
    }
}

/// An operation on a shared-mailbox session: a second IMAP session, in another user's account, that the
/// driver opens on the node that owns that account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedSession {
    Begin {
        /// The user whose account to open.
        user: Arc<str>,
        /// This field and the following ones are described at [`GuestLogin`].
        root: Option<MailboxName>,
        condstore: bool,
        qresync: bool,
        modes: imap::Modes,
        subscribed: BTreeSet<MailboxName>,
    },
    Send {
        user: Arc<str>,
        octets: Bytes,
    },
    /// Wait for the session's next output.
    Listen {
        user: Arc<str>,
    },
    /// Close the session once it has processed the input already sent.
    End {
        user: Arc<str>,
    },
}

/// Why a shared-mailbox session produces no more output.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SharedSessionError {
    #[error("there is no such user")]
    NoSuchUser,
    /// The session did not start, so none of its commands ran.
    #[error("the account is unreachable: {0}")]
    NotStarted(String),
    /// The session was interrupted. The outcome of its last command is unknown.
    #[error("the session ended: {0}")]
    Broken(String),
}

/// The user on whose behalf a shared-mailbox session runs. The calling node has authenticated this user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestLogin {
    pub who: AclPrincipal,
    /// The prefix under which the client sees this account's mailboxes, such as `shared/bob@example.org`.
    /// `None` if this is the user's own account.
    pub root: Option<MailboxName>,
    /// Whether the client has enabled CONDSTORE (RFC 7162).
    pub condstore: bool,
    pub qresync: bool,
    pub modes: imap::Modes,
    /// The user's subscriptions below `root`.
    pub subscribed: BTreeSet<MailboxName>,
}
