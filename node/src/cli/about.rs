//! Determines which accounts a command targets, so that it can be forwarded to their owners.

use super::choose::{Chosen, Place, Whom, choose_in, find_former, find_in};
use super::exit::Failure;
use super::found::UserAndQuery;
use super::replication::ReplicationCommand;
use super::{Command, cluster};
use crate::serve::Running;

/// The accounts that a command targets.
pub(crate) enum About<'a> {
    /// No account: the command concerns this node or the site.
    Nobody,
    User(&'a str),
    /// A user who may have been removed from the user database.
    Former(&'a str),
    /// Users selected by `-A`, `-u`, or a USER among the positional arguments in `words`.
    Chosen {
        whom: &'a Whom,
        words: &'a [String],
        place: Place,
        shape: Shape,
    },
}

/// The output format of a command that runs for several users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A JSON object with one entry per user, even without `--json`.
    Map,
    /// A JSON object with one entry per user if `--json` is given, and text otherwise.
    MapIfJson,
    List,
    ListIfJson,
}

impl Shape {
    /// The brackets that enclose the merged JSON output, or `None` for text.
    pub(crate) fn brackets(self, json: bool) -> Option<(char, char)> {
        match self {
            Self::Map => Some(('{', '}')),
            Self::List => Some(('[', ']')),
            Self::MapIfJson => json.then_some(('{', '}')),
            Self::ListIfJson => json.then_some(('[', ']')),
        }
    }
}

impl<'a> About<'a> {
    pub(crate) fn query(which: &'a UserAndQuery, shape: Shape) -> Self {
        About::Chosen { whom: &which.whom, words: &which.words, place: Place::First, shape }
    }

    /// Looks up the targeted users. Returns `None` if the command targets no account.
    pub(crate) async fn find(&self, running: &Running) -> Result<Option<Chosen>, Failure> {
        match self {
            Self::Nobody => Ok(None),
            Self::User(user) => {
                let users = vec![find_in(running, user).await?];
                Ok(Some(Chosen { users, many: false, rest: Vec::new() }))
            }
            Self::Former(user) => {
                let users = vec![find_former(running, user).await?];
                Ok(Some(Chosen { users, many: false, rest: Vec::new() }))
            }
            Self::Chosen { whom, words, place, .. } => {
                choose_in(running, whom, words, *place).await.map(Some)
            }
        }
    }
}

impl Command {
    pub(crate) fn about(&self) -> About<'_> {
        match self {
            Self::Mailbox(command) => command.about(),
            Self::Acl(command) => command.about(),
            Self::Quota(command) => command.about(),
            Self::Sieve(command) => command.about(),
            Self::Fetch(args) => args.about(),
            Self::Search(args) => args.about(),
            Self::Expunge(args) => args.about(),
            Self::Undelete(args) => args.about(),
            Self::Move(args) => args.about(),
            Self::Flags(command) => command.about(),
            Self::Save(args) => args.about(),
            Self::Adopt(args) => About::User(&args.user),
            Self::Release(args) => About::User(&args.user),
            Self::Altmove(args) => args.about(),
            Self::Purge(args) => args.about(),
            Self::Dump(args) => args.about(),
            Self::Dsync(command) => command.about(),
            Self::Verify(args) => args.about(),
            Self::Journal(command) => command.about(),
            Self::Account(command) => command.about(),
            Self::Index(command) => command.about(),
            Self::Explain(args) => args.about(),
            Self::Uid(command) => command.about(),
            Self::Replication(ReplicationCommand::Retry(args)) => About::User(&args.user),
            Self::Replication(ReplicationCommand::Conflicts(args)) => About::User(&args.user),
            Self::Replication(ReplicationCommand::Home(args)) => args.about(),
            Self::Demo(_)
            | Self::Serve(_)
            | Self::Config(_)
            | Self::Doctor(_)
            | Self::Pw(_)
            | Self::Auth(_)
            | Self::Who(_)
            | Self::Kick(_)
            | Self::Stats(_)
            | Self::Lock(_)
            | Self::Cluster(_)
            | Self::Replication(
                ReplicationCommand::Status(_)
                | ReplicationCommand::Pause(_)
                | ReplicationCommand::Resume(_)
                | ReplicationCommand::Promote(_)
                | ReplicationCommand::Demote(_),
            )
            | Self::Completions(_)
            | Self::Man(_) => About::Nobody,
        }
    }

    /// Whether the receiving node fans this command out to the site's other nodes.
    pub(crate) fn has_parts(&self) -> bool {
        match self {
            Self::Who(_) | Self::Kick(_) => true,
            Self::Replication(command) => {
                use ReplicationCommand::{Conflicts, Home, Retry};
                !matches!(command, Retry(_) | Conflicts(_) | Home(_))
            }
            Self::Cluster(command) => matches!(command, cluster::ClusterCommand::Status),
            Self::Demo(_)
            | Self::Serve(_)
            | Self::Config(_)
            | Self::Doctor(_)
            | Self::Pw(_)
            | Self::Auth(_)
            | Self::Mailbox(_)
            | Self::Acl(_)
            | Self::Quota(_)
            | Self::Sieve(_)
            | Self::Fetch(_)
            | Self::Search(_)
            | Self::Expunge(_)
            | Self::Undelete(_)
            | Self::Move(_)
            | Self::Flags(_)
            | Self::Save(_)
            | Self::Adopt(_)
            | Self::Release(_)
            | Self::Altmove(_)
            | Self::Purge(_)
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
