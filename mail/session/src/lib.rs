//! IMAP, POP3, LMTP, ManageSieve and submission sessions as state machines, with one module per protocol, as in `codec`.
//!
//! A session does no I/O and takes the time as an argument. It consumes client bytes and backend replies, and
//! produces output bytes and backend requests. A driver in `node` owns the socket, the clock and the threads.
//! This file and `backend` define the interface between that driver and the protocols that use an account.
//!
//! Invariants:
//! - `handle` never blocks or fails, and nothing else runs between it and the next `poll`.
//! - A session awaits at most one [`BackendRequest`] per ticket. Each awaited request gets exactly one reply.
//! - Buffers are bounded. A session takes no input while [`Session::wants_input`] is false, and emits at most
//!   [`OUTPUT_HIGH`] bytes before the next [`Input::Drained`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use codec::imap::capability::HiddenCapabilities;

use account::snapshot::Snapshot;
pub use account::{CachedFields as Description, Ticket};

use backend::auth::AuthSuccess;
pub use backend::auth::{
    AuthReply, AuthRequest, HandOver, LoggedIn, LoginFailed, Password, PendingLogin, RemoteLogin,
};
pub use backend::delivery::{DeliveryReply, DeliveryRequest, Envelope, RecipientId, RecipientRefused};
pub use backend::read::{Read, ReadFailed, ReadReply};
pub use backend::shared::{GuestLogin, SharedRequest, SharedRole, SharedSession, SharedSessionError};
pub use backend::spool::{SpoolFailed, SpoolRequest};
pub use backend::{BackendReply, BackendRequest, LockRefused};
use export::SessionExport;

mod backend;
pub mod export;
mod forwarding;
pub mod imap;
pub mod lmtp;
pub mod managesieve;
mod outbox;
pub mod pop3;
pub mod refused;
pub mod submission;

/// Maximum bytes of output in flight before a session waits for [`Input::Drained`].
pub const OUTPUT_HIGH: usize = 256 * 1024;

/// The server side of one client connection, in any protocol.
pub trait Session: Send {
    /// Processes one event.
    fn handle(&mut self, now: Instant, input: Input<'_>);
    /// Returns the driver's next action, or `None` if there is none until the next event.
    fn poll(&mut self) -> Option<Output>;
    /// The time at which the driver must send [`Input::Expired`].
    fn deadline(&self) -> Option<Instant>;
    /// Whether the driver may read from the socket now.
    fn wants_input(&self) -> bool;
    /// What the session is doing, for `roost who`.
    fn activity(&self) -> SessionActivity;
    /// Serializes the session so that another node can resume it (L-CN3). All earlier output must have been
    /// sent. Returns `None` if the session is not at a command boundary or cannot be moved.
    fn export(&self, now: Instant) -> Option<SessionExport>;
    /// Removes and returns the oldest completed command, for metrics.
    fn take_finished(&mut self) -> Option<FinishedCommand>;
}

/// The name and result of a completed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedCommand {
    pub command: &'static str,
    /// `ok`, or the protocol's name for a failure: `no`, `bad`, `err`, `4xx` or `5xx`.
    pub result: &'static str,
}

/// Completed commands that the driver has not collected yet.
#[derive(Debug, Default)]
struct CommandTally {
    command: &'static str,
    finished: std::collections::VecDeque<FinishedCommand>,
}

/// Bounds the tally if the driver never collects it.
const TALLY_MAX: usize = 64;

impl CommandTally {
    /// Sets the command to which later results belong.
    fn begin(&mut self, command: &'static str) {
        self.command = command;
    }

    /// Records a result. Responses before the first command, such as the greeting, are ignored.
    fn end(&mut self, result: &'static str) {
        if !self.command.is_empty() && self.finished.len() < TALLY_MAX {
            self.finished.push_back(FinishedCommand { command: self.command, result });
        }
    }

    fn take(&mut self) -> Option<FinishedCommand> {
        let finished = self.finished.pop_front();
        if self.finished.is_empty() {
            // Free the buffer to keep idle sessions small.
            self.finished = std::collections::VecDeque::new();
        }
        finished
    }
}

/// The state of a session as shown by `roost who`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionActivity {
    /// Canonical user name, after login.
    pub user: Option<String>,
    /// A command name, `idle`, or `waiting`.
    pub command: &'static str,
    /// The selected mailbox, for IMAP.
    pub mailbox: Option<String>,
}

/// An event that the driver passes to a session.
#[derive(Debug)]
pub enum Input<'a> {
    /// Bytes from the client, possibly a partial command. An empty slice means that the client hung up.
    Received(&'a [u8]),
    /// All output emitted so far has been sent.
    Drained,
    /// The TLS handshake completed. The session discards input buffered before it.
    TlsStarted,
    /// The reply to a backend request.
    Answered(Ticket, BackendReply),
    /// The account changed, and this is its new snapshot.
    Changed(Arc<Snapshot>),
    /// The clock reached `deadline()`.
    Expired,
    /// The node is shutting down. The session closes at the next command boundary.
    Stopping,
    /// The account is moving to another node. The session finishes its command and starts no other.
    HandoverStarted,
    /// The move announced by `HandoverStarted` was cancelled.
    HandoverCancelled,
    /// The site lost quorum. The session becomes read-only, serves committed data that may be stale, and
    /// notifies the client.
    Frozen,
    /// The site regained quorum. Sent only at a command boundary, so that all later output is current.
    Thawed,
    /// The operator or another session terminated this session. It closes immediately.
    Kicked(&'static str),
}

/// An action for the driver to perform.
#[derive(Debug)]
pub enum Output {
    Send(Bytes),
    Request(Ticket, BackendRequest),
    /// Start the TLS handshake. Earlier output is plaintext and later output is encrypted.
    StartTls,
    /// Change the connection after all earlier output. The bytes are the input that followed the command.
    Switch(Switch, Bytes),
    Close(CloseReason),
}

/// A change that the node with the client's socket makes to an IMAP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// Start DEFLATE in both directions (RFC 4978).
    Compress,
    /// End compression, and replace the session by one that is not logged in (RFC 8437).
    Unauthenticate,
}

/// Why a session ended, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client sent LOGOUT or QUIT.
    LoggedOut,
    ClientHungUp,
    /// The client was inactive or too slow for longer than allowed.
    TimedOut(&'static str),
    /// The client violated the protocol or exceeded a limit.
    Misbehaved(String),
    Stopping,
    /// The session continues on another node.
    Moved,
    Kicked(&'static str),
    /// The outcome of a change is unknown, so the session can answer neither OK nor NO (L-CM2).
    UnknownFate,
    /// A failure on the server side.
    Failed(String),
}

/// Properties of the connection that a session runs on.
#[derive(Clone, Debug)]
pub struct Connection {
    pub remote: IpAddr,
    /// Whether the client is a trusted proxy, which may name its own client's address.
    pub may_forward: bool,
    /// Whether the node with the client's socket offers COMPRESS.
    pub may_compress: bool,
    /// Whether that node offers UNAUTHENTICATE.
    pub may_unauthenticate: bool,
    /// The IMAP capabilities that any node between the client and the account hides.
    pub hidden_capabilities: HiddenCapabilities,
    pub tls: bool,
    /// STARTTLS or STLS can be offered.
    pub tls_available: bool,
    /// Whether plaintext passwords are allowed without TLS (`auth.plaintext_without_tls`).
    pub plaintext_without_tls: bool,
    /// SASL mechanisms offered without TLS.
    pub mechanisms_plain: Arc<[String]>,
    pub mechanisms_tls: Arc<[String]>,
    /// This node's name, for greetings.
    pub host: Arc<str>,
    /// Replaces the usual text of the greeting.
    pub greeting: Option<Arc<str>>,
}

impl Connection {
    /// `usual` follows the node's name.
    fn greeting_text(&self, usual: &str) -> String {
        self.greeting.as_deref().map_or_else(|| format!("{} {usual}", self.host), str::to_owned)
    }
}

/// Time limits after which a session is closed.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The total time from connecting to logging in.
    pub before_login: Duration,
    /// Maximum inactivity after login. RFC 3501 §5.4 requires at least 30 minutes, and RFC 1939 §3 at
    /// least 10.
    pub idle: Duration,
}
