//! Copies mail into an account from another server, or from a store on this node.

use std::path::PathBuf;
use std::sync::Arc;

use account::Refused;
use async_trait::async_trait;
use dsync::address::ServerAddress;
use dsync::imap::{Credentials, Secret};
use dsync::report::Report;
use dsync::run::{
    ImportOptions, MailboxQuery, Restore, SourceEndpoint, SourceSpec, SourceTrust, SyncEnvironment,
    SyncError, SyncJob, SyncProgress, run as run_job,
};
use dsync::{AddressError, DsyncMode, SourceAddress};
use model::MailboxName;
use serde::Serialize;
use tokio::sync::watch;

use super::query::ParsedQuery;
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::time;

/// The fields are the options of `roost dsync sync`.
#[derive(Default, Serialize)]
pub struct SyncAccount {
    /// A URL or a path.
    pub with: String,
    /// Allows removing a large part of the account.
    pub yes: bool,
    #[serde(rename = "mailbox")]
    pub only: Vec<String>,
    #[serde(rename = "skip")]
    pub skipped: Vec<String>,
    pub remember_as: Option<String>,
    /// In KiB per second.
    pub throttle: Option<u64>,

    pub source_password: Option<String>,
    /// Set if `source_password` is a token that the caller has read from this file.
    pub token_file: Option<PathBuf>,
    pub master: Option<String>,
    pub source_ca: Option<PathBuf>,
    pub plaintext: bool,

    /// Unless it is empty, only the messages that match this query are added.
    pub import_query: Vec<String>,
    pub import_into: Option<String>,
    pub import_subscribe: bool,
}

#[async_trait]
impl AccountOperation for SyncAccount {
    type Reply = Report;
    const COMMAND: &str = "dsync sync";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        run(context, &one, &job(context, &one, self, DsyncMode::Sync)?).await
    }
}

/// Runs a job until it ends or the caller disconnects.
pub async fn run(context: &AdminContext, one: &OpenAccount, job: &SyncJob) -> Result<Report, AdminError> {
    let (progress, mut seen) = watch::channel(SyncProgress::default());
    let account = Arc::clone(&one.account);
    let environment = SyncEnvironment {
        storage: Arc::new(move |id| account.files().storage_of_copy(id)),
        volume: one.services.clone(),
        fs: Arc::clone(&one.account.fs),
        sharing: one.services.sharing.prefix.clone(),
        uidl_format: one.services.registry.limits().uidl_format.clone().into(),
        local_to_unix: crate::time::local_to_unix,
    };

    let running = async {
        let _exclusive = one.account.locks.importing.try_lock().map_err(|_| SyncError::Busy)?;
        run_job(job, &*one.account, &environment, &progress).await
    };
    tokio::pin!(running);

    let report = loop {
        tokio::select! {
            report = &mut running => break report,
            // The sender outlives the run.
            _ = seen.changed() => {
                let SyncProgress { done, total, mailbox } = seen.borrow_and_update().clone();
                context.progress(done, total, "messages", &format!("{} {mailbox}", one.name())).await?;
            }
            () = context.hung_up() => return Err(rpc::admin::HungUp.into()),
        }
    };
    report.map_err(|error| failure(job, error))
}

pub fn job(
    context: &AdminContext,
    one: &OpenAccount,
    source: &SyncAccount,
    mode: DsyncMode,
) -> Result<SyncJob, AdminError> {
    let address = match source.with.strip_prefix("~/") {
        Some(below) if !source.import_query.is_empty() => {
            let home = one.services.homes.home(&one.record);
            SourceAddress::Path(
                home.map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?.join(below),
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
    Ok(SyncJob { mode, restore, is_dry: false, may_remove_many: source.yes, origin, label, only, skipped })
}

fn restore(source: &SyncAccount) -> Result<Restore, AdminError> {
    if source.import_query.is_empty() {
        return Ok(Restore::InPlace);
    }
    let parent = source.import_into.as_deref().map(MailboxName::new).transpose();
    let parent = parent.map_err(|error| AdminError::usage(format!("the parent mailbox: {error}")))?;

    let now = time::unix_s();
    let parsed = ParsedQuery::parse(&source.import_query, now)?;
    let query: Arc<MailboxQuery> =
        Arc::new(move |name, view| parsed.for_mailbox(name, view, now).map_err(|error| error.to_string()));
    Ok(Restore::Import(ImportOptions { parent, query, subscribes: source.import_subscribe }))
}

fn source_endpoint(source: &SyncAccount, server: ServerAddress) -> Result<SourceEndpoint, AdminError> {
    let Some(password) = source.source_password.clone() else {
        return Err(AdminError::usage("no password was given"));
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
fn throttle(source: &SyncAccount) -> Option<u64> {
    source.throttle.map(|kib| kib.saturating_mul(1024))
}

/// Builds the usage error for an invalid `--with` value.
fn invalid_source(context: &AdminContext, error: &AddressError) -> AdminError {
    match error {
        AddressError::Site(name) if *name == context.running.config.cluster.site => {
            AdminError::usage(format!("{name} is this site: name another one"))
        }
        AddressError::Site(_) | AddressError::Relative(_) | AddressError::Unreadable(_) => {
            AdminError::usage(format!("{error}; write imaps://USER@HOST, or a path"))
        }
    }
}

fn failure(job: &SyncJob, problem: SyncError) -> AdminError {
    let there = match &job.origin {
        SourceSpec::Server(endpoint) => format!("{} at {}", endpoint.credentials.user, endpoint.server.host),
        SourceSpec::Store { path, .. } => path.display().to_string(),
    };
    match problem {
        SyncError::Lost(why) | SyncError::Throttled(_, why) => AdminError::try_again(format!(
            "{there}: {why}; mail copied so far is kept, repeat the command to resume"
        )),
        SyncError::Refused(why) => AdminError::new(ErrorKind::NotPermitted, format!("{there}: {why}")),
        // A mailbox error normally goes into that mailbox's report and does not stop the run.
        SyncError::Mailbox(why) => AdminError::new(ErrorKind::Data, format!("{there}: {why}")),
        SyncError::MassRemoval { .. } => AdminError::new(ErrorKind::NotPermitted, problem.to_string()),
        SyncError::Busy => AdminError::try_again(problem),
        SyncError::Account(refused @ Refused::NotOwner) => AdminError::try_again(format!(
            "{refused}: mail copied so far is kept, repeat the command to resume"
        )),
        SyncError::Account(refused) => refused.into(),
        SyncError::Spool(error) => error.into(),
        SyncError::NotDone(why) => why.into(),
    }
}
