//! `roost replication conflicts`: lists conflicting changes that two sites made to an account concurrently.

use account::handle::AccountHandle;
use account::owner::replica::conflicts::{CONFLICTS_PREFIX, ConflictRecord, decode};
use clap::Args;
use futures::FutureExt as _;
use model::SiteId;
use serde_json::{Value, json};

use crate::admin::AdminError;
use crate::admin::users::OpenAccount;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::time::format;

#[derive(Debug, Args)]
#[command(
    override_usage = "roost replication conflicts [OPTIONS] <USER>\n       roost replication conflicts [OPTIONS] -A"
)]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
}

impl ConflictsArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }
}

pub(crate) async fn run(context: &Context, args: &ConflictsArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let many = chosen.many;
    for_each_account(context, chosen, |one| {
        async move {
            let mut output = list(context, &one).await?;
            if output.text.is_empty() && !many {
                output.text = format!("no two sites have changed the same thing of {} at once\n", one.name());
            }
            Ok(output)
        }
        .boxed()
    })
    .await
}

async fn list(context: &Context, one: &OpenAccount) -> Result<UserOutput, AdminError> {
    // Each site writes its own conflict list, and all lists are replicated to every site.
    let lists = one.account.recall_notes(CONFLICTS_PREFIX.to_owned()).await?.reply;
    let mut all: Vec<ConflictRecord> = lists.values().flat_map(|list| decode(list)).collect();
    all.sort_by_key(|conflict| conflict.unix_ms);

    let site = |site| context.running.replicator.site_name(site);
    let line = |conflict: &ConflictRecord| {
        let moment = format::text(i64::try_from(conflict.unix_ms / 1000).unwrap_or(i64::MAX));
        format!("{moment} {}\n", conflict.line(&site))
    };
    let text = all.iter().map(line).collect();
    let values: Vec<_> = all.iter().map(|conflict| value(conflict, &site)).collect();
    Ok(UserOutput { text, value: json!({ "user": one.name(), "conflicts": values }) })
}

fn value(conflict: &ConflictRecord, site: &dyn Fn(SiteId) -> String) -> Value {
    let ConflictRecord { unix_ms, row, mailbox, message, times, ours, theirs, became } = conflict;
    let deeds = [ours, theirs].map(|deed| json!({ "site": site(deed.site), "did": deed.what }));
    json!({
        "unix_ms": unix_ms, "row": row, "mailbox": mailbox, "uid": message.and_then(|message| message.uid),
        "entry": message.map(|message| message.entry.to_string()), "times": times, "sites": deeds, "became": became,
    })
}
