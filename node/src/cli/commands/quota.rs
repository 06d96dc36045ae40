//! `roost quota get|recalc` reports an account's usage and limits.

use clap::{Args, Subcommand};

use crate::admin::AdminError;
use crate::admin::quota::{GetQuota, QuotaUsage, RecalcQuota, ResourceUsage};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Print an account's usage and limits
    Get(QuotaArgs),
    /// Rescan for mail that other programs delivered or removed, and recalculate usage
    Recalc(QuotaArgs),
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
        let (Self::Get(args) | Self::Recalc(args)) = self;
        let words = args.user.as_slice();
        CommandTarget::Chosen { selector: &args.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, command: &QuotaCommand) -> Result<Exit, AdminError> {
    let (QuotaCommand::Get(args) | QuotaCommand::Recalc(args)) = command;
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    match command {
        QuotaCommand::Get(_) => run_for_each(context, chosen, &GetQuota, text).await,
        QuotaCommand::Recalc(_) => run_for_each(context, chosen, &RecalcQuota, text).await,
    }
}

fn text(usage: &QuotaUsage) -> String {
    line("storage", &usage.storage, " bytes") + &line("messages", &usage.messages, "")
}

fn line(what: &str, usage: &ResourceUsage, unit: &str) -> String {
    match usage.limit.zip(usage.percent) {
        Some((limit, percent)) => format!("{what}: {} of {limit}{unit}, {percent} %\n", usage.used),
        None => format!("{what}: {}{unit}, no limit\n", usage.used),
    }
}
