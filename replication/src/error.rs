//! The errors of the replication engine. Their text goes to the peer site, the log or a command.

use model::SiteId;
use model::user::UserName;

use crate::host::HostError;
use crate::peer::policy::NOT_ACCEPTED;

/// Why an exchange with a peer site failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplicationError {
    #[error("there is no site {site}")]
    UnknownSite { site: String },
    #[error(
        "it says that it is site {found} in slot {found_slot}, and [[replication.site]] here says {site} in slot {slot}: write the same at both. Each site needs a replication.slot of its own"
    )]
    WrongIdentity { found: String, found_slot: u8, site: String, slot: SiteId },
    #[error("this account is not replicated to that site (replication.site.users, direction)")]
    NotSent,
    #[error("this account is not replicated to the requesting site (replication.site.users, direction)")]
    NotSentToCaller,
    #[error("{NOT_ACCEPTED}")]
    NotAccepted,
    #[error("this node is starting or stopping")]
    NotRunning,
    #[error("site {site} is not among [[replication.site]] here")]
    UnknownCaller { site: String },
    #[error("site {site} has paused it")]
    Paused { site: String },
    #[error("site {site} is a copy, until `roost site claim --yes` there makes it live")]
    Copy { site: String },
    #[error(
        "the sending site is not permitted to make or relay this deletion or rename (replication.site.may)"
    )]
    ChangeNotPermitted,
    #[error("{user} has a different account here: set the same userdb_account at both sites, or none")]
    OtherAccount { user: String },
    #[error("the account was deleted here, and the other site has not applied that yet")]
    OtherGeneration,
    #[error("the account is not in the catalog")]
    NotInCatalog,
    #[error("its page of the account catalog is invalid")]
    InvalidCatalog,
    #[error("it does not answer")]
    Timeout,
    #[error("node {node} has no address")]
    NoAddress { node: u8 },
    #[error("its nodes do not agree yet on who owns the account")]
    NoOwner,
    #[error("the account has moved to another node")]
    Moved,
    #[error("an account state of {octets} bytes is too large to accept")]
    StateTooLarge { octets: u64 },
    #[error("the resume offset is beyond the end of the message")]
    InvalidOffset,
    #[error("the partial message is no longer available; it will be resent")]
    PartialBodyDropped,
    #[error("received data outside a message or state")]
    UnexpectedData,
    #[error("received more bytes than were announced")]
    TooMuchData,
    #[error("{user}: {why}")]
    ForUser { user: String, why: Box<Self> },
    /// The peer's refusal, or the reason why it is unreachable.
    #[error("{0}")]
    Peer(String),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Account(#[from] account::Refused),
    #[error(transparent)]
    UserDatabase(#[from] auth::Unavailable),
    #[error(transparent)]
    Call(#[from] rpc::replication::SiteCallError),
    #[error(transparent)]
    Decode(#[from] catalog::coding::DecodeError),
    #[error(transparent)]
    Encode(#[from] std::io::Error),
    #[error(transparent)]
    Name(#[from] model::user::UserNameError),
    #[error(transparent)]
    Wire(#[from] crate::wire::WireError),
    #[error(transparent)]
    Ranges(#[from] model::state::ranges::InvalidRangeMessage),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
    #[error(transparent)]
    Permit(#[from] tokio::sync::AcquireError),
}

impl ReplicationError {
    pub(crate) fn for_user(self, user: &UserName) -> Self {
        Self::ForUser { user: user.to_string(), why: Box::new(self) }
    }
}
