//! `roost quota get|recalc`

use account::Request;
use account::allowance::Amount;
use clap::{Args, Subcommand};
use futures::FutureExt as _;
use serde_json::{Value, json};

use super::about::{About, Shape};
use super::choose::{One, Place, Told, Whom, choose, tell_each};
use super::exit::{Exit, Failure};
use super::output::Context;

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
    whom: Whom,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl QuotaCommand {
    pub(crate) fn about(&self) -> About<'_> {
        let (Self::Get(args) | Self::Recalc(args)) = self;
        let words = args.user.as_slice();
        About::Chosen { whom: &args.whom, words, place: Place::First, shape: Shape::MapIfJson }
    }
}

pub(crate) async fn run(context: &Context, command: &QuotaCommand) -> Result<Exit, Failure> {
    let (args, looks) = match command {
        QuotaCommand::Get(args) => (args, false),
        QuotaCommand::Recalc(args) => (args, true),
    };
    let words: Vec<String> = args.user.iter().cloned().collect();
    let chosen = choose(context, &args.whom, &words, Place::First).await?;
    tell_each(context, chosen, |one| {
        async move {
            if looks {
                one.account.ask(Request::Observe { mailbox: None }).await?;
            }
            told(&one)
        }
        .boxed()
    })
    .await
}

fn told(one: &One) -> Result<Told, Failure> {
    let snapshot = one.snapshot()?;
    let quota = snapshot.quota.now();
    let Amount { bytes, messages } = quota.used(&snapshot);
    let (storage, count) =
        (Use { used: bytes, limit: quota.bytes }, Use { used: messages, limit: quota.messages });
    let text = one.line(&storage.words("storage", " bytes")) + &one.line(&count.words("messages", ""));
    Ok(Told { text, value: json!({ "storage": storage.json(), "messages": count.json() }) })
}

/// Usage and limit of one quota resource.
struct Use {
    used: u64,
    limit: Option<u64>,
}

impl Use {
    /// Rounds down, so that 100 is reported only when the limit is reached.
    fn percent(&self) -> Option<u64> {
        let percent = |limit: u64| u128::from(self.used) * 100 / u128::from(limit.max(1));
        self.limit.map(|limit| u64::try_from(percent(limit)).unwrap_or(u64::MAX))
    }

    fn words(&self, what: &str, unit: &str) -> String {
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
