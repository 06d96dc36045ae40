//! Lists accounts, and checks that one can be deleted or renamed.

use std::sync::Arc;

use auth::UserRecord;
use model::user::account_id;
use schemars::JsonSchema;
use serde::Serialize;

use super::users::TargetUser;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::NodeContext;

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

/// Refuses a standby, an alias, and a name that has neither a user nor an account.
pub(super) async fn check_changeable(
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

/// Whether the account is in the catalog, or has a witness or a home at this site.
pub(super) async fn is_used(context: &AdminContext, record: &UserRecord) -> Result<bool, AdminError> {
    let services = &context.running.services;
    if services.directory.catalog.read().entry(&record.account).record.exists() {
        return Ok(true);
    }

    let fs = Arc::clone(&context.running.fs);
    let home = services.homes.home(record).ok();
    let has_home =
        services.threads.run_command(move || home.map_or(Ok(false), |home| fs.exists(&home))).await??;
    Ok(has_home
        || services.registry.has_witness(account_id(&record.account)).await.map_err(AdminError::try_again)?)
}
