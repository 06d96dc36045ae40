//! `roost expunge` removes the messages that match a query.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::messages::{DuplicateKey, ExpungeMessages, MessagesExpunged};
use crate::admin::query::ParsedQuery;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserAndQuery, UserPosition, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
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
    /// Only show how many messages each mailbox would lose
    #[arg(long)]
    dry_run: bool,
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
    let expunge =
        ExpungeMessages { query: chosen.rest.clone(), duplicates: args.duplicates, dry_run: args.dry_run };
    // These errors would repeat for every user. Only an owner's clock matters.
    if chosen.are_local(context) {
        expunge.checked_query()?;
    } else {
        ParsedQuery::parse(&expunge.query, time::unix_s())?;
    }

    let many = chosen.many;
    let text = |reply: &MessagesExpunged| match &reply.dry_run {
        None if many && reply.expunged == 0 => String::new(),
        None => format!("{} expunged", reply.expunged),
        Some(matches) if matches.is_empty() && !many => "0 would be expunged".to_owned(),
        Some(matches) => {
            matches.iter().map(|(name, count)| format!("{count} would be expunged from {name}\n")).collect()
        }
    };
    run_for_each(context, chosen.with_total(Total::of_changes(args.dry_run)), &expunge, text).await
}
