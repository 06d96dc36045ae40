//! `roost purge` reclaims the space of removed messages.

use std::sync::Arc;

use clap::Args;
use model::ownership::OwnerNode;

use crate::admin::AdminError;
use crate::admin::messages::{AccountPurged, PurgeAccount};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::run_for_each;
use crate::cli::select_users::{SelectedUser, UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time::trusted;
use crate::volume::io_pool::{IoClass, Whose};

/// Reclaim the space of expunged messages
///
/// Deletes files with no live messages, and rewrites files in which more than half the space, and at least 1
/// MiB, is unused. Skips data that was removed or written in the last five minutes, or that can still be
/// undeleted. Clients are not affected. Accounts in use are purged automatically after a removal.
///
/// On a full volume, it frees expunged mail at once, unless a legal hold or a retention period keeps it.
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
        CommandTarget::Chosen { selector: &self.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &PurgeArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;

    // Each node that owns one of the accounts confirms its own clock.
    let is_remote = |user: &SelectedUser| matches!(user.owner(context), OwnerNode::Node(_));
    if args.trust_clock && !chosen.users.iter().all(is_remote) {
        let fs = Arc::clone(&context.running.fs);
        let state_dir = context.running.config.node.state_dir.clone();
        context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || trusted::confirm(&*fs, &state_dir))
            .await?;
    }

    let many = chosen.many;
    run_for_each(context, chosen.with_total(Total::Changes), &PurgeAccount, |purged| {
        let is_idle = purged.bytes == 0 && purged.waiting_bytes == 0 && !purged.all_wait;
        if many && is_idle { String::new() } else { text(purged) }
    })
    .await
}

fn text(&AccountPurged { bytes, waiting_bytes, all_wait, retained_bytes }: &AccountPurged) -> String {
    let mut text = format!("{bytes} bytes freed\n");
    if retained_bytes > 0 {
        text += &format!("{retained_bytes} bytes of removed mail are kept, and can still be restored\n");
    }
    if all_wait {
        text += "all files have to wait: the account has just been opened, and changed shortly before";
    } else if waiting_bytes > 0 {
        text += &format!("{waiting_bytes} bytes have to wait: they left within the last five minutes");
    }
    text
}
