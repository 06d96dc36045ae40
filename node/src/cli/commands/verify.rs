//! `roost verify` checks an account's files against its journal.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::api::admin::MissingBodyCounts;
use account::handle::AccountHandle;
use account::owner::admin::acl_files::ACL_FILE_IGNORED;
use account::owner::admin::verify::{Problem, Verified};
use account::owner::admin::verify_progress::VerifyProgress;
use auth::UserRecord;
use clap::Args;
use dsync::source::throttle::ReadThrottle;
use futures::FutureExt as _;
use model::count::{counted, counted_as};
use model::{EntryId, MailboxName, Uid};
use nfs_compat::publish;
use serde_json::json;
use store::paths::Home;

use crate::admin::users::OpenAccount;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::services::lifecycle::missing_home::IfVanished;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// How long a repair waits for the next message body from a peer site.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes read between progress updates.
const READ_BYTES: u64 = 4 << 20;
/// Interval at which the position is saved, so that an interrupted run can resume.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Size limit of a state file, enough for an account with a million mailboxes.
const STATE_BYTES_MAX: u64 = 64 << 20;

/// Read every byte of an account and report differences from the journal and index
///
/// Exits with 65 if any problem remains unrepaired.
#[derive(Debug, Args)]
#[command(override_usage = "roost verify [OPTIONS] <USER>\n       roost verify [OPTIONS] --all")]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// Rebuild derived files, fetch damaged or missing messages or a missing home from a peer site, then verify again
    #[arg(long)]
    repair: bool,
    /// Limit reading to this many KiB per second
    #[arg(long, value_name = "KIB")]
    throttle: Option<u64>,
    /// Skip accounts and messages verified since this time (a date, or an age such as "7d"); resumes an
    /// interrupted run
    #[arg(long, value_name = "WHEN")]
    unless_since: Option<String>,
}

impl VerifyArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let words = self.user.as_slice();
        CommandTarget::Chosen { selector: &self.whom, words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &VerifyArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;
    let since = args.unless_since.as_deref().map(crate::cli::typed_time::unix_s).transpose()?;

    let many = chosen.many;
    let turn = |record: UserRecord| {
        async move {
            let user = record.user.as_str().to_owned();
            let verified = verify(context, record, (args, since)).await?;
            Ok(verified.map(|verified| {
                let is_sound = verified.problems.iter().all(is_healed);
                let exit = if is_sound { Exit::Ok } else { Exit::Error(ErrorKind::Data) };
                let text =
                    if many && verified.problems.is_empty() { String::new() } else { text(&user, &verified) };
                UserOutcome { text, value: json!(verified), exit }
            }))
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::Findings), Some("verify"), &turn).await
}

/// Selects one of the files in which verification keeps state between runs.
type VerifyStateFile = fn(&Home) -> PathBuf;

async fn read_state(context: &Context, home: &Path, note: VerifyStateFile) -> Result<Vec<u8>, AdminError> {
    let directory = Arc::clone(&context.running.services.directory);
    let home = home.to_owned();
    let read = move || {
        let fs = directory.fs_in(&home)?;
        match fs.read(&note(&Home::recognise(&*fs, &home)?), STATE_BYTES_MAX) {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            text => text,
        }
    };
    let read = context.running.services.threads.run(Whose::Node, IoClass::Command, read).await?;
    read.map_err(AdminError::try_again)
}

/// Writes a state file, or removes it if `text` is `None`.
async fn write_state(
    context: &Context,
    home: &Path,
    note: VerifyStateFile,
    text: Option<String>,
) -> Result<(), AdminError> {
    let directory = Arc::clone(&context.running.services.directory);
    let home = home.to_owned();
    let write = move || -> nfs_compat::Result<()> {
        let fs = directory.fs_in(&home)?;
        let file = note(&Home::recognise(&*fs, &home)?);
        let Some(text) = text else { return fs.unlink_auxiliary(&file) };
        let directory = file.parent().unwrap_or(&home);
        publish(&*fs, directory, &file.file_name().unwrap_or_default().to_string_lossy(), text.as_bytes())
    };

    if let Err(error) = context.running.services.threads.run(Whose::Node, IoClass::Command, write).await? {
        // Not fatal: the next run reads the account again.
        tracing::debug!(%error, "cannot update the verification state file");
    }
    Ok(())
}

/// Verifies one account. Returns `None` if it already passed verification at or after `since`.
async fn verify(
    context: &Context,
    record: UserRecord,
    (args, since): (&VerifyArgs, Option<i64>),
) -> Result<Option<Verified>, AdminError> {
    let home = context.running.services.homes.home(&record);
    let home = home.map_err(|error| AdminError::usage(error.to_string()))?;

    let mut from = None;
    if let Some(since) = since {
        let sound = read_state(context, &home, Home::last_verified).await?;
        let sound = String::from_utf8_lossy(&sound).trim_end().parse::<i64>();
        if sound.is_ok_and(|at| at >= since) {
            return Ok(None);
        }
        let bookmark = VerifyProgress::parse(&read_state(context, &home, Home::verify_progress).await?);
        from = bookmark.filter(|bookmark| bookmark.began_unix_s >= since);
    }

    if args.repair {
        let if_vanished = if args.user.is_some() { IfVanished::Proceed } else { IfVanished::Refuse };
        let refilled = context.running.services.lifecycle.refill_missing_home(&record, if_vanished).await;
        refilled.map_err(|error| AdminError::try_again(error).for_user(record.user.as_str()))?;
    }
    let one = context.open(&record).await?;
    let verified = scan_and_repair(context, (&one, &home), args, from).await?;

    let sound = verified.problems.iter().all(is_healed).then(|| format!("{}\n", time::unix_s()));
    write_state(context, &home, Home::last_verified, sound).await?;
    write_state(context, &home, Home::verify_progress, None).await?;
    Ok(Some(verified))
}

async fn scan_and_repair(
    context: &Context,
    (one, home): (&OpenAccount, &Path),
    args: &VerifyArgs,
    from: Option<VerifyProgress>,
) -> Result<Verified, AdminError> {
    let first = scan(context, (one, home), args, from).await?;
    if !args.repair || first.problems.is_empty() {
        return Ok(first);
    }

    fetch_again(one, &first.problems).await?;
    one.account.rebuild_index().await?;
    let mut second = scan(context, (one, home), args, None).await?;
    // Also report the problems that the first pass resolved.
    let is_settled = |problem: &Problem| is_healed(problem) || matches!(problem, Problem::Removed { .. });
    second.problems = first.problems.into_iter().filter(is_settled).chain(second.problems).collect();
    Ok(second)
}

async fn scan(
    context: &Context,
    (one, home): (&OpenAccount, &Path),
    args: &VerifyArgs,
    from: Option<VerifyProgress>,
) -> Result<Verified, AdminError> {
    // Marks the account as in use for the duration of the scan.
    let _session = one.account.activity.join();
    let mut check = one.account.verify().await.map_err(AdminError::try_again)?;
    if let Some(bookmark) = from {
        check.resume_from(bookmark);
    }

    let bytes_per_s = args.throttle.map(|kib| kib.saturating_mul(1024));
    let mut pace = bytes_per_s.map(ReadThrottle::new);
    let at_a_time = bytes_per_s.map_or(READ_BYTES, |bytes| bytes.clamp(1, READ_BYTES));
    let mut noted = time::now();
    loop {
        let before = check.bytes();
        let read = move || {
            let more = check.read(at_a_time);
            (check, more)
        };
        let more;
        (check, more) = context.running.services.threads.run(Whose::Node, IoClass::Background, read).await?;

        if more && time::now() >= noted + SAVE_INTERVAL {
            noted = time::now();
            write_state(context, home, Home::verify_progress, Some(check.progress().to_string())).await?;
        }
        let (done, total) = check.counts();
        if args.user.is_some() {
            context.progress(done, total, "messages", "verify").await?;
        }

        if !more {
            break;
        }
        if let Some(pace) = &mut pace {
            pace.consume(check.bytes() - before).await;
        }
    }

    let shown = one.account.snapshot().ok_or_else(|| AdminError::try_again("the account was closed"))?;
    Ok(context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || check.finish(&shown))
        .await?)
}

/// Requests damaged or missing bodies from peer sites, and waits as long as they keep arriving.
async fn fetch_again(one: &OpenAccount, problems: &[Problem]) -> Result<(), AdminError> {
    let damaged: Vec<_> = problems.iter().filter_map(damaged).collect();
    let kept: Vec<_> = problems.iter().filter_map(damaged_kept).collect();
    if damaged.is_empty() && kept.is_empty() {
        return Ok(());
    }

    one.account.repair_kept(kept).await?;
    let count = |lost: MissingBodyCounts| lost.values().sum::<u64>();
    let mut left = count(one.account.repair_bodies(damaged).await?);
    let mut until = time::now() + FETCH_TIMEOUT;
    while left > 0 && time::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = count(one.account.count_missing_bodies().await?);
        if now < left {
            left = now;
            until = time::now() + FETCH_TIMEOUT;
        }
    }
    Ok(())
}

fn damaged(problem: &Problem) -> Option<(MailboxName, Uid)> {
    match problem {
        Problem::Missing { mailbox, uid, .. }
        | Problem::Unreadable { mailbox, uid, .. }
        | Problem::Changed { mailbox, uid, .. } => Some((MailboxName::new(mailbox).ok()?, Uid::new(*uid)?)),
        Problem::Orphan { .. }
        | Problem::Kept { .. }
        | Problem::Spoilt { .. }
        | Problem::NeverHere { .. }
        | Problem::Removed { .. }
        | Problem::Unlisted { .. }
        | Problem::LeftOut { .. }
        | Problem::AclFile { .. }
        | Problem::Healed { .. }
        | Problem::Journal { .. } => None,
    }
}

fn damaged_kept(problem: &Problem) -> Option<EntryId> {
    if let Problem::Kept { entry, .. } = problem { Some(*entry) } else { None }
}

fn is_healed(problem: &Problem) -> bool {
    matches!(problem, Problem::Healed { .. })
}

fn text(user: &str, verified: &Verified) -> String {
    let Verified { mailboxes, messages, bytes, read_before, kept, problems } = verified;
    let (healed, wrong): (Vec<_>, Vec<_>) = problems.iter().partition(|problem| is_healed(problem));
    let state = if wrong.is_empty() { "sound" } else { "DAMAGED" };

    let mut text = format!(
        "{user}: {state}: {messages} in {mailboxes}, {bytes} bytes read\n",
        messages = counted(messages, "message"),
        mailboxes = counted(mailboxes, "mailbox")
    );
    if *kept > 0 {
        text.push_str(&format!(
            "{user}: {} checked too\n",
            counted_as(
                kept,
                "removed message that must be kept was",
                "removed messages that must be kept were"
            )
        ));
    }
    if *read_before > 0 {
        text.push_str(&format!(
            "{user}: a run that was interrupted had found {read_before} sound\n",
            read_before = counted(read_before, "more message")
        ));
    }
    for problem in healed.into_iter().chain(wrong) {
        text.push_str(&format!("{user}: {}\n", describe_problem(problem)));
    }
    text
}

fn describe_problem(problem: &Problem) -> String {
    match problem {
        Problem::Missing { mailbox, uid, base } => {
            format!("{mailbox}, UID {uid}: the file {base} is missing")
        }
        Problem::Removed { mailbox, uid, base } => {
            format!(
                "{mailbox}, UID {uid}: the file {base} is gone; that is taken for another program's removal, and it is expunged"
            )
        }
        Problem::Unlisted { what } => format!("what lies on disk cannot be listed: {what}"),
        Problem::Unreadable { mailbox, uid, base, error } => {
            format!("{mailbox}, UID {uid}: {base} cannot be read: {error}")
        }
        Problem::Changed { mailbox, uid, base, what } => {
            format!("{mailbox}, UID {uid}: {base} is not what was delivered: {what}")
        }
        Problem::NeverHere { mailbox, uid, file } => format!(
            "{mailbox}, UID {uid}: it was missing from {file} when the store was taken over. It is shown, and cannot be read. Save it from \
             a backup; `roost account accept-loss` removes it"
        ),
        Problem::Spoilt { mailbox, uid, file, is_cut } => {
            let what = if *is_cut {
                "its end was cut off, and its beginning is shown"
            } else {
                "it is missing, and not shown"
            };
            format!(
                "{mailbox}, UID {uid}: {file} was gone or damaged when the store was taken over: {what}. Save it from a backup; \
                 after `roost account accept-loss` it is not named any more"
            )
        }
        Problem::Kept { mailbox, base, what, .. } => format!("{mailbox}, kept mail: the file {base} {what}"),
        Problem::Orphan { mailbox, base } => format!("{mailbox}: the file {base} is no message"),
        Problem::LeftOut { file, why } => format!("{file} may hold mail that was not taken in: {why}"),
        Problem::AclFile { file } => format!("{file} {ACL_FILE_IGNORED}"),
        Problem::Healed { what } => format!("put right: {what}"),
        Problem::Journal { what } => format!("the journal: {what}"),
    }
}
