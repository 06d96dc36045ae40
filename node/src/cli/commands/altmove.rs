//! `roost altmove` moves mail between primary and alternative storage.

use std::sync::Arc;

use account::Now;
use account::api::admin::Conversion;
use account::inspect::altmove;
use auth::UserRecord;
use clap::Args;
use futures::FutureExt as _;
use model::count::counted;
use serde_json::json;
use store::format::dbox::altmove::{AltMove, AltMoveDirection, AltMoveProgress, recognise_volume};

use crate::accounts::error::AccountError;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// Number of files processed between progress updates.
const FILES_AT_A_TIME: u32 = 16;

/// Move old mail to the alternative storage, or back
///
/// Applies to accounts in an mdbox or sdbox that Roost writes. A file moves to `mail.alternative` if all its
/// messages were saved before WHEN. Clients are not affected, and an interrupted run can be repeated. A file
/// with a damaged message is not moved, and the command then exits with 65.
#[derive(Debug, Args)]
#[command(override_usage = "roost altmove [OPTIONS] <USER> <--before <WHEN>|--reverse>\n       \
                            roost altmove [OPTIONS] -A <--before <WHEN>|--reverse>")]
pub(crate) struct AltmoveArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// Move mail saved before this time (a date, or an age such as "90d")
    #[arg(long, value_name = "WHEN", required_unless_present = "reverse")]
    before: Option<String>,
    /// Move all mail back to the primary storage
    #[arg(short, long, conflicts_with = "before")]
    reverse: bool,
}

impl AltmoveArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let words = self.user.as_slice();
        CommandTarget::Chosen { selector: &self.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &AltmoveArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let before = args.before.as_deref().map(crate::cli::typed_time::unix_s).transpose()?;

    let many = chosen.many;
    let turn = |record: UserRecord| {
        async move {
            let user = record.user.as_str().to_owned();
            let moved = if context.running.config.mail.moves_to_objects() {
                move_objects(context, record, before).await?
            } else {
                let direction = move_direction(context, &record, before).await?;
                move_files(context, record, direction, many).await?
            };

            match moved {
                Some(moved) => {
                    let mut outcome = summarize(&user, &moved, args.reverse);
                    if many && moved.files == 0 && moved.damaged.is_empty() {
                        outcome.text.clear();
                    }
                    Ok(Some(outcome))
                }
                None if many => Ok(None),
                None => {
                    let why = "only an mdbox or sdbox that Roost writes has an alternative storage";
                    Err(AdminError::new(
                        ErrorKind::Data,
                        format!("{user} gets new mail into a Maildir or bucket: {why}"),
                    ))
                }
            }
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::Changes), Some("altmove"), &turn).await
}

/// Moves go to the alternative storage if `before` is given, and back otherwise. Moving back needs no path,
/// because each store records where its files are.
async fn move_direction(
    context: &Context,
    record: &UserRecord,
    before: Option<i64>,
) -> Result<AltMoveDirection, AdminError> {
    let Some(before_unix_s) = before else { return Ok(AltMoveDirection::Back) };
    let config = &context.running.config;
    let services = &context.running.services;
    let Some(volume) = context.running.volumes.alternative.clone() else {
        return Err(AdminError::new(
            ErrorKind::Config,
            "there is no alternative storage: set mail.alternative",
        ));
    };

    if volume.is_full() {
        return Err(AdminError::new(ErrorKind::Disk, format!("{} is full", volume.path.display())));
    }

    let fs = Arc::clone(&context.running.fs);
    let root = config.mail.root.clone();
    let site = config.cluster.site.clone();
    let alternative = volume.path.clone();
    let volumes = Arc::clone(&context.running.volumes);
    let recognise = move || {
        volumes.check_fstab(&volumes.real_path(&*fs, &volume.path))?;
        recognise_volume(&*fs, &root, &volume.path, &site)?;
        volume.check()?;
        volume.admit()
    };
    services.threads.run(Whose::Node, IoClass::Command, recognise).await?.map_err(failed)?;

    let account = context.open(record).await?.account;
    let home = services
        .threads
        .run(Whose::Node, IoClass::Command, move || account.files().alternative_home(&alternative))
        .await?;
    let home = home.map_err(|error| {
        let kind = if matches!(error, AccountError::Home(_)) { ErrorKind::Usage } else { ErrorKind::Disk };
        AdminError::new(kind, error.to_string())
    })?;
    Ok(AltMoveDirection::Out { home, before_unix_s })
}

/// Moves one account's files. Returns `None` for a Maildir account.
async fn move_files(
    context: &Context,
    record: UserRecord,
    direction: AltMoveDirection,
    many: bool,
) -> Result<Option<AltMoveProgress>, AdminError> {
    let threads = &context.running.services.threads;
    let one = context.open(&record).await?;
    // Marks the account as in use for the duration of the move.
    let _session = one.account.activity.join();
    let _moving = one.account.locks.moving.lock().await;
    if one.account.is_retired() {
        return Err(AdminError::try_again(AccountError::Closed));
    }

    // Take the snapshot before the reader, because the account may be reopened in between.
    let snapshot = one.snapshot()?;
    let reader = one.reader()?;
    let plan = move || altmove::plan(&snapshot, &reader, &direction, Now { unix_us: time::unix_us() });
    let Some(mut moving) = threads.run(Whose::Node, IoClass::Command, plan).await?.map_err(failed)? else {
        return Ok(None);
    };

    let account = Arc::clone(&one.account);
    threads
        .run(Whose::Node, IoClass::Command, move || account.files().claim_alternatives())
        .await?
        .map_err(failed)?;

    let total = moving.remaining();
    while moving.remaining() > 0 {
        moving = threads
            .run(Whose::Node, IoClass::Background, move || move_batch(moving))
            .await?
            .map_err(failed)?;
        if !many {
            context.progress(total - moving.remaining(), total, "files", "altmove").await?;
        }
    }
    Ok(Some(moving.moved().clone()))
}

/// Each message becomes an object, which counts as one file.
async fn move_objects(
    context: &Context,
    record: UserRecord,
    before: Option<i64>,
) -> Result<Option<AltMoveProgress>, AdminError> {
    let one = context.open(&record).await?;
    if !altmove::applies(&one.reader()?) {
        return Ok(None);
    }
    let wanted =
        before.map_or(Conversion::FromObjects, |before_unix_s| Conversion::ToObjects { before_unix_s });
    let done = super::convert::convert(context, &one, wanted).await?;
    Ok(Some(AltMoveProgress {
        files: done.converted,
        bytes: done.bytes,
        damaged: done.unreadable.iter().map(Into::into).collect(),
    }))
}

fn move_batch(mut moving: AltMove) -> nfs_compat::Result<AltMove> {
    for _ in 0..FILES_AT_A_TIME {
        moving.step()?;
    }
    Ok(moving)
}

fn failed(error: nfs_compat::Error) -> AdminError {
    AdminError::new(ErrorKind::Disk, error.to_string())
}

fn summarize(
    user: &str,
    AltMoveProgress { files, bytes, damaged }: &AltMoveProgress,
    is_back: bool,
) -> UserOutcome {
    let way = if is_back { "back from" } else { "to" };
    let mut text = format!(
        "{user}: {files} of {bytes} bytes moved {way} the alternative storage\n",
        files = counted(files, "file")
    );
    let damaged: Vec<_> = damaged.iter().map(|file| file.display().to_string()).collect();
    for file in &damaged {
        text.push_str(&format!(
            "{user}: {file} stays, a message in it is damaged: see `roost verify {user}`\n"
        ));
    }

    let exit = if damaged.is_empty() { Exit::Ok } else { Exit::Error(ErrorKind::Data) };
    UserOutcome { text, value: json!({ "files": files, "bytes": bytes, "damaged": damaged }), exit }
}
