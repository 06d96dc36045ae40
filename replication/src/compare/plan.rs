//! Reports how an account differs between this site and a peer, for `roost dsync --with SITE`.

use std::sync::Arc;

use account::api::replication::{BlockedRemoval, SyncStatus};
use dsync::Report;
use futures::future::BoxFuture;
use model::VersionVector;
use serde::Serialize;

use crate::error::ReplicationError;
use crate::host::Replica;
use crate::replicator::Replicator;
use crate::send::{PeerProbe, probe_peer};
use crate::{AUDIT, compare, time};

/// The operations and message bodies that two sites have yet to exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SyncBacklog {
    /// Number of local operations that the peer lacks.
    pub to_send: u64,
    pub to_receive: u64,
    /// Number of messages whose bodies are pending at the peer. This and `awaited_here` are capped at the
    /// size of one request for bodies.
    pub awaited_there: usize,
    pub awaited_here: usize,
    /// The peer's version, which shows whether it is making progress.
    #[serde(skip)]
    pub seen_there: VersionVector,
}

/// What a sync would change at a site.
#[derive(Debug, Serialize)]
pub struct SitePlan {
    /// Why the site currently refuses the changes, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    #[serde(flatten)]
    pub report: Report,
}

/// The cost of querying the peer.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ProbeCost {
    pub round_trips: u32,
    pub took_us: u64,
}

impl SyncBacklog {
    /// The total number of operations and bodies that are unsent or in flight.
    pub fn missing(&self) -> u64 {
        self.to_send + self.to_receive + (self.awaited_there + self.awaited_here) as u64
    }
}

impl Replicator {
    /// Returns the removals in the peer's state that the removal guard blocked (R-L3G). With `approve`, they
    /// are accepted the next time that state arrives.
    pub fn guarded_removals<'a>(
        &'a self,
        account: &'a Arc<dyn Replica>,
        site: &'a str,
        approve: bool,
    ) -> BoxFuture<'a, Result<Vec<BlockedRemoval>, ReplicationError>> {
        Box::pin(async move {
            let site =
                self.slot_of(site).ok_or_else(|| ReplicationError::UnknownSite { site: site.to_owned() })?;
            let blocked = account.blocked_removals(site, approve).await?;
            if approve && !blocked.is_empty() {
                let user = account.user();
                let site = self.site_name(site);
                tracing::warn!(target: AUDIT, user, site, "an operator overrode the removal guard; messages that the peer site lacks will also \
             be removed here");
            }
            Ok(blocked)
        })
    }

    /// Queries a peer for the account's backlog in both directions. The error is a message for the operator.
    pub fn backlog<'a>(
        self: &'a Arc<Self>,
        account: &'a Arc<dyn Replica>,
        site: &'a str,
    ) -> BoxFuture<'a, Result<(SyncBacklog, ProbeCost), ReplicationError>> {
        Box::pin(async move {
            let began = time::now();
            let peer = self.peers.iter().find(|peer| peer.name == site);
            let peer = peer.ok_or_else(|| ReplicationError::UnknownSite { site: site.to_owned() })?;

            let SyncStatus { version: here, pending_bodies } = account.sync_status().await?;
            let PeerProbe { seen: there, pending_bodies: awaited_there, round_trips, .. } =
                probe_peer(self, peer, account, &here).await?;
            let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);

            let level = SyncBacklog {
                to_send: ops_ahead(&here, &there),
                to_receive: ops_ahead(&there, &here),
                awaited_there: awaited_there.len(),
                awaited_here: pending_bodies.len(),
                seen_there: there,
            };
            Ok((level, ProbeCost { round_trips, took_us }))
        })
    }

    /// Reports what a sync would change for users, first locally and then at the peer. The error is a message
    /// for the operator.
    pub fn plan<'a>(
        self: &'a Arc<Self>,
        account: &'a Arc<dyn Replica>,
        site: &'a str,
    ) -> BoxFuture<'a, Result<[SitePlan; 2], ReplicationError>> {
        Box::pin(async move {
            let peer = self.peers.iter().find(|peer| peer.name == site);
            let peer = peer.ok_or_else(|| ReplicationError::UnknownSite { site: site.to_owned() })?;

            let state = account.state().await?;
            let mut there = probe_peer(self, peer, account, state.version()).await?;
            let reports = compare::plan(&mut there.call, peer, *state, &there.seen).await;
            let [here, there] = reports?;

            let refused_here = peer.policy.user_refusal(&account.names()).map(str::to_owned);
            let stream = peer.streams.lock().get(&account.id()).cloned();
            let refused_there = stream.and_then(|stream| stream.lag(time::unix_us() / 1000)?.error);
            Ok([
                SitePlan { refused: refused_here, report: here },
                SitePlan { refused: refused_there, report: there },
            ])
        })
    }
}

/// The number of operations that are in `one` but not in `other`.
pub(crate) fn ops_ahead(one: &VersionVector, other: &VersionVector) -> u64 {
    one.iter().map(|(replica, head)| head.seq.saturating_sub(other.seq(replica))).sum()
}
