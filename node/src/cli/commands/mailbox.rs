//! `roost mailbox list|status|create|delete|undelete|rename|subscribe|unsubscribe` manages mailboxes.

use std::collections::BTreeSet;

use account::handle::AccountHandle;
use account::{Change, MailboxView, Request};
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use model::{MailboxName, SpecialUse};
use serde_json::{Map, Value, json};

use super::undelete;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::query::mailbox_matches;
use crate::cli::select_users::{
    SelectedAccount, SelectedUsers, UserOutput, UserPosition, UserSelector, for_each_account, resolve_users,
};
use crate::cli::target::{CommandTarget, OutputShape};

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
    List(ListArgs),
    /// Print mailbox status items: messages recent uidnext uidvalidity unseen highestmodseq vsize guid
    /// firstsaved
    #[command(override_usage = "roost mailbox status [OPTIONS] <USER> [ITEMS] [PATTERN]...")]
    Status(UserAndOperands),
    /// Create mailboxes
    #[command(override_usage = "roost mailbox create [OPTIONS] <USER> <MAILBOX>...")]
    Create(CreateArgs),
    /// Delete mailboxes and their messages; `undelete` can restore them within `mail.hold`
    #[command(override_usage = "roost mailbox delete [OPTIONS] <USER> <MAILBOX>...")]
    Delete(UserAndOperands),
    /// Restore a deleted mailbox with its messages, UIDs and flags
    ///
    /// `roost mailbox list --deleted` lists the candidates. If several had the same name, the most recently
    /// deleted one is restored; give a GUID to select another. If the name is in use, give a NEW name. The
    /// mailbox gets a new UIDVALIDITY, so that clients resynchronize it. Its ACL and metadata are not
    /// restored. Quotas are not enforced.
    #[command(override_usage = "roost mailbox undelete [OPTIONS] <USER> <MAILBOX> [NEW]")]
    Undelete(UserAndOperands),
    /// Rename a mailbox and its children
    #[command(override_usage = "roost mailbox rename [OPTIONS] <USER> <OLD> <NEW>")]
    Rename(UserAndOperands),
    /// Subscribe to mailboxes
    #[command(override_usage = "roost mailbox subscribe [OPTIONS] <USER> <MAILBOX>...")]
    Subscribe(UserAndOperands),
    /// Unsubscribe from mailboxes
    #[command(override_usage = "roost mailbox unsubscribe [OPTIONS] <USER> <MAILBOX>...")]
    Unsubscribe(UserAndOperands),
}

#[derive(Debug, Args)]
pub(crate) struct UserAndOperands {
    #[command(flatten)]
    whom: UserSelector,
    /// The user (first or last) and the other arguments shown in the usage line
    #[arg(value_names = ["USER", "WORDS"], num_args = 0..)]
    words: Vec<String>,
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
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let UserAndOperands { whom: selector, words } = match self {
            Self::List(args) => &args.words,
            Self::Create(args) => &args.words,
            Self::Status(args)
            | Self::Delete(args)
            | Self::Undelete(args)
            | Self::Rename(args)
            | Self::Subscribe(args)
            | Self::Unsubscribe(args) => args,
        };
        CommandTarget::Chosen {
            selector,
            words,
            place: UserPosition::FirstOrLast,
            shape: OutputShape::MapIfJson,
        }
    }
}

pub(crate) async fn run(context: &Context, command: MailboxCommand) -> Result<Exit, Failure> {
    match command {
        MailboxCommand::List(args) if args.deleted => {
            undelete::list(context, selected_users(context, &args.words).await?).await
        }
        MailboxCommand::List(args) => list(context, &args).await,
        MailboxCommand::Status(args) => status(context, &args).await,
        MailboxCommand::Create(args) => create(context, &args).await,
        MailboxCommand::Delete(args) => {
            let chosen = selected_users(context, &args).await?;
            let delete = |name: &MailboxName| vec![Request::Change(Change::Delete { name: name.clone() })];
            change(context, chosen, "deleted", delete).await
        }
        MailboxCommand::Undelete(args) => undelete::run(context, selected_users(context, &args).await?).await,
        MailboxCommand::Rename(args) => rename(context, &args).await,
        MailboxCommand::Subscribe(args) => subscribe(context, &args, true).await,
        MailboxCommand::Unsubscribe(args) => subscribe(context, &args, false).await,
    }
}

async fn selected_users(context: &Context, args: &UserAndOperands) -> Result<SelectedUsers, Failure> {
    resolve_users(context, &args.whom, &args.words, UserPosition::FirstOrLast).await
}

async fn list(context: &Context, args: &ListArgs) -> Result<Exit, Failure> {
    let chosen = selected_users(context, &args.words).await?;
    let patterns = chosen.rest.clone();
    let subscribed = args.subscribed;
    for_each_account(context, chosen, |one| {
        let patterns = patterns.clone();
        async move {
            let snapshot = one.snapshot()?;
            let names: BTreeSet<&MailboxName> = if subscribed {
                snapshot.subscriptions.iter().collect()
            } else {
                let real = snapshot.mailboxes.iter().filter(|(_, entry)| entry.view.is_some());
                real.map(|(name, _)| name).collect()
            };
            let names =
                names.into_iter().filter(|name| matches_patterns(&patterns, name)).map(MailboxName::as_str);
            let names: Vec<_> = names.collect();
            let text = names.iter().map(|name| one.line(name)).collect();
            Ok(UserOutput { text, value: json!(names) })
        }
        .boxed()
    })
    .await
}

pub(crate) fn matches_patterns(patterns: &[String], name: &MailboxName) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| mailbox_matches(pattern, name))
}

async fn status(context: &Context, args: &UserAndOperands) -> Result<Exit, Failure> {
    let mut chosen = selected_users(context, args).await?;
    let mut items: Vec<String> = ITEMS.map(str::to_owned).to_vec();
    if let Some(first) = chosen.rest.first() {
        let words: Vec<String> = first.split([' ', ',']).map(str::to_ascii_lowercase).collect();
        if words == ["all"] {
            chosen.rest.remove(0);
        } else if words.iter().all(|word| ITEMS.contains(&word.as_str())) {
            chosen.rest.remove(0);
            items = words;
        }
    }
    let patterns = chosen.rest.clone();
    for_each_account(context, chosen, |one| {
        let patterns = patterns.clone();
        let items = items.clone();
        async move { status_of(&one, &patterns, &items) }.boxed()
    })
    .await
}

fn status_of(one: &SelectedAccount, patterns: &[String], items: &[String]) -> Result<UserOutput, Failure> {
    let snapshot = one.snapshot()?;
    for pattern in patterns.iter().filter(|pattern| !pattern.contains(['*', '%', '?'])) {
        let named = MailboxName::new(pattern).ok();
        let known =
            named.as_ref().and_then(|name| snapshot.by_name(name)).is_some_and(|entry| entry.view.is_some());
        if !known {
            return Err(Failure::no_mailbox(pattern));
        }
    }
    let mut text = String::new();
    let mut value = Map::new();
    for (name, entry) in snapshot.mailboxes.iter().filter(|(name, _)| matches_patterns(patterns, name)) {
        let Some(view) = &entry.view else { continue };
        let values: Map<String, Value> =
            items.iter().map(|item| (item.clone(), item_of(view, item))).collect();
        let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let pairs: Vec<_> = items.iter().map(|item| format!("{item}={}", plain(&values[item]))).collect();
        text.push_str(&one.line(&format!("{name} {}", pairs.join(" "))));
        value.insert(name.as_str().to_owned(), Value::Object(values));
    }
    Ok(UserOutput { text, value: Value::Object(value) })
}

fn item_of(view: &MailboxView, item: &str) -> Value {
    match item {
        "messages" => json!(view.len()),
        "recent" => {
            let claimed = view.recent.load(std::sync::atomic::Ordering::Acquire);
            json!(view.iter().rev().take_while(|message| message.uid.get() > claimed).count())
        }
        "uidnext" => json!(view.uid_next.get()),
        "uidvalidity" => json!(view.uid_validity.get()),
        "unseen" => json!(view.unseen),
        "highestmodseq" => json!(view.highest_modseq.0),
        "vsize" => json!(view.size_bytes),
        "guid" => json!(view.id.to_string()),
        "firstsaved" => {
            view.iter().map(|message| message.save_date).min().map_or(json!("never"), |first| json!(first))
        }
        _ => Value::Null,
    }
}

async fn create(context: &Context, args: &CreateArgs) -> Result<Exit, Failure> {
    let purpose = |text: &String| {
        let known = SpecialUse::parse(&format!("\\{}", text.trim_start_matches('\\')));
        known.ok_or_else(|| Failure::usage(format!("unknown special use {text}; see --help")))
    };
    let special_use = args.special_use.as_ref().map(purpose).transpose()?;
    let subscribe = args.subscribe;
    let chosen = selected_users(context, &args.words).await?;
    change(context, chosen, "created", move |name| {
        let mut requests = vec![Request::Change(Change::Create { name: name.clone(), special_use })];
        requests
            .extend(subscribe.then(|| Request::Change(Change::Subscribe { name: name.clone(), on: true })));
        requests
    })
    .await
}

async fn subscribe(context: &Context, args: &UserAndOperands, on: bool) -> Result<Exit, Failure> {
    let chosen = selected_users(context, args).await?;
    let done = if on { "subscribed" } else { "unsubscribed" };
    change(context, chosen, done, move |name| {
        vec![Request::Change(Change::Subscribe { name: name.clone(), on })]
    })
    .await
}

/// Sends `requests` for each named mailbox. Within an account, it stops at the first failure.
async fn change(
    context: &Context,
    chosen: SelectedUsers,
    done: &'static str,
    requests: impl Fn(&MailboxName) -> Vec<Request>,
) -> Result<Exit, Failure> {
    let names = parse_names(&chosen.rest)?;
    if names.is_empty() {
        return Err(Failure::usage("specify a MAILBOX"));
    }
    for_each_account(context, chosen, |one| {
        let requests: Vec<_> = names.iter().flat_map(&requests).collect();
        let names: Vec<_> = names.iter().map(|name| name.as_str().to_owned()).collect();
        async move {
            for request in requests {
                one.account.request(request).await?;
            }
            let text = names.iter().map(|name| one.line(&format!("{name} {done}"))).collect();
            Ok(UserOutput { text, value: json!({ done: names }) })
        }
        .boxed()
    })
    .await
}

async fn rename(context: &Context, args: &UserAndOperands) -> Result<Exit, Failure> {
    let chosen = selected_users(context, args).await?;
    let names = parse_names(&chosen.rest)?;
    let [from, to] = names.as_slice() else {
        return Err(Failure::usage("specify the OLD and NEW mailbox names"));
    };
    for_each_account(context, chosen, |one| {
        let from = from.clone();
        let to = to.clone();
        async move {
            one.account.change(Change::Rename { from: from.clone(), to: to.clone() }).await?;
            let text = one.line(&format!("{from} is {to} now"));
            Ok(UserOutput { text, value: json!({ "from": from.as_str(), "to": to.as_str() }) })
        }
        .boxed()
    })
    .await
}

pub(crate) fn parse_names(words: &[String]) -> Result<Vec<MailboxName>, Failure> {
    let name =
        |word: &String| MailboxName::new(word).map_err(|error| Failure::usage(format!("{word}: {error}")));
    words.iter().map(name).collect()
}
