//! `roost expunge` removes the messages that match a query.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::messages::{DuplicateKey, ExpungeMessages};
use crate::admin::query::ParsedQuery;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserAndQuery, UserPosition, resolve_users};
use crate::cli::target::CommandTarget;
use crate::time;

/// Expunge matching messages, regardless of their flags
#[derive(Debug, Args)]
#[command(
    override_usage = "roost expunge [OPTIONS] <USER> <QUERY>...\n       roost expunge [OPTIONS] -A <QUERY>..."
)]
pub(crate) struct ExpungeArgs {
    #[command(flatten)]
    which: UserAndQuery,
    /// Expunge only the matches that repeat an earlier one of their mailbox in this respect
    #[arg(long, value_name = "KEY")]
    duplicates: Option<DuplicateKey>,
}

impl ExpungeArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::query(&self.which)
    }
}

pub(crate) async fn run(context: &Context, args: &ExpungeArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.which.whom, &args.which.words, UserPosition::First)
        .await?
        .only_current();
    let expunge = ExpungeMessages { query: chosen.rest.clone(), duplicates: args.duplicates };
    // These errors would repeat for every user. Only an owner's clock matters.
    if chosen.are_local(context) {
        expunge.checked_query()?;
    } else {
        ParsedQuery::parse(&expunge.query, time::unix_s())?;
    }

    run_for_each(context, chosen, &expunge, |reply| format!("{} expunged", reply.expunged)).await
}
