//! The one way into an account. The caller names its [`Purpose`], and [`Purpose::checks`] says what that takes.
//!
//! Each check guards against another loss, and their order matters. Every purpose first gets the account's handle, for
//! which a pending deletion or rename is carried out.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::UserRecord;
use catalog::Generation;
use futures::future::BoxFuture;
use model::user::account_id;

use super::Lifecycle;
use crate::accounts::Account;
use crate::accounts::admission::rollback_check::IfArriving;
use crate::accounts::error::AccountError;
use crate::services::RENAMED;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A session or a delivery.
    Client,
    /// Another user's session. It never brings back a deleted account.
    Guest,
    /// An operator's command, which also gets an account that is still arriving from a peer site.
    Command,
    /// Work on the account as it is. A new one gets no mailboxes.
    Replica,
    /// Like [`Self::Replica`], for background work that can meet a deletion. It never starts the next generation.
    Generation(Generation),
    /// Work on an account that may be unable to open, such as a repair. It gets only the handle.
    Unopened,
}

/// The checks of one purpose, in their order.
struct Checks {
    /// Before the account has a handle.
    of_user: &'static [UserCheck],
    of_account: &'static [AccountCheck],
}

#[derive(Clone, Copy)]
enum UserCheck {
    /// The peer sites have told which accounts they have deleted or renamed.
    CatalogsExchanged,
    /// A name that a rename has freed still has a user.
    NameInUse,
}

#[derive(Clone, Copy)]
enum AccountCheck {
    NameInUse,
    /// If the user has a new home, no other name stays in the old one.
    OldHomeIsOwn,
    NotRestoring,
    /// It is not being handed back to another server, or adopted again.
    NotInTransit,
    /// Opens it, and applies the user's quota.
    Open,
    /// Adopts all folders of an existing Maildir.
    FullyAdopted,
    /// Marks mail that may be a renamed user's.
    InterimMarked,
    /// The peer sites have had their say about a new or rolled back account's mailboxes.
    MailboxesAgreed(IfArriving),
}

impl Purpose {
    fn checks(self) -> Checks {
        use AccountCheck::{
            FullyAdopted, InterimMarked, MailboxesAgreed, NameInUse, NotInTransit, NotRestoring,
            OldHomeIsOwn, Open,
        };

        match self {
            Self::Client | Self::Guest => Checks {
                of_user: &[UserCheck::CatalogsExchanged, UserCheck::NameInUse],
                of_account: &[
                    OldHomeIsOwn,
                    NotRestoring,
                    NotInTransit,
                    Open,
                    InterimMarked,
                    // The user database may have changed during the opening.
                    NameInUse,
                    MailboxesAgreed(IfArriving::Refuse),
                    // A restore may have begun during those waits.
                    NotRestoring,
                    NotInTransit,
                ],
            },
            Self::Command => Checks {
                of_user: &[],
                of_account: &[Open, FullyAdopted, InterimMarked, MailboxesAgreed(IfArriving::Proceed)],
            },
            Self::Replica | Self::Generation(_) => Checks { of_user: &[], of_account: &[Open, FullyAdopted] },
            Self::Unopened => Checks { of_user: &[], of_account: &[] },
        }
    }
}

impl Lifecycle {
    /// Returns the user's account, which this node must own.
    pub fn open<'a>(
        &'a self,
        user: &'a UserRecord,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            let checks = purpose.checks();
            for check in checks.of_user {
                match check {
                    UserCheck::CatalogsExchanged => self.registry.replicator().await_catalogs().await?,
                    UserCheck::NameInUse => self.check_freed_name(user).await?,
                }
            }

            let mut account = self.settled_handle(user).await?;
            for check in checks.of_account {
                match *check {
                    AccountCheck::NameInUse => self.check_freed_name(user).await?,
                    AccountCheck::OldHomeIsOwn => self.check_old_home_is_own(user, &account).await?,
                    AccountCheck::NotRestoring => account.check_not_restoring().await?,
                    AccountCheck::NotInTransit => self.check_not_in_transit(account.id)?,
                    AccountCheck::Open => account = self.open_handle(user, account, purpose).await?,
                    AccountCheck::FullyAdopted => account.finish_adoption().await?,
                    AccountCheck::InterimMarked => self.mark_if_interim(&account).await?,
                    AccountCheck::MailboxesAgreed(if_arriving) => {
                        account.agree_on_mailboxes(if_arriving).await?
                    }
                }
            }
            Ok(account)
        })
    }

    /// Whether the account's files at this site belong to that generation.
    pub fn has_generation(&self, user: &UserRecord, generation: Generation) -> bool {
        self.directory.catalog.read().entry(&user.account).applied == generation
    }

    /// Whether the user's account was deleted, and no site has begun the next one.
    pub fn is_deleted(&self, user: &UserRecord) -> bool {
        let record = self.directory.catalog.read().entry(&user.account).record;
        record.generation() > 0 && !record.exists()
    }

    fn settled_handle<'a>(
        &'a self,
        user: &'a UserRecord,
    ) -> BoxFuture<'a, Result<Arc<Account>, AccountError>> {
        Box::pin(async move {
            self.wait_for_search(account_id(&user.account)).await?;
            self.await_retention_aliases().await;
            let settled =
                self.settle_for(user).await.map_err(|why| AccountError::Unsettled(why.to_string()))?;
            self.directory.check_name(user.user.as_str(), &user.account)?;
            self.registered(settled.as_ref().unwrap_or(user)).await
        })
    }

    /// The account's handle, with any pending deletion or rename left as it is.
    pub(super) async fn registered(&self, user: &UserRecord) -> Result<Arc<Account>, AccountError> {
        let location = self.served_location(user).await?;
        let name = user.user.as_str();
        if let Some(before) = self.registry.rename(account_id(&user.account), name, &location).await {
            self.sessions.kick(&before, RENAMED);
        }

        let account = self.registry.get(&user.account, name, location)?;
        account.home_facts.is_default.store(self.has_default_home(user, account.home()), Ordering::Relaxed);
        Ok(account)
    }

    /// The lookup of a renamed account always gives a home.
    fn has_default_home(&self, user: &UserRecord, home: &Path) -> bool {
        if user.home.is_none() || user.account == user.user {
            return user.home.is_none();
        }
        let record = self.directory.catalog.read().entry(&user.account).record;
        *record.name() != record.key && self.directory.is_default_home_of(&record, home)
    }

    /// Returns another handle if the account had to be repaired, moved or deleted first.
    async fn open_handle(
        &self,
        user: &UserRecord,
        mut account: Arc<Account>,
        purpose: Purpose,
    ) -> Result<Arc<Account>, AccountError> {
        self.check_generation(user, &account, purpose)?;
        if let Err(error) = account.ensure_open().await {
            // Boxed, because every open would otherwise allocate room for these rare steps.
            let is_refilled = error.is_loss() && Box::pin(self.refill_older_home(&account)).await;
            if !is_refilled && !Box::pin(self.may_open_again(user, &account)).await {
                return Err(error);
            }
            account = self.settled_handle(user).await?;
            self.check_generation(user, &account, purpose)?;
            account.ensure_open().await?;
        }

        if let Some(queue) = self.state.adopted.get()
            && account.shares.is_new.swap(false, Ordering::Relaxed)
        {
            // The receiver never waits, and ends only with the node.
            let _ = queue.send(Arc::clone(&account)).await;
        }

        account.begin_peer_wait();
        if !account.is_public() {
            self.quotas.read().apply(&account, user.user.as_str(), &self.login_fields.added_to(user).extra);
        }
        Ok(account)
    }

    /// A deletion that comes after this check retires the handle.
    fn check_generation(
        &self,
        user: &UserRecord,
        account: &Account,
        purpose: Purpose,
    ) -> Result<(), AccountError> {
        let is_gone = match purpose {
            Purpose::Generation(generation) => !self.has_generation(user, generation),
            // A public namespace has no user who would begin it.
            Purpose::Guest => self.is_deleted(user) && !account.is_public(),
            Purpose::Client | Purpose::Command | Purpose::Replica | Purpose::Unopened => false,
        };
        if is_gone { Err(AccountError::Deleted) } else { Ok(()) }
    }
}
