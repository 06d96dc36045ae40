//! `roost acl get|set|add|remove|delete|rights` shows and edits the access list of a mailbox.

use clap::{Args, Subcommand};

use crate::admin::AdminError;
use crate::admin::acl::{
    AclChange, AclEntry, AddRights, DeleteAclEntry, EffectiveRights, GetAcl, RemoveRights, SetRights,
};
use crate::admin::mailboxes::parse_name;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::table;
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// List the ACL entries of a mailbox
    Get(MailboxArgs),
    /// Replace the rights of an ACL entry
    Set(ChangeArgs),
    /// Add rights to an ACL entry
    Add(ChangeArgs),
    /// Remove rights from an ACL entry
    Remove(ChangeArgs),
    /// Delete an ACL entry
    Delete(DeleteArgs),
    /// Print a user's effective rights on a mailbox
    Rights(RightsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct MailboxArgs {
    /// Owner of the mailbox
    user: String,
    mailbox: String,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    at: MailboxArgs,
    /// user=NAME, group=NAME, anyone or authenticated. A leading `-` denies the rights, even if another entry
    /// grants them
    #[arg(allow_hyphen_values = true)]
    id: String,
    /// Any of: lookup read write write-seen write-deleted insert post expunge create delete admin all. IMAP
    /// letters also work, singly or in a group that starts with l, such as lrs. A leading `-` denies the
    /// right
    #[arg(required = true, allow_hyphen_values = true)]
    rights: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    at: MailboxArgs,
    /// Identifier as printed by `roost acl get`. With a leading `-`, only the negative rights are deleted
    #[arg(allow_hyphen_values = true)]
    id: String,
}

#[derive(Debug, Args)]
pub(crate) struct RightsArgs {
    #[command(flatten)]
    at: MailboxArgs,
    /// User to check; defaults to the owner, who has all rights
    who: Option<String>,
    /// Assume membership of this group, in addition to those in the user database
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
}

impl AclCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let at = match self {
            Self::Get(at) => at,
            Self::Set(args) | Self::Add(args) | Self::Remove(args) => &args.at,
            Self::Delete(args) => &args.at,
            Self::Rights(args) => &args.at,
        };
        CommandTarget::User(&at.user)
    }
}

pub(crate) async fn run(context: &Context, command: AclCommand) -> Result<Exit, AdminError> {
    match command {
        AclCommand::Get(at) => {
            let get = GetAcl { mailbox: parse_name(&at.mailbox)? };
            context.on_account(&at.user, get, |entries| list_text(entries)).await
        }
        AclCommand::Set(args) => {
            context.on_account(&args.at.user, SetRights(args.change()?), entry_text).await
        }
        AclCommand::Add(args) => {
            context.on_account(&args.at.user, AddRights(args.change()?), entry_text).await
        }
        AclCommand::Remove(args) => {
            context.on_account(&args.at.user, RemoveRights(args.change()?), entry_text).await
        }
        AclCommand::Delete(DeleteArgs { at, id }) => {
            let delete = DeleteAclEntry { mailbox: parse_name(&at.mailbox)?, id };
            context.on_account(&at.user, delete, entry_text).await
        }
        AclCommand::Rights(RightsArgs { at, who, groups }) => {
            let get = EffectiveRights { mailbox: parse_name(&at.mailbox)?, who, groups };
            context.on_account(&at.user, get, |rights| words_or(rights, "none") + "\n").await
        }
    }
}

impl ChangeArgs {
    fn change(&self) -> Result<AclChange, AdminError> {
        Ok(AclChange {
            mailbox: parse_name(&self.at.mailbox)?,
            id: self.id.clone(),
            rights: self.rights.clone(),
        })
    }
}

fn list_text(entries: &[AclEntry]) -> String {
    let rows: Vec<_> =
        entries.iter().map(|entry| [entry.id.clone(), entry.signed_rights().join(" ")]).collect();
    table(["ID", "RIGHTS"], &rows)
}

fn entry_text(entry: &AclEntry) -> String {
    format!("{}: {}\n", entry.id, words_or(&entry.signed_rights(), "not in the list any more"))
}

fn words_or(words: &[String], if_empty: &str) -> String {
    if words.is_empty() { if_empty.to_owned() } else { words.join(" ") }
}
