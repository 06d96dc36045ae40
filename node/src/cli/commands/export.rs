//! `roost export` writes messages as files, with a manifest.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::api::admin::HiddenMail;
use account::handle::AccountHandle;
use account::reader::Reader;
use account::{MessageView, ReadError};
use clap::Args;
use model::VersionVector;
use model::count::counted_as;
use nfs_compat::Fs;
use replication::agreement::Agreement;
use serde_json::json;
use sha2::{Digest, Sha256};
use store::body::Body;

use crate::admin::query::ParsedQuery;
use crate::admin::search::{MailboxMatches, mailboxes_of, search_account, search_or_damaged, unreadable};
use crate::admin::users::OpenAccount;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::{BlockingOutput, Context};
use crate::cli::paths::absolute_argument;
use crate::time::{self, format::rfc3339};
use crate::volume::io_pool::{IoClass, Whose};

const COPY_BYTES: usize = 1 << 20;
/// How long `--retained` waits for changes that a peer site has.
const PEER_WAIT: Duration = Duration::from_secs(5);

/// Write matching messages as .eml files, with a manifest of their checksums
///
/// The files are not encrypted. `manifest.jsonl` describes each message, and `SHA256SUMS` is written last. A missing or
/// damaged message is listed in the manifest without a file, and the command then exits with 65.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    pub(crate) user: String,
    /// IMAP search keys and MAILBOX NAME, or `all`
    #[arg(required = true)]
    query: Vec<String>,
    /// A new or empty directory on the node that owns the account
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Include removed mail that is still kept
    #[arg(long)]
    retained: bool,
}

impl ExportArgs {
    /// The arguments to send to the node, which has another working directory.
    pub(crate) fn to_arguments(&self) -> Result<Vec<String>, AdminError> {
        let to = absolute_argument(&self.to)?;
        let words = ["export", "--to", &to]
            .into_iter()
            .chain(self.retained.then_some("--retained"))
            .chain(["--", &self.user]);
        Ok(words.map(str::to_owned).chain(self.query.clone()).collect())
    }
}

pub(crate) async fn run(context: &Context, args: &ExportArgs) -> Result<Exit, AdminError> {
    let query = ParsedQuery::parse(&args.query, time::unix_s())?;
    let one = context.open_existing(&context.find_user(&args.user).await?).await?;
    let _session = one.account.activity.join();

    let found = if args.retained {
        select_with_retained(context, &one, &query).await?
    } else {
        Selection { visible: search_account(&one, &query).await?, ..Selection::default() }
    };
    let is_behind = found.is_behind;

    let fs = Arc::clone(&context.running.fs);
    let reader = one.reader()?;
    let to = args.to.clone();
    let out = context.blocking();
    let node = format!("at node {}, which owns the account", context.running.name);
    let (messages, missing) = context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || export(&*fs, &to, &reader, &found, &out))
        .await?
        .map_err(|error| AdminError::new(error.kind, format!("{node}: {error}")))?;

    let dir = args.to.display().to_string();
    tracing::info!(target: replication::AUDIT, user = one.name(), messages, retained = args.retained, dir, "mail exported");
    context
        .respond(
            format!("{messages} in {dir}\n", messages = counted_as(messages, "message is", "messages are")),
            json!({ "messages": messages, "missing": missing, "dir": dir }),
        )
        .await?;

    if missing > 0 {
        let what = format!(
            "{missing} missing or damaged; see the manifest",
            missing = counted_as(missing, "message is", "messages are")
        );
        return Err(AdminError::new(ErrorKind::Data, what));
    }
    if is_behind {
        return Err(AdminError::try_again(
            "the export may be incomplete, because this site has not received all of the account yet; \
             repeat it after `roost dsync sync`, or export at another site",
        ));
    }
    Ok(Exit::Ok)
}

/// The messages to export.
#[derive(Default)]
struct Selection {
    visible: Vec<MailboxMatches>,
    hidden: Vec<MailboxMatches>,
    /// Describes the messages in `hidden`.
    listing: HiddenMail,
    /// True if a peer site may have mail that this site does not know of.
    is_behind: bool,
}

async fn select_with_retained(
    context: &Context,
    one: &OpenAccount,
    query: &ParsedQuery,
) -> Result<Selection, AdminError> {
    let replicator = &context.running.replicator;
    let agreement =
        replicator.agree(&one.account.replica(), &VersionVector::default(), time::now() + PEER_WAIT).await;

    let response = one.account.list_hidden().await?;
    let listing = response.reply;
    let is_behind = match agreement {
        Agreement::Reached => false,
        Agreement::Incomplete => true,
        Agreement::Skipped | Agreement::Unanswered => replicator.is_refilling() && listing.mail.0.is_empty(),
    };

    let visible = search_or_damaged(one, mailboxes_of(&response.snapshot), query).await?;
    let hidden = search_or_damaged(one, listing.mail.0.clone().into_iter().collect(), query).await?;
    Ok(Selection { visible, hidden, listing, is_behind })
}

/// Writes the current and the retained messages. Returns the numbers of written and of missing ones.
fn export(
    fs: &dyn Fs,
    to: &Path,
    reader: &Reader,
    found: &Selection,
    out: &BlockingOutput,
) -> Result<(u64, u64), AdminError> {
    if !fs
        .create_dir_all(to)
        .and_then(|()| fs.read_dir(to))
        .map_err(|error| AdminError::new(ErrorKind::CannotCreate, error.to_string()))?
        .is_empty()
    {
        return Err(AdminError::new(
            ErrorKind::CannotCreate,
            format!("{} is not empty: choose an empty or new directory", to.display()),
        ));
    }

    let total: u64 =
        found.visible.iter().chain(&found.hidden).map(|mailbox| mailbox.messages.len() as u64).sum();
    let mut manifest = String::new();
    let mut sums = String::new();
    let mut written = 0;
    for (mailbox, is_hidden) in [&found.visible, &found.hidden]
        .into_iter()
        .zip([false, true])
        .flat_map(|(all, is_hidden)| all.iter().map(move |mailbox| (mailbox, is_hidden)))
    {
        for message in &mailbox.messages {
            let file = format!("{:08}.eml", written + 1);
            let sum = match reader.open(mailbox.view.id, message) {
                Err(ReadError::Gone) => None,
                body => write_message(
                    fs,
                    &to.join(&file),
                    body.map_err(|error| unreadable(&mailbox.name, message, error))?,
                    message,
                )?,
            };

            let is_retained = is_hidden && !found.listing.arriving.contains(&message.entry);
            let uid = if is_hidden { found.listing.uids.get(&message.entry) } else { Some(&message.uid) };
            let line = json!({
                "file": sum.as_ref().map(|_| &file), "sha256": sum, "bytes": message.wire_size, "retained": is_retained,
                "mailbox": mailbox.name.as_str(), "uidvalidity": mailbox.view.uid_validity.get(), "uid": uid.map_or(0, |uid| uid.get()),
                "received": rfc3339(message.internal_date), "saved": rfc3339(message.save_date),
            });
            manifest += &format!("{line}\n");
            written += u64::from(sum.is_some());
            sums.extend(sum.map(|sum| format!("{sum}  {file}\n")));
            out.progress(written, total, "messages", "export")?;
        }
    }

    nfs_compat::publish(fs, to, "manifest.jsonl", manifest.as_bytes())?;
    nfs_compat::publish(fs, to, "SHA256SUMS", sums.as_bytes())?;
    Ok((written, total - written))
}

/// Returns the file's SHA-256, or `None` if the body differs from the message that was saved.
fn write_message(
    fs: &dyn Fs,
    path: &Path,
    mut body: Body,
    message: &MessageView,
) -> nfs_compat::Result<Option<String>> {
    if store::format::examine(&body, 0)?.content != message.content.id() {
        return Ok(None);
    }

    let file = fs.create(path)?;
    let mut hash = Sha256::new();
    for offset in (0..message.wire_size).step_by(COPY_BYTES) {
        let piece = body.read_wire(offset, COPY_BYTES)?;
        hash.update(&piece);
        file.write_at(&piece, offset)?;
    }
    file.sync().map(|()| Some(hex::encode(hash.finalize())))
}
