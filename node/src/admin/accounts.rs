//! `roost account list|delete|rename` manages whole accounts.

use std::sync::Arc;

use auth::{UserName, UserRecord};
use clap::Args;
use model::user::account_id;
use replication::host::Deletion;
use rpc::replication::{AccountChange, Change};
use serde_json::json;

use crate::account_admin::deletion;
use crate::account_admin::rename::Rename;
use crate::accounts::homes::directory::REFRESH;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::find_even_if_removed;
use crate::cli::table::table;
use crate::time;

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    /// Confirm that the mail should be permanently deleted
    #[arg(long, required = true)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    #[arg(value_name = "USER")]
    pub(super) user: String,
    #[arg(value_name = "NEW_NAME")]
    new_name: String,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Show only this user
    user: Option<String>,
    /// Start after this name
    #[arg(long, value_name = "USER")]
    after: Option<String>,
    /// Show at most this many accounts
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

pub(super) async fn list(context: &Context, args: &ListArgs) -> Result<Exit, Failure> {
    let running = &context.running;
    let services = &context.running.services;
    let unavailable = |error: auth::Unavailable| Failure::try_again(error);
    let mut rows = Vec::new();
    let mut values = Vec::new();
    let mut names: Vec<UserName> = match &args.user {
        Some(user) => vec![crate::cli::select_users::find_user(context, user).await?.user],
        None => {
            services.auth.users().await.map_err(unavailable)?.into_iter().map(|listed| listed.user).collect()
        }
    };
    names.retain(|name| Some(name.as_str()) > args.after.as_deref());
    names.sort_by(|one, other| one.as_str().cmp(other.as_str()));
    for name in names {
        if Some(rows.len()) == args.limit {
            break;
        }
        let Some(record) = services.auth.lookup(name.as_str()).await.map_err(unavailable)? else {
            continue;
        };
        let user = record.user.as_str();
        let id = account_id(&record.account);
        let (bucket, subkey) = crate::accounts::witness::key(id);
        let used = running.locking.known_witness(bucket, &subkey).is_some();
        let home = services.homes.home(&record).ok().map(|home| home.display().to_string());
        values.push(json!({ "user": user, "account": id.to_string(), "home": home, "used": used }));
        rows.push([
            user.to_owned(),
            id.to_string(),
            if used { "yes" } else { "no" }.to_owned(),
            home.unwrap_or_default(),
        ]);
    }
    context.respond(table(["USER", "ACCOUNT", "USED", "HOME"], &rows), json!(values)).await
}

pub(super) async fn delete(context: &Context, args: &DeleteArgs) -> Result<Exit, Failure> {
    let running = Arc::clone(&context.running);
    let record = find_owner(context, &args.user).await?;
    let user = record.user.as_str().to_owned();
    let id = account_id(&record.account);
    let known_us = deletion::time_of(&running.services, id).await.map_err(Failure::try_again)?;
    let at_us = time::unix_us().max(known_us + 1);
    let notify = running.replicator.sharing(&user);
    let change = account_change(&record, Change::Delete { at_us });
    // The deletion must finish even if the operator interrupts the command.
    let deleted = tokio::spawn(async move {
        deletion::delete(&running.services, &record, Deletion { at_us, from: None, notify }).await?;
        anyhow::Ok(running.replicator.send_deletion(&change).await)
    });
    let deleted = deleted.await.map_err(|error| Failure::new(Exit::Software, error.to_string()))?;
    let unconfirmed = deleted.map_err(|why| {
        let is_protected =
            matches!(why.downcast_ref(), Some(crate::account_admin::AccountAdminError::Protected(_)));
        Failure::new(if is_protected { Exit::NotPermitted } else { Exit::TryAgain }, format!("{user}: {why}"))
    })?;
    let mut text = format!("{user}: the account is deleted\n");
    for (site, why) in &unconfirmed {
        text.push_str(&format!("{user}: site {site} deletes it as soon as it can ({why})\n"));
    }
    let pending: Vec<_> = unconfirmed.iter().map(|(site, _)| site).collect();
    context.respond(text, json!({ "user": user, "deleted": true, "pending_sites": pending })).await
}

pub(super) async fn rename(context: &Context, args: &RenameArgs) -> Result<Exit, Failure> {
    let running = Arc::clone(&context.running);
    let old = find_owner(context, &args.user).await?;
    let user = old.user.clone();
    let to = running.services.auth.name(&args.new_name).filter(|to| *to != user);
    let to = to.ok_or_else(|| Failure::usage(format!("{:?} is not a valid new user name", args.new_name)))?;
    let domain = user.domain().map(|domain| format!("@{domain}")).unwrap_or_default();
    let successor = UserName::parse(&format!("{}~{}{domain}", user.local(), time::unix_us()), None);
    let successor = successor.map_err(|error| Failure::usage(error.to_string()))?;
    // Repeating a finished rename must not give the new user the old name's empty account.
    let renamed = auth::passdb::AccountStorage::renamed(&*running.services.directory, &user).is_some();
    if renamed && old.account.local().contains('~') && !is_used(context, &old).await? {
        return Err(Failure::new(Exit::NoUser, format!("{user} was renamed, and has had no account since")));
    }
    let change =
        account_change(&old, Change::Rename { to: to.to_string(), successor: successor.to_string() });
    let rename = Rename::check(&running.services, old, to.clone()).await;
    let rename = rename.map_err(|why| Failure::new(Exit::CannotCreate, why.to_string()))?;
    // This site goes last, so that the command can be repeated after any failure.
    let renamed = tokio::spawn(async move {
        running.replicator.send_rename(&change).await?;
        anyhow::Ok(rename.apply(&running.services, successor).await?)
    });
    let renamed = renamed.await.map_err(|error| Failure::new(Exit::Software, error.to_string()))?;
    renamed.map_err(|why| Failure::try_again(format!("{user}: {why}. Repeat the command")))?;
    if context.running.balances {
        // The other nodes read the new names within this time.
        tokio::time::sleep(REFRESH + REFRESH / 2).await;
    }
    let text =
        format!("the account of {user} now belongs to {to}; make sure that the user database has {to}\n");
    context.respond(text, json!({ "user": user.as_str(), "new_name": to.as_str() })).await
}

/// Looks up the user whose account is to be changed. Refuses an alias, and a name that has neither a user nor
/// an account.
async fn find_owner(context: &Context, name: &str) -> Result<UserRecord, Failure> {
    let services = &context.running.services;
    if let Some(why) = services.standby.reason() {
        return Err(Failure::try_again(why));
    }
    let record = find_even_if_removed(&context.running, name).await?;
    if services.auth.name(name).as_ref() != Some(&record.user) {
        let user = &record.user;
        return Err(Failure::new(
            Exit::Data,
            format!("{name} is another name of {user}. To change that account, name {user}"),
        ));
    }
    if !matches!(services.auth.lookup(name).await, Ok(Some(_))) && !is_used(context, &record).await? {
        return Err(Failure::no_user(name));
    }
    Ok(record)
}

/// Whether the account has a witness or a home at this site.
async fn is_used(context: &Context, record: &UserRecord) -> Result<bool, Failure> {
    let services = &context.running.services;
    let fs = Arc::clone(&context.running.fs);
    let home = services.homes.home(record).ok();
    let has_home =
        services.threads.run_command(move || home.map_or(Ok(false), |home| fs.exists(&home))).await??;
    Ok(has_home
        || services.registry.has_witness(account_id(&record.account)).await.map_err(Failure::try_again)?)
}

fn account_change(record: &UserRecord, change: Change) -> AccountChange {
    AccountChange { user: record.user.to_string(), account: record.account.to_string(), change }
}
