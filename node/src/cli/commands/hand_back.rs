//! `roost release --hand-back` without a directory leaves each store where Dovecot expects it.
//!
//! [`crate::accounts::homes::other_server::handover`] explains the steps, and why the command can be repeated.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use account::handle::AccountHandle;
use account::owner::admin::verify::Problem;
use auth::UserRecord;
use futures::FutureExt as _;
use model::count::counted;
use model::user_pattern;
use replication::agreement::Agreement;
use serde_json::{Value, json};
use store::paths::Home;

use super::release;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::other_server::export::Written;
use crate::accounts::homes::other_server::handover::Staging;
use crate::admin::deletion::HandBack;
use crate::admin::users::TargetUser;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{SelectedUser, SelectedUsers, UserPosition, UserSelector, resolve_users};
use crate::cli::total::Total;
use crate::services::Purpose;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// An export is made again if mail has arrived meanwhile, from another program or site.
const ATTEMPTS: usize = 3;
const AGREEMENT_WAIT: Duration = Duration::from_secs(10);

pub(super) async fn run(context: &Context, args: &release::ReleaseArgs) -> Result<Exit, AdminError> {
    let chosen = with_handed_back(context, &args.whom, args.user.as_slice()).await?;
    let many = chosen.many;

    let step = |record: UserRecord| {
        async move {
            let name = args.user.clone().unwrap_or_else(|| record.user.to_string());
            let user = TargetUser { name, record };
            let has_user = context.running.services.auth.lookup(user.record.user.as_str()).await;
            let (text, mut value) = if many && has_user.map_err(AdminError::try_again)?.is_none() {
                ("stays with Roost, because it has no user".to_owned(), json!({ "handed_back": false }))
            } else {
                hand_back(context, &user, args).await?
            };

            value["user"] = json!(user.record.user.as_str());
            let text = text.lines().map(|line| format!("{}: {line}\n", user.record.user)).collect();
            Ok(Some(UserOutcome { text, value, exit: Exit::Ok }))
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::Changes), Some("hand back"), &step).await
}

/// Resolves a selection of users. Those who were handed back have no account, so a user database that cannot list its
/// users would hide them.
pub(super) async fn with_handed_back(
    context: &Context,
    whom: &UserSelector,
    words: &[String],
) -> Result<SelectedUsers, AdminError> {
    let resolved = resolve_users(context, whom, words, UserPosition::First).await;
    let Some(pattern) = whom.wildcard().filter(|_| context.forwarded().is_none()) else { return resolved };

    let services = &context.running.services;
    let listed = resolved.iter().flat_map(|chosen| &chosen.users);
    let listed: HashSet<_> = listed.map(|user| user.account().clone()).collect();
    let names: Vec<_> = {
        let table = services.directory.catalog.read();
        let unlisted =
            table.entries().filter(|it| it.record.is_handed_back() && !listed.contains(&it.record.key));
        unlisted.map(|entry| entry.user().clone()).collect()
    };

    let mut unlisted = Vec::new();
    for name in names.iter().filter(|name| user_pattern::matches(pattern, name.as_str())) {
        let found = services.auth.lookup(name.as_str()).await.map_err(AdminError::try_again)?;
        unlisted.extend(found.map(SelectedUser::Found));
    }

    let mut chosen = match resolved {
        Err(error) if error.kind == ErrorKind::NoUser && !unlisted.is_empty() => {
            SelectedUsers { users: Vec::new(), failure: None, many: true, rest: Vec::new(), total: None }
        }
        resolved => resolved?,
    };
    chosen.users.extend(unlisted);
    Ok(chosen)
}

/// Runs blocking work on an account's files.
pub(super) async fn on_files<T: Send + 'static>(
    context: &Context,
    account: &Arc<Account>,
    work: impl FnOnce(&Account) -> Result<T, AccountError> + Send + 'static,
) -> Result<T, AdminError> {
    let account = Arc::clone(account);
    context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || work(&account))
        .await?
        .map_err(failure)
}

pub(super) fn failure(error: AccountError) -> AdminError {
    let kind = if matches!(error, AccountError::NotInPlace(_)) {
        ErrorKind::Data
    } else if matches!(error, AccountError::Fs(_)) {
        ErrorKind::Disk
    } else {
        ErrorKind::TryAgain
    };
    AdminError::new(kind, crate::sandbox::explain(error))
}

async fn hand_back(
    context: &Context,
    user: &TargetUser,
    args: &release::ReleaseArgs,
) -> Result<(String, Value), AdminError> {
    let services = &context.running.services;
    let record = &user.record;
    services.lifecycle.refresh_catalog().await.map_err(failure)?;
    // This finishes a hand-back that was interrupted.
    let account = services.open(record, Purpose::Unopened).await.map_err(failure)?;

    let known = services.directory.catalog.read().entry(&record.account).record;
    if known.is_handed_back() {
        let had_mail =
            known.deletions.last().and_then(|last| last.seen.as_ref()).is_some_and(|it| !it.is_empty());
        return finish_earlier(context, &account, had_mail, args).await;
    }

    let has_journal =
        on_files(context, &account, |account| Ok(account.fs.exists(&Home::journal_in(account.home()))?))
            .await?;
    if !known.exists() && !has_journal {
        if let Some(why) = services.standby.reason() {
            return Err(AdminError::try_again(why));
        }
        services.lifecycle.while_closed(record, Account::hand_back_unopened).await.map_err(failure)?;
        let text = "handed back; Roost has never opened the account".to_owned();
        return Ok((text, json!({ "handed_back": true })));
    }

    // Dovecot, and a later adoption, would look in the user database's home and find nothing.
    if services.lifecycle.has_new_home(&record.account).await.map_err(AdminError::try_again)? {
        return Err(failure(AccountError::AwaitsRelocation));
    }

    for _ in 0..ATTEMPTS {
        if let Some(done) = try_hand_back(context, user, args).await? {
            return Ok(done);
        }
    }
    Err(AdminError::try_again(
        "mail keeps arriving from another program or site: stop that, and repeat the command",
    ))
}

/// For a user whom this site or another has handed back before.
async fn finish_earlier(
    context: &Context,
    account: &Arc<Account>,
    had_mail: bool,
    args: &release::ReleaseArgs,
) -> Result<(String, Value), AdminError> {
    let look = |account: &Account| {
        let is_installed = account.files().install_handover()?.is_some();
        let store = account.files().dovecot_store(&Home::recognise(&*account.fs, account.home())?)?;
        let Some(store) = store else { return Ok((is_installed, None)) };
        let found = store::dovecot::Location::recognise(&*account.fs, &store.at.root)?;
        Ok((is_installed, found.map(|_| store.described())))
    };

    let (is_installed, location) = on_files(context, account, look).await?;
    let text = match &location {
        Some(location) if is_installed => format!("handed back in {location}"),
        None if had_mail => {
            let why = "handed back at another site or to a directory, and there is no store here: \
                       copy it to where Dovecot expects it. This site's log says if it has failed to write one";
            return Err(AdminError::new(ErrorKind::Data, why));
        }
        Some(_) | None if args.user.is_none() => String::new(),
        Some(_) | None => "handed back already".to_owned(),
    };
    Ok((text, json!({ "handed_back": true, "mail_location": location })))
}

async fn try_hand_back(
    context: &Context,
    user: &TargetUser,
    args: &release::ReleaseArgs,
) -> Result<Option<(String, Value)>, AdminError> {
    let record = &user.record;
    let running = &context.running;
    let account = context.open(record).await?.account;
    if account.is_replicated() {
        // Each site exports its own copy.
        let own = account.sync_status().await?.version;
        let agreed = running.replicator.agree(&account.replica(), &own, time::now() + AGREEMENT_WAIT).await;
        if agreed == Agreement::Incomplete {
            return Err(AdminError::try_again("the sites are still exchanging the user's mail"));
        }
        running.replicator.share_guids(&account.replica()).await.map_err(AdminError::try_again)?;
    }

    let hand_back = HandBack::begin(context, user).await?;
    let account = context.open(record).await?.account;
    let prepare = |account: &Account| {
        account.files().discard_handover()?;
        account.files().stage()
    };
    let staging = Arc::new(on_files(context, &account, prepare).await?);

    let exported = export(context, record, &account, &staging, args).await;
    let Ok(Some((snapshot, written))) = exported else {
        context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || staging.discard(&*account.fs))
            .await?;
        return exported.map(|_| None);
    };

    let again = |error: AdminError| AdminError::new(error.kind, format!("{error}; repeat the command"));
    let handed_back = hand_back.finish().await.map_err(again)?;
    if !on_files(context, &account, |account| Ok(account.files().install_handover()?.is_some()))
        .await
        .map_err(again)?
    {
        return Err(AdminError::try_again("the account was adopted again before its export was in place"));
    }

    let location = staging.store.described();
    let messages = written.messages_of(&snapshot);
    let mut text = format!("handed back {messages} in {location}\n", messages = counted(messages, "message"));
    let encoding = release::encoding(context, args);
    if encoding.compression.is_some() {
        text += "the mail is compressed, so Dovecot needs its plugin for that\n";
    }
    if encoding.public_key.is_some() {
        text += "the mail is encrypted, so Dovecot needs mail_crypt and the key\n";
    }
    for site in &handed_back.pending_sites {
        text += &format!("site {site} follows as soon as it can\n");
    }

    let value = json!({
        "handed_back": true, "mail_location": location, "messages": messages,
        "active_script": written.active_script, "pending_sites": handed_back.pending_sites,
    });
    Ok(Some((text, value)))
}

/// Writes the export and saves its handover. Returns `None` if mail has arrived meanwhile.
async fn export(
    context: &Context,
    record: &UserRecord,
    account: &Arc<Account>,
    staging: &Arc<Staging>,
    args: &release::ReleaseArgs,
) -> Result<Option<(Arc<Snapshot>, Written)>, AdminError> {
    refuse_left_out(context, account, staging).await?;

    let (snapshot, written) = release::export(context, record, staging.destination(), args).await?;
    if !written.lost.is_empty() {
        return Err(release::lost_messages(written.lost, args));
    }

    let planned = Arc::clone(staging);
    let active = written.active_script.clone();
    let plan = move |account: &Account| Ok(account.files().plan_handover(&planned, active.as_deref())?);
    let handover = on_files(context, account, plan).await?;

    account.rescan().await?;
    let uids = |snapshot: &Snapshot| -> u64 {
        snapshot.mailboxes.views().map(|(_, view)| u64::from(view.uid_next.get())).sum()
    };
    if uids(&*account.ensure_open().await.map_err(failure)?) != uids(&snapshot) {
        return Ok(None);
    }

    on_files(context, account, move |account| Ok(account.files().save_handover(&handover)?)).await?;
    Ok(Some((snapshot, written)))
}

/// Fails if a file that would be set aside may have mail that the export lacks.
async fn refuse_left_out(
    context: &Context,
    account: &Arc<Account>,
    staging: &Staging,
) -> Result<(), AdminError> {
    let verifier = account.verify().await.map_err(failure)?;
    let shown = account.ensure_open().await.map_err(failure)?;
    for problem in context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || verifier.left_out(&shown))
        .await?
    {
        if let Problem::LeftOut { file, why } = problem
            && !staging.leaves(file.as_ref())
        {
            let why = format!("{file} may have mail that the account lacks ({why}): see `roost verify`");
            return Err(AdminError::new(ErrorKind::Data, why));
        }
    }
    Ok(())
}
