//! Takes one account's record to its owner at a peer site, and waits until that has carried it out.
//!
//! Commands do this. So does a background task, for a peer that cannot call this site, and so cannot pull.

use std::time::Duration;

use bytes::Bytes;
use catalog::{AccountRecord, Entry, Generation, coding};
use futures::future::BoxFuture;
use futures::future::join_all;
use model::user::UserName;
use rpc::replication::{self, Receipt};

use super::permission::is_news;
use super::{ExchangeState, combine};
use crate::error::ReplicationError;
use crate::host::Host;
use crate::receive::ChangeReceiver;
use crate::replicator::{PeerSite, Replicator};
use crate::send::REDIRECTS_MAX;

/// The wait before a record that failed is sent again.
const RETRY: Duration = Duration::from_secs(5);
/// A peer that can call this site does so within this many heartbeats.
const ONE_WAY_REPLIES_MAX: u32 = 10;

/// Changes with each deletion and rename of an account.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Revision {
    generation: Generation,
    named_at_us: u64,
}

impl Revision {
    fn of(record: &AccountRecord) -> Self {
        Self { generation: record.generation(), named_at_us: record.named_at_us() }
    }
}

impl ExchangeState {
    pub(super) fn needs_push(&self) -> bool {
        self.one_way_replies > ONE_WAY_REPLIES_MAX
    }
}

impl Replicator {
    /// Has the peers carry out the deletion or rename that the catalog records for this account. Returns the sites
    /// that have not confirmed it, with the reasons. They get it later.
    pub fn announce<'a>(&'a self, key: &'a UserName) -> BoxFuture<'a, Vec<(String, ReplicationError)>> {
        Box::pin(async move {
            let Some(host) = self.host.get() else { return Vec::new() };
            let entry = &host.catalog().read().entry(key);

            let mut calls = Vec::new();
            for peer in
                self.peers.iter().filter(|peer| peer.policy.sends_record(&host.catalog().read(), entry))
            {
                calls.push(async move { Some((peer.name.clone(), self.push(peer, entry).await.err()?)) });
            }
            join_all(calls).await.into_iter().flatten().collect()
        })
    }

    /// Does nothing if the peer has confirmed the record's deletions and renames.
    async fn push(&self, peer: &PeerSite, entry: &Entry) -> Result<(), ReplicationError> {
        if peer.has_confirmed(&entry.record) {
            return Ok(());
        }

        let record = Bytes::from(coding::encode(&entry.record)?);
        let mut channel = peer.any.borrow().clone();
        for _ in 0..REDIRECTS_MAX {
            let call = async { Ok(replication::announce(channel.clone(), record.clone()).await?) };
            match peer.while_up(call).await? {
                Receipt::Joined(_) => {
                    peer.exchange
                        .state
                        .lock()
                        .confirmed
                        .insert(entry.record.id(), Revision::of(&entry.record));
                    return Ok(());
                }
                Receipt::Redirect { node, address } => {
                    peer.nodes.set_address(node, address);
                    channel = peer.nodes.to(node).ok_or(ReplicationError::NoAddress { node })?;
                }
                Receipt::NotYet(why) | Receipt::Unavailable(why) | Receipt::UnknownUser(why) => {
                    return Err(ReplicationError::Peer(why));
                }
                Receipt::Answer(_) => break,
            }
        }
        Err(ReplicationError::NoOwner)
    }

    async fn push_all(&self, host: &dyn Host, peer: &PeerSite) -> Result<(), ReplicationError> {
        let mut outcome = Ok(());
        for shard in 0..=u8::MAX {
            let entries: Vec<Entry> = host.catalog().read().shard(shard).collect();
            for entry in &entries {
                let is_sent = peer.policy.sends_record(&host.catalog().read(), entry);
                if is_sent && let Err(why) = self.push(peer, entry).await {
                    outcome = Err(why.for_user(entry.user()));
                }
            }
            tokio::task::yield_now().await;
        }
        outcome
    }
}

/// Pushes the deletions and renames while the peer cannot pull them.
pub(crate) async fn run(replicator: &Replicator, host: &dyn Host, peer: &PeerSite) {
    let mut replies = peer.exchange.replies.subscribe();
    while replies.changed().await.is_ok() {
        let digest = combine(host.catalog().read().digests());
        let run = {
            let mut state = peer.exchange.state.lock();
            if !state.needs_push() || state.pushed == Some(digest) {
                state.push_error = None;
                continue;
            }
            state.run
        };

        let outcome = replicator.push_all(host, peer).await;
        let has_failed = outcome.is_err();
        {
            let mut state = peer.exchange.state.lock();
            state.pushed = (!has_failed && state.run == run).then_some(digest);
            peer.record_round(&mut state.push_error, outcome);
        }

        if has_failed {
            let _ = tokio::time::timeout(RETRY, peer.up.subscribe().wait_for(|up| !*up)).await;
        }
    }
}

impl PeerSite {
    fn has_confirmed(&self, record: &AccountRecord) -> bool {
        let confirmed = self.exchange.state.lock().confirmed.get(&record.id()).copied();
        confirmed.unwrap_or_default() == Revision::of(record)
    }
}

impl ChangeReceiver {
    /// Merges a peer's record and carries it out, if this node owns the account.
    pub(crate) async fn carry_out(&self, from: &PeerSite, record: AccountRecord) -> Result<(), Receipt> {
        if !from.policy.accepts_record(&self.host.catalog().read(), &record) {
            return Err(Receipt::unavailable(ReplicationError::NotAccepted));
        }
        let key = record.key.clone();
        self.require_owner(record.id()).await?;

        self.merge(from, record).await?;
        self.host.settle(&key).await.map_err(Receipt::not_yet)
    }

    /// Merges the record of an account that is shared with the peer.
    pub(crate) async fn merge(&self, from: &PeerSite, record: AccountRecord) -> Result<(), Receipt> {
        if !is_news(&self.host.catalog().read(), &record) {
            return Ok(());
        }
        from.policy.check_record(&*self.host, &record).await.map_err(Receipt::unavailable)?;
        self.host.commit(vec![record]).await.map_err(Receipt::not_yet)
    }
}
