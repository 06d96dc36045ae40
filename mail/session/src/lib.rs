//! IMAP, POP3, LMTP and ManageSieve sessions as state machines, with one module per protocol, as in `codec`.
//!
//! A session does no I/O and takes the time as an argument. It consumes client bytes and backend replies, and
//! produces output bytes and backend requests. A driver in `node` owns the socket, the clock and the threads.
//! This file defines the interface between that driver and all four protocols.
//!
//! Invariants:
//! - `handle` never blocks or fails, and nothing else runs between it and the next `poll`.
//! - A session awaits at most one [`BackendRequest`] per ticket. Each awaited request gets exactly one reply.
//! - Buffers are bounded. A session takes no input while [`Session::wants_input`] is false, and emits at most
//!   [`OUTPUT_HIGH`] bytes before the next [`Input::Drained`].

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use codec::imap::capability::HiddenCapabilities;

use account::api;
use account::reader::query::Query;
use account::reader::sort::{SortOutput, SortSpec, SortValues};
use account::snapshot::{MessageView, Snapshot};
pub use account::{CachedFields as Description, Ticket};
use codec::imap::Tag;
use model::rights::AclPrincipal;
use model::{MailboxId, MailboxName};
use store::spool::Spooled;

use export::SessionExport;

pub mod export;
mod forwarding;
pub mod imap;
pub mod lmtp;
pub mod managesieve;
mod outbox;
pub mod pop3;
pub mod refused;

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

/// Work that a session delegates to the node, because it needs I/O or may be slow.
#[derive(Debug)]
pub enum BackendRequest {
    /// Start a SASL exchange. Reply: `Sasl`, `LoggedIn`, `RemoteLogin` or `LoginFailed`.
    SaslStart {
        mechanism: String,
        initial: Option<Vec<u8>>,
    },
    /// The client's next SASL message, decoded.
    SaslResponse(Vec<u8>),
    /// A trusted proxy has named its client's address. No reply.
    SetClientAddress(IpAddr),
    /// Abort the SASL exchange.
    SaslCancel,
    /// IMAP LOGIN, POP3 USER and PASS.
    Login {
        user: Vec<u8>,
        password: Password,
    },
    /// Hand the client over to the node that owns the account. On success this session gets no more events.
    /// Otherwise the reply is `LoginFailed`, or `LoggedIn` if the account has since moved to this node.
    HandOver(HandOver),
    /// Modify this session's account, or get a fresh snapshot of it.
    Account(api::Request),
    /// Read message bytes or data derived from them.
    Read(Read),
    /// IMAP: drive a shared-mailbox session. Only [`SharedSession::Listen`] has a reply, `SharedOutput`.
    Visit(SharedSession),
    /// IMAP: like `Visit`, for a separate session that only reports events for NOTIFY.
    Watch(SharedSession),
    /// IMAP: notify user `to` of gaining (`on`) or losing access to a mailbox of this account. No reply.
    Announce {
        mailbox: MailboxName,
        to: String,
        on: bool,
    },
    /// ManageSieve: validate a script, which may be slow. Reply: `Checked`.
    CheckScript(Arc<[u8]>),
    /// POP3: lock the maildrop for exclusive access (RFC 1939 §3). Reply: `Locked`.
    LockMaildrop,
    /// LMTP: start a transaction and forget earlier recipients. No reply.
    BeginTransaction,
    /// LMTP: look up a recipient. Reply: `Recipient`.
    FindRecipient {
        /// The address, with its local part unquoted.
        address: String,
    },
    /// LMTP: deliver to a recipient that was looked up earlier. Reply: `Delivered`.
    Deliver {
        recipient: RecipientId,
        append: api::Append,
        envelope: Envelope,
    },
    /// Start spooling an incoming message. There is no reply until `SpoolFinish`, except that a failure is
    /// reported immediately as `Spooled(Err)`.
    SpoolBegin,
    /// LMTP: header fields to store in front of the message. It directly follows `SpoolBegin`.
    SpoolPrefix(Bytes),
    SpoolWrite(Bytes),
    /// The message is complete. Reply: `Spooled`.
    SpoolFinish {
        /// Earlier messages to spill from memory to the volume. If that fails, this message fails too.
        earlier: Vec<Arc<Spooled>>,
    },
    SpoolAbandon,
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

/// A password that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Vec<u8>);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}

/// The SMTP envelope of a message, which the recipient's Sieve script can test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The `MAIL FROM` address. Empty if the sender is null or is not a valid address.
    pub sender: Arc<str>,
    /// The `RCPT TO` address.
    pub recipient: Arc<str>,
    /// The value of the `Message-ID` field, for the log; empty if there is none.
    pub message_id: Arc<str>,
}

/// Identifies a recipient within one LMTP session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecipientId(pub u32);

/// A read of message data, served from the cache if possible and otherwise from the message file.
#[derive(Debug)]
pub enum Read {
    /// Get the given fields of each message, in the order of `messages`.
    Describe { mailbox: MailboxId, messages: Vec<MessageView>, fields: account::Fields },
    /// Read up to `length` bytes of a message in wire format, starting at `offset`. Sequential reads of one
    /// message are cheap.
    Octets { mailbox: MailboxId, message: MessageView, offset: u64, length: u32 },
    /// Read whole messages, stopping at the first that is unreadable or has the wrong length. Reply:
    /// `Octets`, with the messages concatenated.
    Whole { mailbox: MailboxId, messages: Vec<MessageView> },
    /// Measure a range of a message without its transfer encodings. Reply: `Layout`.
    Layout {
        mailbox: MailboxId,
        message: Box<MessageView>,
        parts: Arc<message::MimePart>,
        span: message::Span,
    },
    /// Use the text index to exclude messages of the view from the query's text keys. Reply: `Narrowed`.
    Narrow { view: Arc<account::MailboxView>, query: Arc<Query> },
    /// Test each message against the query.
    Search { mailbox: MailboxId, messages: Vec<MessageView>, query: Arc<Query> },
    /// Get the values needed to sort or thread each message.
    Place { mailbox: MailboxId, messages: Vec<MessageView>, sort_spec: Arc<SortSpec> },
    /// Sort or thread the messages. This reads nothing, but may be slow.
    Sort { values: Vec<SortValues>, sort_spec: Arc<SortSpec> },
}

#[derive(Debug)]
pub enum BackendReply {
    /// A SASL challenge to send to the client.
    Sasl(Vec<u8>),
    LoggedIn(LoggedIn),
    Remote(RemoteLogin),
    LoginFailed(LoginFailed),
    Account(Result<api::AccountResponse, api::Refused>),
    Described(Vec<Result<Description, ReadFailed>>),
    Octets(Result<Bytes, ReadFailed>),
    SharedOutput(Result<Bytes, SharedSessionError>),
    Layout(Result<Arc<message::binary::DecodedLayout>, ReadFailed>),
    /// A query with the same matches in the view.
    Narrowed(Arc<Query>),
    /// Whether each requested message matches the query.
    Found(Vec<Result<bool, ReadFailed>>),
    /// The sort values of each requested message.
    Placed(Vec<Result<SortValues, ReadFailed>>),
    Sorted(Result<SortOutput, ReadFailed>),
    /// The result of [`managesieve::check`].
    Checked(Result<(), String>),
    Locked(Result<(), LockRefused>),
    Recipient(Result<RecipientId, RecipientRefused>),
    Delivered(Result<(), refused::LmtpReply>),
    Spooled(Result<Arc<Spooled>, SpoolFailed>),
}

#[derive(Debug)]
pub struct LoggedIn {
    /// Canonical user name.
    pub user: String,
    pub snapshot: Arc<Snapshot>,
    /// SASL data to send to the client on success, such as SCRAM's server-final message.
    pub final_data: Option<Vec<u8>>,
}

/// A successful login to an account that another node owns. The next request is [`BackendRequest::HandOver`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteLogin {
    /// Canonical user name.
    pub user: String,
    /// SASL data to send on success, as in [`LoggedIn`].
    pub final_data: Option<Vec<u8>>,
}

/// A successful authentication, for an account on this node or on another.
#[derive(Debug)]
enum AuthSuccess {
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

/// Why bytes could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadFailed {
    /// The message file was removed by another program or has already been purged.
    Gone,
    /// The disk failed.
    Failed(String),
    /// The volume is not responding, so the read was not started.
    Unavailable(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockRefused {
    /// Another POP3 session holds the maildrop lock (RFC 2449 §8.1.1).
    InUse,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecipientRefused {
    UnknownUser,
    BadAddress,
    /// The user database is unreachable.
    Unavailable(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpoolFailed {
    NoSpace,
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
