//! Determines which accounts a command targets, so that it can be forwarded to their owners.

use auth::UserRecord;

use super::Command;
use super::commands::cluster;
use super::commands::replication::ReplicationCommand;
use super::select_users::{UserAndQuery, UserPosition, UserSelector, resolve_users};
use crate::admin::{AdminContext, AdminError};

/// The accounts that a command targets.
pub(crate) enum CommandTarget<'a> {
    /// No account: the command concerns this node or the site.
    NoAccount,
    User(&'a str),
    /// A name whose user and account may both be gone.
    FormerUser(&'a str),
    /// Users selected by `-A`, `-u`, or a USER among the positional arguments in `words`.
    Chosen {
        selector: &'a UserSelector,
        words: &'a [String],
        place: UserPosition,
    },
}

impl<'a> CommandTarget<'a> {
    pub(crate) fn query(which: &'a UserAndQuery) -> Self {
        Self::Chosen { selector: &which.whom, words: &which.words, place: UserPosition::First }
    }

    /// Looks up the targeted user. Returns `None` if the command targets no account, or a pattern.
    pub(crate) async fn single_user(&self, context: &AdminContext) -> Result<Option<UserRecord>, AdminError> {
        match self {
            Self::NoAccount => Ok(None),
            Self::User(user) => context.find_user(user).await.map(Some),
            Self::FormerUser(user) => context.find_even_if_deleted(user).await.map(Some),
            Self::Chosen { selector, .. } if selector.wildcard().is_some() => Ok(None),
            Self::Chosen { selector, words, place } => {
                match resolve_users(context, selector, words, *place).await?.users.pop() {
                    Some(user) => user.find(context).await,
                    None => Ok(None),
                }
            }
        }
    }
}

impl Command {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::Mailbox(command) => command.target(),
            Self::Acl(command) => command.target(),
            Self::Quota(command) => command.target(),
            Self::Sieve(command) => command.target(),
            Self::Fetch(args) => args.target(),
            Self::Search(args) => args.target(),
            Self::Expunge(args) => args.target(),
            Self::Undelete(args) => args.target(),
            Self::Undo(args) => args.target(),
            Self::Move(args) => args.target(),
            Self::Flags(command) => command.target(),
            Self::Save(args) => args.target(),
            Self::Password(command) => CommandTarget::User(command.user()),
            Self::Adopt(args) => args.target(),
            Self::Release(args) => args.target(),
            Self::Altmove(args) => args.target(),
            Self::Purge(args) => args.target(),
            Self::Convert(args) => args.target(),
            Self::Backup(command) => command.target(),
            Self::Restore(args) => args.target(),
            Self::Hold(command) => command.target(),
            Self::Export(args) => CommandTarget::User(&args.user),
            Self::Dump(args) => args.target(),
            Self::Dsync(command) => command.target(),
            Self::Verify(args) => args.target(),
            Self::Journal(command) => command.target(),
            Self::Account(command) => command.target(),
            Self::Index(command) => command.target(),
            Self::Explain(args) => args.target(),
            Self::Uid(command) => command.target(),
            Self::Replication(ReplicationCommand::Retry(args)) => CommandTarget::User(&args.user),
            Self::Replication(ReplicationCommand::Conflicts(args)) => args.target(),
            Self::Replication(ReplicationCommand::Home(args)) => args.target(),
            Self::Demo(_)
            | Self::Init(_)
            | Self::Invite(_)
            | Self::Join(_)
            | Self::Serve(_)
            | Self::Config(_)
            | Self::Doctor(_)
            | Self::Pw(_)
            | Self::Doveadm(_)
            | Self::Rehearse(_)
            | Self::Auth(_)
            | Self::Dict(_)
            | Self::Domain(_)
            | Self::Site(_)
            | Self::Objects(_)
            | Self::Deliver(_)
            | Self::Volume(_)
            | Self::Who(_)
            | Self::Top(_)
            | Self::Activity(_)
            | Self::Kick(_)
            | Self::Check(_)
            | Self::Stats(_)
            | Self::Lock(_)
            | Self::Cluster(_)
            | Self::Replication(
                ReplicationCommand::Status(_)
                | ReplicationCommand::Pause(_)
                | ReplicationCommand::Resume(_)
                | ReplicationCommand::Promote(_)
                | ReplicationCommand::Demote(_)
                | ReplicationCommand::Remove(_),
            )
            | Self::Completions(_)
            | Self::Man(_) => CommandTarget::NoAccount,
        }
    }

    /// Whether the receiving node fans this command out to the site's other nodes.
    pub(crate) fn fans_out(&self) -> bool {
        match self {
            Self::Who(_) | Self::Top(_) | Self::Activity(_) | Self::Check(_) | Self::Kick(_) => true,
            Self::Replication(command) => {
                use ReplicationCommand::{Conflicts, Home, Remove, Retry};
                !matches!(command, Retry(_) | Conflicts(_) | Home(_) | Remove(_))
            }
            Self::Volume(command) => matches!(command, super::commands::volume::VolumeCommand::List),
            Self::Quota(command) => matches!(command, super::commands::quota::QuotaCommand::Save),
            Self::Backup(command) => command.is_share(),
            Self::Auth(command) => matches!(command, super::commands::auth::AuthCommand::Flush),
            Self::Cluster(command) => {
                use cluster::ClusterCommand::{Fitness, Restart, Status};
                matches!(command, Status | Restart(_) | Fitness { .. })
            }
            Self::Config(command) => command.is_share(),
            Self::Demo(_)
            | Self::Init(_)
            | Self::Invite(_)
            | Self::Join(_)
            | Self::Serve(_)
            | Self::Doctor(_)
            | Self::Pw(_)
            | Self::Doveadm(_)
            | Self::Rehearse(_)
            | Self::Dict(_)
            | Self::Domain(_)
            | Self::Site(_)
            | Self::Objects(_)
            | Self::Deliver(_)
            | Self::Mailbox(_)
            | Self::Acl(_)
            | Self::Sieve(_)
            | Self::Fetch(_)
            | Self::Search(_)
            | Self::Expunge(_)
            | Self::Undelete(_)
            | Self::Undo(_)
            | Self::Move(_)
            | Self::Flags(_)
            | Self::Save(_)
            | Self::Password(_)
            | Self::Adopt(_)
            | Self::Release(_)
            | Self::Altmove(_)
            | Self::Purge(_)
            | Self::Convert(_)
            | Self::Restore(_)
            | Self::Hold(_)
            | Self::Export(_)
            | Self::Dump(_)
            | Self::Dsync(_)
            | Self::Verify(_)
            | Self::Journal(_)
            | Self::Account(_)
            | Self::Index(_)
            | Self::Stats(_)
            | Self::Explain(_)
            | Self::Lock(_)
            | Self::Uid(_)
            | Self::Completions(_)
            | Self::Man(_) => false,
        }
    }
}
