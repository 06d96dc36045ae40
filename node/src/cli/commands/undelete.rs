//! `roost mailbox list --deleted` and `roost mailbox undelete` find and restore deleted mailboxes.

use account::api::admin::RetainedMailbox;
use account::handle::AccountHandle;
use futures::FutureExt as _;
use serde_json::json;

use super::mailbox::{matches_patterns, parse_names};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{SelectedUsers, UserOutput, for_each_account};
use crate::time::format;

pub(crate) async fn list(context: &Context, chosen: SelectedUsers) -> Result<Exit, Failure> {
    let patterns = chosen.rest.clone();
    for_each_account(context, chosen, |one| {
        let patterns = patterns.clone();
        async move {
            let held = one.account.list_deleted_mailboxes().await?;
            let held: Vec<_> = held.iter().filter(|held| matches_patterns(&patterns, &held.name)).collect();
            let text = held.iter().map(|held| one.line(&line(held))).collect();
            let value = |held: &&RetainedMailbox| {
                let RetainedMailbox { mailbox, name, deleted, kept_until, messages, bytes } = held;
                json!({
                    "mailbox": name.as_str(), "guid": mailbox.to_string(), "deleted": deleted, "kept_until": kept_until,
                    "messages": messages, "bytes": bytes,
                })
            };
            Ok(UserOutput { text, value: held.iter().map(value).collect() })
        }
        .boxed()
    })
    .await
}

fn line(held: &RetainedMailbox) -> String {
    let RetainedMailbox { mailbox, name, deleted, kept_until, messages, bytes } = held;
    let [deleted, kept_until] = [deleted, kept_until].map(|unix_s| format::text(*unix_s));
    format!(
        "{name}: {messages} messages, {bytes} bytes, deleted {deleted}, kept until {kept_until}, guid {mailbox}"
    )
}

pub(crate) async fn run(context: &Context, chosen: SelectedUsers) -> Result<Exit, Failure> {
    let words = chosen.rest.clone();
    let (Some(wanted), true) = (words.first().cloned(), words.len() <= 2) else {
        return Err(Failure::usage("specify the deleted MAILBOX and optionally a NEW name for it"));
    };
    let new = parse_names(&words[1..])?.pop();
    for_each_account(context, chosen, |one| {
        let wanted = wanted.clone();
        let new = new.clone();
        async move {
            let is_it =
                |held: &RetainedMailbox| held.name.as_str() == wanted || held.mailbox.to_string() == wanted;
            let held = one
                .account
                .list_deleted_mailboxes()
                .await?
                .into_iter()
                .filter(is_it)
                .max_by_key(|held| held.deleted);
            let Some(RetainedMailbox { mailbox, name, .. }) = held else {
                let why = format!("no deleted mailbox {wanted} is kept: see `roost mailbox list --deleted`");
                return Err(Failure::new(Exit::NotFound, why));
            };
            let name = new.unwrap_or(name);
            let messages = one.account.undelete(mailbox, name.clone()).await?;
            let text = one.line(&format!("{name} is back with {messages} messages"));
            Ok(UserOutput { text, value: json!({ "mailbox": name.as_str(), "messages": messages }) })
        }
        .boxed()
    })
    .await
}
