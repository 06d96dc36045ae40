//! `roost dsync`: migrates mail from another server while it is still in use, or restores it from a path.
//!
//! If the source is a peer site, the command instead compares the account at both sites, and can wait for
//! them to converge.

use std::path::PathBuf;
use std::time::Duration;

use account::api::replication::BlockedRemoval;
use clap::{Args, Subcommand};
use dsync::DsyncMode;
use dsync::report::Report;
use dsync::run::SyncJob;
use futures::FutureExt as _;
use model::count::{counted, counted_as};
use nfs_compat::{DiskFs, Fs as _};
use replication::compare::plan::{SitePlan, SyncBacklog};
use serde_json::json;

use crate::admin::sync::SyncAccount;
use crate::admin::users::OpenAccount;
use crate::admin::{AccountOperation as _, AdminError, ErrorKind, sync};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::prompt;
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::time;

const PASSWORD_BYTES_MAX: u64 = 64 << 10;
/// A sync with a peer site fails after this long without progress. This leaves time for refused changes,
/// which are retried within a minute.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval between comparisons with the peer site.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Subcommand)]
pub(crate) enum DsyncCommand {
    /// Show what a sync would change in each mailbox, without changing anything
    Plan(PlanArgs),
    /// Copy a server's new mail and changes, keeping local changes; from a path, only add what is missing
    Sync(RunArgs),
    /// Make the account match the source, removing local-only data; with a peer site, merge both ways like
    /// sync
    Mirror(RunArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    source: Box<SourceArgs>,
    /// Show what a mirror would change
    #[arg(long)]
    mirror: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    source: Box<SourceArgs>,
    /// Allow removing over 100 messages and 5 % of an account, over 20 and most of it, or a mailbox that a peer site
    /// has no record of
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
struct SourceArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// Source of the mail: imaps://HOST, imaps://USER@HOST:PORT, imap://..., a path on the node, or the name
    /// of a peer site to compare with. A path may be a Maildir, mdbox, sdbox, mbox, or an account's home in
    /// another Roost mail tree. {user}, {local} and {domain} expand from the local user name
    #[arg(long = "with", value_name = "SOURCE")]
    with: String,
    /// Read the source password from the first line of this file instead of prompting
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Log in with XOAUTH2, using the OAuth 2.0 access token on the first line of this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["password_file", "master"])]
    token_file: Option<PathBuf>,
    /// Log in to the source as this master user, with the master user's password
    #[arg(long, value_name = "NAME")]
    master: Option<String>,
    /// Include only mailboxes whose name at the source matches a pattern such as 'Archive*'
    #[arg(long = "mailbox", value_name = "PATTERN")]
    only: Vec<String>,
    /// Exclude mailboxes that match a pattern
    #[arg(long = "skip", value_name = "PATTERN")]
    skipped: Vec<String>,
    /// Store the sync state under this name instead of USER@HOST, so that it survives a change of address.
    /// With a path, follow the store's changes and removals: never use it with a backup
    #[arg(long, value_name = "NAME")]
    remember_as: Option<String>,
    /// Limit reading to this many KiB per second
    #[arg(long, value_name = "KIB")]
    throttle: Option<u64>,
    /// Trust the server or CA certificate in this file on the node
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Send the password even if the source offers no encryption
    #[arg(long)]
    plaintext: bool,
    /// The password or token, passed on by the command-line client
    #[arg(long, value_name = "PASSWORD", hide = true)]
    source_password: Option<String>,
    /// One word of the search query, passed on by `doveadm import`
    #[arg(long, value_name = "WORD", hide = true, conflicts_with = "remember_as")]
    import_query: Vec<String>,
    /// The parent mailbox, passed on by `doveadm import`
    #[arg(long, value_name = "PARENT", hide = true, requires = "import_query")]
    import_into: Option<String>,
    /// The option -s of `doveadm import`
    #[arg(long, hide = true, requires = "import_query")]
    import_subscribe: bool,
}

impl DsyncCommand {
    fn source(&self) -> &SourceArgs {
        match self {
            Self::Plan(PlanArgs { source, .. }) | Self::Sync(RunArgs { source, .. }) => source,
            Self::Mirror(RunArgs { source, .. }) => source,
        }
    }

    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let SourceArgs { whom: selector, user, .. } = self.source();
        CommandTarget::Chosen { selector, words: user.as_slice(), place: UserPosition::First }
    }

    /// Adds the source's password or token, if one is needed, to the arguments for the node.
    pub(crate) fn with_password(&self, mut words: Vec<String>) -> Result<Vec<String>, AdminError> {
        let source = self.source();
        if !source.with.contains("://") || source.source_password.is_some() {
            return Ok(words);
        }
        let password = match (&source.token_file, &source.password_file) {
            (Some(file), _) => first_line(file, "token")?.trim().to_owned(),
            (None, Some(file)) => first_line(file, "password")?,
            (None, None) => prompt::password(&format!("Password at {}: ", source.with))?,
        };
        // Options must come before `--`.
        let at = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.insert(at, format!("--source-password={password}"));
        Ok(words)
    }
}

fn first_line(file: &std::path::Path, what: &str) -> Result<String, AdminError> {
    let bytes = DiskFs::new().read(file, PASSWORD_BYTES_MAX)?;
    let (text, _, is_lossy) = encoding_rs::UTF_8.decode(&bytes);
    if is_lossy {
        return Err(AdminError::new(ErrorKind::Data, format!("{} is not UTF-8", file.display())));
    }

    let line = text.lines().next().filter(|line| !line.is_empty());
    line.map(str::to_owned)
        .ok_or_else(|| AdminError::new(ErrorKind::Data, format!("{} has no {what}", file.display())))
}

pub(crate) async fn run(context: &Context, command: &DsyncCommand) -> Result<Exit, AdminError> {
    let source = command.source();
    let mut chosen =
        resolve_users(context, &source.whom, source.user.as_slice(), UserPosition::First).await?;
    if matches!(peer_site(context, source), Ok(None)) {
        chosen = chosen.only_current();
    }
    let many = chosen.many;

    // Skipped mail sets the exit code only if no account failed, because a script must repeat those.
    let skipped = &parking_lot::Mutex::new(Exit::Ok);
    let step = |record| {
        async move {
            let one = context.open(&record).await?;
            if let Some(site) = peer_site(context, source)? {
                return with_site(context, &one, command, site, many).await.map(Some);
            }

            let report = copy(context, &one, command).await?;
            if exit_of(&report) != Exit::Ok {
                *skipped.lock() = exit_of(&report);
            }

            let heading = if many { format!("{}\n", one.name()) } else { String::new() };
            let is_idle = report.is_empty() && report.elsewhere == 0;
            let text = if many && is_idle { String::new() } else { heading + &report.text() };
            Ok(Some(UserOutcome { text, value: json!(report), exit: Exit::Ok }))
        }
        .boxed()
    };

    let exit = report_each_user(
        context,
        chosen.with_total(Total::of_changes(matches!(command, DsyncCommand::Plan(_)))),
        None,
        &step,
    )
    .await?;
    Ok(exit.and(*skipped.lock()))
}

/// Returns the site name if `--with` names a peer site.
fn peer_site<'a>(context: &Context, source: &'a SourceArgs) -> Result<Option<&'a str>, AdminError> {
    let sites = context.running.roster.peer_sites();
    if !sites.iter().any(|site| site.name == source.with) {
        return Ok(None);
    }
    if !source.only.is_empty() || !source.skipped.is_empty() {
        return Err(AdminError::usage("sites replicate whole accounts: omit --mailbox and --skip"));
    }
    Ok(Some(&source.with))
}

/// Compares an account with a peer site. For `sync` and `mirror`, also waits until both sites have converged.
///
/// Normal replication does the transfer. It merges in both directions, so neither site loses data that only
/// it had.
async fn with_site(
    context: &Context,
    one: &OpenAccount,
    command: &DsyncCommand,
    site: &str,
    is_one_of_many: bool,
) -> Result<UserOutcome, AdminError> {
    let replicator = &context.running.replicator;
    let unreachable = |why| AdminError::try_again(format!("site {site}: {why}"));
    let (mut level, mut cost) =
        replicator.backlog(&one.account.replica(), site).await.map_err(unreachable)?;
    let was_same = level.missing() == 0;
    let may_remove_many = match command {
        DsyncCommand::Plan(_) => None,
        DsyncCommand::Sync(args) | DsyncCommand::Mirror(args) => Some(args.yes),
    };
    let mut blocked =
        replicator.guarded_removals(&one.account.replica(), site, false).await.map_err(unreachable)?;

    if let Some(yes) = may_remove_many {
        replicator.retry(&one.account.replica());
        let total = level.missing();
        let mut moved = time::now();
        while level.missing() > 0 {
            blocked =
                replicator.guarded_removals(&one.account.replica(), site, yes).await.map_err(unreachable)?;
            if !yes && !blocked.is_empty() {
                let what = format!(
                    "{}check what site {site} has lost; if the removal is intended, repeat the \
                     command with --yes",
                    describe_removals(site, &blocked)
                );
                return Err(AdminError::new(ErrorKind::NotPermitted, what));
            }

            context.progress(total.saturating_sub(level.missing()), total, "changes", one.name()).await?;
            if time::now().duration_since(moved) > STALL_TIMEOUT {
                return Err(AdminError::try_again(format!(
                    "site {site}: replication has stalled; check `roost replication status` at both sites"
                )));
            }

            tokio::time::sleep(POLL_INTERVAL).await;
            let before = level;
            (level, cost) = replicator.backlog(&one.account.replica(), site).await.map_err(unreachable)?;
            if level != before {
                moved = time::now();
            }
        }
    }

    let is_plan = matches!(command, DsyncCommand::Plan(_)) && level.missing() > 0;
    let plan = if is_plan { Some(plan(context, one, site).await?) } else { None };
    let text = if level.missing() == 0 {
        blocked.clear();
        if is_one_of_many && was_same {
            String::new()
        } else {
            format!("{}: the same here and at site {site}\n", one.name())
        }
    } else {
        let SyncBacklog { to_send, to_receive, awaited_there, awaited_here, seen_there: _ } = &level;
        let counts = format!(
            "{}: site {site} lacks {to_send} and the text of {awaited_there}; this site lacks {to_receive} and \
             {awaited_here}\n",
            one.name(),
            to_send = counted(to_send, "change"),
            awaited_there = counted(awaited_there, "message")
        );
        counts
            + &plan.as_ref().map_or_else(String::new, |plan| describe_plan(site, plan, &level))
            + &describe_removals(site, &blocked)
    };

    let mut value = serde_json::to_value(&level)
        .map_err(|error| AdminError::new(ErrorKind::Software, error.to_string()))?;
    value["site"] = site.into();
    value["cost"] = serde_json::json!(cost);
    value["would_remove"] = serde_json::json!(blocked);
    value["same"] = (level.missing() == 0).into();
    match plan {
        Some(Ok([here, there])) => value["plan"] = serde_json::json!({ "here": here, "there": there }),
        Some(Err(why)) => value["no_plan"] = why.to_string().into(),
        None => {}
    }
    Ok(UserOutcome { text, value, exit: Exit::Ok })
}

/// The user-visible changes at this site and at the peer, or the reason why they could not be computed. The
/// counts are reported either way.
type PeerSyncPlan = Result<[SitePlan; 2], replication::error::ReplicationError>;

async fn plan(context: &Context, one: &OpenAccount, site: &str) -> Result<PeerSyncPlan, AdminError> {
    let replica = one.account.replica();
    tokio::select! {
        plan = context.running.replicator.plan(&replica, site) => Ok(plan),
        () = context.hung_up() => Err(rpc::admin::HungUp.into()),
    }
}

/// Describes the user-visible changes that a sync would make at each site.
fn describe_plan(site: &str, plan: &PeerSyncPlan, level: &SyncBacklog) -> String {
    let [here, there] = match plan {
        Ok(sides) => sides,
        Err(why) => return format!("what users would see of that is not known: site {site}: {why}\n"),
    };

    let side = |title: String, SitePlan { refused, report }: &SitePlan, pending: usize| {
        let mut lines = String::new();
        if let Some(why) = refused {
            lines = format!("nothing of this is taken in now: {why}\n");
        }
        if pending > 0 {
            lines +=
                &format!("{}\n", counted_as(pending, "message gets its text", "messages get their text"));
        }
        match report.is_empty() {
            true if pending == 0 => lines += "nothing that users see\n",
            true => {}
            false => lines += &report.text(),
        }
        format!("{title}:\n{}", lines.lines().map(|line| format!("    {line}\n")).collect::<String>())
    };

    side("here".into(), here, level.awaited_here)
        + &side(format!("at site {site}"), there, level.awaited_there)
}

/// Describes the local removals that the peer's state would cause, one line per mailbox.
fn describe_removals(site: &str, blocked: &[BlockedRemoval]) -> String {
    let line = |BlockedRemoval { mailbox, messages, of, whole }: &BlockedRemoval| {
        let whole = if *whole { ", and the mailbox" } else { "" };
        format!(
            "site {site} would remove {messages} of {of} in {mailbox}{whole}, and does not know who did\n",
            of = counted(of, "message")
        )
    };
    blocked.iter().map(line).collect()
}

async fn copy(context: &Context, one: &OpenAccount, command: &DsyncCommand) -> Result<Report, AdminError> {
    let job = |mode, yes| sync::job(context, one, &SyncAccount { yes, ..command.source().operation() }, mode);
    let job = match command {
        DsyncCommand::Plan(args) => {
            let mode = if args.mirror { DsyncMode::Mirror } else { DsyncMode::Sync };
            SyncJob { is_dry: true, ..job(mode, false)? }
        }
        DsyncCommand::Sync(args) => job(DsyncMode::Sync, args.yes)?,
        DsyncCommand::Mirror(args) => job(DsyncMode::Mirror, args.yes)?,
    };
    sync::run(context, one, &job).await
}

/// Copies the store at `path` into a user's account, and prints the report.
pub(super) async fn copy_store(
    context: &Context,
    user: &str,
    path: &std::path::Path,
) -> Result<Exit, AdminError> {
    let operation = SyncAccount { with: path.display().to_string(), ..SyncAccount::default() };
    let report = operation.run(context, &context.target(user, SyncAccount::LOOKUP).await?).await?;
    context.respond(report.text(), json!(report)).await?;
    Ok(exit_of(&report))
}

fn exit_of(report: &Report) -> Exit {
    if report.has_errors() { Exit::Error(ErrorKind::Data) } else { Exit::Ok }
}

impl SourceArgs {
    fn operation(&self) -> SyncAccount {
        SyncAccount {
            with: self.with.clone(),
            token_file: self.token_file.clone(),
            master: self.master.clone(),
            only: self.only.clone(),
            skipped: self.skipped.clone(),
            remember_as: self.remember_as.clone(),
            throttle: self.throttle,
            source_ca: self.source_ca.clone(),
            plaintext: self.plaintext,
            source_password: self.source_password.clone(),
            import_query: self.import_query.clone(),
            import_into: self.import_into.clone(),
            import_subscribe: self.import_subscribe,
            yes: false,
        }
    }
}
