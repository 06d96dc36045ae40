//! `roost lock show`: shows bucket owners, epochs and account witnesses.

use clap::{Args, Subcommand};
use locking::{BUCKETS, Bucket, BucketStatus};
use model::AccountId;
use model::user::account_id;
use serde_json::{Value, json};

use crate::accounts::witness::{self, AcceptedWitness};
use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::context::NodeContext;

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// Print the owner, epoch and session of KEY's bucket, and the account's witness; without KEY, list all
    /// buckets
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// User name, account ID or bucket number
    #[arg(value_name = "KEY")]
    key: Option<String>,
}

pub(crate) async fn show(context: &Context, args: &ShowArgs) -> Result<Exit, AdminError> {
    let Some(key) = &args.key else { return show_all(context).await };
    let account = match key.parse::<Bucket>() {
        Ok(bucket) => return show_bucket(context, bucket, None).await,
        Err(_) => match AccountId::parse_hex(key) {
            Some(account) => account,
            None => account_id(&context.find_user(key).await?.account),
        },
    };
    show_bucket(context, account.bucket(), Some(account)).await
}

/// Prints one bucket, and the witness of `account` if given.
async fn show_bucket(
    context: &Context,
    bucket: Bucket,
    account: Option<AccountId>,
) -> Result<Exit, AdminError> {
    let running = &context.running;
    let status = running.locking.bucket(bucket);
    let mut text = format!("bucket {bucket} {}\n", status_text(running, &status));
    let mut value = value(running, &status);
    value["bucket"] = json!(bucket);

    if let Some(account) = account {
        let witness = witness(running, account).await?;
        text.push_str(&format!("account {account}\nwitness {}\n", witness_text(witness.as_ref())));
        value["account"] = json!(account.to_string());
        value["witness"] = witness_value(witness.as_ref());
    }
    context.respond(text, json!([value])).await
}

/// Prints all buckets that have ever had an owner, merging adjacent ones with the same status into ranges.
async fn show_all(context: &Context) -> Result<Exit, AdminError> {
    let running = &context.running;
    let mut runs: Vec<(Bucket, Bucket, BucketStatus)> = Vec::new();
    for bucket in (0..BUCKETS).filter_map(|bucket| Bucket::try_from(bucket).ok()) {
        let status = running.locking.bucket(bucket);
        match runs.last_mut() {
            Some((_, last, of)) if *of == status && last.checked_add(1) == Some(bucket) => *last = bucket,
            Some(_) | None => runs.push((bucket, bucket, status)),
        }
    }
    runs.retain(|(_, _, status)| status.epoch.is_some());

    let mut text = String::new();
    let mut values = Vec::new();
    for (first, last, status) in &runs {
        let buckets =
            if first == last { format!("bucket {first}") } else { format!("buckets {first} to {last}") };
        text.push_str(&format!("{buckets} {}\n", status_text(running, status)));
        let mut value = value(running, status);
        value["bucket"] = json!(first);
        value["last"] = json!(last);
        values.push(value);
    }
    context.respond(text, json!(values)).await
}

/// The display name of a node: its name for the local node, and `node N` for others.
pub(crate) fn node_name(running: &NodeContext, node: u8) -> String {
    if node == running.config.node.id { running.name.clone() } else { format!("node {node}") }
}

pub(crate) fn status_text(running: &NodeContext, status: &BucketStatus) -> String {
    let owner = status.owner.map_or_else(|| "nobody".to_owned(), |node| node_name(running, node.0));
    let dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let mut text = format!(
        "owner {owner} epoch {} session {}",
        dash(status.epoch.map(|epoch| epoch.to_string())),
        dash(status.session.map(|session| session.to_string())),
    );

    if status.owner.is_none() && status.session.is_some() {
        text.push_str(" (over)");
    }
    if let Some(to) = status.draining_to {
        text.push_str(&format!(" draining to node {to}"));
    }
    text
}

pub(crate) fn value(running: &NodeContext, status: &BucketStatus) -> Value {
    json!({
        "owner": status.owner.map(|node| node_name(running, node.0)), "owner_id": status.owner.map(|node| node.0),
        "epoch": status.epoch.map(|epoch| epoch.to_string()), "session": status.session.map(|session| session.0),
        "draining_to": status.draining_to.map(|node| node.0),
    })
}

/// Reads the account's witness (its commit point). The result is at least as recent as the start of the call.
pub(crate) async fn witness(
    running: &NodeContext,
    account: AccountId,
) -> Result<Option<AcceptedWitness>, AdminError> {
    let read = witness::witness(&running.locking, account).await;
    read.map_err(AdminError::try_again)
}

pub(crate) fn witness_text(witness: Option<&AcceptedWitness>) -> String {
    let Some(AcceptedWitness { epoch, witnessed }) = witness else { return "none yet".to_owned() };
    format!(
        "segment {} length {} lsn {} hash {:016x} accepted under epoch {epoch}",
        witnessed.segment_name(),
        witnessed.length,
        witnessed.lsn,
        witnessed.hash,
    )
}

pub(crate) fn witness_value(witness: Option<&AcceptedWitness>) -> Value {
    let Some(AcceptedWitness { epoch, witnessed }) = witness else { return Value::Null };
    json!({
        "epoch": witnessed.epoch.to_string(), "segment": witnessed.segment, "file": witnessed.segment_name(),
        "length": witnessed.length, "lsn": witnessed.lsn, "hash": format!("{:016x}", witnessed.hash),
        "accepted_epoch": epoch.to_string(),
    })
}
