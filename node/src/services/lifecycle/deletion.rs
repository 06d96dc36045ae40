//! Deletes an account at this site: its files, its caches and its witness.
//!
//! `ROOT/.roost/deleted/ID` permanently records the time of the last deletion and the greatest UIDVALIDITY,
//! which a new account must exceed. Two sites exchange an account's changes only while they agree on that
//! time, so the old mail never reaches a new account of the same name. `ROOT/.roost/deleted/owed-SITE` holds
//! one file for each deletion that the peer site has not confirmed.
//!
//! Invariants:
//! - Files are destroyed only after the coordination service has removed the witness under this node's epoch.
//! - A legal hold or retention period refuses the deletion, also if a peer site asks for it.
//! - The time is recorded last. After a crash, the operator or the peer site repeats the deletion.
//! - A deletion that arrives late destroys no mail that was saved after it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::Snapshot;
use account::handle::AccountHandle;
use auth::UserRecord;
use model::AccountId;
use nfs_compat::Fs;
use replication::AUDIT;
use replication::host::Deletion;
use rpc::replication::{AccountChange, Change};
use store::body::Body;
use store::paths::StorageOptions;

use super::{AccountAdminError, on_volume};
use crate::accounts::Account;
use crate::accounts::homes::files::{self, SetAside};
use crate::accounts::homes::notes::{list_notes, read_note, uid_validity_of, write_note};
use crate::services::Services;
use crate::time;

const DELETED: &str = "the account was deleted";

/// Unix time in microseconds of the account's last deletion, or 0 if it was never deleted.
pub(crate) async fn time_of(services: &Services, account: AccountId) -> Result<u64, AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let path = services.directory.deleted().join(account.to_string());
    let note = on_volume(&services.threads, move || read_note(&*fs, &path)).await?;
    note.first().map_or(Ok(0), |line| line.parse().map_err(|_| AccountAdminError::CorruptRecord { account }))
}

/// Deletes an account that this node owns. Repeating a deletion does nothing.
pub(crate) async fn delete(
    services: &Arc<Services>,
    record: &UserRecord,
    deletion: Deletion,
) -> Result<(), AccountAdminError> {
    let _one = services.registry.changing.lock().await;
    let account = services.unopened(record).await?;
    if time_of(services, account.id).await? >= deletion.at_us {
        return Ok(());
    }

    let late = if deletion.from.is_some() {
        late_mail(services, record, deletion.at_us).await?
    } else {
        LateMail::None
    };
    let user = record.user.as_str();
    let at_us = deletion.at_us;
    let from = deletion.from.clone();
    let fs = Arc::clone(&services.directory.fs);
    let notes = services.directory.deleted();
    let of = record.clone();
    if late == LateMail::All {
        return on_volume(&services.threads, move || record_deletion(&*fs, notes, &of, &deletion, 0)).await;
    }

    check_unprotected(services, &account).await?;
    let alternative = services.directory.alternative.as_ref();
    let alternative = alternative.and_then(|root| services.homes.home_below(root, record).ok());
    services.sessions.kick(user, DELETED);

    let closed = Arc::clone(&account);
    let shared = Arc::clone(services);
    let work = services.threads.run_to_completion(move || {
        let uid_validity = closed.greatest_uid_validity()?;
        // List first, so that an outage stops the deletion before it has changed anything.
        let StorageOptions { bucket, mbox, .. } = closed.storage_options()?;
        let listed = bucket.as_ref().map(|bucket| bucket.list()).transpose()?;
        let objects: Vec<String> = listed.into_iter().flatten().map(|(name, _)| name).collect();
        let mboxes = mbox.map(|store| store.mailbox_paths(&*fs)).transpose()?.unwrap_or_default();

        let (aside, roots) = set_aside(&*fs, &closed, (alternative, mboxes), at_us)?;
        if let Some(bucket) = bucket {
            if late == LateMail::Some
                && let Some(directory) = aside.directories.first()
            {
                for name in &objects {
                    let stored = Body::new(bucket.open(name, false)?, true).read_all(usize::MAX)?;
                    nfs_compat::publish(&*fs, directory, name, &stored)?;
                }
            }
            bucket.delete(&objects)?;
        }

        record_deletion(&*fs, notes, &of, &deletion, uid_validity)?;
        shared.directory.deletions.fetch_add(1, Ordering::AcqRel);
        if late == LateMail::Some {
            tracing::error!(
                user = of.user.as_str(),
                kept_in = ?aside.directories,
                "mail arrived here after another site had deleted the account. The old account's files are kept: save the new \
                 messages from them with `roost save`, then remove them"
            );
            return Ok(());
        }

        aside.remove(&*fs).map_err(|error| AccountAdminError::FilesRemain { error })?;
        // `remove_dir` leaves a directory that still holds other files.
        for root in &roots {
            let _ = fs.remove_dir(root);
        }
        Ok::<(), AccountAdminError>(())
    });

    services.registry.retire(&account, work).await???;
    services.sessions.kick(user, DELETED);
    tracing::info!(target: AUDIT, user, account = %account.id, from, "account deleted");
    Ok(())
}

/// An account without a listed hold or a retention rule is not opened, so that a damaged one can be deleted.
async fn check_unprotected(services: &Services, account: &Account) -> Result<(), AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let file = account.hold_file();
    let is_listed = !on_volume(&services.threads, move || read_note(&*fs, &file)).await?.is_empty();
    if !is_listed && account.retention().is_zero() && account.snapshot().is_none() {
        return Ok(());
    }
    match account.deletion_obstacle().await {
        Ok(None) => Ok(()),
        Ok(Some(why)) => Err(AccountAdminError::Protected(why)),
        Err(_) => Err(AccountAdminError::Protected(
            "it cannot be opened to check its legal hold and retention period",
        )),
    }
}

/// Moves the files aside and removes the witness. Also returns the directories that held the files.
fn set_aside(
    fs: &dyn Fs,
    account: &Account,
    (alternative, mboxes): (Option<PathBuf>, Vec<PathBuf>),
    at_us: u64,
) -> Result<(SetAside, Vec<PathBuf>), AccountAdminError> {
    let epoch = account.granted_epoch()?;
    let home = account.home_for_removal()?;
    let roots = files::roots(&home, alternative);
    let paths = [files::of_account(fs, &roots)?, mboxes].concat();

    let label = format!("roost-deleted-{at_us}-{}", time::unix_us() % 1_000_000);
    let aside = SetAside::of(fs, &paths, &label)?;
    if let Err(why) = account.forget_witness(epoch) {
        aside.restore(fs);
        return Err(why.into());
    }
    Ok((aside, roots))
}

/// How much of an account's mail was saved after another site deleted the account.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LateMail {
    None,
    Some,
    /// The account was created after the deletion and never replicated, for example at a newly added site.
    All,
}

async fn late_mail(
    services: &Services,
    record: &UserRecord,
    at_us: u64,
) -> Result<LateMail, AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let home = services.homes.home(record)?;
    if !on_volume(&services.threads, move || fs.exists(&store::paths::Home::journal_in(&home))).await? {
        return Ok(LateMail::None);
    }

    // If the account cannot be opened, assume that it holds newer mail.
    let Some(snapshot) = services.open_replica(record).await.ok().and_then(|account| account.snapshot())
    else {
        return Ok(LateMail::Some);
    };

    let at_s = i64::try_from(at_us / 1_000_000).unwrap_or(i64::MAX);
    on_volume(&services.threads, move || Ok(lateness(&snapshot, at_s))).await
}

fn lateness(snapshot: &Snapshot, at_s: i64) -> LateMail {
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let late = views.flat_map(|view| view.iter()).filter(|message| message.save_date > at_s).count() as u64;
    let is_unreplicated =
        snapshot.shown.as_ref().zip(snapshot.last_own).is_some_and(|(shown, own)| {
            shown.seen.iter().all(|(replica, _)| replica.site() == own.rid().site())
        });
    match late {
        0 if snapshot.pending_uids == 0 => LateMail::None,
        late if late == snapshot.messages && is_unreplicated => LateMail::All,
        _ => LateMail::Some,
    }
}

fn record_deletion(
    fs: &dyn Fs,
    notes: PathBuf,
    record: &UserRecord,
    deletion: &Deletion,
    uid_validity: u32,
) -> nfs_compat::Result<()> {
    for site in &deletion.notify {
        write_unconfirmed(fs, notes.clone(), site, record, deletion.at_us)?;
    }
    let id = model::user::account_id(&record.account);
    let uid_validity = uid_validity.max(uid_validity_of(fs, &notes, id)?);
    write_note(fs, &notes, &id.to_string(), &[&deletion.at_us.to_string(), &uid_validity.to_string()])
}

fn write_unconfirmed(
    fs: &dyn Fs,
    notes: PathBuf,
    site: &str,
    record: &UserRecord,
    at_us: u64,
) -> nfs_compat::Result<()> {
    let name = format!("{}-{at_us}", model::user::account_id(&record.account));
    let lines = [record.user.as_str(), record.account.as_str(), &at_us.to_string()];
    write_note(fs, &notes.join(format!("owed-{site}")), &name, &lines)
}

/// Records that `site` still has to apply the deletion made at `at_us`.
pub(crate) async fn queue_for_site(
    services: &Services,
    site: String,
    record: UserRecord,
    at_us: u64,
) -> Result<(), AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let notes = services.directory.deleted();
    on_volume(&services.threads, move || write_unconfirmed(&*fs, notes, &site, &record, at_us)).await
}

/// Lists the deletions that `site` has not confirmed, each with the path of its record.
pub(crate) async fn list_unconfirmed(
    services: &Services,
    site: &str,
) -> Result<Vec<(PathBuf, AccountChange)>, AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    let notes = services.directory.deleted().join(format!("owed-{site}"));

    let read = move || {
        let mut owed = Vec::new();
        for note in list_notes(&*fs, &notes)? {
            if let Ok([user, account, at_us]) = <[String; 3]>::try_from(read_note(&*fs, &note)?)
                && let Ok(at_us) = at_us.parse()
            {
                owed.push((note, AccountChange { user, account, change: Change::Delete { at_us } }));
            }
        }
        Ok(owed)
    };
    on_volume(&services.threads, read).await
}

/// Removes the record of a deletion that the peer site has confirmed.
pub(crate) async fn mark_confirmed(services: &Services, note: PathBuf) -> Result<(), AccountAdminError> {
    let fs = Arc::clone(&services.directory.fs);
    // Another node may also have notified the site and removed the record.
    on_volume(&services.threads, move || {
        fs.unlink(&note).or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
    })
    .await
}
