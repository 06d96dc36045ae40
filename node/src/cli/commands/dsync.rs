//! `roost dsync`: migrates mail from another server while it is still in use, or restores it from a path.
//!
//! If the source is a peer site, the command instead compares the account at both sites, and can wait for
//! them to converge.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use account::Refused;
use account::api::replication::BlockedRemoval;
use clap::{Args, Subcommand};
use dsync::address::ServerAddress;
use dsync::imap::{Credentials, Secret};
use dsync::report::Report;
use dsync::run::{
    ImportOptions, MailboxQuery, Restore, SourceEndpoint, SourceSpec, SourceTrust, SyncEnvironment,
    SyncError, SyncJob, SyncProgress, run as run_job,
};
use dsync::{AddressError, DsyncMode, SourceAddress};
use futures::FutureExt as _;
use model::MailboxName;
use nfs_compat::{DiskFs, Fs as _};
use replication::compare::plan::{SitePlan, SyncBacklog};
use tokio::sync::watch;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::prompt;
use crate::cli::query::ParsedQuery;
use crate::cli::select_users::{
    SelectedAccount, UserOutput, UserPosition, UserSelector, for_each_account, resolve_users,
};
use crate::cli::target::{CommandTarget, OutputShape};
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
    /// Allow removing more than 100 messages and more than 5 % of an account, or a mailbox that a peer site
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
    /// Builds the command that copies the store at `path` into a user's account.
    pub(crate) fn for_store(user: &str, path: &std::path::Path) -> Result<Self, Failure> {
        let with = format!("--with={}", path.display());
        let words = ["dsync", "sync", &with, "--", user].map(str::to_owned);
        let crate::cli::Command::Dsync(command) = crate::cli::Cli::from_arguments(&words)?.command else {
            unreachable!("the arguments start with dsync")
        };
        Ok(command)
    }

    fn source(&self) -> &SourceArgs {
        match self {
            Self::Plan(PlanArgs { source, .. }) | Self::Sync(RunArgs { source, .. }) => source,
            Self::Mirror(RunArgs { source, .. }) => source,
        }
    }

    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let SourceArgs { whom: selector, user, .. } = self.source();
        CommandTarget::Chosen {
            selector,
            words: user.as_slice(),
            place: UserPosition::First,
            shape: OutputShape::MapIfJson,
        }
    }

    /// Adds the source's password or token, if one is needed, to the arguments for the node.
    pub(crate) fn with_password(&self, mut words: Vec<String>) -> Result<Vec<String>, Failure> {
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

fn first_line(file: &std::path::Path, what: &str) -> Result<String, Failure> {
    let bytes = DiskFs::new().read(file, PASSWORD_BYTES_MAX)?;
    let text = String::from_utf8(bytes);
    let text = text.map_err(|_| Failure::new(Exit::Data, format!("{} is not UTF-8", file.display())))?;
    let line = text.trim_start_matches('\u{feff}').lines().next().filter(|line| !line.is_empty());
    line.map(str::to_owned)
        .ok_or_else(|| Failure::new(Exit::Data, format!("{} has no {what}", file.display())))
}

pub(crate) async fn run(context: &Context, command: &DsyncCommand) -> Result<Exit, Failure> {
    let source = command.source();
    let words: Vec<String> = source.user.iter().cloned().collect();
    let chosen = resolve_users(context, &source.whom, &words, UserPosition::First).await?;
    let is_whole = AtomicBool::new(true);
    let exit = for_each_account(context, chosen, |one| {
        let is_whole = &is_whole;
        async move {
            if let Some(site) = peer_site(context, command.source())? {
                return with_site(context, &one, command, site).await;
            }
            let report = sync(context, &one, command).await?;
            is_whole.fetch_and(!report.has_errors(), Ordering::Relaxed);
            format_report(&one, &report)
        }
        .boxed()
    })
    .await?;
    Ok(if exit == Exit::Ok && !is_whole.into_inner() { Exit::Data } else { exit })
}

/// Returns the site name if `--with` names a peer site.
fn peer_site<'a>(context: &Context, source: &'a SourceArgs) -> Result<Option<&'a str>, Failure> {
    let sites = &context.running.config.replication.site;
    if !sites.iter().any(|site| site.name == source.with) {
        return Ok(None);
    }
    if !source.only.is_empty() || !source.skipped.is_empty() {
        return Err(Failure::usage("sites replicate whole accounts: omit --mailbox and --skip"));
    }
    Ok(Some(&source.with))
}

/// Compares an account with a peer site. For `sync` and `mirror`, also waits until both sites have converged.
///
/// Normal replication does the transfer. It merges in both directions, so neither site loses data that only
/// it had.
async fn with_site(
    context: &Context,
    one: &SelectedAccount,
    command: &DsyncCommand,
    site: &str,
) -> Result<UserOutput, Failure> {
    let replicator = &context.running.replicator;
    let unreachable = |why| Failure::try_again(format!("site {site}: {why}"));
    let (mut level, mut cost) =
        replicator.backlog(&one.account.replica(), site).await.map_err(unreachable)?;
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
                return Err(Failure::new(Exit::NotPermitted, what));
            }
            context.out.progress(total.saturating_sub(level.missing()), total, "changes", one.name()).await?;
            if time::now().duration_since(moved) > STALL_TIMEOUT {
                return Err(Failure::try_again(format!(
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
        format!("{}: the same here and at site {site}\n", one.name())
    } else {
        let SyncBacklog { to_send, to_receive, awaited_there, awaited_here, seen_there: _ } = &level;
        let counts = format!(
            "{}: site {site} lacks {to_send} changes and the text of {awaited_there} messages; this site lacks {to_receive} and \
             {awaited_here}\n",
            one.name(),
        );
        counts
            + &plan.as_ref().map_or_else(String::new, |plan| describe_plan(site, plan, &level))
            + &describe_removals(site, &blocked)
    };
    let mut value =
        serde_json::to_value(&level).map_err(|error| Failure::new(Exit::Software, error.to_string()))?;
    value["site"] = site.into();
    value["cost"] = serde_json::json!(cost);
    value["would_remove"] = serde_json::json!(blocked);
    value["same"] = (level.missing() == 0).into();
    match plan {
        Some(Ok([here, there])) => value["plan"] = serde_json::json!({ "here": here, "there": there }),
        Some(Err(why)) => value["no_plan"] = why.to_string().into(),
        None => {}
    }
    Ok(UserOutput { text, value })
}

/// The user-visible changes at this site and at the peer, or the reason why they could not be computed. The
/// counts are reported either way.
type PeerSyncPlan = Result<[SitePlan; 2], replication::error::ReplicationError>;

async fn plan(context: &Context, one: &SelectedAccount, site: &str) -> Result<PeerSyncPlan, Failure> {
    let replica = one.account.replica();
    tokio::select! {
        plan = context.running.replicator.plan(&replica, site) => Ok(plan),
        () = context.out.hung_up() => Err(rpc::admin::HungUp.into()),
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
            lines += &format!("{pending} messages get their text\n");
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
            "site {site} would remove {messages} of {of} messages in {mailbox}{whole}, and does not know who did\n"
        )
    };
    blocked.iter().map(line).collect()
}

async fn sync(context: &Context, one: &SelectedAccount, command: &DsyncCommand) -> Result<Report, Failure> {
    let job = job(context, one, command)?;
    let (progress, mut seen) = watch::channel(SyncProgress::default());
    let account = Arc::clone(&one.account);
    let environment = SyncEnvironment {
        storage: Arc::new(move |id| account.storage_of_copy(id)),
        volume: one.services.clone(),
        fs: context.running.fs.clone(),
        sharing: one.services.sharing.clone(),
        uidl_format: one.services.registry.limits().uidl_format.clone().into(),
        local_to_unix: crate::time::local_to_unix,
    };
    let running = async {
        let _exclusive = one.account.importing.try_lock().map_err(|_| SyncError::Busy)?;
        run_job(&job, &*one.account, &environment, &progress).await
    };
    tokio::pin!(running);
    let report = loop {
        tokio::select! {
            report = &mut running => break report,
            // The sender outlives the run.
            _ = seen.changed() => {
                let SyncProgress { done, total, mailbox } = seen.borrow_and_update().clone();
                context.out.progress(done, total, "messages", &format!("{} {mailbox}", one.name())).await?;
            }
            () = context.out.hung_up() => return Err(rpc::admin::HungUp.into()),
        }
    };
    report.map_err(|error| failure(&job, error))
}

fn format_report(one: &SelectedAccount, report: &Report) -> Result<UserOutput, Failure> {
    let value =
        serde_json::to_value(report).map_err(|error| Failure::new(Exit::Software, error.to_string()))?;
    let name = if one.many { format!("{}\n", one.name()) } else { String::new() };
    let text = format!("{name}{}", report.text());
    Ok(UserOutput { text, value })
}

fn job(context: &Context, one: &SelectedAccount, command: &DsyncCommand) -> Result<SyncJob, Failure> {
    let source = command.source();
    let (mode, is_dry, may_remove_many) = match command {
        DsyncCommand::Plan(args) if args.mirror => (DsyncMode::Mirror, true, false),
        DsyncCommand::Plan(_) => (DsyncMode::Sync, true, false),
        DsyncCommand::Sync(args) => (DsyncMode::Sync, false, args.yes),
        DsyncCommand::Mirror(args) => (DsyncMode::Mirror, false, args.yes),
    };
    let address = match source.with.strip_prefix("~/") {
        Some(below) if !source.import_query.is_empty() => {
            let home = one.services.homes.home(&one.record);
            SourceAddress::Path(
                home.map_err(|error| Failure::new(Exit::Config, error.to_string()))?.join(below),
            )
        }
        Some(_) | None => {
            SourceAddress::parse(&source.with, one.name()).map_err(|error| invalid_source(context, &error))?
        }
    };

    // Nothing in a store tells whether it is live or a backup, so following its removals takes an option.
    let is_restore =
        mode == DsyncMode::Sync && matches!(address, SourceAddress::Path(_)) && source.remember_as.is_none();
    let restore = if is_restore || !source.import_query.is_empty() { Some(restore(source)?) } else { None };
    let label = match restore {
        Some(_) => format!("restore-{}-{}", context.running.config.cluster.site, time::unix_us()),
        None => source.remember_as.clone().unwrap_or_else(|| address.label()),
    };

    let origin = match address {
        SourceAddress::Imap(server) => SourceSpec::Server(source_endpoint(source, server)?),
        SourceAddress::Path(path) => SourceSpec::Store { path, throttle: throttle(source) },
    };
    let only = source.only.clone();
    let skipped = source.skipped.clone();
    Ok(SyncJob { mode, restore, is_dry, may_remove_many, origin, label, only, skipped })
}

fn restore(source: &SourceArgs) -> Result<Restore, Failure> {
    if source.import_query.is_empty() {
        return Ok(Restore::InPlace);
    }
    let parent = source.import_into.as_deref().map(MailboxName::new).transpose();
    let parent = parent.map_err(|error| Failure::usage(format!("the parent mailbox: {error}")))?;

    let now = time::unix_s();
    let parsed = ParsedQuery::parse(&source.import_query, now)?;
    let query: Arc<MailboxQuery> =
        Arc::new(move |name, view| parsed.for_mailbox(name, view, now).map_err(|error| error.to_string()));
    Ok(Restore::Import(ImportOptions { parent, query, subscribes: source.import_subscribe }))
}

fn source_endpoint(source: &SourceArgs, server: ServerAddress) -> Result<SourceEndpoint, Failure> {
    let Some(password) = source.source_password.clone() else {
        return Err(Failure::usage("no password was given"));
    };
    let secret = match source.token_file {
        Some(_) => Secret::Token(password),
        None => Secret::Password { password, master: source.master.clone() },
    };
    let credentials = Credentials { user: server.user.clone(), secret };
    let trust = source.source_ca.clone().map_or(SourceTrust::System, SourceTrust::File);
    let plaintext = source.plaintext;
    Ok(SourceEndpoint { server, credentials, trust, plaintext, throttle: throttle(source) })
}

/// The rate limit in bytes per second.
fn throttle(source: &SourceArgs) -> Option<u64> {
    source.throttle.map(|kib| kib.saturating_mul(1024))
}

/// Builds the usage error for an invalid `--with` value.
fn invalid_source(context: &Context, error: &AddressError) -> Failure {
    match error {
        AddressError::Site(name) if *name == context.running.config.cluster.site => {
            Failure::usage(format!("{name} is this site: name another one"))
        }
        AddressError::Site(_) | AddressError::Relative(_) | AddressError::Unreadable(_) => {
            Failure::usage(format!("{error}; write imaps://USER@HOST, or a path"))
        }
    }
}

fn failure(job: &SyncJob, problem: SyncError) -> Failure {
    let there = match &job.origin {
        SourceSpec::Server(endpoint) => format!("{} at {}", endpoint.credentials.user, endpoint.server.host),
        SourceSpec::Store { path, .. } => path.display().to_string(),
    };
    match problem {
        SyncError::Lost(why) | SyncError::Throttled(_, why) => Failure::try_again(format!(
            "{there}: {why}; mail copied so far is kept, repeat the command to resume"
        )),
        SyncError::Refused(why) => Failure::new(Exit::NotPermitted, format!("{there}: {why}")),
        // A mailbox error normally goes into that mailbox's report and does not stop the run.
        SyncError::Mailbox(why) => Failure::new(Exit::Data, format!("{there}: {why}")),
        SyncError::MassRemoval { .. } => Failure::new(Exit::NotPermitted, problem.to_string()),
        SyncError::Busy => Failure::try_again(problem),
        SyncError::Account(refused @ Refused::NotOwner) => {
            Failure::try_again(format!("{refused}: mail copied so far is kept, repeat the command to resume"))
        }
        SyncError::Account(refused) => refused.into(),
        SyncError::Spool(error) => error.into(),
        SyncError::NotDone(why) => why.into(),
    }
}
