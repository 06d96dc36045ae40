//! `roost mailbox list --deleted` and `roost mailbox undelete`

use account::held::HeldMailbox;
use account::restore::{Restore, Restored};
use account::{Reply, Request};
use futures::FutureExt as _;
use serde_json::json;

use super::choose::{Chosen, One, Told, tell_each};
use super::exit::{Exit, Failure};
use super::mailbox::{is_wanted, names};
use super::output::Context;
use super::when;

pub(super) async fn list(context: &Context, chosen: Chosen) -> Result<Exit, Failure> {
    let patterns = chosen.rest.clone();
    tell_each(context, chosen, |one| {
        let patterns = patterns.clone();
        async move {
            let held = held(&one).await?;
            let held: Vec<_> = held.iter().filter(|held| is_wanted(&patterns, &held.name)).collect();
            let text = held.iter().map(|held| one.line(&line(held))).collect();
            let value = |held: &&HeldMailbox| {
                let HeldMailbox { mailbox, name, deleted, kept_until, messages, bytes } = held;
                json!({
                    "mailbox": name.as_str(), "guid": mailbox.to_string(), "deleted": deleted, "kept_until": kept_until,
                    "messages": messages, "bytes": bytes,
                })
            };
            Ok(Told { text, value: held.iter().map(value).collect() })
        }
        .boxed()
    })
    .await
}

fn line(held: &HeldMailbox) -> String {
    let HeldMailbox { mailbox, name, deleted, kept_until, messages, bytes } = held;
    let [deleted, kept_until] = [deleted, kept_until].map(|unix_s| when::text(*unix_s));
    format!(
        "{name}: {messages} messages, {bytes} bytes, deleted {deleted}, kept until {kept_until}, guid {mailbox}"
    )
}

pub(super) async fn run(context: &Context, chosen: Chosen) -> Result<Exit, Failure> {
    let words = chosen.rest.clone();
    let (Some(wanted), true) = (words.first().cloned(), words.len() <= 2) else {
        return Err(Failure::usage("specify the deleted MAILBOX and optionally a NEW name for it"));
    };
    let new = names(&words[1..])?.pop();
    tell_each(context, chosen, |one| {
        let (wanted, new) = (wanted.clone(), new.clone());
        async move {
            let is_it =
                |held: &HeldMailbox| held.name.as_str() == wanted || held.mailbox.to_string() == wanted;
            let held = held(&one).await?.into_iter().filter(is_it).max_by_key(|held| held.deleted);
            let Some(HeldMailbox { mailbox, name, .. }) = held else {
                let why = format!("no deleted mailbox {wanted} is kept: see `roost mailbox list --deleted`");
                return Err(Failure::new(Exit::NotFound, why));
            };
            let name = new.unwrap_or(name);
            let Restored::Undeleted(messages) =
                restored(&one, Restore::Undelete { mailbox, name: name.clone() }).await?
            else {
                return Err(unasked());
            };
            let text = one.line(&format!("{name} is back with {messages} messages"));
            Ok(Told { text, value: json!({ "mailbox": name.as_str(), "messages": messages }) })
        }
        .boxed()
    })
    .await
}

async fn held(one: &One) -> Result<Vec<HeldMailbox>, Failure> {
    let Restored::Held(held) = restored(one, Restore::Held).await? else { return Err(unasked()) };
    Ok(held)
}

/// Sends a restore request to the account and returns its reply.
pub(super) async fn restored(one: &One, wanted: Restore) -> Result<Restored, Failure> {
    let Reply::Restored(restored) = one.account.ask(Request::Restore(wanted)).await?.reply else {
        return Err(unasked());
    };
    Ok(restored)
}

pub(super) fn unasked() -> Failure {
    Failure::new(Exit::Software, "internal error: unexpected reply from the account")
}
