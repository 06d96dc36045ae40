//! Replicates the account catalog: which accounts exist, what they are called, and which were deleted.
//!
//! Records merge in any order, so nothing is queued for a peer. A node [`pull`]s what a heartbeat's digest shows it
//! to lack. A command also [`push`]es its record, to learn that the peers have carried it out.

mod early_account;
pub(crate) mod gate;
pub(crate) mod permission;
pub(crate) mod pull;
pub(crate) mod push;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use catalog::{AccountRecord, SHARDS};
use model::AccountId;
use parking_lot::Mutex;
use rpc::replication::{CatalogDigests, SiteHeartbeat};
use tokio::sync::watch;

use crate::error::ReplicationError;
use crate::replicator::{PeerSite, Replicator};
use gate::Gate;
use push::Revision;

/// Removing a large account takes time. A call that exceeds this is repeated.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// A peer that calls after this much silence has come back.
const SILENCE_MS: u64 = 2_000;

/// This node's exchange with one peer site.
#[derive(Default)]
pub(crate) struct CatalogExchange {
    pub(crate) gate: Gate,
    state: Mutex<ExchangeState>,
    /// Signals each reply to a heartbeat.
    replies: watch::Sender<()>,
}

#[derive(Default)]
struct ExchangeState {
    /// The process that answers the heartbeats, and what it last reported.
    run: u64,
    reported: Option<CatalogDigests>,
    last_call_ms: Option<u64>,
    /// The consecutive replies in which the peer reported that it does not reach this site.
    one_way_replies: u32,
    /// The peer's digest of each shard when this node last had all that the peer shares of it.
    pulled: Option<[u64; SHARDS]>,
    /// Records with a change that the peer may not send. It can still arrive from another site.
    refused: BTreeMap<AccountId, AccountRecord>,
    pull_error: Option<String>,
    /// What the peer has carried out after a push.
    confirmed: HashMap<AccountId, Revision>,
    /// This node's digest when it last had nothing left to push.
    pushed: Option<u64>,
    push_error: Option<String>,
}

/// How this node's catalog compares with a peer's.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum CatalogAgreement {
    /// Each has all that the other shares with it.
    Reached,
    #[default]
    Pending,
    Failing(String),
}

/// The digest of a whole catalog.
fn combine(shards: &[u64; SHARDS]) -> u64 {
    shards.iter().fold(0, |all, shard| all ^ shard)
}

impl Replicator {
    /// What a heartbeat tells this peer. `None` until the node has started.
    pub(crate) fn catalog_digests(&self, peer: &PeerSite) -> Option<CatalogDigests> {
        let own = combine(self.host.get()?.catalog().read().digests());
        let pulled = peer.exchange.state.lock().pulled.as_ref().map(combine);
        Some(CatalogDigests { own, pulled })
    }

    /// Takes note of a reply on the connection that is in use. Call it before the peer is marked as up.
    pub(crate) fn on_heartbeat_reply(&self, peer: &PeerSite, reply: &SiteHeartbeat) {
        self.note_refill_state(peer, reply);
        peer.autoexpunge.lock().clone_from(&reply.autoexpunge);
        let is_back = !*peer.up.borrow();
        let mut state = peer.exchange.state.lock();
        let is_new_process = std::mem::replace(&mut state.run, reply.run) != reply.run;
        if is_new_process {
            // It may have been restored, or have another policy.
            state.pulled = None;
            state.pushed = None;
            state.confirmed.clear();
            state.refused.clear();
        }

        let reaches_us = reply.reaches & 1 << self.slot.slot() != 0;
        state.one_way_replies = if reaches_us { 0 } else { state.one_way_replies.saturating_add(1) };
        state.reported = reply.catalog;
        drop(state);

        if is_back || is_new_process {
            peer.exchange.gate.close();
        }
        peer.exchange.replies.send_replace(());
    }

    /// Takes note of a heartbeat that a node of the peer has sent.
    pub(crate) fn on_heartbeat_call(&self, peer: &PeerSite, call: &SiteHeartbeat) {
        self.note_refill_state(peer, call);
        let now_ms = self.now_ms();
        let mut state = peer.exchange.state.lock();
        let last_ms = state.last_call_ms.replace(now_ms);
        drop(state);

        // Only the first call counts, because this node may be unable to call back.
        if !*peer.up.borrow() && last_ms.is_none_or(|last_ms| now_ms > last_ms + SILENCE_MS) {
            peer.exchange.gate.close();
        }
    }

    pub(crate) fn catalog_agreement(&self, peer: &PeerSite) -> CatalogAgreement {
        let Some(ours) = self.catalog_digests(peer) else { return CatalogAgreement::Pending };
        let state = peer.exchange.state.lock();
        if let Some(why) = state.pull_error.as_ref().or(state.push_error.as_ref()) {
            return CatalogAgreement::Failing(why.clone());
        }

        let includes = |one: CatalogDigests, other: CatalogDigests| {
            one.own == other.own || one.pulled == Some(other.own)
        };
        let has_received = state.reported.is_none_or(|theirs| includes(ours, theirs));
        let has_sent = if state.needs_push() {
            state.pushed == Some(ours.own)
        } else {
            state.reported.is_some_and(|theirs| includes(theirs, ours))
        };

        if (has_received || !peer.policy.accepts_any()) && (has_sent || !peer.policy.sends_any()) {
            CatalogAgreement::Reached
        } else {
            CatalogAgreement::Pending
        }
    }
}

impl PeerSite {
    /// Runs a call, unless the peer is down, goes down or takes too long.
    async fn while_up<T>(
        &self,
        call: impl Future<Output = Result<T, ReplicationError>>,
    ) -> Result<T, ReplicationError> {
        let mut up = self.up.subscribe();
        let mut any = self.any.subscribe();
        tokio::select! {
            biased;
            () = async { drop(up.wait_for(|up| !*up).await) } => {
                Err(ReplicationError::Peer(self.down_reason()))
            }
            answer = tokio::time::timeout(ANSWER_WAIT, call) => answer.map_err(|_| ReplicationError::Timeout)?,
            _ = any.changed() => Err(ReplicationError::Timeout),
        }
    }

    /// Keeps the outcome of a round for the verdict, and logs a new error once.
    fn record_round(&self, last_error: &mut Option<String>, outcome: Result<(), ReplicationError>) {
        // An outage has its own report.
        let error = if *self.up.borrow() { outcome.err().map(|error| error.to_string()) } else { None };
        if error != *last_error
            && let Some(why) = &error
        {
            tracing::warn!(
                site = self.name,
                why,
                "cannot exchange account records with a site; it is tried again"
            );
        }
        *last_error = error;
    }
}
