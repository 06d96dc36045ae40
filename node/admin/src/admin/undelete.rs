//! Brings back a deleted account from the files that `mail.keep_deleted` has kept at this site.
//!
//! As with a restore from a backup, the account returns as the next generation, and the peer sites get it by replication.
//! The files are [renamed back](crate::accounts::removal::revival). Only an account with objects, or whose place is
//! another one now, is copied message by message.
//!
//! Invariants:
//! - It serves no client at this site until it is complete, and the command can be repeated.
//! - The kept files are destroyed only once all their mail is in the account.

use std::sync::Arc;

use account::api::reinstate::{PendingBodies, Reinstate};
use account::handle::AccountHandle as _;
use async_trait::async_trait;
use auth::UserRecord;
use backup::AccountKey;
use catalog::{Deletion, Generation};
use model::EntryId;
use model::count::counted;
use replication::AUDIT;
use replication::host::Replica as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use store::format::dbox::is_unmounted;
use store::spool::{Spool, Spooled};

use super::accounts::check_changeable;
use super::deletion::{announce, failure, prepare};
use super::users::{TargetUser, UserLookup};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::accounts::Account;
use crate::accounts::accept_loss::LossAction;
use crate::accounts::error::AccountError;
use crate::accounts::removal::aside::Remains;
use crate::accounts::removal::kept_account::DeletedAccount;
use crate::accounts::removal::revival::WantedHome;
use crate::accounts::removal::{DeletionOrder, DeletionScope};
use crate::services::Purpose;
use crate::volume::io_pool::{IoClass, Whose};

/// The bodies of one commit. Their files are open meanwhile.
const BATCH_MESSAGES: usize = 64;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UndeleteAccount {
    /// Use this site's copy although another site had more when the account was deleted
    #[serde(default)]
    pub accept_loss: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AccountUndeleted {
    pub user: String,
    pub messages: u64,
    pub mailboxes: u64,
    /// The sites that will get the account as soon as they can.
    pub pending_sites: Vec<String>,
}

#[async_trait]
impl AccountOperation for UndeleteAccount {
    type Reply = AccountUndeleted;
    const COMMAND: &str = "account undelete";
    const LOOKUP: UserLookup = UserLookup::EvenIfDeleted;

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;
        check_changeable(context, user)?;

        let undelete = Undelete { context, user: &user.record };
        // A site that has just started may have yet to hear of the deletion, and to carry it out.
        context.running.replicator.await_catalogs().await.map_err(AdminError::try_again)?;
        undelete.unopened().await?;

        let (generation, remains) = undelete.last_kept().await?;
        let lacking = match undelete.begin(generation, &remains, self.accept_loss).await? {
            Way::Rename => undelete.rename_back(generation, &remains).await.map(|()| 0)?,
            Way::Copy(deleted) => undelete.put_back(&deleted).await? + deleted.mail.unnamed,
        };

        let pending_sites = announce(context, &user.record).await.pending_sites;
        let name = user.record.user.as_str();
        let snapshot = undelete.unopened().await?.ensure_open().await.map_err(AdminError::try_again)?;
        tracing::info!(target: AUDIT, user = name, messages = snapshot.messages, lacking, "account undeleted");

        if lacking > 0 {
            let kept_in = remains.directory.display();
            let why = format!(
                "{name} is back without {lacking} that cannot be read; its former files are in {kept_in}",
                lacking = counted(lacking, "message")
            );
            return Err(AdminError::new(ErrorKind::Data, why));
        }

        let directory = Arc::clone(&services.directory);
        let registry = Arc::clone(&services.registry);
        if let Err(error) = undelete.blocking(move || remains.destroy(&directory, registry.storage())).await?
        {
            tracing::warn!(user = name, %error, "cannot remove the former files of an undeleted account; they will expire");
        }

        let mailboxes = snapshot.mailboxes.views().count() as u64;
        Ok(AccountUndeleted { user: name.to_owned(), messages: snapshot.messages, mailboxes, pending_sites })
    }
}

/// How the mail comes back.
enum Way {
    Rename,
    Copy(Arc<DeletedAccount>),
}

struct Undelete<'a> {
    context: &'a AdminContext,
    user: &'a UserRecord,
}

impl Undelete<'_> {
    /// A deletion can change where the name leads, so it is looked up each time.
    async fn unopened(&self) -> Result<Arc<Account>, AdminError> {
        let user = self.context.find_even_if_deleted(self.user.user.as_str()).await?;
        if user.account != self.user.account {
            return Err(AdminError::try_again(AccountError::Renamed));
        }
        self.context.running.services.open(&user, Purpose::Unopened).await.map_err(AdminError::try_again)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AdminError> {
        Ok(self.context.running.services.threads.run(Whose::Node, IoClass::Command, work).await?)
    }

    /// Makes all checks, and frees the name. A repeat continues in the way of the first attempt.
    async fn begin(
        &self,
        generation: Generation,
        remains: &Remains,
        accept_loss: bool,
    ) -> Result<Way, AdminError> {
        let services = &self.context.running.services;
        let account = self.unopened().await?;
        let is_marked = account.restore_mark().await.map_err(AdminError::try_again)?.is_some();
        let is_revived =
            services.directory.catalog.read().entry(&account.key).record.revived_from() == Some(generation);

        let fs = Arc::clone(&services.directory.fs);
        let kept = remains.clone();
        if (is_marked || is_revived) && self.blocking(move || kept.is_returning(&*fs)).await?? {
            return Ok(Way::Rename);
        }

        let deleted = self.read(&account, remains).await?;
        if is_marked && is_revived {
            return Ok(Way::Copy(deleted));
        }
        if !accept_loss {
            self.check_complete(generation, &deleted)?;
        }
        self.free_name().await?;

        let found = services.auth.lookup(self.user.user.as_str()).await.map_err(AdminError::try_again)?;
        let wanted = if found.is_some() { WantedHome::Named } else { WantedHome::Any };
        let account = self.unopened().await?;
        let directory = Arc::clone(&services.directory);
        let kept = remains.clone();
        let can_rename = self.blocking(move || -> Result<bool, AccountError> {
            if account.can_rename_back(&kept, wanted)? {
                return Ok(true);
            }
            directory.check_space(&account, account.home(), kept.size(&directory.fs)?).map(|()| false)
        });

        match can_rename.await? {
            Ok(true) => Ok(Way::Rename),
            Ok(false) => self.revive(generation).await.map(|()| Way::Copy(deleted)),
            Err(error @ AccountError::NoRoom { .. }) => {
                Err(AdminError::new(ErrorKind::CannotCreate, error.to_string())
                    .for_user(self.user.user.as_str()))
            }
            Err(error) => Err(failure(self.user, error)),
        }
    }

    async fn rename_back(&self, of: Generation, remains: &Remains) -> Result<(), AdminError> {
        let services = &self.context.running.services;
        let failed = |error| failure(self.user, error);
        let closed = self.unopened().await?;
        let registry = Arc::clone(&services.registry);
        let threads = Arc::clone(&services.threads);
        let kept = remains.clone();

        // The account would stay closed if this were cancelled.
        let renamed = tokio::spawn(async move {
            let _one = registry.changing.lock().await;
            let account = Arc::clone(&closed);
            let work = threads.run(Whose::Node, IoClass::MustFinish, move || account.rename_back(&kept, of));
            registry.retire(&closed, work).await??
        });
        renamed.await.map_err(AccountError::from).flatten().map_err(failed)?;

        let account = self.unopened().await?;
        if account.is_replicated() {
            // Another site may have given out UIDs that these files lack.
            account.losses(LossAction::Returned).await.map_err(failed)?;
        }
        account.ensure_open().await.map_err(failed)?;
        account.on_copy_received();
        account.remove_restore_mark().await.map_err(failed)
    }

    async fn last_kept(&self) -> Result<(Generation, Remains), AdminError> {
        let services = &self.context.running.services;
        let directory = Arc::clone(&services.directory);
        let record = directory.catalog.read().entry(&self.user.account).record;
        let kept = services
            .threads
            .run(Whose::Node, IoClass::Command, move || directory.kept_accounts(&record))
            .await??;
        let last = kept.into_iter().find_map(|remains| Some((remains.account?.generation, remains)));

        last.ok_or_else(|| {
            let name = &self.user.user;
            let why = if services.registry.storage().keep_deleted.is_zero() {
                "mail.keep_deleted is 0"
            } else {
                "it was not deleted, it was destroyed, or only another site has it"
            };
            let why = format!("this site keeps no deleted account of {name}: {why}. A backup may have it: see `roost restore`");
            AdminError::new(ErrorKind::NoUser, why)
        })
    }

    async fn read(
        &self,
        account: &Arc<Account>,
        remains: &Remains,
    ) -> Result<Arc<DeletedAccount>, AdminError> {
        let reading = Arc::clone(account);
        let kept = remains.clone();
        let read = self.blocking(move || -> Result<_, AccountError> {
            let deleted = reading.files().read_deleted(&kept)?;
            deleted.as_ref().map(DeletedAccount::check_available).transpose()?;
            Ok(deleted)
        });

        let why = match read.await? {
            Ok(Some(deleted)) => return Ok(Arc::new(deleted)),
            Ok(None) => "they have no journal".to_owned(),
            Err(error) => error.to_string(),
        };
        let why = format!(
            "cannot read the files in {}: {why}. Another site may have the account",
            remains.directory.display()
        );
        Err(AdminError::new(ErrorKind::Data, why).for_user(self.user.user.as_str()))
    }

    /// Fails if this site was behind when the account was deleted. The mail that it lacks would expire unnoticed.
    fn check_complete(&self, generation: Generation, deleted: &DeletedAccount) -> Result<(), AdminError> {
        let running = &self.context.running;
        let record = running.services.directory.catalog.read().entry(&self.user.account).record;
        let version = deleted.mail.state.version();
        let had_more = |deletion: &&Deletion| {
            deletion.of == generation
                && deletion.site != Some(running.services.registry.site())
                && (deleted.mail.snapshot.shown.is_none()
                    || deletion.seen.iter().flatten().any(|last| !version.covers(*last)))
        };
        let Some(deletion) = record.deletions.iter().find(had_more) else { return Ok(()) };

        let mut peers = running.config.replication.site.iter();
        let peer = peers.find(|peer| deletion.site.is_some_and(|site| site.slot() == peer.slot));
        let site =
            peer.map_or_else(|| "the site that deleted it".to_owned(), |peer| format!("site {}", peer.name));
        let why = format!(
            "this site lacks the last changes of {}. Run the command at {site}, or add --accept-loss if that has no copy",
            self.user.user
        );
        Err(AdminError::new(ErrorKind::Data, why))
    }

    /// Deletes the empty account that a login has created since.
    async fn free_name(&self) -> Result<(), AdminError> {
        let services = &self.context.running.services;
        let failed = |error| failure(self.user, error);
        if !services.has_account(self.user).await.map_err(failed)? {
            return Ok(());
        }

        // A refusal must come before the sessions are ended.
        prepare(self.context, self.user).await.map_err(failed)?;
        let account = self.context.open(self.user).await?.account;
        if account.rescan().await?.messages > 0 {
            return Err(self.has_mail());
        }

        let order = DeletionOrder::command(account.generation(), DeletionScope::OnlyIfEmpty);
        match services.lifecycle.remove_account(self.user.clone(), Some(order)).await {
            Err(AccountError::HasMail) => Err(self.has_mail()),
            removed => removed.map(drop).map_err(failed),
        }
    }

    fn has_mail(&self) -> AdminError {
        let name = &self.user.user;
        let why = format!(
            "{name} has mail again. Move that to another account with `roost account merge {name} OTHER`, and repeat the command"
        );
        AdminError::new(ErrorKind::CannotCreate, why)
    }

    /// Records that the next generation continues the deleted one. From here on, clients are deferred.
    async fn revive(&self, of: Generation) -> Result<(), AdminError> {
        let services = &self.context.running.services;
        let account = self.unopened().await?;
        let directory = Arc::clone(&services.directory);
        let key = account.key.clone();
        let record = services.threads.run(Whose::Node, IoClass::MustFinish, move || {
            let mut entry = directory.catalog.read().entry(&key);
            if entry.record.exists() {
                return Err(AccountError::Busy);
            }

            entry.record.revive(of);
            directory.queue_restores(&[AccountKey::of(&entry)])?;
            Ok(directory.commit(vec![entry.record.into()])?)
        });

        // No client may open the account in between, and the next handle has to find the mark.
        let registry = Arc::clone(&services.registry);
        let _one = services.registry.changing.lock().await;
        registry
            .retire(&account, record)
            .await
            .map_err(AdminError::try_again)??
            .map_err(AdminError::try_again)
    }

    /// Returns the number of messages whose bodies cannot be read.
    async fn put_back(&self, deleted: &Arc<DeletedAccount>) -> Result<u64, AdminError> {
        let services = &self.context.running.services;
        let saved = Arc::clone(&deleted.mail.state);
        let account = self.unopened().await?;
        account.avoid_history(saved.version());
        account.ensure_open().await.map_err(AdminError::try_again)?;
        let busy = |_| AdminError::try_again("another restore or sync of this account is running");
        let _exclusive = account.locks.importing.try_lock().map_err(busy)?;

        account
            .request(
                Reinstate::State { saved: Arc::clone(&saved), newest: Arc::clone(&saved), thread_rule: None }
                    .into(),
            )
            .await?;
        account.request(Reinstate::Guids(Arc::clone(&deleted.guids)).into()).await?;

        // A message is shown only after those with lower UIDs.
        let mut placed: Vec<_> =
            saved.entries().filter_map(|(entry, _)| Some((saved.place_of(entry)?.uid, entry))).collect();
        placed.sort_unstable();

        let mut unreadable = 0;
        for (done, batch) in (0..).step_by(BATCH_MESSAGES).zip(placed.chunks(BATCH_MESSAGES)) {
            let entries: Vec<EntryId> = batch.iter().map(|(_, entry)| *entry).collect();
            let source = Arc::clone(deleted);
            let spool = Arc::clone(&services.spool);
            let bodies = services
                .threads
                .run(Whose::Node, IoClass::Command, move || spool_bodies(&source, &spool, &entries))
                .await??;

            unreadable += (batch.len() - bodies.len()) as u64;
            account.request(Reinstate::Bodies(bodies).into()).await?;
            self.context.progress(done, placed.len() as u64, "messages", &account.user).await?;
        }

        account.request(Reinstate::Finish { saved, pending: PendingBodies::Expunge }.into()).await?;
        account.on_copy_received();
        account.remove_restore_mark().await.map_err(AdminError::try_again)?;
        Ok(unreadable)
    }
}

/// Leaves out the bodies that are lost or damaged. Blocking.
fn spool_bodies(
    deleted: &DeletedAccount,
    spool: &Spool,
    entries: &[EntryId],
) -> nfs_compat::Result<Vec<(EntryId, Arc<Spooled>)>> {
    let state = &deleted.mail.state;
    let mut bodies = Vec::new();
    for &entry in entries {
        let Some((known, place)) = state.entry(entry).zip(state.place_of(entry)) else { continue };
        let header = known.header();
        let stored = deleted.mail.open_base(place.mailbox, &header.base);

        match stored.and_then(|body| spool.begin().finish_with(&body)) {
            Ok(body) if body.content == header.content => bodies.push((entry, Arc::new(body))),
            Err(error)
                if !error.is_not_found()
                    && (is_unmounted(&error) || error.source.raw_os_error().is_some()) =>
            {
                return Err(error);
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(bodies)
}
