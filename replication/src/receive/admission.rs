//! Finds and opens the account that a peer's stream is for.
//!
//! Invariants:
//! - A stream joins two copies of one generation of one account. The user's name only helps to find the home.
//! - The opening's record is merged first, so the stream cannot overtake a deletion or rename.

use std::sync::Arc;
use std::time::Duration;

use auth::UserRecord;
use catalog::{AccountRecord, Entry, coding};
use model::AccountId;
use model::user::account_id;
use model::user_pattern::AccountNames;
use rpc::release::TOO_OLD;
use rpc::replication::{Receipt, StreamOpening};

use super::ChangeReceiver;
use crate::error::ReplicationError;
use crate::host::Replica;
use crate::replicator::PeerSite;

/// How long to wait for an unowned account to get an owner before telling the peer to retry.
const OWNER_WAIT: Duration = Duration::from_secs(5);

impl ChangeReceiver {
    /// Checks the opening and opens the account, which this node must own.
    pub(super) async fn admit(
        &self,
        from: &PeerSite,
        opening: &StreamOpening,
    ) -> Result<Arc<dyn Replica>, Receipt> {
        if from.slot.slot() != opening.slot {
            return Err(Receipt::Unavailable(format!("site {} has another slot here", from.name)));
        }
        let record = self.shared_record(from, opening).await?;
        let id = record.id();
        let key = record.key.clone();

        self.merge(from, record).await?;
        let entry = self.host.catalog().read().entry(&key);
        if entry.record.generation() != opening.deleted_us {
            return Err(Receipt::not_yet(ReplicationError::OtherGeneration));
        }

        if entry.stored().is_none() && !self.host.is_serving(id) {
            // The peer may have been sent here because this node owns the account of an alias.
            self.local_user(&entry, opening).await?;
        }
        self.require_owner(id).await?;

        let failure =
            |why| if self.host.is_serving(id) { Receipt::unavailable(why) } else { Receipt::not_yet(why) };
        self.host.settle(&key).await.map_err(failure)?;
        let entry = self.host.catalog().read().entry(&key);
        let user = self.local_user(&entry, opening).await?;

        let account = self.host.open(&user, opening.deleted_us).await.map_err(failure)?;
        account
            .filter(|account| account.generation() == opening.deleted_us)
            .ok_or_else(|| Receipt::not_yet(ReplicationError::OtherGeneration))
    }

    /// The opening's record, if the account is shared with the peer.
    async fn shared_record(
        &self,
        from: &PeerSite,
        opening: &StreamOpening,
    ) -> Result<AccountRecord, Receipt> {
        let not_accepted = || Receipt::unavailable(ReplicationError::NotAccepted);
        let is_user_shared = from.policy.accepts(&AccountNames::only(&opening.user));
        if opening.record.is_empty() {
            return Err(Receipt::unavailable(format!("site {} is refused: {TOO_OLD}", from.name)));
        }
        let record: AccountRecord = coding::decode(&opening.record).map_err(Receipt::unavailable)?;

        {
            let table = self.host.catalog().read();
            let mut entry = table.entry(&record.key);
            entry.record.merge(record.clone());
            if !from.policy.accepts(&table.names_in(&entry.record, opening.deleted_us, &opening.user)) {
                return Err(not_accepted());
            }

            // The user's name finds the home of a new account, so it must not be that of a stranger.
            let own = table.names_in(&entry.record, opening.deleted_us, entry.record.name().as_str());
            let may_name_user = is_user_shared || own.contains(&opening.user) || entry.stored().is_some();
            if may_name_user && from.policy.accepts_record(&table, &record) {
                return Ok(record);
            }
        }
        if !is_user_shared {
            return Err(not_accepted());
        }

        // Only the user database knows whose account a `userdb_account` names.
        let user = self.host.auth().lookup(&opening.user).await.map_err(Receipt::unavailable)?;
        if user.is_some_and(|user| user.account == record.key) { Ok(record) } else { Err(not_accepted()) }
    }

    /// The user for whom this site opens the account.
    async fn local_user(&self, entry: &Entry, opening: &StreamOpening) -> Result<UserRecord, Receipt> {
        let key = &entry.record.key;
        let name = self.host.auth().name(&opening.user);
        let holder = name.and_then(|name| self.host.catalog().read().renamed(&name).cloned());
        let is_stored = entry.stored().is_some();
        if holder.is_some_and(|holder| holder != *key) {
            if !is_stored {
                return Err(Receipt::NotYet(format!("{} has another name here", opening.user)));
            }
        } else if !opening.has_no_user {
            match self.host.auth().lookup(&opening.user).await {
                Ok(Some(user)) if user.account == *key => return Ok(user),
                Ok(Some(user)) if !may_be_alias(&opening.user, &user) => return Err(other_account(opening)),
                Ok(Some(user)) if !is_stored => return self.share_store(entry, user, opening).await,
                // The user is about to be added, with a home that is not known yet.
                Ok(None) if !is_stored => return Err(Receipt::unknown_user(&opening.user)),
                Ok(Some(_) | None) => {}
                Err(why) => return Err(Receipt::unavailable(why)),
            }
        }
        self.host.user_of(entry).await.map_err(Receipt::unavailable)
    }

    /// Handles a name that leads to the account of `entry` at the peer, and to the store of `user` here.
    async fn share_store(
        &self,
        entry: &Entry,
        user: UserRecord,
        opening: &StreamOpening,
    ) -> Result<UserRecord, Receipt> {
        let local = account_id(&user.account);
        let exists = self.host.catalog().read().get(local).is_some_and(|local| local.record.exists());
        if !exists && self.host.last_record(local) == 0 {
            // The first account in a named home is the one that all its names reach.
            return match user.home {
                Some(_) => Ok(UserRecord { account: entry.record.key.clone(), ..user }),
                None => Err(other_account(opening)),
            };
        }

        self.require_owner(local).await?;
        self.host.join_aliases(entry, &user).await.map_err(Receipt::unavailable)?;
        Err(Receipt::NotYet(format!(
            "{} leads to the account of {} here. Unless the two are merged shortly, compare the user databases",
            opening.user, user.account
        )))
    }

    /// Succeeds if this node owns the account.
    pub(crate) async fn require_owner(&self, id: AccountId) -> Result<(), Receipt> {
        self.host.require_owner(id, OWNER_WAIT).await
    }
}

/// Whether `name` can have reached the account of `user` through its store, and not by an explicit setting.
fn may_be_alias(name: &str, user: &UserRecord) -> bool {
    !user.extra.contains_key("userdb_account") && (user.home.is_some() || user.user.as_str() != name)
}

fn other_account(opening: &StreamOpening) -> Receipt {
    Receipt::unavailable(ReplicationError::OtherAccount { user: opening.user.clone() })
}
