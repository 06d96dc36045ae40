//! `roost quota get|recalc` reports the usage and the limits of accounts, domains and groups.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::quota::{GetQuota, QuotaUsage, RecalcQuota, ResourceUsage};
use crate::admin::usage::{self, Grouping, SaveUsage, UsageReport, UsageSum};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::table::{or_dash, table};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::context::reach::Reach;

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Print an account's usage and limits
    Get {
        #[command(flatten)]
        users: QuotaArgs,
        /// Print one sum for each domain or quota group. This opens no account that has been counted before
        #[arg(long, value_name = "WHAT", conflicts_with = "user")]
        by: Option<Grouping>,
    },
    /// Rescan for mail that other programs delivered or removed, and recalculate usage
    Recalc(QuotaArgs),
    /// Write this node's part of the index of usage, for another node that sums it up
    #[command(hide = true)]
    Save,
}

#[derive(Debug, Args)]
pub(crate) struct QuotaArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl QuotaCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::Get { by: Some(_), .. } | Self::Save => CommandTarget::NoAccount,
            Self::Get { users, by: None } | Self::Recalc(users) => CommandTarget::Chosen {
                selector: &users.whom,
                words: users.user.as_slice(),
                place: UserPosition::First,
            },
        }
    }
}

pub(crate) async fn run(context: &Context, command: &QuotaCommand) -> Result<Exit, AdminError> {
    let chosen = async |args: &QuotaArgs| {
        resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await
    };
    match command {
        QuotaCommand::Get { users, by: Some(by) } => sums(context, &users.whom, *by).await,
        QuotaCommand::Get { users, by: None } => {
            run_for_each(context, chosen(users).await?, &GetQuota, text).await
        }
        QuotaCommand::Recalc(users) => {
            let chosen = chosen(users).await?.with_total(Total::Upkeep);
            let many = chosen.many;
            run_for_each(
                context,
                chosen,
                &RecalcQuota,
                |usage| if many { String::new() } else { text(usage) },
            )
            .await
        }
        QuotaCommand::Save => context.on_site(SaveUsage, |()| String::new()).await,
    }
}

async fn sums(context: &Context, whom: &UserSelector, by: Grouping) -> Result<Exit, AdminError> {
    let reach = match whom.described(&[]) {
        Some("*") | None => Reach::Site,
        Some(pattern) => Reach::of_patterns(vec![pattern.to_owned()]),
    };
    let UsageReport { sums, failure } = usage::report(context, by, &reach).await?;

    let row = |sum: &UsageSum| {
        let [accounts, messages, storage] =
            [sum.accounts, sum.messages, sum.storage].map(|count| count.to_string());
        let name = if sum.name.is_empty() { "-".to_owned() } else { sum.name.replace(char::is_control, "?") };
        [name, accounts, messages, storage, or_dash(&sum.storage_limit), or_dash(&sum.messages_limit)]
    };
    let first = if by == Grouping::Domain { "DOMAIN" } else { "GROUP" };
    let heading = [first, "ACCOUNTS", "MESSAGES", "BYTES", "BYTES LIMIT", "MESSAGES LIMIT"];
    context.respond(table(heading, &sums.iter().map(row).collect::<Vec<_>>()), json!(sums)).await?;
    failure.map_or(Ok(Exit::Ok), Err)
}

fn text(usage: &QuotaUsage) -> String {
    let mut text = line("storage", &usage.storage, " bytes") + &line("messages", &usage.messages, "");
    if let Some(group) = &usage.group {
        text += &line(&format!("storage of the group {}", group.name), &group.storage, " bytes");
        text += &line(&format!("messages of the group {}", group.name), &group.messages, "");
    }
    text
}

fn line(what: &str, usage: &ResourceUsage, unit: &str) -> String {
    match usage.limit.zip(usage.percent) {
        Some((limit, percent)) => format!("{what}: {} of {limit}{unit}, {percent} %\n", usage.used),
        None => format!("{what}: {}{unit}, no limit\n", usage.used),
    }
}
