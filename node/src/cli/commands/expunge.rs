//! `roost expunge` removes the messages that match a query.

use account::api::Expunge;
use account::handle::AccountHandle;
use clap::Args;
use futures::FutureExt as _;
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::query::ParsedQuery;
use crate::cli::select_messages::{CHANGE_BATCH, UserAndQuery, search_account};
use crate::cli::select_users::{SelectedAccount, UserOutput, UserPosition, for_each_account, resolve_users};
use crate::cli::target::{CommandTarget, OutputShape};
use crate::time;

/// Expunge matching messages, regardless of their flags
#[derive(Debug, Args)]
#[command(
    override_usage = "roost expunge [OPTIONS] <USER> <QUERY>...\n       roost expunge [OPTIONS] -A <QUERY>..."
)]
pub(crate) struct ExpungeArgs {
    #[command(flatten)]
    which: UserAndQuery,
}

impl ExpungeArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::query(&self.which, OutputShape::MapIfJson)
    }
}

pub(crate) async fn run(context: &Context, args: &ExpungeArgs) -> Result<Exit, Failure> {
    let chosen = resolve_users(context, &args.which.whom, &args.which.words, UserPosition::First).await?;
    let typed = ParsedQuery::parse(&chosen.rest, time::unix_s())?;
    if time::trusted::clock_lead().is_some() && ParsedQuery::has_age(&chosen.rest)? {
        return Err(Failure::try_again(
            "nothing was expunged: the query has an age, and this host's clock has jumped ahead. Correct the clock; \
             if it is right, run `roost purge -A --trust-clock`",
        ));
    }

    for_each_account(context, chosen, |one| {
        let typed = typed.clone();
        async move { expunge(&one, &typed).await }.boxed()
    })
    .await
}

async fn expunge(one: &SelectedAccount, typed: &ParsedQuery) -> Result<UserOutput, Failure> {
    let mut expunged = 0;
    for found in search_account(one, typed).await? {
        for uids in found.uids().chunks(CHANGE_BATCH) {
            let which = Expunge::Exactly(uids.to_vec());
            expunged += one.account.expunge((&*found.view).into(), which).await?.len();
        }
    }
    Ok(UserOutput { text: one.line(&format!("{expunged} expunged")), value: json!({ "expunged": expunged }) })
}
