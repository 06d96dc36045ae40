//! Lists, deletes and renames whole accounts. A change applies at all sites.

use std::sync::Arc;

use auth::{UserName, UserRecord};
use model::user::account_id;
use replication::host::Deletion;
use rpc::replication::{AccountChange, Change};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::account_changes::rename::Rename;
use super::account_changes::{AccountAdminError, deletion};
use super::users::{TargetUser, UserLookup};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::accounts::homes::directory::REFRESH;
use crate::context::NodeContext;
use crate::time;

/// Lists accounts in the order of their users' names, without opening them.
#[derive(Default, Serialize)]
pub(crate) struct ListAccounts {
    pub(crate) user: Option<String>,
    pub(crate) after: Option<String>,
    pub(crate) limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AccountEntry {
    pub(crate) user: String,
    pub(crate) account: String,
    pub(crate) home: Option<String>,
    pub(crate) used: bool,
}

impl SiteOperation for ListAccounts {
    type Reply = Vec<AccountEntry>;
    const COMMAND: &str = "account list";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let auth = &context.running.services.auth;
        let mut names = match &self.user {
            Some(user) => vec![context.find_user(user).await?.user],
            None => {
                let users = auth.users().await.map_err(AdminError::try_again)?;
                users.into_iter().map(|listed| listed.user).collect()
            }
        };
        names.retain(|name| Some(name.as_str()) > self.after.as_deref());
        names.sort_by(|one, other| one.as_str().cmp(other.as_str()));

        let mut entries = Vec::new();
        for name in names {
            if Some(entries.len()) == self.limit {
                break;
            }
            if let Some(record) = auth.lookup(name.as_str()).await.map_err(AdminError::try_again)? {
                entries.push(AccountEntry::of(&context.running, &record));
            }
        }
        Ok(entries)
    }
}

impl AccountEntry {
    fn of(running: &NodeContext, record: &UserRecord) -> Self {
        let id = account_id(&record.account);
        let (bucket, subkey) = crate::accounts::witness::key(id);
        Self {
            user: record.user.to_string(),
            account: id.to_string(),
            home: running.services.homes.home(record).ok().map(|home| home.display().to_string()),
            used: running.locking.known_witness(bucket, &subkey).is_some(),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct DeleteAccount;

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccountDeleted {
    pub(crate) user: String,
    pub(crate) deleted: bool,
    /// The sites that will delete the account as soon as they can.
    pub(crate) pending_sites: Vec<String>,
    /// Why each of those has not confirmed.
    #[serde(skip)]
    pub(crate) reasons: Vec<String>,
}

impl AccountOperation for DeleteAccount {
    type Reply = AccountDeleted;
    const COMMAND: &str = "account delete --yes";
    const LOOKUP: UserLookup = UserLookup::EvenIfRemoved;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        check_changeable(context, user).await?;
        let running = Arc::clone(&context.running);
        let record = user.record.clone();
        let user = record.user.to_string();

        let known_us = deletion::time_of(&running.services, account_id(&record.account)).await;
        let at_us = time::unix_us().max(known_us.map_err(AdminError::try_again)? + 1);
        let notify = running.replicator.sharing(&user);
        let change = account_change(&record, Change::Delete { at_us });

        // The deletion must finish even if the caller disconnects.
        let deleted = tokio::spawn(async move {
            deletion::delete(&running.services, &record, Deletion { at_us, from: None, notify }).await?;
            Ok(running.replicator.send_deletion(&change).await)
        });
        let unconfirmed = deleted.await.map_err(AdminError::internal)?.map_err(|why| {
            let is_protected = matches!(why, AccountAdminError::Protected(_));
            let kind = if is_protected { ErrorKind::NotPermitted } else { ErrorKind::TryAgain };
            AdminError::new(kind, format!("{user}: {why}"))
        })?;

        let (pending_sites, reasons) =
            unconfirmed.into_iter().map(|(site, why)| (site, why.to_string())).unzip();
        Ok(AccountDeleted { user, deleted: true, pending_sites, reasons })
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RenameAccount {
    pub(crate) new_name: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AccountRenamed {
    pub(crate) user: String,
    pub(crate) new_name: String,
}

impl AccountOperation for RenameAccount {
    type Reply = AccountRenamed;
    const COMMAND: &str = "account rename";
    const OPERANDS: &[&str] = &["user", "new_name"];
    const LOOKUP: UserLookup = UserLookup::EvenIfRemoved;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        check_changeable(context, user).await?;
        let running = Arc::clone(&context.running);
        let old = user.record.clone();
        let user = old.user.clone();

        let to = running.services.auth.name(&self.new_name).filter(|to| *to != user);
        let to =
            to.ok_or_else(|| AdminError::usage(format!("{:?} is not a valid new user name", self.new_name)))?;
        let domain = user.domain().map(|domain| format!("@{domain}")).unwrap_or_default();
        let successor = UserName::parse(&format!("{}~{}{domain}", user.local(), time::unix_us()), None);
        let successor = successor.map_err(|error| AdminError::usage(error.to_string()))?;

        // Repeating a finished rename must not give the new user the old name's empty account.
        let renamed = auth::passdb::AccountStorage::renamed(&*running.services.directory, &user).is_some();
        if renamed && old.account.local().contains('~') && !is_used(context, &old).await? {
            return Err(AdminError::new(
                ErrorKind::NoUser,
                format!("{user} was renamed, and has had no account since"),
            ));
        }

        let change =
            account_change(&old, Change::Rename { to: to.to_string(), successor: successor.to_string() });
        let rename = Rename::check(&running.services, old, to.clone()).await;
        let rename = rename.map_err(|why| AdminError::new(ErrorKind::CannotCreate, why.to_string()))?;

        // This site goes last, so that the command can be repeated after any failure.
        let renamed = tokio::spawn(async move {
            running.replicator.send_rename(&change).await?;
            anyhow::Ok(rename.apply(&running.services, successor).await?)
        });
        let renamed = renamed.await.map_err(AdminError::internal)?;
        renamed.map_err(|why| AdminError::try_again(format!("{user}: {why}. Repeat the command")))?;

        if context.running.balances {
            // The other nodes read the new names within this time.
            tokio::time::sleep(REFRESH + REFRESH / 2).await;
        }
        Ok(AccountRenamed { user: user.to_string(), new_name: to.to_string() })
    }
}

/// Refuses a standby, an alias, and a name that has neither a user nor an account.
async fn check_changeable(
    context: &AdminContext,
    TargetUser { name, record }: &TargetUser,
) -> Result<(), AdminError> {
    let services = &context.running.services;
    if let Some(why) = services.standby.reason() {
        return Err(AdminError::try_again(why));
    }

    if services.auth.name(name).as_ref() != Some(&record.user) {
        let user = &record.user;
        return Err(AdminError::new(
            ErrorKind::Data,
            format!("{name} is another name of {user}. To change that account, name {user}"),
        ));
    }
    if !matches!(services.auth.lookup(name).await, Ok(Some(_))) && !is_used(context, record).await? {
        return Err(AdminError::no_user(name));
    }
    Ok(())
}

/// Whether the account has a witness or a home at this site.
async fn is_used(context: &AdminContext, record: &UserRecord) -> Result<bool, AdminError> {
    let services = &context.running.services;
    let fs = Arc::clone(&context.running.fs);
    let home = services.homes.home(record).ok();
    let has_home =
        services.threads.run_command(move || home.map_or(Ok(false), |home| fs.exists(&home))).await??;
    Ok(has_home
        || services.registry.has_witness(account_id(&record.account)).await.map_err(AdminError::try_again)?)
}

fn account_change(record: &UserRecord, change: Change) -> AccountChange {
    AccountChange { user: record.user.to_string(), account: record.account.to_string(), change }
}
