//! `roost adopt` without a path takes each user's store as it is now, also if the user has gone back to Dovecot since.

use std::sync::Arc;
use std::time::Duration;

use account::api::import::ImportChanges;
use account::handle::AccountHandle;
use auth::UserRecord;
use futures::FutureExt as _;
use model::AccountId;
use model::count::counted;
use parking_lot::Mutex;
use serde_json::json;
use store::paths::Home;

use super::{AdoptArgs, permit};
use crate::accounts::Account;
use crate::accounts::homes::other_server::evidence::DovecotsUse;
use crate::accounts::removal::retake::Retaken;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::commands::hand_back::{failure, on_files, with_handed_back};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::total::Total;

/// How long the command waits for the mail that only Roost had.
const TRANSFER_WAIT: Duration = Duration::from_secs(60);

pub(super) async fn run(context: &Context, args: &AdoptArgs) -> Result<Exit, AdminError> {
    let chosen = with_handed_back(context, args.selector(), args.user.as_slice()).await?.only_current();
    let many = chosen.many;
    let awaiting_mail = &Mutex::new(Vec::new());
    let step = |record: UserRecord| {
        async move {
            if args.dry_run {
                return preview(context, &record).await.map(Some);
            }

            let mut outcome = adopt(context, &record, awaiting_mail).await?;
            if many && outcome.value["served_before"] == true {
                outcome.text.clear();
            }
            Ok(Some(outcome))
        }
        .boxed()
    };
    let exit =
        report_each_user(context, chosen.with_total(Total::of_changes(args.dry_run)), Some("adopt"), &step)
            .await?;

    let awaiting_mail = std::mem::take(&mut *awaiting_mail.lock());
    for account in awaiting_mail {
        let is_added = context.running.services.lifecycle.wait_for_transfers(account, TRANSFER_WAIT).await;
        if !is_added.map_err(AdminError::try_again)? {
            return Err(AdminError::try_again("the mail that only Roost had is still being added"));
        }
    }
    Ok(exit)
}

/// `None` if the home has no journal.
pub(super) async fn dovecots_use(
    context: &Context,
    record: &UserRecord,
) -> Result<Option<DovecotsUse>, AdminError> {
    let account = context.running.services.lifecycle.handle_of(record).map_err(failure)?;
    let look = |account: &Account| {
        let home = Home::recognise(&*account.fs, account.home())?;
        home.has_journal(&*account.fs)?.then(|| account.files().dovecots_use(&home)).transpose()
    };
    on_files(context, &account, look).await
}

async fn preview(context: &Context, record: &UserRecord) -> Result<UserOutcome, AdminError> {
    let (state, text) = match dovecots_use(context, record).await? {
        None => ("new", "would be adopted".to_owned()),
        Some(DovecotsUse::None) => ("served", "served already".to_owned()),
        Some(DovecotsUse::Harmless(_)) => {
            ("shared", "served already, and Dovecot has used the store".to_owned())
        }
        Some(DovecotsUse::TakenOver(why)) => ("taken_over", format!("would be adopted again: {why}")),
    };
    let value = json!({ "user": record.user.as_str(), "state": state, "dry_run": true });
    Ok(UserOutcome { text: format!("{}: {text}\n", record.user), value, exit: Exit::Ok })
}

/// Adds the account to `awaiting_mail` if mail is on its way to it.
async fn adopt(
    context: &Context,
    record: &UserRecord,
    awaiting_mail: &Mutex<Vec<AccountId>>,
) -> Result<UserOutcome, AdminError> {
    let services = &context.running.services;
    let user = &record.user;
    let found = dovecots_use(context, record).await?;
    let retaken = match found {
        Some(DovecotsUse::TakenOver(_)) => retake(context, record).await?,
        Some(DovecotsUse::None | DovecotsUse::Harmless(_)) | None => None,
    };

    // New mail must wait until the UIDs that Roost has given out before are skipped.
    let transit = match retaken {
        Some(_) => Some(services.lifecycle.begin_transit(record).await.map_err(failure)?),
        None => None,
    };
    let _permitted = permit(context, record).await?;
    let account = context.open(record).await?.account;
    account.rescan().await?;

    let shown = account.ensure_open().await.map_err(failure)?;
    for (name, uids) in retaken.iter().flat_map(|retaken| &retaken.spent_uids) {
        let view = shown.by_name(name).and_then(|mailbox| mailbox.view.as_ref());
        let changes =
            ImportChanges { uid_next: view.map(|view| (view.id, *uids)), ..ImportChanges::default() };
        account.import_changes(changes).await?;
    }
    drop(transit);

    let messages = shown.messages;
    let is_served = found.is_some() && retaken.is_none();
    let what = if is_served { "served already, with" } else { "adopted" };
    let mut outcome = UserOutcome {
        text: format!("{user}: {what} {messages}\n", messages = counted(messages, "message")),
        value: json!({ "user": user.as_str(), "messages": messages, "served_before": is_served }),
        exit: Exit::Ok,
    };
    if let Some(retaken) = retaken {
        awaiting_mail.lock().push(account.id);
        describe(&mut outcome, user.as_str(), &retaken);
    }
    Ok(outcome)
}

async fn retake(context: &Context, record: &UserRecord) -> Result<Option<Retaken>, AdminError> {
    let services = &context.running.services;
    // A standby only follows the active site's hand-back.
    let is_following = services.directory.catalog.read().entry(&record.account).is_deletion_pending();
    if let Some(why) = services.standby.reason().filter(|_| !is_following) {
        return Err(AdminError::try_again(why));
    }

    let spool = Arc::clone(&services.spool);
    let retaken = services
        .lifecycle
        .while_closed(record, move |account| account.retake(&spool))
        .await
        .map_err(failure)?;
    context.running.replicator.announce(&record.account).await;
    Ok(retaken)
}

fn describe(outcome: &mut UserOutcome, user: &str, retaken: &Retaken) {
    let Retaken { aside, rescued, missing, .. } = retaken;
    if *rescued > 0 {
        outcome.text +=
            &format!("{user}: adding {rescued} that only Roost had\n", rescued = counted(rescued, "message"));
    }
    if *missing > 0 {
        outcome.text += &format!(
            "{user}: the store that the export has replaced has {missing} from after it: \
             run `roost dsync sync {user} --with OLD_STORE`\n",
            missing = counted(missing, "message")
        );
        outcome.exit = Exit::Error(ErrorKind::Data);
    }
    outcome.text += &format!("{user}: the old journal is in {}\n", aside.display());

    outcome.value["rescued"] = json!(rescued);
    outcome.value["missing"] = json!(missing);
    outcome.value["old_journal"] = json!(aside);
}
