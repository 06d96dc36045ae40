//! Replicates account deletions and renames.
//!
//! A deletion stays pending for each peer until that peer confirms it, however long it is unreachable. A
//! rename requires every peer to be up, because a peer that missed it would create a second account under the
//! new name.

use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use config::SiteRole;
use model::user::account_id;
use rpc::replication::{self, AccountChange, Change, Receipt};

use super::receive::ChangeReceiver;
use super::replicator::{PAUSED, PeerSite, Replicator};
use crate::error::ReplicationError;
use crate::host::{Deletion, Host, Replica};

/// The wait before a deletion that failed is sent again.
const RETRY: Duration = Duration::from_secs(5);
/// Removing a large account takes time. A call that exceeds this is repeated.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
const REDIRECTS_MAX: u32 = 4;

impl Replicator {
    /// The names of the sites that get this user's changes.
    pub fn sharing(&self, user: &str) -> Vec<String> {
        self.peers.iter().filter(|peer| peer.policy.sends(user)).map(|peer| peer.name.clone()).collect()
    }

    /// Sends the deletion of this user's account. Returns the sites that have not confirmed it, with the reasons.
    pub async fn send_deletion(&self, change: &AccountChange) -> Vec<(String, ReplicationError)> {
        let mut unconfirmed = Vec::new();
        for peer in self.peers.iter().filter(|peer| peer.policy.sends(&change.user)) {
            if let Err(why) = peer.send_change(change).await {
                unconfirmed.push((peer.name.clone(), why));
            }
            peer.deletion_pending.notify_one();
        }
        unconfirmed
    }

    /// Renames the account at all other sites that have it.
    pub async fn send_rename(&self, change: &AccountChange) -> Result<(), ReplicationError> {
        let others = || self.peers.iter().filter(|peer| peer.policy.sends(&change.user));
        if let Some(down) = others().find(|peer| !*peer.up.borrow()) {
            return Err(ReplicationError::RenameNeedsSite { site: down.name.clone() });
        }
        for peer in others() {
            peer.send_change(change)
                .await
                .map_err(|why| ReplicationError::AtSite { site: peer.name.clone(), why: Box::new(why) })?;
        }
        Ok(())
    }
}

impl PeerSite {
    async fn send_change(&self, change: &AccountChange) -> Result<(), ReplicationError> {
        let mut up = self.up.subscribe();
        let mut channel = self.any.borrow().clone();
        for _ in 0..REDIRECTS_MAX {
            let receipt = tokio::select! {
                biased;
                _ = up.wait_for(|up| !*up) => return Err(ReplicationError::Peer(self.down_reason.lock().clone())),
                () = tokio::time::sleep(ANSWER_WAIT) => return Err(ReplicationError::Timeout),
                receipt = replication::change(channel, change.clone()) => receipt,
            };

            match receipt? {
                Receipt::Joined(_) => return Ok(()),
                Receipt::Redirect { node, address } => {
                    self.nodes.set_address(node, address);
                    channel = self.nodes.to(node).ok_or(ReplicationError::NoAddress { node })?;
                }
                Receipt::NotYet(why) | Receipt::Unavailable(why) | Receipt::UnknownUser(why) => {
                    return Err(ReplicationError::Peer(why));
                }
                Receipt::Answer(_) => break,
            }
        }
        Err(ReplicationError::NoOwner)
    }
}

/// Sends pending deletions whenever the peer comes back or a new deletion is recorded.
pub(crate) async fn send_deletions_loop(host: &dyn Host, peer: &PeerSite) {
    let mut up = peer.up.subscribe();
    let mut logged = None;
    while up.wait_for(|up| *up).await.is_ok() {
        let error = send_pending(host, peer).await.err().map(|error| error.to_string());
        if error != logged
            && let Some(why) = &error
        {
            tracing::warn!(
                site = peer.name,
                why,
                "a site has not confirmed the deletion of an account; it is sent again"
            );
        }
        logged = error;

        tokio::select! {
            () = tokio::time::sleep(RETRY), if logged.is_some() => {}
            () = peer.deletion_pending.notified() => {}
            _ = up.changed() => {}
        }
    }
}

async fn send_pending(host: &dyn Host, peer: &PeerSite) -> Result<(), ReplicationError> {
    let mut outcome = Ok(());
    for (note, change) in host.queued_deletions(&peer.name).await? {
        match peer.send_change(&change).await {
            Ok(()) => host.confirm_deletion(note).await?,
            Err(why) => outcome = Err(ReplicationError::ForUser { user: change.user, why: Box::new(why) }),
        }
    }
    outcome
}

impl ChangeReceiver {
    /// Applies a peer's deletion or rename, if this node owns the account.
    pub(crate) async fn change(
        &self,
        replicator: &Replicator,
        from: &PeerSite,
        change: AccountChange,
    ) -> Result<(), Receipt> {
        let name = |text: &str| UserName::parse(text, None);
        let user = name(&change.user).map_err(Receipt::unavailable)?;
        let account = name(&change.account).map_err(Receipt::unavailable)?;
        if from.is_paused() {
            return Err(Receipt::Unavailable(PAUSED.into()));
        }

        // The user may already have been removed locally or mapped to a different account.
        let found = self.host.auth().lookup_or_removed(user.as_str()).await;
        let found = found
            .map_err(|error| Receipt::NotYet(error.to_string()))?
            .filter(|found| found.account == account);
        let record = found.unwrap_or_else(|| UserRecord {
            user,
            account,
            home: None,
            mail: None,
            extra: Default::default(),
        });

        self.require_owner(account_id(&record.account)).await?;
        match change.change {
            Change::Delete { at_us } => self.delete(replicator, from, &record, at_us).await,
            Change::Rename { to, successor } => {
                from.check_may_change(&record).map_err(Receipt::unavailable)?;
                let to = name(&to).map_err(Receipt::unavailable)?;
                let successor = name(&successor).map_err(Receipt::unavailable)?;
                self.host.rename(record, to, successor).await.map_err(Receipt::unavailable)
            }
        }
    }

    async fn delete(
        &self,
        replicator: &Replicator,
        from: &PeerSite,
        record: &UserRecord,
        at_us: u64,
    ) -> Result<(), Receipt> {
        let known_us = self.host.deleted_at(account_id(&record.account)).await.map_err(Receipt::not_yet)?;
        if known_us >= at_us {
            return Ok(());
        }
        from.check_may_change(record).map_err(Receipt::unavailable)?;

        let mut notify = replicator.sharing(record.user.as_str());
        notify.retain(|site| *site != from.name);
        let deletion = Deletion { at_us, from: Some(from.name.clone()), notify };
        self.host.delete(record, deletion).await.map_err(Receipt::not_yet)?;
        for peer in &replicator.peers {
            peer.deletion_pending.notify_one();
        }
        Ok(())
    }

    /// Opens the account once both sites agree on its last deletion. `theirs_us` is the peer's deletion time,
    /// or 0 if there was none.
    pub(crate) async fn open_after_deletions(
        &self,
        (replicator, from): (&Replicator, &PeerSite),
        record: &UserRecord,
        theirs_us: u64,
    ) -> Result<Result<Arc<dyn Replica>, ReplicationError>, Receipt> {
        let host = &self.host;
        if theirs_us > 0 {
            self.delete(replicator, from, record, theirs_us).await?;
        }

        let deletions = host.deletion_count();
        let ours_us = host.deleted_at(account_id(&record.account)).await.map_err(Receipt::not_yet)?;
        if theirs_us < ours_us {
            host.queue_deletion(from.name.clone(), record.clone(), ours_us)
                .await
                .map_err(Receipt::not_yet)?;
            from.deletion_pending.notify_one();
            return Err(Receipt::NotYet(
                "the account was deleted here, and the other site has not applied that yet".into(),
            ));
        }

        let opened = host.open(record).await;
        if host.deletion_count() != deletions {
            return Err(Receipt::NotYet("an account is being deleted here".into()));
        }
        Ok(opened.map_err(ReplicationError::Host))
    }
}

impl PeerSite {
    fn check_may_change(&self, record: &UserRecord) -> Result<(), ReplicationError> {
        if self.policy.accepts(record.user.as_str()) && self.policy.may(SiteRole::Originate) {
            return Ok(());
        }
        Err(ReplicationError::NotAccepted)
    }
}
