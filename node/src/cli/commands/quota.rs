//! `roost quota get|recalc` reports an account's usage and limits.

use account::handle::AccountHandle;
use account::snapshot::quota::QuotaAmount;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use serde_json::{Value, json};

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{
    SelectedAccount, UserOutput, UserPosition, UserSelector, for_each_account, resolve_users,
};
use crate::cli::target::{CommandTarget, OutputShape};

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
        CommandTarget::Chosen {
            selector: &args.whom,
            words,
            place: UserPosition::First,
            shape: OutputShape::MapIfJson,
        }
    }
}

pub(crate) async fn run(context: &Context, command: &QuotaCommand) -> Result<Exit, Failure> {
    let (args, looks) = match command {
        QuotaCommand::Get(args) => (args, false),
        QuotaCommand::Recalc(args) => (args, true),
    };
    let words: Vec<String> = args.user.iter().cloned().collect();
    let chosen = resolve_users(context, &args.whom, &words, UserPosition::First).await?;
    for_each_account(context, chosen, |one| {
        async move {
            if looks {
                one.account.rescan().await?;
            }
            usage_report(&one)
        }
        .boxed()
    })
    .await
}

fn usage_report(one: &SelectedAccount) -> Result<UserOutput, Failure> {
    let snapshot = one.snapshot()?;
    let quota = snapshot.quota.current();
    let QuotaAmount { bytes, messages } = quota.used(&snapshot);
    let storage = ResourceUsage { used: bytes, limit: quota.bytes };
    let count = ResourceUsage { used: messages, limit: quota.messages };
    let text = one.line(&storage.text("storage", " bytes")) + &one.line(&count.text("messages", ""));
    Ok(UserOutput { text, value: json!({ "storage": storage.json(), "messages": count.json() }) })
}

/// Usage and limit of one quota resource.
struct ResourceUsage {
    used: u64,
    limit: Option<u64>,
}

impl ResourceUsage {
    /// Rounds down, so that 100 is reported only when the limit is reached.
    fn percent(&self) -> Option<u64> {
        let percent = |limit: u64| u128::from(self.used) * 100 / u128::from(limit.max(1));
        self.limit.map(|limit| u64::try_from(percent(limit)).unwrap_or(u64::MAX))
    }

    fn text(&self, what: &str, unit: &str) -> String {
        match (self.limit, self.percent()) {
            (Some(limit), Some(percent)) => {
                format!("{what}: {} of {limit}{unit}, {percent} %", self.used)
            }
            _ => format!("{what}: {}{unit}, no limit", self.used),
        }
    }

    fn json(&self) -> Value {
        json!({ "used": self.used, "limit": self.limit, "percent": self.percent() })
    }
}
