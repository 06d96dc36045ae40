//! The errors of the account registry. Their text reaches the log, commands and peer nodes.

use std::path::PathBuf;
use std::sync::Arc;

use account::OpenError;
use locking::NodeId;
use model::AccountId;

use super::homes::HomePathError;
use super::homes::other_server::evidence::Evidence;

/// Why the registry cannot provide an account or act on it.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    #[error("this node is stopping")]
    Stopping,
    #[error("the account is about to move to another node")]
    Moving,
    #[error("the account has moved to another node")]
    Moved,
    #[error("the account has moved, or this node is stopping")]
    MovedOrStopping,
    #[error("node {node} owns this account: send the request to that node")]
    OwnedBy { node: NodeId },
    #[error("the account is still arriving from another site: try again later")]
    Arriving,
    #[error(
        "the account is being restored; if that was interrupted, repeat `roost restore` or `roost account undelete`, \
         or give up by emptying .roost/restoring in mail.root"
    )]
    Restoring,
    #[error("the account cannot be deleted: {0}")]
    Protected(&'static str),
    #[error(
        "the home of the deleted account is not known. Add the user's entry again, or, if the home is gone, repeat `roost account delete` at this site"
    )]
    HomeUnknown,
    #[error(
        "the store {store} is missing. Mount it, or, if it is gone, repeat `roost account delete` at this site"
    )]
    StoreMissing { store: PathBuf },
    #[error("an mbox file is locked or unreadable, and may have new mail: try again later")]
    MboxUnread,
    #[error(
        "many homes are missing in {directory}, which looks like an outage: mount it or put it back, or repair each user by name"
    )]
    ManyHomesMissing { directory: PathBuf },
    #[error(
        "another server has this user's mail, and mail.adopt is \"manual\" or the user was handed back: run `roost adopt` \
         to take it over"
    )]
    NotAdopted,
    #[error(
        "another server has written the store since Roost served it: {why}. Stop that server, and run \
         `roost adopt --user {user}` or `roost adopt -A`"
    )]
    OtherServer { user: String, why: Evidence },
    #[error("the account cannot be handed back in place, because {0}: use --to and a directory")]
    NotInPlace(String),
    #[error("the account has not moved to its new home yet: run `roost account relocate`")]
    AwaitsRelocation,
    #[error("the account is on its way to or from another server: try again later")]
    InTransit,
    #[error("the account was closed")]
    Closed,
    #[error("not open")]
    NotOpen,
    #[error("the account cannot be opened; the node's log says why")]
    OpenFailed,
    #[error("the account cannot be closed now")]
    Busy,
    #[error("the user has just been renamed")]
    Renamed,
    #[error("the account has just been deleted")]
    Deleted,
    #[error("the account catalog is being rebuilt: try again later")]
    Rebuilding,
    #[error(
        "{home} has the files of a deleted account: move them away. `roost dsync sync USER --with DIR` imports them"
    )]
    DeletedHome { home: PathBuf },
    #[error("the account is in {recorded}: move it to {wanted}, or correct the user database")]
    StoredElsewhere { recorded: PathBuf, wanted: PathBuf },
    #[error(
        "the user has a new home, but {alias} still has the old one: give both the same, or log in as {alias} to leave the mail with that name"
    )]
    HomeLeftToAlias { alias: auth::UserName },
    #[error("{home} is the home of another account: see `roost account list`")]
    HomeTaken { home: PathBuf },
    #[error(
        "{place} belongs to the account of {holder}: run `roost account relocate {holder}`, or choose another place"
    )]
    PlaceTaken { place: PathBuf, holder: String },
    #[error("{place} is missing: mount its volume. If you have moved it, move it back")]
    PlaceMissing { place: PathBuf },
    #[error("the volume {volume} has no room for {bytes} bytes in {} beside its reserve", model::count::counted(.files, "file"))]
    NoRoom { volume: PathBuf, bytes: u64, files: u64 },
    #[error(
        "{place} stays, because {example} has changed since the move, or the account lacks it. Save what is missing, \
         remove {place}, and repeat the command"
    )]
    MailLeft { place: PathBuf, example: PathBuf },
    #[error("{path} is not proven to belong to the deleted account, so none of its files are removed")]
    NotCovered { path: PathBuf },
    #[error("the name has mail again")]
    HasMail,
    #[error("the account is in {from}, and {to} exists already: move that one away")]
    HomeExists { from: PathBuf, to: PathBuf },
    #[error("the account is not in {home}: restore it first")]
    HomeMissing { home: PathBuf },
    /// A deletion or rename that has to come first has failed.
    #[error("{0}")]
    Unsettled(String),
    #[error("{home} is the home of another account, {other}: nothing was deleted")]
    ForeignHome { home: PathBuf, other: AccountId },
    #[error("the account's witness cannot be removed: {error}")]
    WitnessNotRemoved { error: locking::WitnessError },
    #[error("the volume does not show the account's last changes yet; this node will retry")]
    StaleView,
    #[error("offline (durability): acknowledged changes are missing on the volume. {advice}")]
    DataLost { advice: String },
    #[error("offline (durability): {error}. {advice}")]
    Offline { error: Box<OpenError>, advice: String },
    /// The failure of one attempt to open, which all its waiters receive.
    #[error(transparent)]
    CatalogPending(#[from] replication::CatalogPending),
    #[error(transparent)]
    Shared(Arc<Self>),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Refused(#[from] account::Refused),
    #[error(transparent)]
    Home(#[from] HomePathError),
    #[error(transparent)]
    Grant(#[from] locking::GrantError),
    #[error(transparent)]
    Witness(#[from] account::api::fencing::WitnessError),
    #[error(transparent)]
    Journal(#[from] journal::ReadError),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    Virtual(#[from] account::virtual_mailbox::VirtualError),
    #[error(transparent)]
    NotRun(#[from] store::volume_io::NotRun),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl AccountError {
    /// True if the account is offline because acknowledged changes are missing.
    pub fn is_loss(&self) -> bool {
        if let Self::Shared(error) = self {
            return error.is_loss();
        }
        matches!(self, Self::DataLost { .. } | Self::Offline { .. })
    }

    /// True if the account has to be found anew, at another node or in another home.
    pub fn is_move(&self) -> bool {
        if let Self::Shared(error) = self {
            return error.is_move();
        }
        matches!(
            self,
            Self::Moving
                | Self::Moved
                | Self::NotRun(store::volume_io::NotRun::Moved)
                | Self::Refused(account::Refused::NotOwner)
        )
    }

    /// True if a rename has failed where a copy can succeed.
    pub fn crosses_devices(&self) -> bool {
        matches!(self, Self::Fs(error) if error.source.kind() == std::io::ErrorKind::CrossesDevices)
    }

    /// True if the same work may succeed later, or at the account's next owner.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Stopping
                | Self::Moving
                | Self::Moved
                | Self::OwnedBy { .. }
                | Self::Closed
                | Self::Busy
                | Self::Refused(_)
                | Self::Grant(_)
                | Self::NotRun(_)
        )
    }

    /// True for a problem with the account's own files or settings, as opposed to the state of the cluster.
    pub(super) fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::DataLost { .. }
                | Self::Offline { .. }
                | Self::DeletedHome { .. }
                | Self::OtherServer { .. }
                | Self::StoredElsewhere { .. }
                | Self::PlaceTaken { .. }
                | Self::Home(_)
                | Self::Journal(_)
                | Self::Fs(_)
                | Self::Open(OpenError::Fs(_) | OpenError::NotStored(_) | OpenError::OldState(_))
        )
    }

    /// True for the states that `open_retry` logs once, instead of at each attempt, and for an intended close.
    pub(super) fn is_logged(&self) -> bool {
        matches!(self, Self::Closed | Self::StaleView | Self::DataLost { .. })
    }
}
