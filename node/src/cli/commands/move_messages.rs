//! `roost move` moves matching messages to another mailbox.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::mailboxes::parse_name;
use crate::admin::messages::MoveMessages;
use crate::admin::query::ParsedQuery;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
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
    /// Copy the messages, so that they also stay where they are
    #[arg(long)]
    pub(crate) keep: bool,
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
    let operation = MoveMessages { to: parse_name(mailbox)?, query: query.to_vec(), keep: args.keep };

    // This error would repeat for every user.
    ParsedQuery::parse(query, time::unix_s())?;
    let verb = if args.keep { "copied" } else { "moved" };
    let many = chosen.many;
    run_for_each(context, chosen.with_total(Total::Changes), &operation, move |reply| match reply.moved {
        0 if many => String::new(),
        moved => format!("{moved} {verb}"),
    })
    .await
}
