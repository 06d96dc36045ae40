//! Saves one account that this node owns. Its owner only hands over the state; the rest runs on a backup thread.

use std::sync::{Arc, Weak};

use account::api::capture::{Capture, DirectoryTimes};
use account::handle::AccountHandle as _;
use account::owner::ops::retention::LEGAL_HOLD;
use account::reader::ReadError;
use account::{Reader, Snapshot};
use auth::UserRecord;
use backup::{
    AccountKey, Description, IdRules, IfDiverged, ListedBody, Opened, Protection, Repository, SaveRequest,
    Saved, Unsaved, UnsavedCause,
};
use catalog::{Entry, Generation};
use futures::future::BoxFuture;
use model::{ContentId, EntryId};
use store::dovecot::Guids;
use store::volume_io::NotRun;

use super::BackupError;
use super::mark::MarkReader;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::budgets::load::AccountLoad;
use crate::cluster::departures::any_account;
use crate::services::{Purpose, Services};
use crate::time;
use crate::volume::io_pool::IoClass;

/// A capture can change files itself, which outdates the mark before it. A busy account keeps an outdated one.
const CAPTURES_MAX: usize = 3;

pub struct SavedAccount {
    pub account: AccountKey,
    pub saved: Saved,
    pub coverage: Coverage,
}

/// How much of the account a backup has.
pub enum Coverage {
    /// Everything, for as long as the account has this mark.
    Whole {
        mark: ContentId,
    },
    /// All but this many messages, whose bodies are on their way to this site.
    Arriving(usize),
    Partial {
        why: String,
    },
}

impl Services {
    /// Waits until this node's catalog has all accounts of the site.
    pub async fn complete_catalog(&self) -> Result<(), AccountError> {
        self.registry.replicator().await_catalogs().await?;
        self.lifecycle.wait_for_search(any_account(0)).await?;
        self.lifecycle.refresh_catalog().await
    }
}

/// Gives up on an account whose home hangs, so that the other accounts are still saved.
pub(super) async fn unless_stuck<T>(load: &AccountLoad, work: impl Future<Output = T>) -> Result<T, NotRun> {
    tokio::select! {
        biased;
        () = load.wait_stuck() => Err(NotRun::Stuck),
        done = work => Ok(done),
    }
}

pub struct AccountSaver {
    pub marks: MarkReader,
    pub repository: Repository,
    pub if_diverged: IfDiverged,
}

impl AccountSaver {
    /// The caller must have checked that this site has files of that generation, because opening would create it.
    pub fn save<'a>(
        &'a self,
        user: &'a UserRecord,
        generation: Generation,
    ) -> BoxFuture<'a, Result<SavedAccount, BackupError>> {
        Box::pin(async move {
            let services = &self.marks.services;
            let entry = services.directory.catalog.read().entry(&user.account);
            let load = services.directory.load_of(&entry);
            // A job that hangs in the home keeps the lock.
            let lock =
                unless_stuck(&load, services.backups.lock(model::user::account_id(&user.account))).await?;
            let account = services.open(user, Purpose::Unopened).await?;
            services.quotas.read().apply(&account, user.user.as_str(), &user.extra);

            let in_use = account.use_for_backup();
            let captured = self.capture(account, generation).await?;
            let guids = self.read_guids(&captured.account).await?;

            let waiting = Arc::new(());
            let caller = Arc::downgrade(&waiting);
            let if_diverged = self.if_diverged;
            let write = move |repository: &Repository| {
                let _running = captured.account.load.enter();
                let _guards = (in_use, lock);
                captured.write(repository, &guids, if_diverged, &caller)
            };
            unless_stuck(&load, services.backups.with(&self.repository, write)).await?
        })
    }

    async fn capture(
        &self,
        account: Arc<Account>,
        generation: Generation,
    ) -> Result<CapturedAccount, AccountError> {
        let mut mark = self.marks.read(self.entry(&account, generation)?).await?;
        let mut captures = 0;
        loop {
            let mut times = DirectoryTimes::Settled;
            if let Some(blind) = mark.blind_time() {
                tokio::time::sleep(blind).await;
                times = DirectoryTimes::Recent;
            }

            let response = account.capture(times).await?;
            let time_us = time::unix_us();
            let reader = account.reader().ok_or(AccountError::Closed)?;
            captures += 1;

            let entry = self.entry(&account, generation)?;
            let after = self.marks.read(entry.clone()).await?;
            if after.hash == mark.hash || captures == CAPTURES_MAX {
                return Ok(CapturedAccount {
                    description: describe(&account, entry, &response.reply, &response.snapshot),
                    capture: response.reply,
                    bucket: self.marks.services.registry.storage().bucket.clone(),
                    mark: mark.hash,
                    account,
                    reader,
                    time_us,
                });
            }
            mark = after;
        }
    }

    /// An adoption stores GUIDs before it commits their messages, so call this after the capture.
    async fn read_guids(&self, account: &Account) -> Result<Vec<u8>, AccountError> {
        let home = account.home().to_owned();
        let fs = Arc::clone(&account.fs);
        Ok(account.run_io(IoClass::Background, move || Guids::read_lines(&*fs, &home)).await??)
    }

    fn entry(&self, account: &Account, generation: Generation) -> Result<Entry, AccountError> {
        let entry = self.marks.services.directory.catalog.read().entry(&account.key);
        if entry.record.generation() != generation || entry.is_deletion_pending() {
            return Err(AccountError::Deleted);
        }
        Ok(entry)
    }
}

fn describe(account: &Account, entry: Entry, capture: &Capture, snapshot: &Snapshot) -> Description {
    Description {
        entry,
        protection: Protection {
            is_held: capture.state.metadata_value(LEGAL_HOLD).is_some(),
            retention: account.files().retention(),
        },
        mailboxes: snapshot.mailboxes.values().filter(|mailbox| mailbox.view.is_some()).count() as u64,
        messages: snapshot.messages,
        bytes: snapshot.used_bytes,
    }
}

struct CapturedAccount {
    account: Arc<Account>,
    capture: Box<Capture>,
    reader: Reader,
    bucket: Option<Arc<objects::SiteBucket>>,
    description: Description,
    time_us: u64,
    mark: ContentId,
}

impl CapturedAccount {
    /// Ends early once `caller` is gone. Blocking.
    fn write(
        self,
        repository: &Repository,
        guids: &[u8],
        if_diverged: IfDiverged,
        caller: &Weak<()>,
    ) -> backup::Result<SavedAccount> {
        let state = &self.capture.state;
        let mut saved: Vec<_> = state.entries().collect();
        saved.retain(|(id, _)| state.place_of(*id).is_some() || self.capture.kept.contains(id));
        // A restore reads in this order, and so decompresses each block once.
        saved.sort_by_cached_key(|(id, _)| state.place_of(*id).map(|place| (place.mailbox, place.uid)));
        let (entries, bodies): (Vec<_>, Vec<_>) =
            saved.into_iter().map(|(id, entry)| (id, ListedBody::of(entry.header()))).unzip();

        let request = SaveRequest {
            time_us: self.time_us,
            description: self.description.clone(),
            state,
            guids,
            id_rules: IdRules { all_markers_from_s: self.reader.thread_rule().all_markers_from_s },
            bodies: &bodies,
            if_diverged,
        };
        let mut saved = repository.save(&request, &mut |index| {
            // The pin ends with the owner.
            if caller.strong_count() == 0 || self.account.is_retired() || self.account.snapshot().is_none() {
                return Err(backup::Error::Interrupted(
                    "the account was closed during its backup".to_owned(),
                ));
            }
            self.open_body(entries[index])
        })?;

        // A repeated delivery is hidden behind the first.
        saved.unsaved.retain(|unsaved| state.shown_duplicate(entries[unsaved.index]).is_none());
        let coverage = self.coverage(&saved.unsaved);
        Ok(SavedAccount { account: AccountKey::of(&self.description.entry), saved, coverage })
    }

    fn open_body(&self, id: EntryId) -> backup::Result<Opened> {
        let Some(entry) = self.capture.state.entry(id) else { return Ok(Opened::Absent) };
        if self.capture.arriving.contains(&id) {
            return Ok(Opened::Absent);
        }

        match self.reader.open_captured(&self.capture, id, entry.header()) {
            Ok(body) => Ok(Opened::Body(Box::new(body))),
            // Each further body would wait for its own timeout.
            Err(error @ ReadError::Unavailable(_))
                if self.bucket.as_ref().is_some_and(|bucket| bucket.is_failing()) =>
            {
                Err(backup::Error::Interrupted(error.to_string()))
            }
            Err(error) => Ok(Opened::Failed(error.to_string())),
        }
    }

    fn coverage(&self, unsaved: &[Unsaved]) -> Coverage {
        let count = unsaved.len();
        if let Some(Unsaved { cause, .. }) =
            unsaved.iter().find(|unsaved| unsaved.cause != UnsavedCause::Absent)
        {
            return Coverage::Partial { why: format!("the backup lacks {count} of the messages: {cause}") };
        }
        match &self.capture.unscanned {
            Some(why) => {
                Coverage::Partial { why: format!("the backup may lack mail from other programs: {why}") }
            }
            None if count > 0 => Coverage::Arriving(count),
            None => Coverage::Whole { mark: self.mark },
        }
    }
}
