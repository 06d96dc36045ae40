//! `roost explain`: shows an account's owner, epoch, commit point and files, or why a message is or is not
//! visible.

use std::path::Path;

use clap::Args;
use model::count::counted;
use model::user::account_id;
use nfs_compat::{EntryKind, Fs};
use serde_json::json;
use store::paths::Home;

use super::{explain_message, lock};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::target::CommandTarget;
use crate::context::NodeContext;
use crate::services::Purpose;
use crate::time::format;
use crate::volume::io_pool::{IoClass, Whose};

/// Show an account's owner, epoch, witness, takeovers and files, or explain why a message is or is not
/// visible
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    #[arg(value_name = "USER")]
    user: String,
    /// A message: MAILBOX/UID, a UID of INBOX, or its guid
    #[arg(value_name = "MESSAGE")]
    message: Option<String>,
}

impl ExplainArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::User(&self.user)
    }
}

pub(crate) async fn run(context: &Context, args: &ExplainArgs) -> Result<Exit, AdminError> {
    if let Some(message) = &args.message {
        return explain_message::run(context, &args.user, message).await;
    }

    let record = context.find_user(&args.user).await?;
    let running = &context.running;
    let id = account_id(&record.account);
    let directory = running.services.homes.home(&record);
    let directory = directory.map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;
    let user = record.user.as_str().to_owned();

    // Continue if the account fails to open, since that is when this command is needed most.
    let (snapshot, closed) = match running.services.open(&record, Purpose::Command).await {
        Ok(account) => (account.snapshot(), None),
        Err(reason) => (None, Some(reason)),
    };
    let epoch = running.locking.held(id.bucket()).map(|epoch| epoch.to_string());
    let bucket = running.locking.bucket(id.bucket());
    let witness = lock::witness(running, id).await?;
    let witnessed = witness.map(|witness| witness.witnessed.lsn);
    let takeovers = running.services.registry.takeovers(id);

    let fs = running.services.fs_of(&record);
    let home = directory.clone();
    let files =
        running.services.threads.run(Whose::Node, IoClass::Command, move || files(&*fs, &home)).await??;

    let mut text = format!(
        "user {user}\naccount {id}\nbucket {}\nowner {} (node {} of site {})\nepoch {}\nsession {}\nwitness {}\n\
         sessions {}\nhome {}\n",
        id.bucket(),
        running.name,
        running.config.node.id,
        running.config.cluster.site,
        epoch.as_deref().unwrap_or("none held"),
        bucket.session.map_or_else(|| "none".to_owned(), |session| session.to_string()),
        lock::witness_text(witness.as_ref()),
        sessions_of(running, &user),
        directory.display(),
    );
    if let Some(snapshot) = &snapshot {
        let messages = snapshot.messages;
        let mailboxes = snapshot.mailboxes.len();
        text.push_str(&format!(
            "records {}\nmessages {messages} in {mailboxes}, {} bytes\n",
            snapshot.lsn,
            snapshot.used_bytes,
            mailboxes = counted(mailboxes, "mailbox")
        ));
    }
    if let Some(reason) = &closed {
        text.push_str(&format!("not open: {reason}\n"));
    }
    if let Some(to) = bucket.draining_to {
        text.push_str(&format!("draining to node {to}\n"));
    }
    for takeover in &takeovers {
        let when = format::text(takeover.unix_s);
        let ms = takeover.took.as_millis();
        text.push_str(&format!("taken over {when} under epoch {} in {ms} ms\n", takeover.epoch));
    }
    for (name, bytes) in &files {
        text.push_str(&format!("file {name} {bytes} bytes\n"));
    }

    let value = json!({
        "user": user, "account": id.to_string(), "bucket": id.bucket(), "owner": running.name,
        "owner_id": running.config.node.id, "site": running.config.cluster.site, "epoch": epoch,
        "session": bucket.session.map(|session| session.0), "draining_to": bucket.draining_to.map(|to| to.0),
        "witness": lock::witness_value(witness.as_ref()),
        "takeovers": takeovers.iter().map(|takeover| json!({
            "unix_s": takeover.unix_s, "epoch": takeover.epoch.to_string(), "ms": takeover.took.as_millis() as u64,
        })).collect::<Vec<_>>(),
        "records": snapshot.as_ref().map(|snapshot| snapshot.lsn), "witnessed": witnessed,
        "messages": snapshot.as_ref().map(|snapshot| snapshot.messages),
        "bytes": snapshot.as_ref().map(|snapshot| snapshot.used_bytes), "not_open": closed.map(|error| error.to_string()),
        "home": directory.to_string_lossy(),
        "files": files.iter().map(|(name, bytes)| json!({ "name": name, "bytes": bytes })).collect::<Vec<_>>(),
    });
    context.respond(text, value).await
}

/// The user's sessions that this node serves, in all protocols.
fn sessions_of(running: &NodeContext, user: &str) -> usize {
    let count = |protocol| running.services.sessions.count_of(user, protocol);
    ["imap", "pop3", "managesieve", "jmap"].into_iter().map(count).sum()
}

/// Lists the journal segments, checkpoints and page packs, with their sizes.
fn files(fs: &dyn Fs, directory: &Path) -> Result<Vec<(String, u64)>, AdminError> {
    let home = Home::recognise(fs, directory)?;
    let mut files = Vec::new();
    for directory in [home.journal(), home.checkpoints(), home.packs()] {
        let entries = match fs.read_dir(&directory) {
            Err(error) if error.is_not_found() => continue,
            entries => entries?,
        };
        for entry in entries.into_iter().filter(|entry| entry.kind == EntryKind::File) {
            let path = directory.join(&entry.name);
            match fs.metadata(&path) {
                Ok(metadata) => files.push((path.display().to_string(), metadata.length)),
                // The file was trimmed after the directory was listed.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    files.sort();
    Ok(files)
}
