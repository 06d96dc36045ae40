//! Answers the calls of peer sites, after checking that the caller is known and not paused.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use catalog::coding;
use futures::future::BoxFuture;
use rpc::PeerIdentity;
use rpc::replication::{
    CatalogPage, Handler, InboundCall, Receipt, SiteHeartbeat, StreamOpening, SurveyedAccount,
};

use super::{ChangeReceiver, InboundStream};
use crate::error::ReplicationError;
use crate::replicator::{PeerSite, Replicator};

/// How long to drain input after a refusal, so that the peer can read it and close the stream.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The RPC handler for peer sites. It exists before the node is ready to serve.
#[derive(Default)]
pub struct ReplicationHandler(OnceLock<ChangeReceiver>);

/// A call that may proceed.
struct PeerCall<'a> {
    receiver: &'a ChangeReceiver,
    replicator: Arc<Replicator>,
    peer: Arc<PeerSite>,
}

impl ReplicationHandler {
    /// Starts accepting changes.
    pub fn open(&self, receiver: ChangeReceiver) {
        // A second call has no effect.
        let _ = self.0.set(receiver);
    }

    fn call_from(&self, from: &PeerIdentity) -> Result<PeerCall<'_>, ReplicationError> {
        let receiver = self.0.get().ok_or(ReplicationError::NotRunning)?;
        let replicator = receiver.replicator.upgrade().ok_or(ReplicationError::NotRunning)?;

        let peer = replicator.peers.iter().find(|peer| peer.name == from.site).cloned();
        let peer = peer.ok_or_else(|| ReplicationError::UnknownCaller { site: from.site.clone() })?;
        // The peer may have connected before this node found out.
        if replicator.is_isolated() {
            return Err(ReplicationError::Copy { site: replicator.own.site.clone() });
        }
        if peer.is_paused() {
            return Err(ReplicationError::Paused { site: replicator.own.site.clone() });
        }
        Ok(PeerCall { receiver, replicator, peer })
    }

    fn run_stream<'a>(
        &'a self,
        from: &'a PeerIdentity,
        opening: &'a StreamOpening,
        call: &'a mut InboundCall,
    ) -> BoxFuture<'a, Result<(), Receipt>> {
        Box::pin(async move {
            let PeerCall { receiver, replicator, peer } = self.call_from(from).map_err(refusal)?;
            let account = receiver.admit(&peer, opening).await?;
            peer.retry_if_refused(&account);

            let offered = crate::wire::decode_version(&opening.seen).ok();
            // The peer creates the first mailboxes unless the answer shows some, so an mbox is adopted before it.
            if replicator.peers.iter().count() == 1
                && offered.as_ref().is_some_and(|seen| seen.iter().next().is_none())
            {
                account.on_no_other_copy();
            }

            let stream = InboundStream { receiver, replicator, account, from: peer, offered };

            let ended = stream.run(&mut call.frames, &call.receipts).await;
            stream.replicator.partial_bodies.lock().abandon(stream.key(), stream.replicator.now_ms());
            ended
        })
    }
}

fn refusal(why: ReplicationError) -> Receipt {
    if matches!(why, ReplicationError::NotRunning) {
        Receipt::not_yet(why)
    } else {
        Receipt::unavailable(why)
    }
}

impl Handler for ReplicationHandler {
    fn on_heartbeat(&self, from: PeerIdentity, greeting: SiteHeartbeat) -> Result<SiteHeartbeat, String> {
        let PeerCall { replicator, peer, .. } = self.call_from(&from).map_err(|error| error.to_string())?;
        peer.check_identity(&greeting).map_err(|error| error.to_string())?;

        replicator.on_heartbeat_call(&peer, &greeting);
        if !*peer.up.borrow() {
            peer.called.notify_one();
        }
        Ok(replicator.heartbeat(&peer))
    }

    async fn pull(&self, from: PeerIdentity, shards: Bytes) -> Result<CatalogPage, String> {
        let PeerCall { receiver, peer, .. } = self.call_from(&from).map_err(|error| error.to_string())?;
        peer.catalog_page(&*receiver.host, &shards).await.map_err(|error| error.to_string())
    }

    async fn announce(&self, from: PeerIdentity, record: Bytes) -> Result<(), Receipt> {
        let PeerCall { receiver, peer, .. } = self.call_from(&from).map_err(refusal)?;
        receiver.carry_out(&peer, coding::decode(&record).map_err(Receipt::unavailable)?).await
    }

    async fn has_sent_all(&self, to: PeerIdentity) -> bool {
        let Some(receiver) = self.0.get() else { return false };
        Arc::clone(&receiver.host).has_sent_all(&to.site).await
    }

    async fn knows_recipient(
        &self,
        from: PeerIdentity,
        address: &str,
        bare: Option<&str>,
    ) -> Result<bool, String> {
        let PeerCall { receiver, peer, .. } = self.call_from(&from).map_err(|error| error.to_string())?;
        peer.report_recipient(&*receiver.host, address, bare).await.map_err(|error| error.to_string())
    }

    async fn survey(&self, from: PeerIdentity, accounts: Vec<SurveyedAccount>) -> Result<Vec<Bytes>, String> {
        let PeerCall { receiver, peer, .. } = self.call_from(&from).map_err(|error| error.to_string())?;
        peer.report_versions(&*receiver.host, &accounts).await.map_err(|error| error.to_string())
    }

    async fn receive(&self, from: PeerIdentity, opening: StreamOpening, mut arriving: InboundCall) {
        if let Err(receipt) = self.run_stream(&from, &opening, &mut arriving).await {
            let _ = arriving.receipts.answer(receipt).await;
            // Drain the input. Otherwise a peer that is still sending would see a closed stream instead of
            // the reason.
            let hangs_up = async { while arriving.frames.next().await.is_some() {} };
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, hangs_up).await;
        }
    }
}
