//! `roost mailbox list|status|create|delete|undelete|rename|subscribe|unsubscribe` manages mailboxes.

use std::collections::BTreeMap;

use auth::UserRecord;
use clap::{Arg, Args, Subcommand};
use futures::FutureExt as _;
use model::count::counted;
use serde_json::{Value, json};

use crate::admin::mailboxes::{
    CreateMailboxes, DeleteMailboxes, DeletedMailbox, GetMailboxPath, GetMailboxStatus, ListDeletedMailboxes,
    ListMailboxes, MailboxRenamed, MailboxRestored, MailboxStatus, RenameMailbox, StatusDetail,
    SubscribeMailboxes, UndeleteMailbox, UnsubscribeMailboxes, parse_name, parse_names, parse_special_use,
};
use crate::admin::{AccountOperation as _, AdminError};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, print_lines, run_for_each};
use crate::cli::select_users::{SelectedUsers, UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time::format;

pub(crate) const ITEMS: [&str; 9] = [
    "messages",
    "recent",
    "uidnext",
    "uidvalidity",
    "unseen",
    "highestmodseq",
    "vsize",
    "guid",
    "firstsaved",
];

#[derive(Debug, Subcommand)]
pub(crate) enum MailboxCommand {
    /// List mailboxes
    #[command(override_usage = "roost mailbox list [OPTIONS] <USER> [PATTERN]...")]
    #[command(mut_arg("words", operands(&["PATTERN"], "mailbox patterns such as 'Archive/*'")))]
    List(ListArgs),
    /// Print mailbox status items: messages recent uidnext uidvalidity unseen highestmodseq vsize guid
    /// firstsaved
    #[command(override_usage = "roost mailbox status [OPTIONS] <USER> [ITEMS] [PATTERN]...")]
    #[command(mut_arg("words", operands(&["ITEMS", "PATTERN"], "items such as messages,unseen, and mailbox patterns")))]
    Status(UserAndOperands),
    /// Print the directory that a mailbox has in a Maildir
    #[command(override_usage = "roost mailbox path [OPTIONS] <USER> <MAILBOX>")]
    #[command(mut_arg("words", operands(&["MAILBOX"], "the mailbox")))]
    Path(UserAndOperands),
    /// Create mailboxes
    #[command(override_usage = "roost mailbox create [OPTIONS] <USER> <MAILBOX>...")]
    #[command(mut_arg("words", operands(&["MAILBOX"], "the mailboxes to create")))]
    Create(CreateArgs),
    /// Delete mailboxes and their messages; `undelete` can restore them within `mail.hold`
    #[command(override_usage = "roost mailbox delete [OPTIONS] <USER> <MAILBOX>...")]
    #[command(mut_arg("words", operands(&["MAILBOX"], "the mailboxes to delete")))]
    Delete(DeleteArgs),
    /// Restore a deleted mailbox with its messages, UIDs and flags
    ///
    /// `roost mailbox list --deleted` lists the candidates. If several had the same name, the most recently
    /// deleted one is restored; give a GUID to select another. If the name is in use, give a NEW name. The
    /// mailbox gets a new UIDVALIDITY, so that clients resynchronize it. Its ACL and metadata are not
    /// restored. Quotas are not enforced.
    #[command(override_usage = "roost mailbox undelete [OPTIONS] <USER> <MAILBOX> [NEW]")]
    #[command(mut_arg("words", operands(&["MAILBOX", "NEW"], "the deleted mailbox's name or GUID, and optionally a new name")))]
    Undelete(UserAndOperands),
    /// Rename a mailbox and its children
    #[command(override_usage = "roost mailbox rename [OPTIONS] <USER> <OLD> <NEW>")]
    #[command(mut_arg("words", operands(&["OLD", "NEW"], "the mailbox's old and new names")))]
    Rename(RenameArgs),
    /// Subscribe to mailboxes
    #[command(override_usage = "roost mailbox subscribe [OPTIONS] <USER> <MAILBOX>...")]
    #[command(mut_arg("words", operands(&["MAILBOX"], "the mailboxes to subscribe to")))]
    Subscribe(UserAndOperands),
    /// Unsubscribe from mailboxes
    #[command(override_usage = "roost mailbox unsubscribe [OPTIONS] <USER> <MAILBOX>...")]
    #[command(mut_arg("words", operands(&["MAILBOX"], "the mailboxes to unsubscribe from")))]
    Unsubscribe(UserAndOperands),
}

#[derive(Debug, Args)]
pub(crate) struct UserAndOperands {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(num_args = 0..)]
    words: Vec<String>,
}

/// Names a command's arguments in its help. They are parsed as one list, because USER can be first, last or absent.
fn operands(names: &'static [&'static str], description: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |arg| {
        arg.value_names([&["USER"], names].concat())
            .help(format!("The user, then {description}; the user can also come last"))
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    words: UserAndOperands,
    /// List subscriptions, including those to mailboxes that do not exist
    #[arg(short = 's', long)]
    subscribed: bool,
    /// List deleted mailboxes that can be restored, with their size and expiry time
    #[arg(long, conflicts_with = "subscribed")]
    deleted: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    words: UserAndOperands,
    /// Also delete the mailboxes below them
    #[arg(long)]
    recursive: bool,
    /// Stop at a mailbox that has messages
    #[arg(long)]
    require_empty: bool,
    /// Also unsubscribe from them
    #[arg(long)]
    unsubscribe: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    #[command(flatten)]
    words: UserAndOperands,
    /// Subscribe to the new name instead of the old one
    #[arg(long)]
    subscribe: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    words: UserAndOperands,
    /// Also subscribe to the new mailboxes
    #[arg(short = 's', long)]
    subscribe: bool,
    /// Set the special use: All, Archive, Drafts, Flagged, Junk, Sent or Trash
    #[arg(long, value_name = "PURPOSE")]
    special_use: Option<String>,
}

impl MailboxCommand {
    fn operands(&self) -> &UserAndOperands {
        match self {
            Self::List(args) => &args.words,
            Self::Create(args) => &args.words,
            Self::Status(args)
            | Self::Delete(DeleteArgs { words: args, .. })
            | Self::Path(args)
            | Self::Undelete(args)
            | Self::Rename(RenameArgs { words: args, .. })
            | Self::Subscribe(args)
            | Self::Unsubscribe(args) => args,
        }
    }

    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let UserAndOperands { whom: selector, words } = self.operands();
        CommandTarget::Chosen { selector, words, place: UserPosition::FirstOrLast }
    }
}

pub(crate) async fn run(context: &Context, command: MailboxCommand) -> Result<Exit, AdminError> {
    let UserAndOperands { whom, words } = command.operands();
    let mut chosen = resolve_users(context, whom, words, UserPosition::FirstOrLast).await?;
    if !matches!(command, MailboxCommand::List(_) | MailboxCommand::Status(_)) {
        chosen = chosen.only_current();
    }
    if !matches!(command, MailboxCommand::List(_) | MailboxCommand::Status(_) | MailboxCommand::Path(_)) {
        chosen = chosen.with_total(Total::Changes);
    }

    let words = chosen.rest.clone();

    match command {
        MailboxCommand::List(ListArgs { deleted: true, .. }) => {
            let list = ListDeletedMailboxes { patterns: words };
            run_for_each(context, chosen, &list, |all| all.iter().map(deleted_line).collect()).await
        }
        MailboxCommand::List(ListArgs { subscribed, .. }) => {
            let list = ListMailboxes { patterns: words, subscribed };
            run_for_each(context, chosen, &list, |names| names.join("\n")).await
        }
        MailboxCommand::Status(_) => status(context, chosen, &StatusQuery::parse(words)).await,
        MailboxCommand::Create(CreateArgs { subscribe, special_use, .. }) => {
            let special_use = special_use.as_deref().map(parse_special_use).transpose()?;
            let create = CreateMailboxes { names: parse_names(&words)?, special_use, subscribe };
            run_for_each(context, chosen, &create, |reply| lines(&reply.created, "created")).await
        }
        MailboxCommand::Delete(DeleteArgs { recursive, require_empty, unsubscribe, .. }) => {
            let delete =
                DeleteMailboxes { names: parse_names(&words)?, recursive, require_empty, unsubscribe };
            run_for_each(context, chosen, &delete, |reply| lines(&reply.deleted, "deleted")).await
        }
        MailboxCommand::Path(_) => {
            run_for_each(context, chosen, &parse_path(&words)?, |found| found.path.clone()).await
        }
        MailboxCommand::Subscribe(_) => {
            let subscribe = SubscribeMailboxes { names: parse_names(&words)? };
            run_for_each(context, chosen, &subscribe, |reply| lines(&reply.subscribed, "subscribed")).await
        }
        MailboxCommand::Unsubscribe(_) => {
            let unsubscribe = UnsubscribeMailboxes { names: parse_names(&words)? };
            run_for_each(context, chosen, &unsubscribe, |reply| lines(&reply.unsubscribed, "unsubscribed"))
                .await
        }
        MailboxCommand::Undelete(_) => {
            let text = |MailboxRestored { mailbox, messages }: &_| {
                format!("{mailbox} is back with {messages}", messages = counted(messages, "message"))
            };
            run_for_each(context, chosen, &parse_undelete(&words)?, text).await
        }
        MailboxCommand::Rename(RenameArgs { subscribe, .. }) => {
            let text = |MailboxRenamed { from, to }: &_| format!("{from} is {to} now");
            run_for_each(context, chosen, &RenameMailbox { subscribe, ..parse_rename(&words)? }, text).await
        }
    }
}

pub(crate) fn parse_path(words: &[String]) -> Result<GetMailboxPath, AdminError> {
    let [name] = words else { return Err(AdminError::usage("specify one mailbox")) };
    Ok(GetMailboxPath { name: parse_name(name)? })
}

pub(crate) fn parse_rename(words: &[String]) -> Result<RenameMailbox, AdminError> {
    let [from, to] = words else {
        return Err(AdminError::usage("specify the OLD and NEW mailbox names"));
    };
    Ok(RenameMailbox { from: parse_name(from)?, to: parse_name(to)?, subscribe: false })
}

fn parse_undelete(words: &[String]) -> Result<UndeleteMailbox, AdminError> {
    match words {
        [wanted] => Ok(UndeleteMailbox { wanted: wanted.clone(), new_name: None }),
        [wanted, new] => Ok(UndeleteMailbox { wanted: wanted.clone(), new_name: Some(parse_name(new)?) }),
        _ => Err(AdminError::usage("specify the deleted MAILBOX and optionally a NEW name for it")),
    }
}

fn lines(names: &[String], done: &str) -> String {
    names.iter().map(|name| format!("{name} {done}\n")).collect()
}

fn deleted_line(held: &DeletedMailbox) -> String {
    let DeletedMailbox { mailbox, guid, messages, bytes, .. } = held;
    let deleted = format::text(held.deleted);
    let kept_until = format::text(held.kept_until);
    format!(
        "{mailbox}: {messages}, {bytes} bytes, deleted {deleted}, kept until {kept_until}, guid {guid}\n",
        messages = counted(messages, "message")
    )
}

/// The operands of `mailbox status`.
pub(crate) struct StatusQuery {
    /// The items to print, in order.
    items: Vec<String>,
    pub(crate) operation: GetMailboxStatus,
}

impl StatusQuery {
    /// The first word is a pattern, unless it is a list of items.
    pub(crate) fn parse(mut patterns: Vec<String>) -> Self {
        let mut items = ITEMS.map(str::to_owned).to_vec();
        if let Some(first) = patterns.first() {
            let words: Vec<String> = first.split([' ', ',']).map(str::to_ascii_lowercase).collect();
            if words == ["all"] {
                patterns.remove(0);
            } else if words.iter().all(|word| ITEMS.contains(&word.as_str())) {
                patterns.remove(0);
                items = words;
            }
        }

        let needs_all = items.iter().any(|item| item == "recent" || item == "firstsaved");
        let detail = if needs_all { StatusDetail::All } else { StatusDetail::Counters };
        Self { items, operation: GetMailboxStatus { detail, patterns } }
    }

    fn render(&self, mailboxes: &BTreeMap<String, MailboxStatus>) -> UserOutput {
        let mut text = String::new();
        let mut value = json!({});
        for (name, status) in mailboxes {
            let fields = json!(status);
            text += name;
            for item in &self.items {
                text += &format!(" {item}={}", item_text(&fields[item]));
                value[name][item] = fields[item].clone();
            }
            text.push('\n');
        }
        UserOutput { text, value }
    }
}

pub(crate) fn item_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

async fn status(context: &Context, chosen: SelectedUsers, query: &StatusQuery) -> Result<Exit, AdminError> {
    let step = |record: UserRecord| {
        async move { Ok(query.render(&query.operation.run(context, &record.into()).await?)) }.boxed()
    };
    print_lines(context, chosen, &step).await
}
