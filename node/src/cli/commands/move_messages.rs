//! `roost move` moves matching messages to another mailbox.

use account::handle::AccountHandle;
use clap::Args;
use futures::FutureExt as _;
use model::MailboxName;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::query::ParsedQuery;
use crate::admin::search::{CHANGE_BATCH, search_account};
use crate::admin::users::OpenAccount;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::time;

/// Move messages to a mailbox of the same user
#[derive(Debug, Args)]
#[command(override_usage = "roost move [OPTIONS] <USER> <MAILBOX> <QUERY>...\n       \
                            roost move [OPTIONS] -A <MAILBOX> <QUERY>...")]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    whom: UserSelector,
    /// The user, the mailbox to move to, then IMAP search keys and MAILBOX NAME
    #[arg(value_names = ["USER", "MAILBOX", "QUERY"], num_args = 1.., required = true)]
    words: Vec<String>,
}

impl MoveArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen { selector: &self.whom, words: &self.words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &MoveArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, &args.words, UserPosition::First).await?.only_current();
    let Some((mailbox, query)) = chosen.rest.split_first() else {
        return Err(AdminError::usage("specify the destination MAILBOX"));
    };
    let to = MailboxName::new(mailbox).map_err(|error| AdminError::usage(format!("{mailbox}: {error}")))?;
    let typed = ParsedQuery::parse(query, time::unix_s())?;
    for_each_account(context, chosen, |one| {
        let typed = typed.clone();
        let to = to.clone();
        async move { relocate(&one, &typed, &to).await }.boxed()
    })
    .await
}

async fn relocate(
    one: &OpenAccount,
    typed: &ParsedQuery,
    to: &MailboxName,
) -> Result<UserOutput, AdminError> {
    if one.snapshot()?.by_name(to).is_none_or(|entry| entry.view.is_none()) {
        return Err(AdminError::no_mailbox(to.as_str()));
    }
    let mut moved = 0;
    for found in search_account(one, typed).await? {
        // Skip messages that are already in the destination.
        if found.name == *to {
            continue;
        }
        for uids in found.uids().chunks(CHANGE_BATCH) {
            moved += one.account.move_messages((&*found.view).into(), uids.to_vec(), to.clone()).await?;
        }
    }
    Ok(UserOutput { text: format!("{moved} moved"), value: json!({ "moved": moved }) })
}
