//! Sends an account's changes to a peer site. Each stream is a task that ends when it is idle.
//!
//! Invariants:
//! - Bodies with a semi-sync waiter are sent before other pending bodies, in a separate batch.
//! - The peer's reported state is trusted only while the stream is connected. A peer can lose data and return
//!   before it is marked down.
//! - An interrupted message transfer resumes where it stopped.

pub(crate) mod acked;
mod adopted_bodies;
pub mod backoff;
mod bodies;
mod candidates;
pub(crate) mod catch_up;
mod catch_up_queue;
mod coverage;
pub(crate) mod in_flight;
mod opening;
pub mod rate_limit;
pub(crate) mod relay;
pub(crate) mod scheduler;
pub(crate) mod semi_sync;
pub(crate) mod stream;
pub(crate) mod stream_end;
mod task;
pub(crate) mod window;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::api::replication::{OutgoingRecord, PeerBacklog};
use account::snapshot::VisibleVersion;
use bytes::Bytes;
use config::ReplicationMode;
use model::{EntryId, ModSeq, ReplicaId, VersionVector};
use parking_lot::Mutex;
use rpc::replication::{
    self as line_protocol, BatchAck, PIECE_BYTES_MAX, Receipt, ReplicationFrame, SiteCallError,
};
use store::body::Body;

use super::compare;
use super::receive::FULL;
use super::replicator::{PeerSite, Replicator};
use crate::error::ReplicationError;
use crate::host::{RETURN_WAIT, Replica};
use crate::{AUDIT, CatchUp, time, wire};
use in_flight::{InFlightBatches, ResumeOffsets};
use relay::RelayBackoff;
use scheduler::{SendPermit, SendScheduler, TrafficClass};
use semi_sync::AckedState;
use stream::ReplicationStream;
use stream_end::StreamEnd;
pub(crate) use task::wake_stream;
use window::Place;

/// An idle stream is closed after this long.
const IDLE: Duration = Duration::from_secs(30);
/// Maximum number of peer nodes tried while following redirects to the owner.
pub(crate) const REDIRECTS_MAX: u32 = 4;
/// Interval between checks that the peer has returned operations lost in a local rollback.
const ROLLBACK_POLL: Duration = Duration::from_millis(50);
/// The stream restarts if a batch is not acknowledged within this time.
pub(crate) const RECEIPT_WAIT: Duration = Duration::from_secs(60);
/// Maximum batches in flight: enough to fill the peer's receive, write, sync and commit stages.
const BATCHES_MAX: usize = 5;
/// A batch of pending bodies ends once it reaches this size.
const BODIES_BYTES_MAX: u64 = 8 << 20;
/// Messages read in one I/O job. Most messages are small.
const READ_AT_ONCE: usize = 32;
/// Size of one read from a message.
const READ_BYTES: usize = 1 << 20;

pub(crate) const UNEXPECTED_REPLY: &str = "unexpected reply from the peer site";

/// A newly opened stream and the state that the peer reported on it.
pub(crate) struct PeerProbe {
    pub(crate) call: line_protocol::ReplicationCall,
    pub(crate) seen: VersionVector,
    /// The first of the messages whose bodies the peer lacks.
    pub(crate) pending_bodies: Vec<EntryId>,
    pub(crate) round_trips: u32,
}

/// Asks a peer for its state of an account, without sending changes.
pub(crate) async fn probe_peer(
    replicator: &Arc<Replicator>,
    peer: &Arc<PeerSite>,
    account: &Arc<dyn Replica>,
    seen: &VersionVector,
) -> Result<PeerProbe, ReplicationError> {
    if !peer.policy.sends(&account.names()) {
        return Err(ReplicationError::NotSent);
    }
    if !*peer.up.borrow() {
        return Err(ReplicationError::Peer(peer.down_reason()));
    }

    let call = Arc::new(ReplicationStream::new(Arc::clone(account)));
    let sender = StreamSender { replicator: Arc::clone(replicator), peer: Arc::clone(peer), stream: call };
    let opened = tokio::time::timeout(RECEIPT_WAIT, sender.open(seen)).await;
    let OpenedStream { call, peer_state, round_trips, .. } =
        opened.map_err(|_| ReplicationError::Timeout)??;
    Ok(PeerProbe {
        call,
        seen: peer_state.acked.seen,
        pending_bodies: peer_state.acked.pending_bodies,
        round_trips,
    })
}

/// A decoded receipt.
struct PeerReceipt {
    acked: AckedState,
    /// The highest mod-sequence that the peer has shown to clients.
    reported: Option<ModSeq>,
    /// True if the peer's mail volume is full.
    is_full: bool,
    /// True if the peer's policy rejects message bodies from this site.
    is_bodiless: bool,
    /// The peer's digest of the account. Empty if not requested or not available.
    digest: Bytes,
}

/// A stream connected to the account's owner at the peer site.
struct OpenedStream {
    call: line_protocol::ReplicationCall,
    /// The peer's initial state.
    peer_state: PeerReceipt,
    resume_offsets: ResumeOffsets,
    round_trips: u32,
}

/// Decodes the peer's committed state and the offsets of its partial bodies.
fn decode_receipt(joined: BatchAck) -> Result<(PeerReceipt, ResumeOffsets), StreamEnd> {
    let BatchAck {
        seen,
        pending_bodies,
        reported,
        whole,
        resume_offsets,
        full: is_full,
        bodiless: is_bodiless,
        digest,
    } = joined;

    let seen = wire::decode_version(&seen).map_err(|error| StreamEnd::Refused(error.to_string()))?;
    let entries = |entries: Vec<[u8; 16]>| entries.into_iter().map(EntryId::from_bytes).collect();
    let acked = AckedState { seen, pending_bodies: entries(pending_bodies), whole: entries(whole) };
    let resume_offsets =
        resume_offsets.into_iter().map(|(entry, octets)| (EntryId::from_bytes(entry), octets)).collect();
    Ok((PeerReceipt { acked, reported: reported.map(ModSeq), is_full, is_bodiless, digest }, resume_offsets))
}

/// A message that is being sent.
struct OutgoingBody {
    body: Body,
    size: u64,
    /// Number of leading bytes that the peer already has.
    offset: u64,
    /// The first chunk after `offset`.
    first: Bytes,
}

/// The result of trying to send pending bodies.
enum BodySendOutcome {
    Sent,
    /// The batches in flight must be acknowledged first.
    Later,
    /// None of the bodies is available locally.
    Gone,
}

struct StreamSender {
    replicator: Arc<Replicator>,
    peer: Arc<PeerSite>,
    stream: Arc<ReplicationStream>,
}

impl StreamSender {
    fn log_if_unparked(&self, was_parked: bool) {
        if was_parked {
            let user = &self.stream.user;
            let site = &self.peer.name;
            tracing::info!(target: AUDIT, user, site, "an account that was parked is replicated again");
        }
    }

    async fn serve(&self, place: &Mutex<Place>) -> StreamEnd {
        let Err(ended) = self.try_serve(place).await;
        ended
    }

    async fn send_batch(
        &self,
        call: &line_protocol::ReplicationCall,
        records: Vec<OutgoingRecord>,
        in_flight: &mut InFlightBatches,
        permit: SendPermit,
    ) -> Result<(), StreamEnd> {
        let class = permit.class;
        in_flight.add(&records, permit);
        if let Some(oldest) = in_flight.oldest() {
            self.stream.set_oldest_unacked(oldest);
        }

        self.send_records(call, records, in_flight, class).await?;
        Ok(self.end_batch(call, self.shown(), false).await?)
    }

    async fn try_serve(&self, place: &Mutex<Place>) -> Result<Infallible, StreamEnd> {
        let had = self.local_version().await?;
        let OpenedStream { mut call, peer_state: mut there, resume_offsets, .. } = self.open(&had).await?;
        self.record_state(&there.acked);
        self.stream.set_catch_up(Some(CatchUp::Incremental));
        let mut had = Some(self.await_lost_ops(had, &there.acked.seen).await?);

        let mut in_flight = InFlightBatches::new(resume_offsets);
        let mut relaying = RelayBackoff::default();
        // An inconclusive comparison is repeated only after the next change.
        let mut has_checked = false;
        loop {
            // Holds the comparison permit until the peer acknowledges the state.
            let _comparing;
            self.stream.clear_changed();
            let lsn = self.stream.account.snapshot().map_or(0, |snapshot| snapshot.lsn);

            match self.missing(&mut there, &in_flight, had.take()).await? {
                PeerBacklog::Records(mut records) if !records.is_empty() => {
                    if there.is_full || there.is_bodiless {
                        for outgoing in &mut records {
                            outgoing.bytes = None;
                        }
                    }
                    if !self.may_be_awaited(&records) {
                        relaying
                            .hold_back(&mut records, &there.acked.seen, |replica| self.peer_reaches(replica));
                    }
                    if records.is_empty() {
                        if in_flight.batches.is_empty() {
                            self.wait_for_origin(relaying.wait()).await;
                            there = self.query_peer(&mut call).await?;
                            continue;
                        }
                        self.await_ack(&mut call, &mut there, &mut in_flight).await?;
                        continue;
                    }

                    let is_ready = self.omit_adopted_bodies(&mut call, &mut records, &mut in_flight).await?;
                    if is_ready && let Some(permit) = self.permit_for(&records, &in_flight).await {
                        self.send_batch(&call, records, &mut in_flight, permit).await?;
                        if in_flight.batches.len() < BATCHES_MAX {
                            continue;
                        }
                    }
                }
                PeerBacklog::Records(_) if self.fill(&call, &there, &mut in_flight).await? => {
                    if in_flight.batches.len() < BATCHES_MAX {
                        continue;
                    }
                }
                PeerBacklog::Records(_) if (1..BATCHES_MAX).contains(&in_flight.batches.len()) => {
                    self.await_ack_or_change(&mut call, &mut there, &mut in_flight).await?;
                    continue;
                }
                PeerBacklog::Records(_) | PeerBacklog::State(_) | PeerBacklog::Unsure
                    if !in_flight.batches.is_empty() => {}
                PeerBacklog::Records(_) => {
                    if in_flight.finish_round(&there.acked, &self.urgent()) {
                        continue;
                    }

                    relaying.reset();
                    self.log_if_unparked(self.stream.mark_caught_up());
                    self.record_caught_up(&there.acked, lsn);

                    if !std::mem::take(&mut has_checked) && self.begin_scrub() {
                        has_checked = true;
                        there = self.scrub(&mut call).await?;
                        continue;
                    }
                    if self.stream.take_body_check() {
                        had = Some(self.local_version().await?);
                        there = self.query_peer(&mut call).await?;
                        continue;
                    }

                    if let Some(heard) = self.await_change(&mut call, place).await? {
                        there = heard;
                    }
                    continue;
                }
                PeerBacklog::State(state) => {
                    self.stream.set_catch_up(Some(CatchUp::Compare));
                    _comparing = self.peer.scheduler.acquire_compare().await;
                    let sent = compare::send(&mut call, &self.peer.scheduler, *state, &there.acked.seen);
                    self.report(sent.await?);
                    self.end_batch(&call, self.shown(), false).await?;
                }
                PeerBacklog::Unsure => {
                    had = Some(self.local_version().await?);
                    there = self.query_peer(&mut call).await?;
                    continue;
                }
            }
            self.await_ack(&mut call, &mut there, &mut in_flight).await?;
        }
    }

    /// Keeps a stream that has caught up connected until the next change, if the window has room for that. Returns a
    /// receipt that the peer has sent meanwhile.
    async fn await_change(
        &self,
        call: &mut line_protocol::ReplicationCall,
        place: &Mutex<Place>,
    ) -> Result<Option<PeerReceipt>, StreamEnd> {
        if !self.peer.window.try_stand(&mut place.lock()) {
            return if self.stream.has_changes() { Ok(None) } else { Err(StreamEnd::Idle) };
        }

        tokio::select! {
            () = self.stream.changed.notified() => Ok(None),
            () = tokio::time::sleep(IDLE) => Err(StreamEnd::Idle),
            // No batch is in flight, so this detects the end of the stream.
            heard = self.receipt(call) => heard.map(Some),
        }
    }

    fn record_caught_up(&self, there: &AckedState, lsn: u64) {
        if there.pending_bodies.is_empty() {
            self.peer.acked.record(self.stream.account.generation_id(), lsn);
        } else {
            self.peer.acked.settle(self.stream.account.generation_id());
        }
    }

    /// Like [`Self::permit`], for the bodies that travel with `records`.
    async fn permit_for(
        &self,
        records: &[OutgoingRecord],
        in_flight: &InFlightBatches,
    ) -> Option<SendPermit> {
        // A client may be waiting for this batch, so skip the queue. Only `semi-require` outranks a bandwidth limit.
        let mode = self.mode();
        let is_urgent =
            mode == ReplicationMode::SemiRequire || mode.is_semi_sync() && !self.peer.scheduler.is_limited();
        if is_urgent && self.stream.is_streaming() {
            return Some(SendPermit::FRESH);
        }
        let octets = records.iter().filter_map(|record| record.bytes.as_ref()).map(|body| body.size).sum();
        self.permit(octets, in_flight).await
    }

    /// Whether `replica` belongs to a third site that the peer reaches directly.
    fn peer_reaches(&self, replica: ReplicaId) -> bool {
        let site = replica.site();
        site != self.replicator.slot && self.peer.reaches.load(Ordering::Relaxed) & 1 << site.slot() != 0
    }

    /// Whether a client of this site may wait for the peer to acknowledge one of `records`.
    fn may_be_awaited(&self, records: &[OutgoingRecord]) -> bool {
        let is_own_message = |OutgoingRecord { record, .. }: &OutgoingRecord| {
            record.dot.rid().site() == self.replicator.slot && record.op.added().is_some()
        };
        self.is_semi_sync() && records.iter().any(is_own_message)
    }

    /// Gives the peer time to receive operations from their origin. A change at this site, for which a client may
    /// wait, ends that time.
    async fn wait_for_origin(&self, wait: Duration) {
        let last_own = || self.stream.account.snapshot().and_then(|snapshot| snapshot.last_own);
        let before = last_own();
        let pending = async {
            while !self.is_semi_sync() || last_own() == before {
                self.stream.changed.notified().await;
            }
        };
        let _ = tokio::time::timeout(wait, pending).await;
    }

    /// Acquires a permit for `octets` bytes. `None` means that batches in flight must be acknowledged first.
    async fn permit(&self, octets: u64, in_flight: &InFlightBatches) -> Option<SendPermit> {
        self.peer.scheduler.acquire(octets, !in_flight.batches.is_empty()).await
    }

    /// Returns the local version after a bounded wait for any operations that this site issued but lost in a
    /// rollback. The peer sends those back unprompted.
    async fn await_lost_ops(
        &self,
        mut had: VersionVector,
        there: &VersionVector,
    ) -> Result<VersionVector, StreamEnd> {
        let until = time::now() + RETURN_WAIT;
        while had.lacks_some_of(self.replicator.slot, there) {
            if time::now() >= until {
                self.stream.account.end_rollback_wait();
                return Ok(had);
            }
            self.stream.account.on_rollback_detected();
            tokio::time::sleep(ROLLBACK_POLL).await;
            had = self.local_version().await?;
        }

        self.stream.account.on_no_rollback(self.peer.slot);
        Ok(had)
    }

    async fn local_version(&self) -> Result<VersionVector, StreamEnd> {
        Ok(self.stream.account.sync_status().await?.version)
    }

    /// Asks the owner what the peer lacks. `had` is the local version from before the peer was last queried.
    async fn missing(
        &self,
        there: &mut PeerReceipt,
        in_flight: &InFlightBatches,
        had: Option<VersionVector>,
    ) -> Result<PeerBacklog, StreamEnd> {
        let site = self.peer.slot;
        let seen = there.acked.seen.clone();
        let reported = there.reported.take();
        Ok(self.stream.account.backlog(site, seen, reported, had, in_flight.sent()).await?)
    }

    /// Processes the receipt for the oldest batch in flight.
    async fn await_ack(
        &self,
        call: &mut line_protocol::ReplicationCall,
        there: &mut PeerReceipt,
        in_flight: &mut InFlightBatches,
    ) -> Result<(), StreamEnd> {
        let receipt = self.receipt(call).await?;
        self.apply_ack(receipt, call, there, in_flight).await
    }

    /// Like [`Self::await_ack`], but returns early so that a new change does not wait for a round trip.
    async fn await_ack_or_change(
        &self,
        call: &mut line_protocol::ReplicationCall,
        there: &mut PeerReceipt,
        in_flight: &mut InFlightBatches,
    ) -> Result<(), StreamEnd> {
        tokio::select! {
            biased;
            receipt = self.receipt(call) => self.apply_ack(receipt?, call, there, in_flight).await,
            () = self.stream.changed.notified() => Ok(()),
        }
    }

    async fn apply_ack(
        &self,
        receipt: PeerReceipt,
        call: &mut line_protocol::ReplicationCall,
        there: &mut PeerReceipt,
        in_flight: &mut InFlightBatches,
    ) -> Result<(), StreamEnd> {
        let before = std::mem::replace(there, receipt);
        let is_in = in_flight.batches.pop_front().map(|batch| batch.sent.is_covered_by(&there.acked.seen));
        if is_in == Some(false) {
            // Later batches do not follow on from what the peer applied, so they are sent again.
            in_flight.bodies.clear();
            while in_flight.batches.pop_front().is_some() {
                *there = self.receipt(call).await?;
            }
        }

        let has = |there: &PeerReceipt| (there.acked.seen.clone(), there.acked.pending_bodies.clone());
        if is_in != Some(true) && has(there) == has(&before) {
            return Err(StreamEnd::Refused("the peer site applied none of the changes".into()));
        }

        // A full peer accepts operations but not their bodies, which is not progress.
        if !there.is_full {
            self.log_if_unparked(self.stream.record_ack(time::unix_us() / 1000));
        }
        if let Some(oldest) = in_flight.oldest() {
            self.stream.set_oldest_unacked(oldest);
        }
        Ok(())
    }

    /// Sends bodies that the peer lacks. Returns `false` if nothing can be sent now.
    async fn fill(
        &self,
        call: &line_protocol::ReplicationCall,
        there: &PeerReceipt,
        in_flight: &mut InFlightBatches,
    ) -> Result<bool, StreamEnd> {
        loop {
            let unsent = in_flight.unsent(&there.acked, &self.urgent());
            let waits = there.is_full && !in_flight.batches.is_empty();
            if unsent.is_empty() || waits || there.is_bodiless {
                return Ok(false);
            }
            if there.is_full {
                return Err(StreamEnd::Refused(FULL.into()));
            }
            match self.send_bodies(call, &unsent, in_flight).await? {
                BodySendOutcome::Sent => return Ok(true),
                BodySendOutcome::Later => return Ok(false),
                BodySendOutcome::Gone => {}
            }
        }
    }

    fn begin_scrub(&self) -> bool {
        self.peer.scrub.begin_attempt(self.stream.account.id(), time::unix_us() / 1000)
    }

    /// Compares digests with a peer that has caught up. If they differ, the two states are merged.
    async fn scrub(&self, call: &mut line_protocol::ReplicationCall) -> Result<PeerReceipt, StreamEnd> {
        let state =
            self.stream.account.state().await.map_err(|error| StreamEnd::Refused(error.to_string()))?;
        let (state, here) =
            compare::digest(state).await.map_err(|error| StreamEnd::Refused(error.to_string()))?;

        self.end_batch(call, self.shown(), true).await?;
        let there = self.receipt(call).await?;
        if there.digest.is_empty() || there.acked.seen != *state.version() {
            // The account changed meanwhile.
            return Ok(there);
        }

        self.peer.scrub.conclude(self.stream.account.id());
        self.peer.peer_metrics.checked.inc();
        if there.digest == here {
            return Ok(there);
        }

        self.peer.peer_metrics.differing.inc();
        let user = &self.stream.user;
        let site = &self.peer.name;
        tracing::error!(
            target: AUDIT,
            user,
            site,
            "ALARM: an account differs from the peer site's copy at the same version, so one site \
             has lost data. The copies are being merged. Please report this, with the logs of \
             both sites"
        );

        let _comparing = self.peer.scheduler.acquire_compare().await;
        self.report(compare::send(call, &self.peer.scheduler, *state, &there.acked.seen).await?);
        self.query_peer(call).await
    }

    /// Ends the current batch, which may be empty, and returns the peer's state. No other batch may be in flight.
    async fn query_peer(&self, call: &mut line_protocol::ReplicationCall) -> Result<PeerReceipt, StreamEnd> {
        self.end_batch(call, self.shown(), false).await?;
        self.receipt(call).await
    }

    /// Logs and counts a state transfer, which is rare and can be large.
    fn report(&self, compare::CompareStats { octets, rounds: questions }: compare::CompareStats) {
        let user = &self.stream.user;
        let site = &self.peer.name;
        self.peer.peer_metrics.compared.inc();
        self.peer.peer_metrics.sent(TrafficClass::Compare, octets as u64);
        match questions {
            None => tracing::info!(user, site, octets, "the whole account is sent"),
            Some(questions) => {
                tracing::info!(user, site, octets, questions, "what differs of an account is sent");
            }
        }
    }

    /// Records the peer's state and wakes semi-sync waiters.
    fn record_state(&self, has: &AckedState) {
        self.stream.set_peer_version(&has.seen);
        if self.is_semi_sync() {
            self.peer.acks.record(self.stream.account.generation_id(), has);
        }
    }

    fn mode(&self) -> ReplicationMode {
        self.replicator.mode(&self.peer, &self.stream.account.names())
    }

    fn is_semi_sync(&self) -> bool {
        self.mode().is_semi_sync()
    }

    /// Messages that have a semi-sync waiter.
    fn urgent(&self) -> Vec<EntryId> {
        if self.is_semi_sync() {
            self.peer.acks.waiting_entries(self.stream.account.generation_id())
        } else {
            Vec::new()
        }
    }

    async fn end_batch(
        &self,
        call: &line_protocol::ReplicationCall,
        shown: Option<line_protocol::ClientVisible>,
        checks: bool,
    ) -> Result<(), SiteCallError> {
        let waited = self.urgent().iter().map(|entry| *entry.as_bytes()).collect();
        call.send(ReplicationFrame::BatchEnd { shown, waited, checks }).await
    }

    async fn receipt(&self, call: &mut line_protocol::ReplicationCall) -> Result<PeerReceipt, StreamEnd> {
        let receipt = tokio::time::timeout(RECEIPT_WAIT, call.receipt()).await;
        match receipt.map_err(|_| StreamEnd::Broken("timed out waiting for a receipt".into()))?? {
            Receipt::Joined(joined) => {
                let (there, _) = decode_receipt(joined)?;
                self.peer.record_full(there.is_full, self.replicator.now_ms());
                self.record_state(&there.acked);
                Ok(there)
            }
            Receipt::Redirect { .. } => {
                Err(StreamEnd::Broken("the account has moved to another node there".into()))
            }
            Receipt::NotYet(why) => Err(StreamEnd::NotYet(why)),
            Receipt::Unavailable(why) | Receipt::UnknownUser(why) => Err(StreamEnd::Refused(why)),
            Receipt::Answer(_) => Err(StreamEnd::Refused(UNEXPECTED_REPLY.into())),
        }
    }

    /// The version and mod-sequence that local clients currently see.
    fn shown(&self) -> Option<line_protocol::ClientVisible> {
        let snapshot = self.stream.account.snapshot()?;
        let VisibleVersion { modseq, seen } = snapshot.shown.as_ref()?;
        let seen = wire::encode_version(seen).ok()?.into();
        Some(line_protocol::ClientVisible { seen, reported: modseq.0 })
    }

    async fn send_records(
        &self,
        call: &line_protocol::ReplicationCall,
        records: Vec<OutgoingRecord>,
        in_flight: &mut InFlightBatches,
        class: TrafficClass,
    ) -> Result<(), StreamEnd> {
        for records in records.chunks(READ_AT_ONCE) {
            let held = records.iter().filter_map(|outgoing| outgoing.bytes.clone()).collect();
            let mut bodies = self.read(held, in_flight).await?.into_iter();
            for OutgoingRecord { record, bytes } in records {
                let record =
                    wire::encode_record(record).map_err(|error| StreamEnd::Refused(error.to_string()))?;
                let reading = bytes.as_ref().and_then(|held| Some((held.entry, bodies.next().flatten()?)));
                let octets = reading.as_ref().map(|(_, reading)| reading.size);
                let offset = reading.as_ref().map_or(0, |(_, reading)| reading.offset);

                self.peer.peer_metrics.sent_operations.inc();
                self.peer.peer_metrics.sent(class, record.len() as u64);
                self.peer.scheduler.throttle(class, record.len()).await;
                call.send(ReplicationFrame::Operation { record: record.into(), octets, offset }).await?;
                if let Some((entry, reading)) = reading {
                    in_flight.bodies.insert(entry);
                    self.send_body(call, reading, class).await?;
                }
            }
        }
        Ok(())
    }
}

pub(crate) async fn send_pieces(
    call: &line_protocol::ReplicationCall,
    (flow, class): (&SendScheduler, TrafficClass),
    mut octets: Bytes,
) -> Result<(), SiteCallError> {
    while !octets.is_empty() {
        let piece = octets.split_to(octets.len().min(PIECE_BYTES_MAX));
        flow.throttle(class, piece.len()).await;
        call.send(ReplicationFrame::Piece(piece)).await?;
    }
    Ok(())
}
