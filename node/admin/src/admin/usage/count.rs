//! Finds the outdated entries in the index of usage, and counts their accounts again.

use std::sync::Arc;

use account::snapshot::quota::GroupQuota;
use auth::UserRecord;
use catalog::{Amount, Entry, Membership, Usage};
use futures::{FutureExt as _, StreamExt as _, stream};

use crate::accounts::witness;
use crate::admin::listing::FoundUser;
use crate::admin::quota::GetQuota;
use crate::admin::{AccountOperation as _, AdminContext, AdminError};
use crate::pool::Urgency;
use crate::services::Purpose;
use crate::volume::io_pool::{IoClass, Whose};

/// Few enough to leave the user database's connections to logins.
pub(super) const ACCOUNTS_AT_ONCE: usize = 4;

#[derive(Default)]
pub(super) struct Counted {
    pub(super) amount: Amount,
    pub(super) group: Option<Arc<Membership>>,
    pub(super) at_us: u64,
}

impl From<Option<Usage>> for Counted {
    fn from(usage: Option<Usage>) -> Self {
        usage.map(|Usage { amount, group, at_us, .. }| Self { amount, group, at_us }).unwrap_or_default()
    }
}

/// Whether this site has files of an account that is not deleted.
pub(super) fn is_present(entry: &Entry) -> bool {
    entry.record.exists() && entry.stored().is_some() && !entry.is_deletion_pending()
}

/// The usage of each account, and why some of it is not current.
pub(super) async fn all(context: &AdminContext, entries: &[Entry]) -> (Vec<Counted>, Option<AdminError>) {
    let ledger = &context.running.services.directory.usage;
    let mut counted = Vec::with_capacity(entries.len());
    let mut outdated = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        tokio::task::coop::consume_budget().await;
        let usage = ledger.get(entry.record.id()).filter(|usage| usage.generation == entry.applied);
        if is_outdated(context, entry, usage.as_ref()).await {
            outdated.push(at);
        }
        counted.push(Counted::from(usage));
    }

    let total = outdated.len() as u64;
    let count = |at: usize| async move { (at, recount(context, &entries[at]).await) }.boxed();
    let mut results = stream::iter(outdated).map(count).buffer_unordered(ACCOUNTS_AT_ONCE);

    let mut failures = Vec::new();
    let mut done = 0;
    while let Some((at, result)) = results.next().await {
        match result {
            Ok(current) => counted[at] = current,
            Err(error) => failures.push(error.for_user(entries[at].user().as_str())),
        }

        done += 1;
        if let Err(left) = context.progress(done, total, "accounts", "counting").await {
            return (counted, Some(left));
        }
    }

    if failures.is_empty() && entries.len() == present_count(context) {
        ledger.note_journals_compared();
    }
    let failure = failures.first().map(|first| {
        let count = failures.len();
        AdminError::try_again(format!(
            "the figures are not current for {count} of the accounts, such as {first}"
        ))
    });
    (counted, failure)
}

/// It is 0 unless the journals have yet to be compared.
fn present_count(context: &AdminContext) -> usize {
    let directory = &context.running.services.directory;
    if directory.usage.may_lag_journals() {
        directory.catalog.read().entries().filter(is_present).count()
    } else {
        0
    }
}

pub(super) async fn is_outdated(context: &AdminContext, entry: &Entry, usage: Option<&Usage>) -> bool {
    let running = &context.running;
    let Some(usage) = usage.filter(|usage| usage.generation == entry.applied) else { return true };
    if witness::last_record(&running.locking, usage.account) > usage.lsn {
        return true;
    }

    let directory = &running.services.directory;
    if !directory.usage.is_in_doubt(usage) {
        return false;
    }
    let load = directory.load_of(entry);
    let directory = Arc::clone(directory);
    let entry = entry.clone();
    let at_us = usage.at_us;
    let compare = move || directory.is_journal_newer(&entry, at_us);
    running.services.threads.run(Whose::Account(&load), IoClass::Background, compare).await.unwrap_or(true)
}

/// Opens the account on its owner, which corrects the index.
pub(super) async fn recount(context: &AdminContext, entry: &Entry) -> Result<Counted, AdminError> {
    let services = &context.running.services;
    let id = entry.record.id();
    let user = user_of(context, entry).await?;
    if !services.router.is_moving_or_remote(id) {
        let opened = Urgency::Bulk.scope(services.open(&user, Purpose::Generation(entry.applied))).await;
        opened.map_err(AdminError::try_again)?;
        return Ok(services.directory.usage.get(id).into());
    }

    let target = context.target(&id.to_string(), GetQuota::LOOKUP).await?;
    let usage = context.at_owner(&target, &GetQuota).await?;
    let group = usage.group.map(|group| {
        Arc::new(Membership {
            name: group.name.into(),
            bytes: group.storage.limit,
            messages: group.messages.limit,
        })
    });
    let amount = Amount { bytes: usage.storage.used, messages: usage.messages.used };
    Ok(Counted { amount, group, at_us: crate::time::unix_us() })
}

/// What the user database says now.
pub(super) async fn group_of(
    context: &AdminContext,
    entry: &Entry,
) -> Result<Option<GroupQuota>, AdminError> {
    let user = user_of(context, entry).await?;
    let (quota, _) = context.running.services.quotas.read().resolve(&user.extra, None);
    Ok(quota.group)
}

async fn user_of(context: &AdminContext, entry: &Entry) -> Result<UserRecord, AdminError> {
    let FoundUser { record, has_user } = context.user_of(entry).await;
    has_user.map(|_| record).map_err(AdminError::try_again)
}
