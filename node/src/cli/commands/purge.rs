//! `roost purge` reclaims the space of removed messages.

use std::sync::Arc;

use account::handle::AccountHandle;
use clap::Args;
use futures::FutureExt as _;
use serde_json::json;
use store::format::dbox::Freed;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{
    SelectedAccount, UserOutput, UserPosition, UserSelector, for_each_account, resolve_users,
};
use crate::cli::target::{CommandTarget, OutputShape};
use crate::time::trusted;

/// Reclaim the space of expunged messages in an mdbox or sdbox
///
/// Deletes files with no live messages, and rewrites files in which more than half the space, and at least 1
/// MiB, is unused. Skips data that was removed or written in the last five minutes, or that can still be
/// undeleted. Clients are not affected. Accounts in use are purged automatically after a removal.
#[derive(Debug, Args)]
#[command(override_usage = "roost purge [OPTIONS] <USER>\n       roost purge [OPTIONS] -A")]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// Confirm that the clock is right after a jump or a long outage, so that all mail expires by it again
    #[arg(long)]
    trust_clock: bool,
}

impl PurgeArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let words = self.user.as_slice();
        CommandTarget::Chosen {
            selector: &self.whom,
            words,
            place: UserPosition::First,
            shape: OutputShape::MapIfJson,
        }
    }
}

pub(crate) async fn run(context: &Context, args: &PurgeArgs) -> Result<Exit, Failure> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    if args.trust_clock {
        let fs = Arc::clone(&context.running.fs);
        let state_dir = context.running.config.node.state_dir.clone();
        context.running.services.threads.run_command(move || trusted::confirm(&*fs, &state_dir)).await?;
    }

    for_each_account(context, chosen, |one| {
        async move {
            let Freed { octets, waiting_octets, is_early } = purge(&one).await?;
            let mut text = one.line(&format!("{octets} bytes are free"));
            if is_early {
                text += &one.line(
                    "all files have to wait: the account has just been opened, and changed shortly before",
                );
            } else if waiting_octets > 0 {
                text += &one.line(&format!(
                    "{waiting_octets} bytes have to wait: they left within the last five minutes"
                ));
            }
            Ok(UserOutput {
                text,
                value: json!({ "bytes": octets, "waiting_bytes": waiting_octets, "all_wait": is_early }),
            })
        }
        .boxed()
    })
    .await
}

/// Purges in several requests, so that deliveries can run in between.
async fn purge(one: &SelectedAccount) -> Result<Freed, Failure> {
    let mut octets = 0;
    loop {
        let freed = one.account.purge().await?;
        if freed.octets == 0 {
            return Ok(Freed { octets, ..freed });
        }
        octets += freed.octets;
    }
}
