//! `roost search` lists the messages that match a query.

use clap::Args;
use futures::FutureExt as _;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::query::ParsedQuery;
use crate::admin::search::{MailboxMatches, search_account};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{MergedOutput, OutputShape, for_each_user};
use crate::cli::select_users::{UserAndQuery, UserPosition, resolve_users};
use crate::cli::target::CommandTarget;
use crate::time;

/// Find messages and print the mailbox GUID and UID of each
#[derive(Debug, Args)]
#[command(
    override_usage = "roost search [OPTIONS] <USER> <QUERY>...\n       roost search [OPTIONS] -A <QUERY>..."
)]
pub(crate) struct SearchArgs {
    #[command(flatten)]
    which: UserAndQuery,
}

impl SearchArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::query(&self.which)
    }
}

pub(crate) async fn run(context: &Context, args: &SearchArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.which.whom, &args.which.words, UserPosition::First).await?;
    let query = &ParsedQuery::parse(&chosen.rest, time::unix_s())?;
    let output =
        &MergedOutput::new(context, if context.json { OutputShape::List } else { OutputShape::Plain });

    let many = chosen.many;
    let step = |record| {
        async move {
            let one = context.open(&record).await?;
            let prefix = if many { format!("{} ", one.name()) } else { String::new() };
            for found in search_account(&one, query).await? {
                if context.json {
                    output.entry(&entries(one.name(), &found)).await?;
                } else {
                    output.print(lines(&prefix, &found)).await?;
                }
            }
            Ok(Exit::Ok)
        }
        .boxed()
    };
    for_each_user(context, chosen, output, None, &step).await
}

fn lines(prefix: &str, found: &MailboxMatches) -> String {
    found.messages.iter().map(|message| format!("{prefix}{} {}\n", found.view.id, message.uid)).collect()
}

fn entries(user: &str, found: &MailboxMatches) -> String {
    let name = found.name.as_str();
    let guid = found.view.id.to_string();
    let entry = |uid| json!({ "user": user, "mailbox": name, "mailbox-guid": guid, "uid": uid });
    let entries: Vec<_> =
        found.messages.iter().map(|message| format!("  {}", entry(message.uid.get()))).collect();
    entries.join(",\n")
}
