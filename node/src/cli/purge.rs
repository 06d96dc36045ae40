//! `roost purge`

use account::{Reply, Request};
use clap::Args;
use futures::FutureExt as _;
use serde_json::json;
use store::format::dbox::Freed;

use super::about::{About, Shape};
use super::choose::{One, Place, Told, Whom, choose, tell_each};
use super::exit::{Exit, Failure};
use super::output::Context;
use super::undelete::unasked;

/// Reclaim the space of expunged messages in an mdbox or sdbox
///
/// Deletes files with no live messages, and rewrites files in which more than half the space, and at least 1
/// MiB, is unused. Skips data that was removed or written in the last five minutes, or that can still be
/// undeleted. Clients are not affected. Accounts in use are purged automatically after a removal.
#[derive(Debug, Args)]
#[command(override_usage = "roost purge [OPTIONS] <USER>\n       roost purge [OPTIONS] -A")]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    whom: Whom,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl PurgeArgs {
    pub(crate) fn about(&self) -> About<'_> {
        let words = self.user.as_slice();
        About::Chosen { whom: &self.whom, words, place: Place::First, shape: Shape::MapIfJson }
    }
}

pub(crate) async fn run(context: &Context, args: &PurgeArgs) -> Result<Exit, Failure> {
    let chosen = choose(context, &args.whom, args.user.as_slice(), Place::First).await?;
    tell_each(context, chosen, |one| {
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
            Ok(Told {
                text,
                value: json!({ "bytes": octets, "waiting_bytes": waiting_octets, "all_wait": is_early }),
            })
        }
        .boxed()
    })
    .await
}

/// Purges in several requests, so that deliveries can run in between.
async fn purge(one: &One) -> Result<Freed, Failure> {
    let mut octets = 0;
    loop {
        let Reply::Purged(freed) = one.account.ask(Request::Purge).await?.reply else {
            return Err(unasked());
        };
        if freed.octets == 0 {
            return Ok(Freed { octets, ..freed });
        }
        octets += freed.octets;
    }
}
