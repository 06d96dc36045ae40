//! `roost account`: its subcommands and their help.

mod manage;
pub(crate) mod recover;
mod secure;

use clap::Subcommand;

use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// List all accounts, and the users who have none yet, without opening them
    List(manage::ListArgs),
    /// Delete an account with all its mail, at all sites
    ///
    /// Removes the mail, the Sieve scripts and the journal. Other files in the home directory remain. An
    /// unreachable site deletes the account when it reconnects. The user database is not changed: if it still
    /// lists the user, the next login or delivery creates an empty account.
    /// Mail that this site did not know of goes to the account LOCAL~kept-TIME@DOMAIN.
    ///
    /// With mail.keep_deleted, `account undelete` can bring the account back for that long. Mail that is not proven
    /// to be the account's stays where it is, and the command names it.
    Delete(manage::DeleteArgs),
    /// Bring a deleted account back, at all sites
    ///
    /// This works for mail.keep_deleted after the deletion. The account returns with its mail, UIDs, scripts, app
    /// passwords and ACLs. The command exits with 73 if the name has mail again, and can be repeated after a failure.
    Undelete(manage::UndeleteArgs),
    /// Move all mail of one account into another, and delete the first, at all sites
    ///
    /// Messages keep their mailboxes, flags and dates, and get new UIDs. The quota does not apply. Sieve scripts,
    /// app passwords, shares and empty mailboxes are not moved.
    Merge(manage::MergeArgs),
    /// Rename an account at all sites
    ///
    /// Mail, UIDs and scripts are preserved, and the old name gets an empty account. Rename the user in the
    /// user database before or afterwards. Its files move once the database has the new name.
    Rename(manage::RenameArgs),
    /// Lock an intruder out of an account, at all sites
    ///
    /// Change the user's password in the user database first. The command ends all sessions, revokes all app passwords
    /// and push subscriptions, and deactivates a Sieve script that can send mail elsewhere. It exits with 75 if a node
    /// or a site has not confirmed: repeat it then.
    Secure(secure::SecureArgs),
    /// Move accounts to where the user database says, and finish renames, at this site
    ///
    /// A home or store that belongs on another volume is copied while the account is served. Deliveries and IMAP
    /// sessions wait only for the last changes. The old files are removed once the new ones are verified. A target
    /// without room is refused with 73. Repeat the command after an interruption.
    ///
    /// It also moves each place that lies under a former name, which ends the user's sessions, and gives renamed users
    /// the mail that has arrived for their old names. With -A, it exits with 0 only if nothing is left to move.
    Relocate(manage::RelocateArgs),
    /// Report acknowledged data that an account has lost, and continue without it
    ///
    /// Use this for an account that is offline (durability) because its volume lost data that cannot be
    /// recovered. An intact account is not changed. Remaining messages keep their UIDs. UIDNEXT of every
    /// mailbox rises by 65536, so that no UID is reused. Message files that are no longer in the journal are
    /// added with new UIDs.
    ///
    /// The command also handles missing message files in an otherwise healthy account. When many files
    /// disappear at once, Roost assumes an accident, keeps listing the messages and fetches them from a peer
    /// site. If the files were removed on purpose, --yes removes the messages at all sites.
    ///
    /// If the store had already lost messages before it was adopted, --yes stops `roost verify` from
    /// reporting them.
    AcceptLoss(recover::AcceptArgs),
    /// Record a restore from backup, so that UIDs known to clients are not reused
    ///
    /// Use this after the mail was restored from a snapshot or a file backup. It accepts the loss of all later
    /// changes. UIDNEXT of every mailbox rises by 65536, clients resynchronize all flags, and virtual mailboxes
    /// get a new UIDVALIDITY.
    ///
    /// Run it with --all before you start the nodes, so that no client or delivery comes first. It also works
    /// on a running site. A site with a peer detects the restore, and needs the command only for accounts that
    /// stay offline, or if replication was behind.
    Restored(recover::AffectedUsers),
}

impl AccountCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::List(_) => CommandTarget::NoAccount,
            Self::Delete(args) => CommandTarget::FormerUser(&args.user),
            Self::Undelete(args) => CommandTarget::FormerUser(&args.user),
            Self::Merge(args) => CommandTarget::User(&args.user),
            Self::Rename(args) => CommandTarget::User(&args.user),
            Self::Secure(args) => CommandTarget::User(&args.user),
            Self::Relocate(args) => args.target(),
            Self::AcceptLoss(args) => args.users.target(),
            Self::Restored(users) => users.target(),
        }
    }
}

pub(crate) async fn run(context: &Context, command: AccountCommand) -> Result<Exit, AdminError> {
    match command {
        AccountCommand::List(args) => manage::list(context, args).await,
        AccountCommand::Delete(args) => manage::delete(context, args).await,
        AccountCommand::Undelete(args) => manage::undelete(context, args).await,
        AccountCommand::Merge(args) => manage::merge(context, args).await,
        AccountCommand::Rename(args) => manage::rename(context, args).await,
        AccountCommand::Secure(args) => secure::run(context, &args).await,
        AccountCommand::Relocate(args) => manage::relocate(context, &args).await,
        AccountCommand::AcceptLoss(args) => recover::accept_loss(context, &args).await,
        AccountCommand::Restored(args) => recover::restored(context, &args).await,
    }
}
