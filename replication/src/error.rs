//! The errors of the replication engine. Their text goes to the peer site, the log or a command.

use model::SiteId;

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
    #[error("site {site} does not answer, and a rename needs all sites")]
    RenameNeedsSite { site: String },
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
    #[error("site {site}: {why}")]
    AtSite { site: String, why: Box<Self> },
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
