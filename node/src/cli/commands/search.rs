//! `roost search` lists the messages that match a query.

use clap::Args;
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::query::ParsedQuery;
use crate::cli::select_messages::{UserAndQuery, search_account};
use crate::cli::select_users::{UserPosition, open, resolve_users};
use crate::cli::target::{CommandTarget, OutputShape};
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
        CommandTarget::query(&self.which, OutputShape::ListIfJson)
    }
}

pub(crate) async fn run(context: &Context, args: &SearchArgs) -> Result<Exit, Failure> {
    let chosen = resolve_users(context, &args.which.whom, &args.which.words, UserPosition::First).await?;
    let typed = ParsedQuery::parse(&chosen.rest, time::unix_s())?;
    let mut exit = Exit::Ok;
    let mut separator = "[";
    for record in chosen.users {
        let one = open(context, record, chosen.many).await;
        let found = match &one {
            Ok(one) => search_account(one, &typed).await,
            Err(failure) => Err(failure.clone()),
        };
        let (one, found) = match (one, found) {
            (Ok(one), Ok(found)) => (one, found),
            (_, Err(failure)) | (Err(failure), _) if chosen.many => {
                context.out.warn(&failure).await?;
                exit = if exit == Exit::Ok { failure.exit } else { exit };
                continue;
            }
            (_, Err(failure)) | (Err(failure), _) => return Err(failure),
        };
        for mailbox in &found {
            let mut text = String::new();
            for message in &mailbox.messages {
                let guid = mailbox.view.id.to_string();
                let uid = message.uid.get();
                if context.json {
                    let user = one.name();
                    let name = mailbox.name.as_str();
                    let value = json!({ "user": user, "mailbox": name, "mailbox-guid": guid, "uid": uid });
                    text.push_str(&format!("{separator}\n  {value}"));
                    separator = ",";
                } else {
                    text.push_str(&one.line(&format!("{guid} {uid}")));
                }
            }
            context.out.print(text).await?;
        }
    }
    if context.json {
        context.out.print(if separator == "[" { "[]\n" } else { "\n]\n" }).await?;
    }
    Ok(exit)
}
