//! Leaves out the bodies that a peer has adopted from its own copy of a store.
//!
//! The peer is asked first. One without a copy needs each body with its operation: it would otherwise show later
//! mail before the adopted messages, which would then get new UIDs.

use std::collections::HashSet;

use account::api::replication::OutgoingRecord;
use model::EntryId;
use rpc::replication::{ReplicationCall, ReplicationFrame};

use super::StreamSender;
use super::in_flight::InFlightBatches;
use super::stream_end::StreamEnd;

/// A question waits for all batches in flight. A stream stops asking once the peer has lacked this many bodies in a row.
const MISSES_MAX: usize = 1000;

impl StreamSender {
    /// Returns false if the batches in flight must be acknowledged first.
    pub(super) async fn omit_adopted_bodies(
        &self,
        call: &mut ReplicationCall,
        records: &mut [OutgoingRecord],
        in_flight: &mut InFlightBatches,
    ) -> Result<bool, StreamEnd> {
        let bodies = records.iter().filter_map(|outgoing| outgoing.bytes.as_ref());
        let adopted: Vec<EntryId> =
            bodies.map(|body| body.entry).filter(|entry| entry.is_imported()).collect();
        if adopted.is_empty() || in_flight.adopted_misses >= MISSES_MAX {
            return Ok(true);
        }
        if !in_flight.batches.is_empty() {
            return Ok(false);
        }

        let waited = adopted.iter().chain(&self.urgent()).map(|entry| *entry.as_bytes()).collect();
        call.send(ReplicationFrame::BatchEnd { shown: None, waited, checks: false }).await?;
        let present: HashSet<EntryId> = self.receipt(call).await?.acked.whole.into_iter().collect();

        let has_any = adopted.iter().any(|entry| present.contains(entry));
        in_flight.adopted_misses = if has_any { 0 } else { in_flight.adopted_misses + adopted.len() };
        for outgoing in records {
            outgoing.bytes.take_if(|body| present.contains(&body.entry));
        }
        Ok(true)
    }
}
