//! Ends an account at all sites: deletes it, merges it into another, or hands its user back to another server.

use std::time::Duration;

use account::handle::AccountHandle;
use async_trait::async_trait;
use auth::UserRecord;
use catalog::{DeletionCause, Entry, InterimMail};
use model::VersionVector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::accounts::check_changeable;
use super::users::{TargetUser, UserLookup};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::error::AccountError;
use crate::accounts::removal::proof::HomeSource;
use crate::accounts::removal::{DeletionOrder, DeletionScope, RemovalOutcome, Removed};
use crate::services::Purpose;
use crate::services::lifecycle::AccountAdminError;
use crate::services::lifecycle::interim::is_recent;
use crate::services::lifecycle::transit::InTransit;
use crate::time;

/// How long a deletion waits for the peer sites' mail and holds.
const AGREEMENT_WAIT: Duration = Duration::from_secs(3);
/// How long a merge waits for the mail to arrive.
const MERGE_WAIT: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteAccount {
    /// Destroy the mail at once, also that of earlier deletions, although mail.keep_deleted is set
    #[serde(default)]
    pub now: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct AccountDeleted {
    pub user: String,
    pub deleted: bool,
    /// The sites that will delete the account as soon as they can.
    pub pending_sites: Vec<String>,
    /// True if `account undelete` can bring the account back at this site.
    #[serde(default)]
    pub kept: bool,
    /// Describes each place with mail that the deletion has left, because it belongs to another account.
    #[serde(default)]
    pub left: Vec<String>,
    /// Why each pending site has not confirmed.
    #[serde(skip)]
    pub reasons: Vec<String>,
}

#[async_trait]
impl AccountOperation for DeleteAccount {
    type Reply = AccountDeleted;
    const COMMAND: &str = "account delete --yes";
    /// A repeat still ends the shares that were made to the name meanwhile.
    const LOOKUP: UserLookup = UserLookup::EvenIfDeleted;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let record = &user.record;
        let failed = |error| failure(record, error);
        services.lifecycle.refresh_catalog().await.map_err(failed)?;

        let entry = services.directory.catalog.read().entry(&record.account);
        check_name(context, user, &entry).await?;
        if !self.now {
            services.lifecycle.review_interim(&entry.record).await.map_err(AdminError::try_again)?;
            check_no_interim_mail(context, record).await?;
        }

        let before = services.directory.catalog.read().entry(&record.account);
        let was_deleted = !before.record.deletions.is_empty();
        if before.is_deletion_pending() {
            match services.lifecycle.settle(&record.account).await {
                // The command confirms that the home or the store is gone.
                Ok(())
                | Err(AccountAdminError::Account(
                    AccountError::HomeUnknown | AccountError::StoreMissing { .. },
                )) => {}
                Err(error) => return Err(AdminError::try_again(error).for_user(record.user.as_str())),
            }
        }

        let is_repeat = was_deleted && !before.record.exists();
        if !is_repeat {
            prepare(context, record).await.map_err(failed)?;
        }
        let scope = if self.now { DeletionScope::Final } else { DeletionScope::Usual };
        if scope == DeletionScope::Usual {
            complete_for_undelete(context, record).await.map_err(failed)?;
        }

        let order = DeletionOrder::command(before.record.generation(), scope);
        let RemovalOutcome { removed, left } =
            services.lifecycle.remove_account(record.clone(), Some(order)).await.map_err(failed)?;
        let mut deleted = announce(context, record).await;
        deleted.kept = removed == Removed::Kept;
        deleted.left = left.iter().map(ToString::to_string).collect();

        if left.iter().any(|place| place.holder.is_none()) {
            return Err(
                AdminError::new(ErrorKind::Data, deleted.left.join("; ")).for_user(record.user.as_str())
            );
        }
        if is_repeat
            && removed == Removed::Nothing
            && !before.is_deletion_pending()
            && deleted.pending_sites.is_empty()
        {
            let why = format!("{} has had no account since the last deletion", record.user);
            return Err(AdminError::new(ErrorKind::NoUser, why));
        }
        Ok(deleted)
    }
}

/// Fails as [`DeleteAccount`] would, but changes nothing.
#[derive(Serialize)]
pub struct CheckDeletion {
    pub now: bool,
}

#[async_trait]
impl AccountOperation for CheckDeletion {
    type Reply = AccountDeleted;
    const COMMAND: &str = "account delete --dry-run";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let record = &user.record;
        let entry = services.directory.catalog.read().entry(&record.account);
        check_name(context, user, &entry).await?;
        if !self.now {
            check_no_interim_mail(context, record).await?;
        }

        if entry.record.exists() {
            let account = context.open(record).await?.account;
            if let Some(why) = account.deletion_obstacle().await? {
                return Err(failure(record, AccountError::Protected(why)));
            }
        }
        Ok(AccountDeleted { user: record.user.to_string(), ..AccountDeleted::default() })
    }
}

/// An account that serves no client, because it is exported to be handed back.
pub struct HandBack<'a> {
    context: &'a AdminContext,
    user: &'a UserRecord,
    order: DeletionOrder,
    _transit: InTransit<'a>,
}

impl<'a> HandBack<'a> {
    /// The export must be made after this call. This node must own the account.
    pub async fn begin(context: &'a AdminContext, user: &'a TargetUser) -> Result<Self, AdminError> {
        let record = &user.record;
        let failed = |error| failure(record, error);
        check_changeable(context, user)?;
        context.open_existing(record).await?;
        prepare(context, record).await.map_err(failed)?;

        let transit = context.running.services.lifecycle.begin_transit(record).await.map_err(failed)?;
        let account = context.open(record).await?.account;
        // Other programs may have delivered to a Maildir.
        account.rescan().await?;
        let order = DeletionOrder::hand_back(account.generation(), &account.sync_status().await?.version);
        Ok(Self { context, user: record, order, _transit: transit })
    }

    /// Sets the account aside at all sites.
    pub async fn finish(self) -> Result<AccountDeleted, AdminError> {
        let services = &self.context.running.services;
        let removed = services.lifecycle.remove_account(self.user.clone(), Some(self.order)).await;
        removed.map_err(|error| failure(self.user, error))?;
        Ok(announce(self.context, self.user).await)
    }
}

/// Refuses a standby, an alias, and a name whose account another user has taken over.
async fn check_name(context: &AdminContext, user: &TargetUser, entry: &Entry) -> Result<(), AdminError> {
    check_changeable(context, user)?;

    let name = user.name.as_str();
    let Some(heir) = context.running.services.lifecycle.heir_of(name, entry).await else { return Ok(()) };
    let why = format!(
        "{heir} now uses the account of {name}: run `roost account rename {name} {heir}`, or delete {heir}"
    );
    Err(AdminError::new(ErrorKind::Data, why))
}

/// Refuses a former name while its account has mail of the renamed user.
async fn check_no_interim_mail(context: &AdminContext, user: &UserRecord) -> Result<(), AdminError> {
    let directory = &context.running.services.directory;
    let record = directory.catalog.read().entry(&user.account).record;
    let renamed = directory.catalog.read().predecessor(&record);
    let is_interim = record.interim_mail() == Some(InterimMail::OfRenamedUser) && is_recent(&record);
    let Some(renamed) = renamed.filter(|_| is_interim) else { return Ok(()) };
    if context.open(user).await?.snapshot()?.messages == 0 {
        return Ok(());
    }

    let old = &user.user;
    let new = renamed.name();
    let why = format!(
        "{old} has got mail since it was renamed to {new}. Change the user database and run `roost account relocate {new}`, \
         or add --now to destroy that mail"
    );
    Err(AdminError::new(ErrorKind::Data, why))
}

/// Opening a store that only a name leads to would make it the account's.
async fn may_open(context: &AdminContext, user: &UserRecord) -> Result<bool, AccountError> {
    let services = &context.running.services;
    let entry = services.directory.catalog.read().entry(&user.account);
    Ok(entry.record.exists() || services.lifecycle.home_source(&entry, user).await? != HomeSource::Name)
}

/// Takes in what other programs have written, because an undelete reads only the journal.
async fn complete_for_undelete(context: &AdminContext, user: &UserRecord) -> Result<(), AccountError> {
    let services = &context.running.services;
    if !services.registry.storage().keep_deleted.is_zero()
        && may_open(context, user).await?
        && services.has_account(user).await?
        && let Ok(account) = services.open(user, Purpose::Replica).await
    {
        // A damaged account must be deleted too.
        let _ = account.rescan().await;
    }
    Ok(())
}

/// Gets what the reachable peer sites have, and refuses a protected account before its sessions are ended.
pub(super) async fn prepare(context: &AdminContext, user: &UserRecord) -> Result<(), AccountError> {
    let replicator = &context.running.replicator;
    if !may_open(context, user).await? {
        return Ok(());
    }
    let account = match context.running.services.open(user, Purpose::Unopened).await {
        Err(AccountError::Unsettled(_)) => return Ok(()),
        account => account?,
    };

    if account.is_replicated() && account.ensure_open().await.is_ok() {
        replicator.agree(&account.replica(), &VersionVector::default(), time::now() + AGREEMENT_WAIT).await;
    }
    if account.snapshot().is_some()
        && let Ok(Some(why)) = account.deletion_obstacle().await
    {
        return Err(AccountError::Protected(why));
    }
    Ok(())
}

pub(super) async fn announce(context: &AdminContext, user: &UserRecord) -> AccountDeleted {
    let unconfirmed = context.running.replicator.announce(&user.account).await;
    let (pending_sites, reasons) = unconfirmed.into_iter().map(|(site, why)| (site, why.to_string())).unzip();
    AccountDeleted {
        user: user.user.to_string(),
        deleted: true,
        pending_sites,
        reasons,
        ..AccountDeleted::default()
    }
}

pub(super) fn failure(user: &UserRecord, error: AccountError) -> AdminError {
    let kind = if matches!(error, AccountError::Protected(_)) {
        ErrorKind::NotPermitted
    } else {
        ErrorKind::TryAgain
    };
    AdminError::new(kind, format!("{}: {error}", user.user))
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MergeAccount {
    /// The user who gets the mail
    pub into: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AccountMerged {
    pub user: String,
    pub into: String,
    /// False while mail is still being imported at this site.
    pub complete: bool,
    /// The sites that will merge the account as soon as they can.
    pub pending_sites: Vec<String>,
}

#[async_trait]
impl AccountOperation for MergeAccount {
    type Reply = AccountMerged;
    const COMMAND: &str = "account merge";
    const OPERANDS: &[&str] = &["user", "into"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let from = &user.record;
        services.lifecycle.refresh_catalog().await.map_err(|error| failure(from, error))?;
        check_changeable(context, user)?;

        let target = context.find_user(&self.into).await?;
        let into = services.directory.catalog.read().entry(&target.account).record;
        if target.account == from.account {
            return Err(AdminError::usage(format!("{} and {} have the same account", user.name, self.into)));
        }
        if !context.has_account(from).await? {
            return Err(AdminError::new(ErrorKind::NoUser, format!("{} has no account", from.user)));
        }

        let account = context.open(from).await?.account;
        let until = time::now() + AGREEMENT_WAIT;
        context.running.replicator.agree(&account.replica(), &VersionVector::default(), until).await;
        // A refusal must come before the sessions are ended.
        if let Some(why) = account.deletion_obstacle().await?
            && (account.is_held().await? || !account.is_retained_in(&into.current()))
        {
            return Err(failure(from, AccountError::Protected(why)));
        }

        let order = DeletionOrder::new(account.generation(), DeletionCause::Merged { into: into.current() });
        let outcome = services
            .lifecycle
            .remove_account(from.clone(), Some(order))
            .await
            .map_err(|error| failure(from, error))?;
        tracing::info!(target: replication::AUDIT, user = from.user.as_str(), into = target.user.as_str(), "account merged");

        let complete = services.lifecycle.wait_for_transfers(account.id, MERGE_WAIT).await.unwrap_or(false);
        let AccountDeleted { user, pending_sites, .. } = announce(context, from).await;
        if outcome.removed == Removed::SetAside {
            let why =
                format!("{user} was merged without some unreadable mail; its files are in .roost/aside");
            return Err(AdminError::new(ErrorKind::Data, why));
        }
        Ok(AccountMerged { user, into: target.user.to_string(), complete, pending_sites })
    }
}
