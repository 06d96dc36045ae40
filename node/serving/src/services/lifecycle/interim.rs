//! Gives a renamed user the mail that has arrived for the old name ([`catalog::InterimMail`]).
//!
//! Invariants:
//! - An account is marked before it accepts interim mail, and loses that mark before it accepts mail for a next user.
//! - Only marked mail is merged into the renamed account. Mail that may be either person's goes to a kept account.

use auth::{UserName, UserRecord};
use catalog::{AccountRecord, Entry, InterimMail};

use super::door::Purpose;
use super::{AccountAdminError, Lifecycle};
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::accounts::homes::location::has_never_had_mail;
use crate::time;

/// After this time, an old name that is still in use has probably passed to another person.
const RECENT_US: u64 = 24 * 3600 * 1_000_000;

/// Which names of a rename this site's user database has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    /// It may have the old one.
    NotNew,
    OnlyNew,
    Both,
}

/// Whether the rename that gave or freed the account's name was made within a day.
pub fn is_recent(record: &AccountRecord) -> bool {
    time::unix_us().saturating_sub(record.named_at_us()) <= RECENT_US
}

impl Lifecycle {
    /// Whether the record's name has a user, who reaches that account.
    pub(super) async fn has_user(&self, record: &AccountRecord) -> Result<bool, auth::Unavailable> {
        Ok(self.auth.lookup(record.name().as_str()).await?.is_some_and(|user| user.account == record.key))
    }

    async fn listed(
        &self,
        successor: &AccountRecord,
        renamed: &AccountRecord,
    ) -> Result<Listed, auth::Unavailable> {
        Ok(if self.auth.unresolved(renamed.name()).await?.is_none() {
            Listed::NotNew
        } else if self.has_user(successor).await? {
            Listed::Both
        } else {
            Listed::OnlyNew
        })
    }

    /// The record of an account that a rename has left under the old name, and that of the renamed one.
    fn succession(&self, key: &UserName) -> Option<(AccountRecord, AccountRecord)> {
        // This spares all other accounts a look at the catalog.
        if !key.local().contains('~') {
            return None;
        }

        let table = self.directory.catalog.read();
        let successor = table.entry(key).record;
        let renamed = table.predecessor(&successor)?;
        Some((successor, renamed))
    }

    /// Refuses a client who was looked up under the old name just before the user database changed. No user would reach
    /// the account, and it would have no mark.
    pub(super) async fn check_freed_name(&self, user: &UserRecord) -> Result<(), AccountError> {
        let Some((successor, _)) = self.succession(&user.account) else { return Ok(()) };
        if successor.interim_mail().is_some() || user.user != *successor.name() || !is_recent(&successor) {
            return Ok(());
        }

        // Boxed, because every session has a place for this future.
        let has_user = Box::pin(self.has_user(&successor)).await.map_err(unsettled)?;
        if has_user { Ok(()) } else { Err(AccountError::Renamed) }
    }

    /// Keeps the mark of an open account true of the mail that is about to arrive.
    pub(super) async fn mark_if_interim(&self, account: &Account) -> Result<(), AccountError> {
        let Some((mut successor, renamed)) = self.succession(&account.key) else { return Ok(()) };
        let before = successor.interim_mail();
        let is_unused =
            before.is_none() && account.snapshot().is_some_and(|snapshot| has_never_had_mail(&snapshot));
        if !successor.exists() || !(is_unused || before == Some(InterimMail::OfRenamedUser)) {
            return Ok(());
        }

        // If this site has had the new name, its user may only have left since.
        let entry = self.directory.catalog.read().entry(&renamed.key);
        let has_had_new = entry.stored().is_some() && !entry.is_rename_pending();
        let mark = match Box::pin(self.listed(&successor, &renamed)).await.map_err(unsettled)? {
            Listed::NotNew if is_unused && has_had_new => InterimMail::Mixed,
            Listed::NotNew if is_unused => InterimMail::OfRenamedUser,
            Listed::Both if !is_unused => InterimMail::Mixed,
            Listed::NotNew | Listed::OnlyNew | Listed::Both => return Ok(()),
        };
        successor.mark_interim(mark);
        self.commit(vec![successor.into()]).await
    }

    /// Acts on the mark of an account, if the user database has changed. Any node may do that.
    pub async fn review_interim(&self, record: &AccountRecord) -> Result<(), AccountAdminError> {
        let Some((successor, renamed)) = self.succession(&record.key) else { return Ok(()) };
        if successor.interim_mail().is_none() || self.standby.reason().is_some() {
            return Ok(());
        }

        let listed = self.listed(&successor, &renamed).await?;
        let mut current = self.directory.catalog.read().entry(&record.key).record;
        match (current.interim_mail(), listed) {
            (Some(InterimMail::OfRenamedUser), Listed::Both) => current.mark_interim(InterimMail::Mixed),
            (Some(InterimMail::OfRenamedUser), Listed::OnlyNew) if is_recent(&current) => {
                return self.record_merge(&current.current(), renamed.current(), None).await;
            }
            (Some(mail), Listed::OnlyNew) if mail == InterimMail::OfRenamedUser || is_recent(&current) => {
                if current.displace().is_err() {
                    return Ok(());
                }
            }
            (Some(_) | None, _) => return Ok(()),
        }
        Ok(self.commit(vec![current.into()]).await?)
    }

    /// Reviews the marked accounts that this node owns, each less often as its rename gets older.
    pub(super) async fn review_interim_accounts(&self) -> Result<(), AccountAdminError> {
        let marked: Vec<_> = self.directory.catalog.read().interim().collect();
        let mut outcome = Ok(());
        for entry in marked {
            if !self.router.is_moving_or_remote(entry.record.id())
                && self.take_poll(&entry.record)
                && !self.is_awaiting_mail(&entry).await
            {
                outcome = outcome.and(self.review_interim(&entry.record).await);
            }
        }
        outcome
    }

    /// An account that has been merged before was created again by a site that still has the old name. Merging it while
    /// it is empty would take it from under each delivery there.
    async fn is_awaiting_mail(&self, entry: &Entry) -> bool {
        if entry.record.generation() == 0 {
            return false;
        }
        if entry.stored().is_none() || entry.is_deletion_pending() {
            return true;
        }

        let Ok(user) = self.user_of(entry).await else { return true };
        let Ok(account) = self.open(&user, Purpose::Generation(entry.applied)).await else { return false };
        account.snapshot().is_some_and(|snapshot| snapshot.messages == 0)
    }
}

fn unsettled(why: auth::Unavailable) -> AccountError {
    AccountError::Unsettled(why.to_string())
}
