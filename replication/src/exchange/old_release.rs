//! The adapter for peer nodes of release 0.2.0, which have no catalog. Release 0.1.0 refuses all changes.
//!
//! Such a node applies a deletion once, by its time, and keeps only mail that was saved later. It applies a rename
//! whenever it gets one, by overwriting what the two names lead to.
//!
//! Invariants:
//! - A rename is sent with what its names lead to now, so repeating it never undoes a later one.
//! - A rename that the node is seen to have is not repeated, because it could move the home of the name's next user.
//! - A deletion that must keep the mail is sent only if this site had all that the node has. A stream's opening
//!   would delete too, so it waits for that.

use std::time::Duration;

use bytes::Bytes;
use catalog::{AccountRecord, Deletion, DeletionCause, Entry, Generation, NamingCause, Table};
use futures::future::select_ok;
use model::user::{UserName, account_id};
use model::{AccountId, SiteId};
use rpc::peer::Channel;
use rpc::replication::{
    self, AccountChange, BatchAck, CatalogDigests, Change, Receipt, ReplicationCall, StreamOpening,
};

use crate::error::ReplicationError;
use crate::host::Host;
use crate::receive::ChangeReceiver;
use crate::replicator::{PeerSite, Replicator};
use crate::{time, wire};

/// A site has no more nodes of one release once only the other has been heard for this long.
const RELEASE_MEMORY_MS: u64 = 3_000;
const SEARCH_WAIT: Duration = Duration::from_secs(2);
/// How release 0.2.0 begins its refusal of a stream of an earlier generation.
const DELETED_THERE: &str = "the account was deleted here";
/// Release 0.2.0 names a successor by the time in microseconds.
const TIME_DIGITS: usize = 16;

/// The releases that a peer's nodes run. Silence changes nothing, so this outlasts an outage.
#[derive(Default)]
pub(super) struct PeerReleases {
    old_heard_ms: Option<u64>,
    new_heard_ms: u64,
    new_digest: Option<u64>,
}

impl PeerReleases {
    pub(super) fn observe(&mut self, catalog: Option<CatalogDigests>, now_ms: u64) {
        if let Some(digests) = catalog {
            self.new_heard_ms = now_ms;
            self.new_digest = Some(digests.own);
            self.old_heard_ms.take_if(|heard_ms| now_ms > *heard_ms + RELEASE_MEMORY_MS);
        } else {
            self.old_heard_ms = Some(now_ms);
            if now_ms > self.new_heard_ms + RELEASE_MEMORY_MS {
                self.new_digest = None;
            }
        }
    }

    pub(super) fn has_old_node(&self) -> bool {
        self.old_heard_ms.is_some()
    }

    /// The digest that the connected node has reported, or else that of any node that has one.
    pub(super) fn digest(&self, reported: Option<CatalogDigests>) -> Option<u64> {
        reported.map(|digests| digests.own).or(self.new_digest)
    }
}

impl PeerSite {
    pub(super) async fn pull_from_upgraded_node(&self, host: &dyn Host) -> Result<usize, ReplicationError> {
        let mut calls = Vec::new();
        let channels = self.configured_nodes.lock().clone();
        for channel in channels {
            calls.push(Box::pin(
                async move { replication::pull(channel.clone(), &[]).await.map(|_| channel) },
            ));
        }
        if calls.is_empty() {
            return Ok(0);
        }

        match tokio::time::timeout(SEARCH_WAIT, select_ok(calls)).await {
            Ok(Ok((channel, _))) => self.pull(host, channel).await,
            // The node is down or was rolled back.
            Ok(Err(_)) | Err(_) => Ok(0),
        }
    }
}

impl Replicator {
    /// Fails while an old site that shares the account is down. It refuses a late rename once it has opened the
    /// new name, and until then gives the account to the next user of the old one.
    pub fn check_rename(&self, entry: &Entry) -> Result<(), ReplicationError> {
        let Some(host) = self.host.get() else { return Ok(()) };
        for peer in self.peers.iter().filter(|peer| peer.policy.sends_record(&host.catalog().read(), entry)) {
            let is_old = peer.exchange.state.lock().releases.has_old_node();
            if is_old && !*peer.up.borrow() {
                return Err(ReplicationError::RenameNeedsSite { site: peer.name.clone() });
            }
        }
        Ok(())
    }

    /// Fails if opening a stream could make an old node destroy mail that must be kept.
    pub(crate) async fn check_opening(
        &self,
        host: &dyn Host,
        peer: &PeerSite,
        entry: &Entry,
    ) -> Result<(), ReplicationError> {
        if entry.record.deletions.iter().any(keeps_mail) {
            self.push(host, peer, entry).await
        } else {
            Ok(())
        }
    }

    /// Sends what the record says as changes. Returns the first receipt that is no confirmation, if there is one.
    pub(super) async fn push_to_old_node(
        &self,
        host: &dyn Host,
        site: SiteId,
        channel: &Channel,
        entry: &Entry,
    ) -> Result<Receipt, ReplicationError> {
        let node = OldNode { site, channel, entry, own_slot: self.own.slot };
        let changes = changes_of(&host.catalog().read(), entry);
        for change in changes {
            let receipt = match &change.change {
                Change::Delete { .. } => node.delete(change).await?,
                Change::Rename { successor, .. } if node.has_rename(&change.user, successor).await? => {
                    continue;
                }
                Change::Rename { .. } => node.rename(change).await?,
            };
            if !matches!(receipt, Receipt::Joined(_)) {
                return Ok(receipt);
            }
        }
        Ok(Receipt::Joined(BatchAck::default()))
    }
}

/// The calls about one account to one old node.
struct OldNode<'a> {
    site: SiteId,
    channel: &'a Channel,
    entry: &'a Entry,
    own_slot: u8,
}

impl OldNode<'_> {
    async fn delete(&self, change: AccountChange) -> Result<Receipt, ReplicationError> {
        let deletions = &self.entry.record.deletions;
        let made_there = deletions.iter().rfind(|deletion| deletion.site == Some(self.site));
        for deletion in deletions {
            if !keeps_mail(deletion) || made_there.is_some_and(|later| later.at_us > deletion.at_us) {
                continue;
            }
            match self.probe(&change.user, deletion.of).await? {
                Receipt::Joined(there) if self.has_merged(deletion, &there)? => {}
                Receipt::NotYet(why) if why.starts_with(DELETED_THERE) => {}
                // A kept account has no user, so the node neither serves it nor accepts a stream for it.
                Receipt::UnknownUser(_) if change.user.contains('~') => {
                    return Ok(Receipt::Joined(BatchAck::default()));
                }
                Receipt::Joined(_) | Receipt::UnknownUser(_) | Receipt::Unavailable(_) => {
                    return Err(ReplicationError::DeletionWithheld);
                }
                other @ (Receipt::Redirect { .. } | Receipt::NotYet(_) | Receipt::Answer(_)) => {
                    return Ok(other);
                }
            }
        }
        Ok(replication::change(self.channel.clone(), change).await?)
    }

    /// Whether all that the node has is in another account here.
    fn has_merged(&self, deletion: &Deletion, there: &BatchAck) -> Result<bool, ReplicationError> {
        let is_merged =
            matches!(deletion.cause, DeletionCause::Merged { .. }) && self.entry.applied >= deletion.at_us;
        let merged = if is_merged { deletion.seen.as_deref().unwrap_or_default() } else { &[] };

        let version = wire::decode_version(&there.seen)?;
        Ok(version
            .iter()
            .all(|(replica, head)| merged.iter().any(|dot| dot.rid() == replica && dot.seq() >= head.seq)))
    }

    /// The node checks where a stream's user leads before it looks for the owner. Generation 0 deletes nothing.
    async fn has_rename(&self, from: &str, successor: &str) -> Result<bool, ReplicationError> {
        match self.probe_account(from, account_id(&UserName::parse(successor, None)?), 0).await? {
            Receipt::NotYet(why) if !why.starts_with(DELETED_THERE) => {
                return Err(ReplicationError::Peer(why));
            }
            Receipt::Joined(_) | Receipt::Redirect { .. } | Receipt::NotYet(_) => return Ok(true),
            Receipt::UnknownUser(_) | Receipt::Unavailable(_) | Receipt::Answer(_) => {}
        }

        // The freed name may have no user. A deletion under the last name shows that the renames have arrived.
        let record = &self.entry.record;
        if record.generation() == 0 || record.namings.iter().any(|naming| naming.generation > 0) {
            return Ok(false);
        }
        let probed = self.probe(record.name().as_str(), 0).await?;
        Ok(matches!(probed, Receipt::NotYet(why) if why.starts_with(DELETED_THERE)))
    }

    async fn rename(&self, change: AccountChange) -> Result<Receipt, ReplicationError> {
        let receipt = replication::change(self.channel.clone(), change).await?;
        if !matches!(receipt, Receipt::Unavailable(_)) {
            return Ok(receipt);
        }

        // The node can refuse a repetition, because it takes the next user's home for the former one. It checks
        // where a stream's user leads before it compares generations, and generation 0 deletes nothing.
        let probed = self.probe(self.entry.record.name().as_str(), 0).await?;
        let has_name = matches!(probed, Receipt::Joined(_))
            || matches!(probed, Receipt::NotYet(why) if why.starts_with(DELETED_THERE));
        Ok(if has_name { Receipt::Joined(BatchAck::default()) } else { receipt })
    }

    async fn probe(&self, user: &str, generation: Generation) -> Result<Receipt, ReplicationError> {
        self.probe_account(user, self.entry.record.id(), generation).await
    }

    /// Opens a stream only for its first receipt.
    async fn probe_account(
        &self,
        user: &str,
        account: AccountId,
        generation: Generation,
    ) -> Result<Receipt, ReplicationError> {
        let opening = StreamOpening {
            user: user.to_owned(),
            slot: self.own_slot,
            account: Bytes::copy_from_slice(account.as_bytes()),
            deleted_us: generation,
            ..StreamOpening::default()
        };
        Ok(ReplicationCall::open(self.channel.clone(), &opening).await?.receipt().await?)
    }
}

fn keeps_mail(deletion: &Deletion) -> bool {
    deletion.cause != DeletionCause::Command
}

/// The time of a rename that release 0.2.0 made. That release has sent it to all sites itself.
fn old_rename_time(successor: &UserName) -> Option<u64> {
    let (_, suffix) = successor.local().rsplit_once('~')?;
    if suffix.len() == TIME_DIGITS { suffix.parse().ok() } else { None }
}

/// The changes that bring an old node up to date, in the order in which it needs them.
fn changes_of(table: &Table, entry: &Entry) -> Vec<AccountChange> {
    let record = &entry.record;
    let to = record.name();
    let change_for = |user: &UserName, change| AccountChange {
        user: user.to_string(),
        account: record.key.to_string(),
        change,
    };

    // The latest goes first, because it moves the home. The others only free their names.
    let mut changes = Vec::new();
    let mut name_at_deletion = None;
    for naming in record.namings.iter().rev() {
        if let NamingCause::Renamed { from, successor, .. } = &naming.cause
            && old_rename_time(successor).is_none()
            && from != to
            && table.renamed(to) == Some(&record.key)
        {
            let successor = table.renamed(from).unwrap_or(successor).to_string();
            changes.push(change_for(from, Change::Rename { to: to.to_string(), successor }));
            if naming.generation == record.generation() {
                name_at_deletion = Some(from);
            }
        }
    }

    if record.generation() > 0 {
        let delete = Change::Delete { at_us: record.generation() };
        let placement =
            entry.placement.as_ref().filter(|placement| placement.named_at_us == record.named_at_us());
        let alias = placement.and_then(|placement| placement.alias.as_ref());
        match name_at_deletion {
            Some(user) => changes.insert(0, change_for(user, delete)),
            None => changes.push(change_for(alias.unwrap_or(to), delete)),
        }
    }
    changes
}

impl ChangeReceiver {
    /// Records an old node's deletion or rename and carries it out, if this node owns the account.
    pub(crate) async fn apply_old_change(
        &self,
        from: &PeerSite,
        change: AccountChange,
    ) -> Result<(), Receipt> {
        self.host.refresh_catalog().await.map_err(Receipt::not_yet)?;
        let record = self.record_of_old_change(from, change).map_err(Receipt::unavailable)?;
        self.carry_out(from, record).await
    }

    fn record_of_old_change(
        &self,
        from: &PeerSite,
        change: AccountChange,
    ) -> Result<AccountRecord, ReplicationError> {
        let name = |text: &str| UserName::parse(text, None);
        let key = name(&change.account)?;
        match change.change {
            Change::Delete { at_us } => Ok(self.with_old_deletion(from, &key, at_us)),
            Change::Rename { to, successor } => {
                self.with_old_rename(&key, [&name(&change.user)?, &name(&to)?], name(&successor)?)
            }
        }
    }

    fn with_old_deletion(&self, from: &PeerSite, key: &UserName, at_us: u64) -> AccountRecord {
        let mut record = self.host.catalog().read().entry(key).record;
        if at_us > record.generation() {
            record.delete(at_us, Some(from.slot), None, DeletionCause::Command);
        }
        record
    }

    fn with_old_rename(
        &self,
        key: &UserName,
        [from, to]: [&UserName; 2],
        successor: UserName,
    ) -> Result<AccountRecord, ReplicationError> {
        let table = self.host.catalog().read();
        if table.renamed(to) == Some(key) && table.renamed(from) == Some(&successor) {
            return Ok(table.entry(key).record);
        }

        let holder = table.named(to).record;
        if holder.key != *key && (holder.exists() || self.host.last_record(holder.id()) > 0) {
            return Err(ReplicationError::NameInUse { to: to.clone() });
        }
        let at_us = old_rename_time(&successor).unwrap_or_else(time::unix_us);
        Ok(table.rename(key, [from, to], successor, at_us))
    }

    /// The record that an old node's opening stands for.
    pub(crate) async fn record_of_old_opening(
        &self,
        from: &PeerSite,
        opening: &StreamOpening,
    ) -> Result<AccountRecord, Receipt> {
        let id = opening.account.as_ref().try_into().ok().map(AccountId::from_bytes);
        let known = id.and_then(|id| self.host.catalog().read().get(id));
        let key = match known {
            Some(entry) => entry.record.key,
            None => {
                let user = self.host.auth().lookup(&opening.user).await.map_err(Receipt::unavailable)?;
                user.ok_or_else(|| Receipt::unknown_user(&opening.user))?.account
            }
        };

        let record = self.with_old_deletion(from, &key, opening.deleted_us);
        if id.is_some_and(|id| id != record.id()) {
            return Err(Receipt::unavailable(ReplicationError::OtherAccount { user: opening.user.clone() }));
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    fn rename(table: &mut Table, from: &str, to: &str, successor: &str) {
        let key = table.named(&name(from)).record.key;
        table.merge(table.rename(&key, [&name(from), &name(to)], name(successor), 1).into());
    }

    fn delete(table: &mut Table, user: &str) {
        let mut record = table.named(&name(user)).record;
        record.delete(1, None, None, DeletionCause::Command);
        table.merge(record.into());
    }

    fn changes_of_ada(table: &Table) -> Vec<String> {
        let describe = |AccountChange { user, change, .. }| match change {
            Change::Delete { .. } => format!("delete {user}"),
            Change::Rename { to, successor } => format!("{user} to {to}, leaving {successor}"),
        };
        changes_of(table, &table.entry(&name("ada"))).into_iter().map(describe).collect()
    }

    #[test]
    fn an_earlier_rename_is_sent_with_what_its_names_lead_to_now() {
        let mut table = Table::default();
        rename(&mut table, "ada", "byron", "ada~1");
        rename(&mut table, "byron", "king", "byron~1");
        rename(&mut table, "grace", "ada", "grace~1");
        assert_eq!(changes_of_ada(&table), ["byron to king, leaving byron~1", "ada to king, leaving grace"]);
    }

    #[test]
    fn a_deletion_and_a_rename_keep_their_order() {
        let mut table = Table::default();
        delete(&mut table, "ada");
        rename(&mut table, "ada", "byron", "ada~1");
        assert_eq!(changes_of_ada(&table), ["delete ada", "ada to byron, leaving ada~1"]);

        delete(&mut table, "byron");
        assert_eq!(changes_of_ada(&table), ["ada to byron, leaving ada~1", "delete byron"]);
    }

    #[test]
    fn a_rename_of_the_old_release_is_not_sent_back() {
        let mut table = Table::default();
        rename(&mut table, "ada", "byron", "ada~1790000000000000");
        assert!(changes_of_ada(&table).is_empty());
    }
}
