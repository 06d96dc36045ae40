//! `roost acl get|set|add|remove|delete|rights` shows and edits the access list of a mailbox.

use std::collections::BTreeMap;

use account::Change;
use account::api::acl::Grant;
use account::handle::AccountHandle;
use account::owner::ops::acl::RightsUpdate;
use clap::{Args, Subcommand};
use model::rights::{AclSubject, Identifier, Right, Rights};
use model::{MailboxId, MailboxName};
use serde_json::{Value, json};

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{SelectedAccount, find_user, open};
use crate::cli::table::table;
use crate::cli::target::CommandTarget;

const ALL: &str = "all";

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

pub(crate) async fn run(context: &Context, command: AclCommand) -> Result<Exit, Failure> {
    match command {
        AclCommand::Get(at) => get(context, &at).await,
        AclCommand::Set(args) => change(context, &args, RightsUpdate::Replace).await,
        AclCommand::Add(args) => change(context, &args, RightsUpdate::Add).await,
        AclCommand::Remove(args) => change(context, &args, RightsUpdate::Remove).await,
        AclCommand::Delete(args) => delete(context, &args).await,
        AclCommand::Rights(args) => rights(context, &args).await,
    }
}

/// The mailbox that an ACL command operates on, with its open account.
struct AclMailbox {
    one: SelectedAccount,
    name: MailboxName,
}

impl AclMailbox {
    async fn find(context: &Context, at: &MailboxArgs) -> Result<Self, Failure> {
        let name = MailboxName::new(&at.mailbox);
        let name = name.map_err(|error| Failure::usage(format!("{}: {error}", at.mailbox)))?;
        Ok(Self { one: open(context, find_user(context, &at.user).await?, false).await?, name })
    }

    fn owner(&self) -> &str {
        self.one.name()
    }

    fn mailbox(&self) -> Result<MailboxId, Failure> {
        let snapshot = self.one.snapshot()?;
        let view = snapshot.by_name(&self.name).and_then(|entry| entry.view.as_ref());
        view.map(|view| view.id).ok_or_else(|| Failure::no_mailbox(self.name.as_str()))
    }

    /// The mailbox's ACL entries, by identifier.
    fn entries(&self) -> Result<BTreeMap<AclSubject, EntryRights>, Failure> {
        let mailbox = self.mailbox()?;
        let snapshot = self.one.snapshot()?;
        let mut entries: BTreeMap<AclSubject, EntryRights> = BTreeMap::new();
        for (identifier, rights) in snapshot.access.get(mailbox).into_iter().flat_map(|list| list.iter()) {
            let Identifier { subject, is_negative } = Identifier::of_stored(identifier);
            *entries.entry(subject).or_default().side(is_negative) = rights;
        }
        Ok(entries)
    }

    /// Parses an ACL identifier. Refuses the owner, whose rights cannot be changed.
    fn identifier(&self, id: &str) -> Result<Identifier, Failure> {
        let identifier = Identifier::of_dovecot(id, self.owner());
        let identifier = identifier.map_err(|error| Failure::usage(error.to_string()))?;
        if identifier.subject == AclSubject::Owner {
            let message = format!("{} owns the mailbox and always has all rights", self.owner());
            return Err(Failure::new(Exit::Data, message));
        }
        Ok(identifier)
    }

    /// Applies `change` to an entry and prints the result. `sides` holds the granted rights and then the
    /// negative rights; `None` leaves that side unchanged.
    async fn change(
        &self,
        context: &Context,
        subject: &AclSubject,
        change: RightsUpdate,
        sides: [Option<Rights>; 2],
    ) -> Result<Exit, Failure> {
        let grant = |(rights, is_negative): (Option<Rights>, bool)| {
            let identifier = Identifier { subject: subject.clone(), is_negative }.to_string();
            rights.map(|rights| Grant { identifier, change, rights })
        };
        let grants = sides.into_iter().zip([false, true]).filter_map(grant).collect();
        let snapshot = self.one.account.change(Change::Grant { mailbox: self.name.clone(), grants }).await?;
        let view = snapshot.by_name(&self.name).and_then(|entry| entry.view.as_ref());
        if let (AclSubject::User(to), Some(view)) = (subject, view) {
            let on = snapshot.access.is_visible_to(view.id, to);
            self.one.services.announce_share(
                self.one.account.user.clone(),
                self.name.clone(),
                to.clone(),
                on,
            );
        }
        let entry = self.entries()?.remove(subject).unwrap_or_default();
        let words = entry.names().join(" ");
        let words = if words.is_empty() { "not in the list any more" } else { &words };
        context.respond(format!("{}: {words}\n", subject.dovecot()), entry.json(subject)).await
    }
}

/// The granted and the negative (`denied`) rights of one identifier.
#[derive(Clone, Copy, Debug, Default)]
struct EntryRights {
    granted: Rights,
    denied: Rights,
}

impl EntryRights {
    fn side(&mut self, takes_away: bool) -> &mut Rights {
        if takes_away { &mut self.denied } else { &mut self.granted }
    }

    /// The names of the rights, as `doveadm` prints them.
    fn names(&self) -> Vec<String> {
        let taken = self.denied.iter().map(|right| format!("-{}", right.dovecot()));
        right_names(self.granted).map(str::to_owned).chain(taken).collect()
    }

    fn json(&self, subject: &AclSubject) -> Value {
        let [rights, taken] =
            [self.granted, self.denied].map(|rights| right_names(rights).collect::<Vec<_>>());
        json!({ "id": subject.dovecot(), "rights": rights, "taken_away": taken })
    }
}

fn right_names(rights: Rights) -> impl Iterator<Item = &'static str> {
    rights.iter().map(Right::dovecot)
}

/// Parses a right's name, a single letter, or a group of letters that starts with `l`. Other groups are
/// refused, because typos such as `wirte` also consist of valid letters.
fn parse_rights(word: &str) -> Result<Rights, Failure> {
    match Right::of_dovecot(word) {
        Some(right) => Ok(right.into()),
        None if word == ALL => Ok(Rights::ALL),
        None if word.len() == 1 || word.starts_with('l') => {
            Rights::parse(word).map_err(|error| Failure::usage(format!("{word}: {error}")))
        }
        None => Err(Failure::usage(format!("unknown right {word}; see --help"))),
    }
}

async fn get(context: &Context, at: &MailboxArgs) -> Result<Exit, Failure> {
    let place = AclMailbox::find(context, at).await?;
    let owner = (AclSubject::Owner, EntryRights { granted: Rights::ALL, denied: Rights::NONE });
    let entries: Vec<(AclSubject, EntryRights)> = std::iter::once(owner).chain(place.entries()?).collect();
    let rows: Vec<_> =
        entries.iter().map(|(subject, entry)| [subject.dovecot(), entry.names().join(" ")]).collect();
    let value = entries.iter().map(|(subject, entry)| entry.json(subject)).collect();
    context.respond(table(["ID", "RIGHTS"], &rows), value).await
}

async fn change(context: &Context, args: &ChangeArgs, change: RightsUpdate) -> Result<Exit, Failure> {
    let place = AclMailbox::find(context, &args.at).await?;
    let Identifier { subject, is_negative } = place.identifier(&args.id)?;
    let mut entry = EntryRights::default();
    for word in &args.rights {
        let (is_taken, word) = word.strip_prefix('-').map_or((false, word.as_str()), |word| (true, word));
        if is_taken && is_negative {
            return Err(Failure::usage("write `-` before ID or before rights, not before both"));
        }
        let side = entry.side(is_taken || is_negative);
        *side = *side | parse_rights(word)?;
    }
    // A negative identifier leaves the granted rights unchanged.
    let granted = (!is_negative).then_some(entry.granted);
    place.change(context, &subject, change, [granted, Some(entry.denied)]).await
}

async fn delete(context: &Context, args: &DeleteArgs) -> Result<Exit, Failure> {
    let place = AclMailbox::find(context, &args.at).await?;
    let Identifier { subject, is_negative } = place.identifier(&args.id)?;
    let granted = (!is_negative).then_some(Rights::NONE);
    place.change(context, &subject, RightsUpdate::Replace, [granted, Some(Rights::NONE)]).await
}

async fn rights(context: &Context, args: &RightsArgs) -> Result<Exit, Failure> {
    let place = AclMailbox::find(context, &args.at).await?;
    let mailbox = place.mailbox()?;
    let subject = match args.who.as_deref() {
        None => AclSubject::Owner,
        Some(who) => {
            let who = who.strip_prefix("user=").unwrap_or(who);
            let identifier = Identifier::of_dovecot(&format!("user={who}"), place.owner());
            identifier.map_err(|error| Failure::usage(format!("{who}: {error}")))?.subject
        }
    };
    let rights = match subject {
        AclSubject::User(user) => {
            let who = place.one.services.acl_identity(user).await;
            let mut who = who.map_err(Failure::try_again)?;
            who.groups.extend(args.groups.iter().cloned());
            let snapshot = place.one.snapshot()?;
            snapshot.access.get(mailbox).map_or(Rights::NONE, |list| list.rights_of(&who))
        }
        // Only `Owner` can occur here, because the identifier was parsed from a user name.
        AclSubject::Owner | AclSubject::Anyone | AclSubject::Authenticated | AclSubject::Group(_) => {
            Rights::ALL
        }
    };
    let words: Vec<_> = right_names(rights).collect();
    let text = if words.is_empty() { "none".to_owned() } else { words.join(" ") };
    context.respond(format!("{text}\n"), json!(words)).await
}
