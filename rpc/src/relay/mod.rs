//! Proxies sessions and deliveries to the node that owns the account (L-CN1, L-CN2).
//!
//! The front end is the node that the client connected to. It authenticates the client, and the owner trusts it if
//! its certificate belongs to the same site.
//!
//! Invariants:
//! - A refused request was not started, so the front end may try another node.
//! - Each direction of a session has at most [`WINDOW`] unconsumed bytes. Incoming frames are read
//!   immediately, so a slow session never blocks another.
//! - When an account moves, its sessions neither lose nor repeat a byte. The front end pauses and confirms that it
//!   has. Data sent before the pause moves with the session, and the front end keeps later data for the new owner.
//! - A clean end is signalled explicitly. A stream that just stops has failed.
//! - A short message can be sent inline.
//!   Otherwise the front end syncs the message to its spool on the site's shared volume and
//!   sends the file name.
//! - A failed delivery is reported either as not stored or as possibly stored.

mod client;
mod pipe;
mod server;

use std::net::IpAddr;

use bytes::Bytes;

pub use client::{DeliverError, RelayOpenError, deliver, proxy_session};
pub use pipe::{MovedSession, Pipe, PipeStatus};
pub use server::{Handler, Serve, Service, service};

/// The protocol version, incremented on incompatible changes.
pub const VERSION: u32 = 2;
/// The flow control window for each direction of a session, in bytes.
pub const WINDOW: usize = 256 * 1024;
/// The maximum payload of a data frame.
pub const DATA_BYTES_MAX: usize = 64 * 1024;
/// The limit on data that a client has pipelined after its login. Sessions stop reading well below it.
pub const UNREAD_BYTES_MAX: usize = 512 * 1024;
/// The maximum size of an exported session. An owner does not export a larger one.
pub const EXPORT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of recipients in one delivery.
pub const RECIPIENTS_MAX: usize = 1024;
const USER_BYTES_MAX: usize = 1024;
const TAG_BYTES_MAX: usize = 1024;
const SESSION_BYTES_MAX: usize = 64;
const MAILBOX_BYTES_MAX: usize = 4096;
/// The limit for `MAIL FROM` and `RCPT TO` addresses. LMTP accepts 255 bytes each for the local part and the
/// domain, and quoting can double the local part.
const ADDRESS_BYTES_MAX: usize = 1024;
const TEXT_BYTES_MAX: usize = 1024;
const FILE_NAME_BYTES_MAX: usize = 64;
/// The limit on a user's groups, and on the user's subscriptions in one account.
const NAMES_MAX: usize = 20_000;
/// The limit on any gRPC message. The largest is an envelope.
const MESSAGE_BYTES_MAX: usize =
    RECIPIENTS_MAX * (USER_BYTES_MAX + MAILBOX_BYTES_MAX + ADDRESS_BYTES_MAX + 32);
const _: () = assert!(EXPORT_BYTES_MAX + UNREAD_BYTES_MAX + 4096 <= MESSAGE_BYTES_MAX);

/// A request to open a proxied session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayOpen {
    /// Canonical user name.
    pub user: String,
    pub remote: IpAddr,
    pub tls: bool,
    /// The session's id at the front end.
    pub session: String,
    pub login: Login,
    pub unread: Bytes,
    /// True if the front end can transfer the session to a new owner when the account moves.
    pub moves: bool,
    /// True if the front end offers COMPRESS, and UNAUTHENTICATE.
    pub may_compress: bool,
    pub may_unauthenticate: bool,
    /// The IMAP capabilities that the front end or its edge hides.
    pub hidden_capabilities: Vec<String>,
    /// The fields that post-login programs have set, if any has run for the user.
    pub login_fields: Option<std::collections::BTreeMap<String, String>>,
    /// The front end's ownership version.
    pub known: u64,
}

/// How the session starts: usually with a login that the owner must answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    Imap {
        tag: String,
    },
    Pop3,
    ManageSieve {
        /// The SASL mechanism's additional data for the success response.
        final_data: Option<Bytes>,
    },
    /// No login. The session was exported by the account's previous owner (L-CN3).
    Resumed {
        export: Bytes,
    },
    /// No login. An existing session is accessing shared mailboxes in another user's account.
    Visitor(SharedLogin),
    /// No login. The data is one operation of a JMAP client.
    Jmap,
}

/// A user who accesses another user's mailboxes (RFC 4314). The front end has authenticated this user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedLogin {
    pub user: String,
    pub groups: Vec<String>,
    /// The prefix under which the client sees this account's mailboxes. Empty for the user's own account.
    pub root: String,
    pub condstore: bool,
    pub qresync: bool,
    /// The other extensions that the client has enabled, as bits.
    pub modes: u32,
    /// The user's subscriptions under `root`.
    pub subscribed: Vec<String>,
}

/// Why a node declined a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    /// The node does not own the account, as of this ownership version.
    NotOwner(u64),
    TooManySessions,
    Unavailable(String),
}

/// The front end's request to end a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayEndRequest {
    /// End at the next command boundary.
    Stopping,
    /// End immediately.
    Kicked,
}

/// A delivery to recipients whose accounts have the same owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub session: String,
    pub recipients: Vec<Recipient>,
    pub message: Message,
    /// The front end's ownership version.
    pub known: u64,
    /// The `MAIL FROM` address, empty for the null sender.
    pub sender: String,
    /// The `Message-ID` field, for the log.
    pub message_id: String,
    /// The address in the `From` field, for the record of activity.
    pub author: String,
}

/// A message in the front end's spool, or the message itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The spool file's name, without a directory. Empty for an inline message.
    pub name: String,
    /// The whole message, if it has no file.
    pub inline: Option<Bytes>,
    pub size: u64,
    pub wire_size: u64,
    /// The BLAKE3 hash of the message.
    pub content: [u8; 32],
    /// The size in bytes of the header fields that delivery prepended.
    pub prefix_size: u64,
    /// The BLAKE3 hash of the message without the prepended fields.
    pub received: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    /// Canonical user name.
    pub user: String,
    pub mailbox: String,
    pub delivery: Option<u64>,
    /// The `RCPT TO` address. Empty if the front end does not send this field.
    pub address: String,
    pub ignores_quota: bool,
    pub ignores_detail: bool,
    /// The ORCPT address.
    pub original_address: Option<String>,
}

/// The result of a delivery for one recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Stored,
    /// Not stored. The node does not own the account, as of this ownership version.
    NotOwner(u64),
    /// Not stored.
    Refused(Reply),
    /// The message may have been stored.
    Unknown,
}

/// The LMTP reply for a refused recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub code: u16,
    pub enhanced: String,
    pub text: String,
}

impl RelayOpen {
    fn to_wire(&self) -> wire::Open {
        let login = match &self.login {
            Login::Imap { tag } => wire::open::Login::Imap(wire::ImapLogin { tag: tag.clone() }),
            Login::Jmap => wire::open::Login::Jmap(wire::JmapLogin {}),
            Login::Pop3 => wire::open::Login::Pop3(wire::Pop3Login {}),
            Login::ManageSieve { final_data } => {
                wire::open::Login::Managesieve(wire::ManageSieveLogin { final_data: final_data.clone() })
            }
            Login::Resumed { export } => wire::open::Login::Resumed(wire::Resumed { blob: export.clone() }),
            Login::Visitor(visitor) => wire::open::Login::Visitor(visitor.to_wire()),
        };
        wire::Open {
            version: VERSION,
            user: self.user.clone(),
            remote: self.remote.to_string(),
            tls: self.tls,
            session: self.session.clone(),
            login: Some(login),
            unread: self.unread.clone(),
            moves: self.moves,
            may_compress: self.may_compress,
            may_unauthenticate: self.may_unauthenticate,
            hidden_capabilities: self.hidden_capabilities.clone(),
            login_fields: self
                .login_fields
                .clone()
                .map(|fields| wire::LoginFields { fields: fields.into_iter().collect() }),
            known: self.known,
        }
    }

    fn from_wire(open: wire::Open) -> Result<Self, &'static str> {
        let wire::Open {
            version: _,
            user,
            remote,
            tls,
            session,
            login,
            unread,
            moves,
            may_compress,
            may_unauthenticate,
            hidden_capabilities,
            login_fields,
            known,
        } = open;
        let login_fields = login_fields.map(|sent| sent.fields.into_iter().collect());

        let remote = remote.parse().map_err(|_| "an invalid client address")?;
        let login = match login.ok_or("a login of an unknown protocol")? {
            wire::open::Login::Imap(imap) if imap.tag.len() <= TAG_BYTES_MAX && is_tag(&imap.tag) => {
                Login::Imap { tag: imap.tag }
            }
            wire::open::Login::Imap(_) => return Err("an invalid IMAP tag"),
            wire::open::Login::Jmap(_) => Login::Jmap,
            wire::open::Login::Pop3(_) => Login::Pop3,
            wire::open::Login::Managesieve(login) => {
                if login.final_data.as_ref().is_some_and(|data| data.len() > TEXT_BYTES_MAX) {
                    return Err("SASL final data that is too long");
                }
                Login::ManageSieve { final_data: login.final_data }
            }
            wire::open::Login::Resumed(resumed) if resumed.blob.len() > EXPORT_BYTES_MAX => {
                return Err("an exported session that is too large");
            }
            wire::open::Login::Resumed(resumed) => Login::Resumed { export: resumed.blob },
            wire::open::Login::Visitor(visitor) => Login::Visitor(SharedLogin::from_wire(visitor)?),
        };

        if user.is_empty() || user.len() > USER_BYTES_MAX {
            return Err("an empty or overlong user name");
        }
        if session.len() > SESSION_BYTES_MAX || unread.len() > UNREAD_BYTES_MAX {
            return Err("a field that is too long");
        }

        Ok(Self {
            user,
            remote,
            tls,
            session,
            login,
            unread,
            moves,
            may_compress,
            may_unauthenticate,
            hidden_capabilities,
            login_fields,
            known,
        })
    }
}

impl SharedLogin {
    fn to_wire(&self) -> wire::VisitorLogin {
        let Self { user, groups, root, condstore, qresync, modes, subscribed } = self.clone();
        wire::VisitorLogin { user, groups, root, condstore, qresync, modes, subscribed }
    }

    fn from_wire(visitor: wire::VisitorLogin) -> Result<Self, &'static str> {
        let wire::VisitorLogin { user, groups, root, condstore, qresync, modes, subscribed } = visitor;
        if user.is_empty() || user.len() > USER_BYTES_MAX || root.len() > MAILBOX_BYTES_MAX {
            return Err("an invalid shared-mailbox login");
        }
        if groups.len() > NAMES_MAX || subscribed.len() > NAMES_MAX {
            return Err("too many groups or subscriptions");
        }
        Ok(Self { user, groups, root, condstore, qresync, modes, subscribed })
    }
}

fn is_tag(tag: &str) -> bool {
    !tag.is_empty() && tag.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Envelope {
    fn to_wire(&self) -> wire::Envelope {
        let recipient = |recipient: &Recipient| wire::Recipient {
            user: recipient.user.clone(),
            mailbox: recipient.mailbox.clone(),
            delivery_key: recipient.delivery,
            address: recipient.address.clone(),
            ignores_quota: recipient.ignores_quota,
            ignores_detail: recipient.ignores_detail,
            original_address: recipient.original_address.clone(),
        };
        wire::Envelope {
            version: VERSION,
            session: self.session.clone(),
            recipients: self.recipients.iter().map(recipient).collect(),
            message: Some(self.message.to_wire()),
            known: self.known,
            sender: Some(self.sender.clone()),
            message_id: self.message_id.clone(),
            author: self.author.clone(),
        }
    }

    fn from_wire(envelope: wire::Envelope) -> Result<Self, &'static str> {
        let wire::Envelope { version: _, session, recipients, message, known, sender, message_id, author } =
            envelope;
        if recipients.is_empty() || recipients.len() > RECIPIENTS_MAX || session.len() > SESSION_BYTES_MAX {
            return Err("no recipients, or too many");
        }
        let sender = sender.ok_or("an envelope without a sender")?;
        if sender.len().max(author.len()) > ADDRESS_BYTES_MAX {
            return Err("a sender address that is too long");
        }
        if message_id.len() > TEXT_BYTES_MAX {
            return Err("a Message-ID that is too long");
        }

        let recipient = |recipient: wire::Recipient| {
            let wire::Recipient {
                user,
                mailbox,
                delivery_key,
                address,
                ignores_quota,
                ignores_detail,
                original_address,
            } = recipient;
            let fits = !user.is_empty()
                && user.len() <= USER_BYTES_MAX
                && mailbox.len() <= MAILBOX_BYTES_MAX
                && address.len() <= ADDRESS_BYTES_MAX
                && original_address.as_ref().is_none_or(|address| address.len() <= ADDRESS_BYTES_MAX);
            if !fits {
                return Err("an invalid recipient");
            }
            Ok(Recipient {
                user,
                mailbox,
                delivery: delivery_key,
                address,
                ignores_quota,
                ignores_detail,
                original_address,
            })
        };

        let recipients = recipients.into_iter().map(recipient).collect::<Result<_, _>>()?;
        let message = Message::from_wire(message.ok_or("an envelope without a message")?)?;
        Ok(Self { session, recipients, message, known, sender, message_id, author })
    }
}

impl Message {
    fn to_wire(&self) -> wire::Message {
        let Self { name, inline, size, wire_size, content, prefix_size, received } = self;
        wire::Message {
            name: name.clone(),
            inline: inline.clone(),
            size: *size,
            wire_size: *wire_size,
            content: content.to_vec().into(),
            prefix_size: *prefix_size,
            received: received.to_vec().into(),
        }
    }

    fn from_wire(message: wire::Message) -> Result<Self, &'static str> {
        let wire::Message { name, inline, size, wire_size, content, prefix_size, received } = message;
        let is_name = !name.is_empty()
            && name.len() <= FILE_NAME_BYTES_MAX
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if !is_name && inline.is_none() {
            return Err("an invalid spool file name");
        }
        let content = content.as_ref().try_into().map_err(|_| "an invalid content id")?;
        let received = received.as_ref().try_into().unwrap_or(content);
        Ok(Self { name, inline, size, wire_size, content, prefix_size, received })
    }
}

impl Outcome {
    fn to_wire(&self) -> wire::Outcome {
        let outcome = match self {
            Self::Stored => wire::outcome::Outcome::Stored(wire::Stored {}),
            Self::NotOwner(version) => wire::outcome::Outcome::NotOwner(*version),
            Self::Unknown => wire::outcome::Outcome::Unknown(wire::UnknownFate {}),
            Self::Refused(Reply { code, enhanced, text }) => wire::outcome::Outcome::Refused(wire::Reply {
                code: u32::from(*code),
                enhanced: enhanced.clone(),
                text: text.clone(),
            }),
        };
        wire::Outcome { outcome: Some(outcome) }
    }

    /// An unrecognized or invalid outcome becomes `Unknown`.
    fn from_wire(outcome: wire::Outcome) -> Self {
        match outcome.outcome {
            Some(wire::outcome::Outcome::Stored(_)) => Self::Stored,
            Some(wire::outcome::Outcome::NotOwner(version)) => Self::NotOwner(version),
            Some(wire::outcome::Outcome::Refused(reply)) => {
                Reply::from_wire(reply).map_or(Self::Unknown, Self::Refused)
            }
            Some(wire::outcome::Outcome::Unknown(_)) | None => Self::Unknown,
        }
    }
}

impl Reply {
    fn from_wire(reply: wire::Reply) -> Option<Self> {
        let wire::Reply { code, enhanced, text } = reply;
        let code = u16::try_from(code).ok().filter(|code| (400..600).contains(code))?;
        let is_code = !enhanced.is_empty() && enhanced.len() <= 16;
        let is_code = is_code && enhanced.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        (is_code && text.len() <= TEXT_BYTES_MAX).then_some(Self { code, enhanced, text })
    }
}

/// Decodes the input as each kind of message, for the fuzz target.
pub fn fuzz(data: &[u8]) {
    use prost::Message as _;
    drop((
        wire::Open::decode(data).map(RelayOpen::from_wire),
        wire::Envelope::decode(data).map(Envelope::from_wire),
        wire::Outcome::decode(data).map(Outcome::from_wire),
    ));
}

/// Code generated from `proto/relay.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.relay.v1");
}

/// The error status for a peer with a different protocol version, or `None` if the versions match.
fn version_refused(version: u32) -> Option<tonic::Status> {
    (version != VERSION).then(|| {
        tonic::Status::failed_precondition(format!(
            "this node speaks version {VERSION} of the relay protocol, the other {version}: run the same version of \
             roost on both"
        ))
    })
}
