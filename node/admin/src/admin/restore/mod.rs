//! Restores accounts from backups. `docs/internals/restore.md` explains the steps.
//!
//! The node that gets the command reads the backup's catalog, decides which backup belongs to which account
//! ([`selection`]), and has each account's owner do the rest ([`at_owner`]).
//!
//! Invariants:
//! - A restore can be interrupted anywhere, and repeated.
//! - An account that this site lacks is marked before the catalog lists it, and serves nobody until it is complete.

mod additions;
pub mod at_owner;
mod home_copy;
mod missing;
mod refill;
mod remainder;
pub mod report;
pub mod saved_mailboxes;
pub mod selection;
pub mod source;
mod whole;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use backup::{AccountKey, Repository};
use catalog::Entry;
use futures::{FutureExt as _, StreamExt as _};
use model::MailboxName;
use serde::Serialize;

use super::moment::Moment;
use super::users::UserLookup;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::volume::io_pool::{IoClass, Whose};
use at_owner::RestoreAccount;
use report::{AccountRestored, RestoreReport};
use selection::{Relation, Selection, Selector};
use source::Source;

/// The accounts that are restored at once, for each node of the site.
const ACCOUNTS_PER_NODE: usize = 3;

#[derive(Clone, Default, Serialize)]
pub struct RestoreOptions {
    pub at: Option<Moment>,
    /// Patterns for the names in the backup.
    pub mailbox: Vec<String>,
    /// Takes each of them for a name, even if it has wildcards.
    pub exact: bool,
    /// Selects the mailboxes below them too.
    pub subfolders: bool,
    pub into: Option<String>,
    /// The path of a copy of a home, which is read instead of the backups.
    pub from: Option<String>,
    pub deleted: bool,
    /// Takes missing homes for lost even if they are many.
    pub accept_loss: bool,
    pub dry_run: bool,
}

impl RestoreOptions {
    pub fn at_us(&self) -> Option<u64> {
        self.at.map(|at| at.end_ms() * 1000 + 999)
    }

    fn parent(&self) -> Result<Option<MailboxName>, AdminError> {
        let parent = self.into.as_deref().map(MailboxName::new).transpose();
        parent.map_err(|error| AdminError::usage(format!("--into: {error}")))
    }

    fn is_partial(&self) -> bool {
        !self.mailbox.is_empty() || self.into.is_some()
    }

    /// Mail that was added to an empty account would keep the rest from returning under its UIDs.
    fn require_whole(&self) -> Result<(), AdminError> {
        if self.is_partial() {
            let message = "this site does not have the account: restore it without --mailbox and --into";
            return Err(AdminError::new(ErrorKind::Data, message));
        }
        Ok(())
    }
}

#[derive(Serialize)]
pub struct Restore {
    /// `None` stands for all accounts.
    pub user: Option<String>,
    #[serde(flatten)]
    pub options: RestoreOptions,
}

#[async_trait]
impl SiteOperation for Restore {
    type Reply = RestoreReport;
    const COMMAND: &str = "restore";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        self.options.parent()?;
        context.running.replicator.await_catalogs().await.map_err(AdminError::try_again)?;
        context.running.services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;

        let mut report = RestoreReport { dry_run: self.options.dry_run, ..RestoreReport::default() };
        if self.options.from.is_some() {
            self.restore_home_copies(context, &mut report).await?;
        } else {
            self.restore_backups(context, &mut report).await?;
        }

        let is_whole_site = self.user.is_none() && !self.options.dry_run && !self.options.is_partial();
        if is_whole_site && report.check().is_ok() {
            let replicator = Arc::clone(&context.running.replicator);
            context
                .running
                .services
                .threads
                .run(Whose::Node, IoClass::Command, move || replicator.note_complete_restore())
                .await??;
        }
        report.accounts.sort_by(|one, other| one.user.cmp(&other.user));
        Ok(report)
    }
}

impl Restore {
    async fn restore_backups(
        &self,
        context: &AdminContext,
        report: &mut RestoreReport,
    ) -> Result<(), AdminError> {
        let repository = source::repository(context).await?;
        let selected = self.select(context, &repository, report).await?;

        let reading = repository.clone();
        let runs = source::blocking(context, move || Ok(reading.last_runs()?)).await?;
        let rows = runs.into_iter().rev().flat_map(|run| run.accounts);
        let last_saved_us: BTreeMap<_, _> = rows.map(|row| (row.account, row.backup.time_us)).collect();

        let total = selected.len() as u64;
        let repository = &repository;
        let restore = move |one: Selection| {
            async move { (self.restore_one(context, repository, &one).await, one) }.boxed()
        };
        let at_once = ACCOUNTS_PER_NODE * context.running.locking.nodes().len().max(1);
        let mut results = futures::stream::iter(selected).map(restore).buffer_unordered(at_once);

        let mut done = 0;
        while let Some((mut result, one)) = results.next().await {
            if let Ok(restored) = &mut result
                && let Some(&last_us) = last_saved_us.get(&one.backup)
                && self.options.at_us().is_none_or(|at_us| last_us <= at_us)
            {
                restored.expect_backup_of(last_us);
            }
            self.record(report, one.entry.user().as_str(), result)?;

            done += 1;
            context.progress(done, total, "accounts", "restore").await?;
        }
        Ok(())
    }

    /// Chooses the accounts, and gives this site the catalog that they need.
    async fn select(
        &self,
        context: &AdminContext,
        repository: &Repository,
        report: &mut RestoreReport,
    ) -> Result<Vec<Selection>, AdminError> {
        let services = &context.running.services;
        let directory = Arc::clone(&services.directory);
        let repository = repository.clone();
        let options = self.options.clone();
        let read = move || {
            let local = directory.catalog.read().entries().collect();
            Selector::read(repository, local, &options)
        };
        let selector = source::blocking(context, read).await?;

        let mut wanted = None;
        if let Some(user) = &self.user {
            let name = services.auth.name(user).ok_or_else(|| AdminError::no_user(user))?;
            let found = services.auth.lookup(user).await.map_err(AdminError::try_again)?;
            let entry = selector.entry_of(&name, found.as_ref())?;
            if found.is_none() {
                check_needs_no_user(context, &entry).await?;
            }
            wanted = Some(entry);
        }
        let plan = source::blocking(context, move || selector.plan(wanted)).await?;
        report.problems = plan.problems;
        report.notes = plan.notes;

        if !self.options.dry_run && !self.options.is_partial() {
            let absent = plan.selected.iter().filter(|one| one.is_absent && one.relation == Relation::Own);
            let absent: Vec<_> = absent.map(|one| AccountKey::of(&one.entry)).collect();
            let directory = Arc::clone(&services.directory);
            let commit = move || {
                directory.queue_restores(&absent)?;
                directory.commit(plan.records.into_iter().map(Entry::from).collect())
            };
            services.threads.run(Whose::Node, IoClass::Command, commit).await??;
        }
        Ok(plan.selected)
    }

    async fn restore_one(
        &self,
        context: &AdminContext,
        repository: &Repository,
        one: &Selection,
    ) -> Result<AccountRestored, AdminError> {
        if one.is_absent {
            self.options.require_whole()?;
            if self.options.dry_run {
                let source = Source::read(context, repository, one.backup, self.options.at_us()).await?;
                return Ok(source.describe_whole(one.entry.user().as_str()));
            }
        }

        let operation = RestoreAccount {
            options: RestoreOptions {
                deleted: one.relation == Relation::FormerUser,
                accept_loss: self.options.accept_loss || self.user.is_some(),
                ..self.options.clone()
            },
            backup: Some(one.backup.to_string()),
            generation: Some(one.entry.record.generation()),
        };
        let user = context.target(&one.entry.record.id().to_string(), UserLookup::Current).await?;
        context.at_owner(&user, &operation).await
    }

    /// With `-A`, one account's failure does not stop the others, and one that has nothing to restore is passed over.
    fn record(
        &self,
        report: &mut RestoreReport,
        user: &str,
        result: Result<AccountRestored, AdminError>,
    ) -> Result<(), AdminError> {
        match result.map_err(|error| error.for_user(user)) {
            Ok(restored) => report.accounts.push(restored),
            Err(error) if self.user.is_some() => return Err(error),
            Err(error) if error.kind == ErrorKind::NotFound => report.notes.push(error.message),
            Err(error) => {
                report.failure.get_or_insert(error.kind);
                report.problems.push(error.message);
            }
        }
        Ok(())
    }
}

/// An account with a uid of its own needs the home that comes with its user, because it cannot create one.
async fn check_needs_no_user(context: &AdminContext, entry: &Entry) -> Result<(), AdminError> {
    let services = &context.running.services;
    if entry.stored().is_some()
        || services.auth.lookup(entry.user().as_str()).await.is_ok_and(|user| user.is_some())
    {
        return Ok(());
    }

    let owners = Arc::clone(&services.directory.owners);
    let account = entry.record.id();
    if services
        .threads
        .run(Whose::Node, IoClass::Command, move || owners.of_account(account))
        .await??
        .is_some()
    {
        let why = format!(
            "{} had a uid of its own: create the user and the home first, and then restore",
            entry.user()
        );
        return Err(AdminError::new(ErrorKind::NoUser, why));
    }
    Ok(())
}
