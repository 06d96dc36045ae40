//! Reads message bodies from the mail volume and sends them to the peer in pieces.

use std::collections::HashSet;

use account::api::replication::BodyRef;
use model::EntryId;
use rpc::replication::{self as line_protocol, ReplicationFrame};
use store::volume_io::IoClass;

use crate::send::in_flight::InFlightBatches;
use crate::send::scheduler::{SendPermit, TrafficClass};
use crate::send::stream_end::StreamEnd;
use crate::send::{
    BODIES_BYTES_MAX, BodySendOutcome, OutgoingBody, READ_AT_ONCE, READ_BYTES, StreamSender, send_pieces,
};

impl StreamSender {
    /// Sends a batch of pending bodies and records which were sent or are unavailable.
    pub(super) async fn send_bodies(
        &self,
        call: &line_protocol::ReplicationCall,
        pending: &[EntryId],
        in_flight: &mut InFlightBatches,
    ) -> Result<BodySendOutcome, StreamEnd> {
        let mut located = self.stream.account.locate(pending.to_vec()).await?;
        let here: HashSet<EntryId> = located.iter().map(|held| held.entry).collect();
        let mut unsent: Vec<_> = pending.iter().copied().filter(|entry| !here.contains(entry)).collect();

        let mut octets = 0;
        located.retain(|held| {
            let fits = octets < BODIES_BYTES_MAX;
            octets += if fits { held.size } else { 0 };
            fits
        });

        // Bodies with a semi-sync waiter skip the queue.
        let is_waited_for = self.urgent().iter().any(|entry| pending.contains(entry));
        let permit =
            if is_waited_for { Some(SendPermit::FRESH) } else { self.permit(octets, in_flight).await };
        let Some(permit) = permit else { return Ok(BodySendOutcome::Later) };

        in_flight.bodies.extend(&unsent);
        let mut any = false;
        for held in located.chunks(READ_AT_ONCE) {
            for (held, reading) in held.iter().zip(self.read(held.to_vec(), in_flight).await?) {
                in_flight.bodies.insert(held.entry);
                let Some(reading) = reading else {
                    unsent.push(held.entry);
                    continue;
                };
                let entry = *held.entry.as_bytes();
                let offset = reading.offset;
                call.send(ReplicationFrame::Body { entry, octets: reading.size, offset }).await?;
                self.send_body(call, reading, permit.class).await?;
                any = true;
            }
        }
        any |= self.decline(call, unsent).await?;
        if !any {
            return Ok(BodySendOutcome::Gone);
        }

        self.end_batch(call, None, false).await?;
        in_flight.add(&[], permit);
        Ok(BodySendOutcome::Sent)
    }

    /// Tells the peer which of the bodies this site does not keep, and returns whether there are any.
    ///
    /// An empty body says so.
    async fn decline(
        &self,
        call: &line_protocol::ReplicationCall,
        unsent: Vec<EntryId>,
    ) -> Result<bool, StreamEnd> {
        if unsent.is_empty() {
            return Ok(false);
        }

        let declined = self.stream.account.decline(unsent).await?;
        for entry in &declined {
            call.send(ReplicationFrame::Body { entry: *entry.as_bytes(), octets: 0, offset: 0 }).await?;
        }
        Ok(!declined.is_empty())
    }

    /// Opens each message and reads the first chunk that the peer lacks. Yields `None` for a message that is
    /// unreadable or has the wrong size.
    pub(super) async fn read(
        &self,
        held: Vec<BodyRef>,
        in_flight: &mut InFlightBatches,
    ) -> Result<Vec<Option<OutgoingBody>>, StreamEnd> {
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let Some(reader) = self.stream.account.reader() else {
            return Err(StreamEnd::Broken("the account was closed".into()));
        };

        // Use each offset once. If the peer's partial body is wrong, the retry sends the whole message.
        let offset = |held: BodyRef| {
            let started = in_flight.resume_offsets.remove(&held.entry).filter(|octets| *octets < held.size);
            (held, started.unwrap_or(0))
        };
        let held: Vec<_> = held.into_iter().map(offset).collect();

        let read = move |(held, offset): &(BodyRef, u64)| {
            let size = held.size;
            let offset = *offset;
            let body = reader.open_body_ref(held).ok()?;
            let first = body.read_stored(offset, READ_BYTES).ok()?;
            let is_whole =
                body.size().ok()? == size && first.len() as u64 == (size - offset).min(READ_BYTES as u64);
            is_whole.then(|| OutgoingBody { body, size, offset, first: first.into() })
        };
        self.on_volume(held.len() >= READ_AT_ONCE, move || held.iter().map(read).collect()).await
    }

    pub(super) async fn send_body(
        &self,
        call: &line_protocol::ReplicationCall,
        reading: OutgoingBody,
        class: TrafficClass,
    ) -> Result<(), StreamEnd> {
        let flow = &self.peer.scheduler;
        let OutgoingBody { mut body, size, offset, first } = reading;
        self.peer.peer_metrics.sent(class, size - offset);
        let mut sent = offset + first.len() as u64;
        send_pieces(call, (flow, class), first).await?;

        while sent < size {
            let (back, next) = self
                .on_volume(class != TrafficClass::Fresh, move || {
                    let next = body.read_stored(sent, READ_BYTES);
                    (body, next)
                })
                .await?;
            body = back;

            let next = next.map_err(|error| StreamEnd::Broken(error.to_string()))?;
            if next.is_empty() {
                return Err(StreamEnd::Broken("a message became shorter while it was sent".into()));
            }
            sent += next.len() as u64;
            send_pieces(call, (flow, class), next.into()).await?;
        }
        Ok(())
    }

    async fn on_volume<T: Send + 'static>(
        &self,
        is_bulk: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StreamEnd> {
        let Some(host) = self.replicator.host.get() else {
            return Err(StreamEnd::Broken("not started".into()));
        };
        let class = if is_bulk { IoClass::Background } else { IoClass::Site };
        host.volume().run(class, work).await.map_err(|why| StreamEnd::Broken(why.to_string()))
    }
}
