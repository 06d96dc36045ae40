//! `roost hold` manages legal holds.

use std::sync::Arc;

use account::api::import::ImportChanges;
use account::handle::AccountHandle;
use account::owner::ops::retention::LEGAL_HOLD;
use clap::Subcommand;
use replication::AUDIT;
use serde_json::{Value, json};

use crate::accounts::homes::notes::{list_notes, read_note};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{find_even_if_removed, open};
use crate::cli::target::CommandTarget;
use crate::time;

const REASON_BYTES_MAX: usize = 2000;

#[derive(Debug, Subcommand)]
pub(crate) enum HoldCommand {
    /// Keep all of an account's mail at all sites, even if the user removes it
    Set {
        user: String,
        /// A note for the list and the audit log, such as a case number
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// End a hold. Removed mail is then destroyed, unless a retention period keeps it
    Release { user: String },
    /// List the holds
    List,
}

impl HoldCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        match self {
            Self::Set { user, .. } | Self::Release { user } => CommandTarget::FormerUser(user),
            Self::List => CommandTarget::NoAccount,
        }
    }
}

pub(crate) async fn run(context: &Context, command: &HoldCommand) -> Result<Exit, Failure> {
    match command {
        HoldCommand::Set { reason, .. } if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX => {
            Err(Failure::usage(format!("--reason needs a text of at most {REASON_BYTES_MAX} bytes")))
        }
        HoldCommand::Set { user, reason } => {
            change(context, user, Some(&reason.replace(char::is_control, " "))).await
        }
        HoldCommand::Release { user } => change(context, user, None).await,
        HoldCommand::List => list(context).await,
    }
}

async fn change(context: &Context, user: &str, reason: Option<&str>) -> Result<Exit, Failure> {
    let services = &context.running.services;
    let fs = Arc::clone(&context.running.fs);
    let _no_deletion = services.registry.changing.lock().await;
    let one = open(context, find_even_if_removed(&context.running, user).await?, false).await?;
    let value =
        reason.map(|reason| format!("{}\n{reason}", time::format::rfc3339(time::unix_s())).into_bytes());
    one.account
        .import_changes(ImportChanges {
            notes: vec![(LEGAL_HOLD.to_owned(), value)],
            ..ImportChanges::default()
        })
        .await?;
    if reason.is_none() {
        // A crash during an earlier release can have left the file.
        let file = one.account.hold_file();
        services.threads.run_command(move || drop(fs.unlink(&file))).await?;
    }
    let user = one.name();
    let action = if reason.is_some() { "set" } else { "released" };
    tracing::info!(target: AUDIT, user, reason, "legal hold {action}");
    context
        .respond(
            format!("{user}: the legal hold is {action}\n"),
            json!({ "user": user, "held": reason.is_some() }),
        )
        .await
}

async fn list(context: &Context) -> Result<Exit, Failure> {
    let fs = Arc::clone(&context.running.fs);
    let directory = store::paths::holds(&context.running.config.mail.root);
    let read = move || {
        list_notes(&*fs, &directory)?
            .iter()
            .map(|file| read_note(&*fs, file))
            .collect::<nfs_compat::Result<Vec<_>>>()
    };
    let mut holds: Vec<[String; 3]> = context
        .running
        .services
        .threads
        .run_command(read)
        .await??
        .into_iter()
        .filter_map(|lines| lines.try_into().ok())
        .collect();
    holds.sort();
    let text: String = holds.iter().map(|hold| hold.join("  ") + "\n").collect();
    let value: Value = holds
        .iter()
        .map(|[user, since, reason]| json!({ "user": user, "since": since, "reason": reason }))
        .collect();
    context
        .respond(if text.is_empty() { "no account is under a legal hold\n".to_owned() } else { text }, value)
        .await
}
