//! Accounts that leave: with their bucket to another node, or because their user is called otherwise.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::AccountId;
use tokio::sync::oneshot;

use super::{Account, Registry, lock};
use crate::users::Place;

/// What an account has begun ends within, and it is written back.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

impl Registry {
    /// Lets the accounts of a bucket end what they have begun, and begin nothing more: returns when it is so, and how many
    /// are open.
    pub async fn hold(&self, bucket: u16) -> usize {
        let accounts = {
            let mut accounts = lock(&self.open);
            accounts.leaving.insert(bucket);
            accounts.of(bucket)
        };
        let holding = accounts.iter().map(|account| {
            let (sender, held) = oneshot::channel();
            account.schedule(|queue| queue.hold = Some(sender));
            held
        });
        // One that died holds nothing.
        let _ = futures::future::join_all(holding).await;
        accounts.iter().filter(|account| account.snapshot.borrow().is_some()).count()
    }

    /// An account whose user has another name now, or whose home is elsewhere, is closed, to be opened anew. Returns the name under which
    /// others may still be there.
    pub async fn rename(&self, id: AccountId, user: &str, place: &Place) -> Option<String> {
        let is_other = |account: &&Arc<Account>| account.user != user || account.place != *place;
        let other = || lock(&self.open).open.get(&id).filter(is_other).cloned();
        other()?;
        let _one = self.renaming.lock().await;
        let old = other()?;
        self.retire(&old, std::future::ready(())).await.ok()?;
        tracing::info!(account = %id, before = old.user, user, "an account is another user's now, or lies elsewhere");
        Some(old.user.clone())
    }

    /// Closes an account, and runs `work` while nobody can open it. The next use finds a new [`Account`].
    pub async fn retire<T>(
        &self,
        account: &Arc<Account>,
        work: impl Future<Output = T>,
    ) -> Result<T, String> {
        let (sender, closed) = oneshot::channel();
        account.schedule(|queue| queue.close = Some(sender));
        // An account stays as it is while it is about to move to another node, or while its volume hangs.
        if !matches!(tokio::time::timeout(CLOSED_WITHIN, closed).await, Ok(Ok(()))) {
            return Err("the account cannot be closed now".to_owned());
        }
        let done = work.await;
        let mut accounts = lock(&self.open);
        if accounts.open.get(&account.id).is_some_and(|open| Arc::ptr_eq(open, account)) {
            accounts.open.remove(&account.id);
        }
        drop(accounts);
        account.leave();
        Ok(done)
    }

    /// Whether the account exists at this site.
    pub async fn has_witness(&self, account: AccountId) -> Result<bool, String> {
        let witness = Arc::clone(&self.shared.witness);
        let read = tokio::task::spawn_blocking(move || witness.read(account)).await;
        Ok(read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?.is_some())
    }

    /// Whether an account of a bucket that is held is being looked for on the volume.
    pub fn is_looking(&self, bucket: u16) -> bool {
        lock(&self.open).of(bucket).iter().any(|account| account.opening.left().is_some())
    }

    /// Buckets with an account that is open, or about to be.
    pub fn used(&self) -> BTreeSet<u16> {
        lock(&self.open).open.keys().map(|id| id.bucket()).collect()
    }

    /// Those of these buckets that have no account here, open or about to be. Nothing is opened in them until
    /// [`Self::free`].
    pub fn hold_unused(&self, buckets: &BTreeSet<u16>) -> BTreeSet<u16> {
        let mut accounts = lock(&self.open);
        let used: BTreeSet<u16> = accounts.open.keys().map(|id| id.bucket()).collect();
        let unused: BTreeSet<u16> = buckets.difference(&used).copied().collect();
        accounts.leaving.extend(&unused);
        unused
    }

    /// Accounts may be opened in such buckets again, if they are ours.
    pub fn free(&self, buckets: &BTreeSet<u16>) {
        lock(&self.open).leaving.retain(|bucket| !buckets.contains(bucket));
    }

    /// The bucket is another node's: its accounts are no longer here.
    pub fn let_go(&self, bucket: u16) {
        let gone = {
            let mut accounts = lock(&self.open);
            accounts.leaving.remove(&bucket);
            let gone = accounts.of(bucket);
            accounts.open.retain(|id, _| id.bucket() != bucket);
            gone
        };
        gone.iter().for_each(|account| account.leave());
    }

    /// The bucket stays: its accounts go on.
    pub fn go_on(&self, bucket: u16) {
        let accounts = {
            let mut accounts = lock(&self.open);
            accounts.leaving.remove(&bucket);
            accounts.of(bucket)
        };
        for account in accounts {
            account.schedule(|queue| (queue.hold, queue.held) = (None, false));
        }
    }
}
