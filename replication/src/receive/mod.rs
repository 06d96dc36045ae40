//! Receives and applies changes from peer sites.
//!
//! Invariants:
//! - A peer is trusted for its own operations and for those it relays (R-JR3), but only for the accounts that
//!   are shared with it.
//! - No body is written while the volume is too full for local delivery. Operations are still applied,
//!   because a later removal can free space. The refused bodies arrive once there is space.
//! - A batch's message files are synced together at its end, to avoid one disk wait per file.
//! - Batches are committed and acknowledged in the order of arrival.
//! - If a stream breaks, the items that arrived completely are committed. A partial large body is kept for
//!   the next stream to resume.

mod admission;
mod handler;
pub mod missing_bodies;
pub mod partial_bodies;
pub(crate) mod removal_guard;

use std::sync::{Arc, Weak};

use account::api::replication::{ReceivedRecord, SyncStatus};
use account::api::{AccountResponse, Refused};
use account::snapshot::VisibleVersion;
use bytes::Bytes;
use config::SiteRole;
use futures::future::{try_join_all, try_join4};
use model::state::PartialState;
use model::state::ranges::StateSummary;
use model::{EntryId, ModSeq, Op, Record, SiteId, VersionVector};
use rpc::replication::{BatchAck, FrameReceiver, PIECE_BYTES_MAX, Receipt, ReceiptSender, ReplicationFrame};
use store::spool::{Incoming, Spooled};
use store::volume_io::IoClass;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use super::compare;
use super::replicator::{PAUSED, PeerSite, Replicator};
use super::send::scheduler::TrafficClass;
use crate::error::ReplicationError;
use crate::host::{Host, Replica};
use crate::receive::partial_bodies::StreamKey;
use crate::{guids, wire};
pub use handler::ReplicationHandler;

/// Sent to a peer whose message bodies were refused for lack of space. Its operations have been applied.
pub(crate) const FULL: &str = "the mail volume is full: message bodies are accepted when it has free space";
const RESUMED_ELSEWHERE: &str = "another stream has resumed this message";

/// Maximum number of parallel I/O jobs that write or sync one batch.
const IO_JOBS_MAX: usize = 16;

/// Node-wide memory limit for the messages of uncommitted batches, in units of [`MEMORY_UNIT_BYTES`].
static MEMORY: Semaphore = Semaphore::const_new(32 << 10);
const MEMORY_UNIT_BYTES: u64 = 4 << 10;
/// Node-wide limit on files that are waiting to be synced. Each holds a file descriptor.
static FILES: Semaphore = Semaphore::const_new(FILES_MAX);
const FILES_MAX: usize = 1024;

/// The handles that a running node needs to receive changes.
pub struct ChangeReceiver {
    pub replicator: Weak<Replicator>,
    pub host: Arc<dyn Host>,
}

/// One account's incoming stream from a peer.
struct InboundStream<'a> {
    receiver: &'a ChangeReceiver,
    replicator: Arc<Replicator>,
    account: Arc<dyn Replica>,
    from: Arc<PeerSite>,
    /// The peer's version when it opened the stream, if it reported one.
    offered: Option<VersionVector>,
}

/// The contents of a batch received so far.
#[derive(Default)]
struct InboundBatch {
    received: Vec<(Record, Option<ReceivedBody>)>,
    bodies: Vec<(EntryId, ReceivedBody)>,
    state: Option<Box<PartialState>>,
    /// The summary from which range queries are answered.
    summary: Option<Arc<StateSummary>>,
    /// The state that the peer's clients saw at the end of the batch.
    shown: Option<VisibleVersion>,
    /// Messages with a semi-sync waiter. The receipt reports which of their bodies are stored.
    waited: Vec<EntryId>,
    /// True if the receipt must include the account's digest.
    checks: bool,
    /// The body or state that is currently being received.
    open: Option<PartialItem>,
    /// True if a pending body was dropped for lack of space.
    is_refused: bool,
    /// True if the stream broke during this batch.
    is_last: bool,
}

/// A batch's message files, written but not yet synced.
struct UnsyncedFiles {
    written: Vec<Arc<Spooled>>,
    _open: SemaphorePermit<'static>,
}

/// A completely received body, with its memory permit if it is held in memory.
type ReceivedBody = (Arc<Spooled>, Option<SemaphorePermit<'static>>);

/// A body or state that has not arrived completely.
enum PartialItem {
    Message { of: BodyTarget, octets: u64, left: u64, part: BodyBuffer },
    State { octets: Vec<u8>, left: u64, is_whole: bool },
}

/// What a body belongs to: a new operation, or an existing message whose body is pending.
enum BodyTarget {
    Operation(Box<Record>),
    Pending(EntryId),
}

/// Where the received part of a body is held.
enum BodyBuffer {
    Here(Box<Incoming>),
    /// Held in [`crate::PartialBodies`] while waiting for more, so that any stream can resume it.
    Lent(EntryId),
    /// Discarded, because the volume is full or the peer may not send bodies.
    Dropped,
}

impl InboundStream<'_> {
    /// Runs the stream as a pipeline of four concurrent stages: receive, write, sync and commit.
    async fn run(&self, frames: &mut FrameReceiver, receipts: &ReceiptSender) -> Result<(), Receipt> {
        let applied = self.account.apply_received(self.from.slot, Vec::new(), None).await;
        let mut joined = self.acknowledge(applied.map_err(refusal_receipt)?).map_err(Receipt::unavailable)?;
        self.compare_versions(&joined);
        let begun = self.replicator.partial_bodies.lock().offsets(self.key());
        joined.resume_offsets =
            begun.into_iter().map(|(entry, octets)| (*entry.as_bytes(), octets)).collect();
        if !receipts.answer(Receipt::Joined(joined)).await {
            return Ok(());
        }

        let (whole, mut unwritten) = mpsc::channel(1);
        let (written, mut unsynced) = mpsc::channel(1);
        let (synced, mut stable) = mpsc::channel(2);

        let read = async move {
            while let Some(batch) = self.read(frames, receipts).await? {
                let is_last = batch.is_last;
                if whole.send(batch).await.is_err() || is_last {
                    break;
                }
            }
            Ok(())
        };

        // When a stage stops, its closed channel also stops the stages before it.
        let write = async move {
            while let Some(mut batch) = unwritten.recv().await {
                // Reserve a slot in the commit queue before opening files, so that a slow owner cannot tie up
                // file permits that other accounts need.
                let Ok(place) = synced.clone().reserve_owned().await else { break };
                let files = self.write_files(&mut batch).await.map_err(Receipt::unavailable)?;
                if written.send((batch, files, place)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };

        let sync = async move {
            while let Some((batch, files, place)) = unsynced.recv().await {
                self.sync_files(files).await.map_err(Receipt::unavailable)?;
                place.send(batch);
            }
            Ok(())
        };

        let commit = async move {
            while let Some(batch) = stable.recv().await {
                if !receipts.answer(Receipt::Joined(self.commit(batch).await?)).await {
                    break;
                }
            }
            Ok(())
        };

        try_join4(read, write, sync, commit).await.map(|_| ())
    }

    /// Clears the removal guard if this site has all of the peer's operations, and starts sending if the peer
    /// is behind. A peer that was restored from a backup gets its own lost operations back this way.
    fn compare_versions(&self, joined: &BatchAck) {
        let (Some(there), Ok(here)) = (&self.offered, wire::decode_version(&joined.seen)) else {
            return;
        };
        if here.covers_all(there) {
            self.from.guards.release(&self.account, &self.from.name);
        }
        if !there.covers_all(&here) {
            // An open stream must ask again, because the peer may have lost what it had acknowledged.
            self.replicator.request_body_check(&self.from, &self.account);
        }
    }

    fn accepts_bodies(&self) -> bool {
        self.from.policy.may(SiteRole::Bodies)
    }

    /// Truncates the batch at the first operation that the peer may not send. The rest is sent again once
    /// that operation has arrived from its origin.
    async fn enforce_policy(&self, batch: &mut InboundBatch) -> Result<(), Receipt> {
        let policy = &self.from.policy;
        if policy.allows_any_origin() {
            return Ok(());
        }

        let version = self.account.sync_status().await.map_err(refusal_receipt)?.version;
        let refusal_of = |(record, _): &(Record, _)| {
            if version.covers(record.dot) { None } else { policy.origin_refusal(record.dot.rid().site()) }
        };
        let refused = batch.received.iter().enumerate().find_map(|(at, one)| Some((at, refusal_of(one)?)));
        match refused {
            Some((0, refusal)) => return Err(refusal),
            Some((at, _)) => batch.received.truncate(at),
            None => {}
        }

        let lacks = |site: &SiteId| {
            batch.state.as_ref().is_some_and(|state| version.lacks_some_of(*site, state.version()))
        };
        // A state can also alter data that both sites have, so the peer must be allowed to originate changes.
        let theirs = batch.state.as_ref().map(|_| self.from.slot);
        for site in theirs.into_iter().chain((0..).map_while(SiteId::new).filter(lacks)) {
            if let Some(refusal) = policy.origin_refusal(site) {
                return Err(refusal);
            }
        }
        Ok(())
    }

    fn key(&self) -> StreamKey {
        (self.from.slot, self.account.generation_id())
    }

    /// Reads the next batch. Returns `None` once the peer has closed the stream.
    async fn read(
        &self,
        frames: &mut FrameReceiver,
        receipts: &ReceiptSender,
    ) -> Result<Option<InboundBatch>, Receipt> {
        let mut batch = InboundBatch::default();
        while let Some(frame) = self.next(&mut batch, frames).await? {
            if let ReplicationFrame::BatchEnd { shown, waited, checks } = frame {
                batch.checks = checks;
                batch.shown = shown.map(decode_shown).transpose().map_err(Receipt::unavailable)?;
                batch.waited = waited.into_iter().map(EntryId::from_bytes).collect();
                return Ok(Some(batch));
            }

            if let ReplicationFrame::Compare(query) = frame {
                let answer = self.answer(&mut batch, query).await.map_err(Receipt::unavailable)?;
                if !receipts.answer(Receipt::Answer(answer)).await {
                    break;
                }
                continue;
            }
            if let ReplicationFrame::Wanted(wanted) = frame {
                if !self.send_ranges(wanted, receipts).await.map_err(Receipt::unavailable)? {
                    break;
                }
                continue;
            }
            if let ReplicationFrame::Guids(lines) = frame {
                if !self.answer_guids(lines, receipts).await.map_err(Receipt::unavailable)? {
                    break;
                }
                continue;
            }

            self.add_frame(&mut batch, frame).await.map_err(Receipt::unavailable)?;
        }

        batch.is_last = true;
        let is_empty = batch.received.is_empty() && batch.bodies.is_empty() && batch.state.is_none();
        Ok((!is_empty).then_some(batch))
    }

    /// Waits for the next parcel. The stream may be dead, so a partial large body is made available to other
    /// streams during the wait.
    async fn next(
        &self,
        batch: &mut InboundBatch,
        frames: &mut FrameReceiver,
    ) -> Result<Option<ReplicationFrame>, Receipt> {
        let Some(PartialItem::Message { of, octets, left, part }) = &mut batch.open else {
            return Ok(frames.next().await);
        };

        if let (BodyBuffer::Here(incoming), Some(entry)) = (&*part, of.entry())
            && incoming.is_on_volume()
            && let BodyBuffer::Here(incoming) = std::mem::replace(part, BodyBuffer::Lent(entry))
        {
            let received = incoming.size();
            self.replicator.partial_bodies.lock().insert(self.key(), entry, incoming, received);
        }

        let frame = frames.next().await;
        if let (BodyBuffer::Lent(entry), Some(_)) = (&*part, &frame) {
            let incoming = self.replicator.partial_bodies.lock().take(self.key(), *entry, *octets - *left);
            *part = BodyBuffer::Here(incoming.ok_or_else(|| Receipt::NotYet(RESUMED_ELSEWHERE.into()))?);
        }
        Ok(frame)
    }

    /// Answers a range query. All queries in a batch use the account's state at the first query.
    async fn answer(&self, batch: &mut InboundBatch, query: Bytes) -> Result<Bytes, ReplicationError> {
        let summary = match &batch.summary {
            Some(summary) => Arc::clone(summary),
            None => Arc::clone(batch.summary.insert(compare::summary(&self.account).await?)),
        };
        compare::answer(summary, query).await
    }

    /// Sends the requested ranges of the account's state. Returns `false` if the peer has disconnected.
    async fn send_ranges(&self, wanted: Bytes, receipts: &ReceiptSender) -> Result<bool, ReplicationError> {
        if !self.from.policy.sends(&self.account.names()) {
            return Err(ReplicationError::NotSentToCaller);
        }
        Ok(self.send_pieces(compare::encode_ranges(&self.account, wanted).await?, receipts).await)
    }

    /// Returns `false` if the peer has disconnected.
    async fn answer_guids(&self, lines: Bytes, receipts: &ReceiptSender) -> Result<bool, ReplicationError> {
        let mut own = Vec::new();
        if !lines.is_empty() {
            guids::save(&self.account, &lines).await?;
        } else if self.from.policy.sends(&self.account.names()) {
            own = guids::read(&*self.receiver.host, &self.account).await?;
        }
        Ok(self.send_pieces(own.into(), receipts).await)
    }

    async fn send_pieces(&self, mut shown: Bytes, receipts: &ReceiptSender) -> bool {
        while !shown.is_empty() {
            let piece = shown.split_to(shown.len().min(PIECE_BYTES_MAX));
            self.from.scheduler.throttle(TrafficClass::Compare, piece.len()).await;
            self.from.peer_metrics.sent(TrafficClass::Compare, piece.len() as u64);
            if !receipts.answer(Receipt::Answer(piece)).await {
                return false;
            }
        }
        receipts.answer(Receipt::Answer(Bytes::new())).await
    }

    async fn add_frame(
        &self,
        batch: &mut InboundBatch,
        frame: ReplicationFrame,
    ) -> Result<(), ReplicationError> {
        match frame {
            ReplicationFrame::Operation { record, octets, offset } => {
                let record = Box::new(wire::decode_record(&record)?);
                match octets {
                    Some(octets) => {
                        batch.open = Some(self.begin(BodyTarget::Operation(record), octets, offset)?)
                    }
                    None => batch.received.push((*record, None)),
                }
            }
            ReplicationFrame::Body { entry, octets, offset } => {
                let of = BodyTarget::Pending(EntryId::from_bytes(entry));
                batch.open = Some(self.begin(of, octets, offset)?);
            }
            ReplicationFrame::State { octets } | ReplicationFrame::Parts { octets }
                if octets > compare::STATE_BYTES_MAX =>
            {
                return Err(ReplicationError::StateTooLarge { octets });
            }
            ReplicationFrame::State { octets: left } => {
                batch.open = Some(PartialItem::State { octets: Vec::new(), left, is_whole: true });
            }
            ReplicationFrame::Parts { octets: left } => {
                batch.open = Some(PartialItem::State { octets: Vec::new(), left, is_whole: false });
            }
            ReplicationFrame::Piece(octets) => self.add_chunk(batch, octets).await?,
            ReplicationFrame::BatchEnd { .. }
            | ReplicationFrame::Compare(_)
            | ReplicationFrame::Wanted(_)
            | ReplicationFrame::Guids(_) => {}
        }

        // An empty message has no pieces.
        if batch.open.as_ref().is_some_and(PartialItem::is_complete) {
            self.finish(batch).await?;
        }
        Ok(())
    }

    /// Starts receiving a body. The peer omits the first `offset` bytes, which this node reported having.
    fn begin(&self, of: BodyTarget, octets: u64, offset: u64) -> Result<PartialItem, ReplicationError> {
        let left = octets.checked_sub(offset).ok_or(ReplicationError::InvalidOffset)?;
        let begun = of
            .entry()
            .and_then(|entry| self.replicator.partial_bodies.lock().take(self.key(), entry, offset));
        let part = match begun {
            _ if self.account.is_volume_full() || !self.accepts_bodies() => BodyBuffer::Dropped,
            Some(incoming) => BodyBuffer::Here(incoming),
            None if offset == 0 => BodyBuffer::Here(Box::new(self.receiver.host.volume().begin_spool())),
            None => return Err(ReplicationError::PartialBodyDropped),
        };
        Ok(PartialItem::Message { of, octets, left, part })
    }

    async fn add_chunk(&self, batch: &mut InboundBatch, piece: Bytes) -> Result<(), ReplicationError> {
        let open = batch.open.take().ok_or(ReplicationError::UnexpectedData)?;
        let length = piece.len() as u64;
        let rest = |left: u64| left.checked_sub(length).ok_or(ReplicationError::TooMuchData);

        batch.open = Some(match open {
            PartialItem::Message { of, octets, left, part } => {
                let left_then = rest(left)?;
                PartialItem::Message {
                    of,
                    octets,
                    left: left_then,
                    part: self.write(part, octets - left, piece).await?,
                }
            }
            PartialItem::State { mut octets, left, is_whole } => {
                octets.extend_from_slice(&piece);
                PartialItem::State { octets, left: rest(left)?, is_whole }
            }
        });
        Ok(())
    }

    /// Writes a chunk that starts at offset `after`. Skips bytes that an earlier stream already delivered.
    async fn write(
        &self,
        part: BodyBuffer,
        after: u64,
        mut piece: Bytes,
    ) -> Result<BodyBuffer, ReplicationError> {
        let BodyBuffer::Here(mut incoming) = part else { return Ok(part) };
        let known = incoming.size().saturating_sub(after).min(piece.len() as u64);
        let piece = piece.split_off(usize::try_from(known).unwrap_or(usize::MAX));
        if !incoming.would_block(piece.len()) {
            incoming.write(&piece)?;
            return Ok(BodyBuffer::Here(incoming));
        }

        if self.account.is_volume_full() {
            return Ok(BodyBuffer::Dropped);
        }
        self.on_volume(move || incoming.write(&piece).map(|()| BodyBuffer::Here(incoming))).await
    }

    async fn finish(&self, batch: &mut InboundBatch) -> Result<(), ReplicationError> {
        match batch.open.take() {
            Some(PartialItem::Message { of, part, .. }) => {
                let written = match part {
                    BodyBuffer::Here(incoming) => Some(self.complete_body(*incoming).await?),
                    BodyBuffer::Lent(_) | BodyBuffer::Dropped => None,
                };
                match (of, written) {
                    (BodyTarget::Operation(record), written) => batch.received.push((*record, written)),
                    (BodyTarget::Pending(entry), Some(written)) => batch.bodies.push((entry, written)),
                    (BodyTarget::Pending(_), None) => batch.is_refused = true,
                }
            }
            Some(PartialItem::State { octets, is_whole, .. }) => {
                batch.state = Some(compare::read(octets, is_whole).await?);
            }
            None => {}
        }
        Ok(())
    }

    /// Completes a received body. If it cannot stay in memory, it is synced at once.
    async fn complete_body(&self, incoming: Incoming) -> Result<ReceivedBody, ReplicationError> {
        let pieces = u32::try_from(incoming.size() / MEMORY_UNIT_BYTES + 1).unwrap_or(u32::MAX);
        match MEMORY.try_acquire_many(pieces) {
            Ok(permit) if !incoming.is_on_volume() => Ok((Arc::new(incoming.complete()?), Some(permit))),
            _ => Ok((Arc::new(self.on_volume(move || incoming.finish()).await?), None)),
        }
    }

    /// Writes the batch's messages to files, if the store links files. Writing all of them before the first
    /// sync lets the disk combine the work.
    async fn write_files(&self, batch: &mut InboundBatch) -> Result<Option<UnsyncedFiles>, ReplicationError> {
        if !self.account.links_files() {
            return Ok(None);
        }

        let new = batch.received.iter().filter_map(|(_, written)| written.as_ref());
        let files = new.chain(batch.bodies.iter().map(|(_, written)| written));
        let files: Vec<_> = files.map(|(message, _)| Arc::clone(message)).collect();
        let open = u32::try_from(files.len().min(FILES_MAX)).unwrap_or(u32::MAX);
        let open = FILES.acquire_many(open).await?;

        let write = |message: Arc<Spooled>| message.write().map(|()| message);
        let written = self.map_parallel(files, write).await?;

        // The bodies are no longer in memory, so release their permits.
        let new = batch.received.iter_mut().filter_map(|(_, written)| written.as_mut());
        for (_, permit) in new.chain(batch.bodies.iter_mut().map(|(_, written)| written)) {
            *permit = None;
        }
        Ok(Some(UnsyncedFiles { written, _open: open }))
    }

    async fn sync_files(&self, files: Option<UnsyncedFiles>) -> Result<(), ReplicationError> {
        let Some(UnsyncedFiles { written, _open }) = files else { return Ok(()) };
        self.map_parallel(written, |message| message.durable_path().map(drop)).await?;
        Ok(())
    }

    /// Applies `act` to every item, spread over the I/O threads.
    async fn map_parallel<T: Send + 'static, U: Send + 'static>(
        &self,
        all: Vec<T>,
        act: impl Fn(T) -> nfs_compat::Result<U> + Copy + Send + 'static,
    ) -> Result<Vec<U>, ReplicationError> {
        let share = all.len().div_ceil(IO_JOBS_MAX).max(1);
        let mut all = all.into_iter();
        let mut shares = Vec::new();
        while all.len() > 0 {
            let some: Vec<T> = all.by_ref().take(share).collect();
            shares.push(
                self.on_volume(move || some.into_iter().map(act).collect::<nfs_compat::Result<Vec<U>>>()),
            );
        }
        Ok(try_join_all(shares).await?.into_iter().flatten().collect())
    }

    async fn on_volume<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, ReplicationError> {
        let done = self.receiver.host.volume().run(IoClass::Site, work).await;
        done?.map_err(ReplicationError::from)
    }

    /// Builds the acknowledgement of what the account has applied.
    fn acknowledge(&self, applied: AccountResponse<SyncStatus>) -> Result<BatchAck, ReplicationError> {
        let AccountResponse { reply: SyncStatus { version, pending_bodies }, snapshot } = applied;
        let is_usable = pending_bodies.is_empty() || snapshot.messages > 0;
        if is_usable && self.offered.as_ref().is_some_and(|offered| version.covers_all(offered)) {
            self.account.on_copy_received();
        }

        let shown = snapshot.shown.as_ref().filter(|shown| shown.seen == version);
        let reported = shown.map(|shown| shown.modseq.0);
        let seen = wire::encode_version(&version)?;
        let pending_bodies = pending_bodies.iter().map(|entry| *entry.as_bytes()).collect();
        let full = self.account.is_volume_full();
        let bodiless = !self.accepts_bodies();
        Ok(BatchAck { seen: seen.into(), pending_bodies, reported, full, bodiless, ..BatchAck::default() })
    }

    /// The account's digest at version `seen`. Empty if the account has changed since.
    async fn digest(&self, seen: &[u8]) -> Result<Bytes, ReplicationError> {
        let (state, digest) = compare::digest(self.account.state().await?).await?;
        let is_that = wire::decode_version(seen).is_ok_and(|seen| seen == *state.version());
        Ok(if is_that { digest } else { Bytes::new() })
    }

    /// Returns those of the messages whose bodies are stored locally.
    async fn stored_bodies(&self, waited: Vec<EntryId>) -> Result<Vec<[u8; 16]>, Receipt> {
        if waited.is_empty() {
            return Ok(Vec::new());
        }
        let held = self.account.locate(waited).await.map_err(refusal_receipt)?;
        Ok(held.iter().map(|held| *held.entry.as_bytes()).collect())
    }

    /// Commits a batch and builds its receipt.
    async fn commit(&self, mut batch: InboundBatch) -> Result<BatchAck, Receipt> {
        if self.from.is_paused() {
            return Err(Receipt::Unavailable(PAUSED.into()));
        }
        self.enforce_policy(&mut batch).await?;
        let InboundBatch { received, bodies, state, shown, waited, checks, is_refused, .. } = batch;
        let mut permits = Vec::new();
        let mut message = |(message, permit)| {
            permits.push(permit);
            message
        };
        let received: Vec<_> = received
            .into_iter()
            .map(|(record, written)| ReceivedRecord { record, body: written.map(&mut message) })
            .collect();
        let bodies: Vec<_> = bodies.into_iter().map(|(entry, written)| (entry, message(written))).collect();
        let tells_of_bytes =
            |one: &ReceivedRecord| matches!(&one.record.op, Op::Filled { entries } if !entries.is_empty());
        let may_lack_bytes = received.iter().any(tells_of_bytes);

        let mut applied = None;
        if let Some(state) = state {
            applied = Some(self.account.merge(state).await.map_err(refusal_receipt)?);
            self.from.guards.release(&self.account, &self.from.name);
            // The peer may also lack data that only this site has, so schedule a digest comparison.
            self.from.scrub.request(self.account.id());
        }
        if !bodies.is_empty() {
            applied =
                Some(self.account.receive_bodies(self.from.slot, bodies).await.map_err(refusal_receipt)?);
        }
        let applied = match applied {
            Some(applied) if received.is_empty() && shown.is_none() => applied,
            _ => {
                self.account.apply_received(self.from.slot, received, shown).await.map_err(refusal_receipt)?
            }
        };
        let mut joined = self.acknowledge(applied).map_err(Receipt::unavailable)?;

        if may_lack_bytes && let Some(replicator) = self.receiver.replicator.upgrade() {
            replicator.request_body_check(&self.from, &self.account);
        }
        if is_refused {
            return Err(Receipt::Unavailable(FULL.into()));
        }
        joined.whole = self.stored_bodies(waited).await?;
        if checks {
            joined.digest = self.digest(&joined.seen).await.map_err(Receipt::unavailable)?;
        }
        Ok(joined)
    }
}

fn refusal_receipt(refused: Refused) -> Receipt {
    if refused.is_retryable() { Receipt::not_yet(refused) } else { Receipt::unavailable(refused) }
}

fn decode_shown(shown: rpc::replication::ClientVisible) -> Result<VisibleVersion, ReplicationError> {
    let seen = wire::decode_version(&shown.seen)?;
    Ok(VisibleVersion { modseq: ModSeq(shown.reported), seen })
}

impl PartialItem {
    fn is_complete(&self) -> bool {
        match self {
            Self::Message { left, .. } | Self::State { left, .. } => *left == 0,
        }
    }
}

impl BodyTarget {
    fn entry(&self) -> Option<EntryId> {
        match self {
            Self::Operation(record) => record.op.added().map(|append| append.entry),
            Self::Pending(entry) => Some(*entry),
        }
    }
}
