//! `roost replication conflicts`: lists conflicting changes that two sites made to an account concurrently.

use account::handle::AccountHandle;
use account::owner::replica::conflicts::{CONFLICTS_PREFIX, ConflictRecord, decode};
use clap::Args;
use model::SiteId;
use serde_json::{Value, json};

use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::time::format;

#[derive(Debug, Args)]
pub(crate) struct ConflictsArgs {
    pub(crate) user: String,
}

pub(crate) async fn run(context: &Context, args: &ConflictsArgs) -> Result<Exit, AdminError> {
    let one = context.open(&context.find_user(&args.user).await?).await?;
    // Each site writes its own conflict list, and all lists are replicated to every site.
    let lists = one.account.recall_notes(CONFLICTS_PREFIX.to_owned()).await?.reply;
    let mut all: Vec<ConflictRecord> = lists.values().flat_map(|list| decode(list)).collect();
    all.sort_by_key(|conflict| conflict.unix_ms);

    let site = |site| context.running.replicator.site_name(site);
    let line = |conflict: &ConflictRecord| {
        let moment = format::text(i64::try_from(conflict.unix_ms / 1000).unwrap_or(i64::MAX));
        format!("{moment} {}\n", conflict.line(&site))
    };
    let text = if all.is_empty() {
        format!("no two sites have changed the same thing of {} at once\n", one.name())
    } else {
        all.iter().map(line).collect()
    };
    let values: Vec<_> = all.iter().map(|conflict| value(conflict, &site)).collect();
    context.respond(text, json!({ "user": one.name(), "conflicts": values })).await
}

fn value(conflict: &ConflictRecord, site: &dyn Fn(SiteId) -> String) -> Value {
    let ConflictRecord { unix_ms, row, mailbox, message, times, ours, theirs, became } = conflict;
    let deeds = [ours, theirs].map(|deed| json!({ "site": site(deed.site), "did": deed.what }));
    json!({
        "unix_ms": unix_ms, "row": row, "mailbox": mailbox, "uid": message.and_then(|message| message.uid),
        "entry": message.map(|message| message.entry.to_string()), "times": times, "sites": deeds, "became": became,
    })
}
