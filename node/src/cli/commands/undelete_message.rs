//! `roost undelete` restores expunged messages that are still retained.

use account::api::undo::UndoMailbox;
use account::handle::AccountHandle;
use clap::Args;
use futures::FutureExt as _;
use model::count::counted_as;
use model::{EntryId, MailboxName};
use serde_json::json;

use crate::admin::query::ParsedQuery;
use crate::admin::search::{CHANGE_BATCH, expunged, search_in};
use crate::admin::users::OpenAccount;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserAndQuery, UserPosition, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time;

/// Restore expunged messages that are still kept; `roost fetch --expunged` lists them
#[derive(Debug, Args)]
#[command(
    override_usage = "roost undelete [OPTIONS] <USER> <QUERY>...\n       roost undelete [OPTIONS] -A <QUERY>..."
)]
pub(crate) struct UndeleteArgs {
    /// Restore into this mailbox instead of the original one
    #[arg(long, value_name = "MAILBOX")]
    into: Option<String>,
    #[command(flatten)]
    which: UserAndQuery,
}

impl UndeleteArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::query(&self.which)
    }
}

pub(crate) async fn run(context: &Context, args: &UndeleteArgs) -> Result<Exit, AdminError> {
    let name =
        |name: &String| MailboxName::new(name).map_err(|error| AdminError::usage(format!("{name}: {error}")));
    let into = args.into.as_ref().map(name).transpose()?;
    let chosen = resolve_users(context, &args.which.whom, &args.which.words, UserPosition::First)
        .await?
        .only_current();
    let typed = ParsedQuery::parse(&chosen.rest, time::unix_s())?;
    let many = chosen.many;
    for_each_account(context, chosen.with_total(Total::Changes), |one| {
        let typed = typed.clone();
        let into = into.clone();
        async move {
            let back = restore_messages(context, &one, &typed, into).await?;
            let text =
                if many && back == 0 { String::new() } else { counted_as(back, "is back", "are back") };
            Ok(UserOutput { text, value: json!({ "undeleted": back }) })
        }
        .boxed()
    })
    .await
}

/// Restores the matching messages. Search keys, including UID, match a message's state before it was
/// expunged.
async fn restore_messages(
    context: &Context,
    one: &OpenAccount,
    typed: &ParsedQuery,
    into: Option<MailboxName>,
) -> Result<u64, AdminError> {
    let found = search_in(one, expunged(context, one).await?, typed).await?;
    let snapshot = one.snapshot()?;
    let is_there = |name: &MailboxName| snapshot.by_name(name).is_some_and(|entry| entry.view.is_some());
    if let Some(into) = into.as_ref().filter(|into| !is_there(into)) {
        let why = format!("nothing was restored: there is no mailbox {into}; choose another one with --into");
        return Err(AdminError::new(ErrorKind::NotFound, why));
    }

    let mut back = 0;
    for found in &found {
        if into.is_none() && !is_there(&found.name) {
            let deleted =
                UndoMailbox { mailbox: found.view.id, name: found.name.clone(), messages: Vec::new() };
            one.account.undo(deleted).await?;
        }

        let entries: Vec<EntryId> = found.messages.iter().map(|message| message.entry).collect();
        for entries in entries.chunks(CHANGE_BATCH) {
            let into = into.as_ref().unwrap_or(&found.name).clone();
            back += one.account.unexpunge(entries.to_vec(), into).await?;
        }
    }
    Ok(back)
}
