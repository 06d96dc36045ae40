//! Lists backups. The names come from the backups themselves, so that it works on an empty site.

use async_trait::async_trait;
use auth::UserName;
use backup::{AccountKey, Repository, SavedCatalog};
use catalog::Entry;
use futures::StreamExt as _;
use model::AccountId;
use schemars::JsonSchema;
use serde::Serialize;

use super::{ACCOUNTS_AT_ONCE, Failure, Report};
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::services::backup::BackupError;

/// Lists each account's newest backup, or all backups of the accounts that have had a name.
#[derive(Default, Serialize)]
pub struct ListBackups {
    pub user: Option<String>,
    /// Only the backups whose [`ListedBackup::cursor`] is greater.
    #[serde(skip)]
    pub after: Option<String>,
    /// Stops once it has this many.
    #[serde(skip)]
    pub limit: Option<usize>,
}

#[derive(Default, Serialize)]
pub struct BackupList {
    pub backups: Vec<ListedBackup>,
}

#[derive(Serialize, JsonSchema)]
pub struct ListedBackup {
    /// The account's last name.
    pub user: String,
    /// Its name at the time of the backup.
    pub saved_as: String,
    pub account: String,
    /// Tells apart the accounts that have had this id.
    pub generation: u64,
    pub time: String,
    pub mailboxes: u64,
    pub messages: u64,
    pub bytes: u64,
    /// The bodies that the site could not supply.
    pub unsaved: u64,
    pub held: bool,
    /// When the account was deleted.
    pub deleted: Option<String>,
    #[serde(skip)]
    pub cursor: String,
}

#[async_trait]
impl SiteOperation for ListBackups {
    type Reply = Report<BackupList>;
    const COMMAND: &str = "backup list";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let has_used = services.backup_status().await?.has_used(&context.running.config);
        let mut report = match services.backups.open().await {
            Err(BackupError::Repository(error @ backup::Error::NoMarker(_))) if !has_used => {
                context.warn(error).await?;
                Report::default()
            }
            opened => self.read(context, &opened?).await?,
        };

        if let Some(user) = &self.user
            && self.after.is_none()
            && report.done.backups.is_empty()
            && report.failures.is_empty()
        {
            return Err(AdminError::new(ErrorKind::NoUser, format!("there is no backup of {user}")));
        }
        report.done.backups.sort_by(|one, other| (&one.user, &one.time).cmp(&(&other.user, &other.time)));
        Ok(report)
    }
}

impl ListBackups {
    async fn read(
        &self,
        context: &AdminContext,
        repository: &Repository,
    ) -> Result<Report<BackupList>, AdminError> {
        let backups = &context.running.services.backups;
        let saved = backups.with(repository, |repository| repository.catalog_at(None)).await?;
        for problem in &saved.problems {
            context.warn(problem).await?;
        }
        let accounts = self.select(context, &saved).await;

        let total = accounts.len() as u64;
        let count = if self.user.is_some() { usize::MAX } else { 1 };
        let results = futures::stream::iter(accounts).map(|account| {
            let entry = latest_entry(context, &saved, account.id);
            let read =
                move |repository: &Repository| newest_backups(repository, account, entry.as_ref(), count);
            async move { (account, backups.with(repository, read).await) }
        });
        let mut results = results.buffered(ACCOUNTS_AT_ONCE);

        let mut report = Report::<BackupList>::default();
        let mut done = 0;
        while report.done.backups.len() < self.limit.unwrap_or(usize::MAX)
            && let Some((account, listed)) = results.next().await
        {
            for backup in listed? {
                match backup {
                    Ok(backup) if Some(&backup.cursor) > self.after.as_ref() => {
                        report.done.backups.push(backup)
                    }
                    Ok(_) => {}
                    Err(error) => {
                        report.failures.push(Failure::of_account(context, account.id, error.into()))
                    }
                }
            }
            done += 1;
            context.progress(done, total, "accounts", "listing").await?;
        }
        Ok(report)
    }

    /// The accounts to list, in the order of their cursors.
    async fn select(&self, context: &AdminContext, saved: &SavedCatalog) -> Vec<AccountKey> {
        let mut accounts = saved.accounts.clone();
        let first =
            self.after.as_ref().and_then(|after| after.split('-').next()).and_then(AccountId::parse_hex);
        accounts.retain(|account| Some(account.id) >= first);
        let Some(user) = &self.user else { return accounts };

        let auth = &context.running.services.auth;
        let name = auth.name(user);
        let found = auth.lookup(user).await.ok().flatten();
        let id = AccountId::parse_hex(user).or(found.map(|found| model::user::account_id(&found.account)));
        accounts.retain(|account| {
            let entry = latest_entry(context, saved, account.id);
            Some(account.id) == id
                || entry.zip(name.as_ref()).is_some_and(|(entry, name)| has_had(&entry, name))
        });
        accounts
    }
}

/// What the backups and the site know of an account together.
fn latest_entry(context: &AdminContext, saved: &SavedCatalog, id: AccountId) -> Option<Entry> {
    let live = context.running.services.directory.catalog.read().get(id);
    saved.table.get(id).into_iter().chain(live).reduce(|mut entry, live| {
        entry.merge(live);
        entry
    })
}

fn has_had(entry: &Entry, name: &UserName) -> bool {
    let record = &entry.record;
    let claimed = record.namings.iter().map(|naming| &naming.name);
    let freed = record.deletions.iter().flat_map(|deletion| &deletion.users);
    claimed.chain(freed).chain([&record.key, entry.user()]).any(|other| other == name)
}

/// The last `count` readable backups, and the errors of those in between, oldest first. Blocking.
fn newest_backups(
    repository: &Repository,
    account: AccountKey,
    entry: Option<&Entry>,
    mut count: usize,
) -> backup::Result<Vec<backup::Result<ListedBackup>>> {
    let mut deletions = entry.iter().flat_map(|entry| &entry.record.deletions);
    let deleted = deletions.find(|deletion| deletion.at_us > account.generation);
    let mut user =
        entry.filter(|entry| AccountKey::of(entry) == account).map(|entry| entry.user().to_string());

    let mut listed = Vec::new();
    let mut ids = repository.backups(account)?;
    while count > 0
        && let Some(id) = ids.pop()
    {
        let summary = match repository.summary(account, id) {
            // It has just been pruned.
            Err(backup::Error::Missing(_)) => continue,
            Err(error) if error.is_unreadable() => {
                listed.push(Err(error));
                continue;
            }
            summary => summary?,
        };

        let description = summary.description;
        let saved_as = description.entry.user().to_string();
        listed.push(Ok(ListedBackup {
            user: user.get_or_insert_with(|| saved_as.clone()).clone(),
            saved_as,
            account: account.id.to_string(),
            generation: account.generation,
            time: time_text(id.time_us),
            mailboxes: description.mailboxes,
            messages: description.messages,
            bytes: description.bytes,
            unsaved: summary.unsaved,
            held: description.protection.is_held,
            deleted: deleted.map(|deletion| time_text(deletion.at_us)),
            cursor: format!("{account}-{id}"),
        }));
        count -= 1;
    }
    listed.reverse();
    Ok(listed)
}

/// It has milliseconds, so that `--at` can tell two backups of one second apart.
pub(super) fn time_text(time_us: u64) -> String {
    let time = chrono::DateTime::from_timestamp_micros(time_us.cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}
