//! The queue of responses and backend requests for an IMAP session, with backpressure.
//!
//! Invariants:
//! - The driver gets at most [`OUTPUT_HIGH`] bytes before the next `Drained`.
//! - A long response is never built in full. A [`Lazy`] writes a few kilobytes whenever there is capacity.
//! - A response can be inserted at the front only if the queue last ran empty at a response boundary and has
//!   emitted no bytes since.
//! - Backend requests overtake queued output. Output, the start of TLS and the close stay in order.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::{BackendRequest, CloseReason, OUTPUT_HIGH, Output, Switch, Ticket};

/// Approximate bytes that a [`Lazy`] writes per call.
pub(super) const STEP: usize = 16 * 1024;

/// Output shorter than this is cheaper to copy than to send separately.
const COPIED_MAX: usize = 4 * 1024;

/// Writes about [`STEP`] bytes of a long response, and returns whether more remains.
pub(super) type Lazy = Box<dyn FnMut(&mut BytesMut) -> bool + Send>;

enum Piece {
    Text(BytesMut),
    Octets(Bytes),
    Lazy(Lazy),
    StartTls,
    Switch(Switch, Bytes),
    Close(CloseReason),
}

#[derive(Default)]
pub(super) struct OutputQueue {
    pieces: VecDeque<Piece>,
    requests: VecDeque<(Ticket, BackendRequest)>,
    /// Bytes given to the driver since the last `Drained`.
    in_flight: usize,
    last_ticket: u64,
    /// True if the output emitted so far may end in the middle of a response.
    amid: bool,
}

impl OutputQueue {
    /// Returns the text buffer at the end of the queue.
    pub(super) fn text(&mut self) -> &mut BytesMut {
        if !matches!(self.pieces.back(), Some(Piece::Text(_))) {
            self.pieces.push_back(Piece::Text(BytesMut::new()));
        }
        match self.pieces.back_mut() {
            Some(Piece::Text(text)) => text,
            Some(
                Piece::Octets(_) | Piece::Lazy(_) | Piece::StartTls | Piece::Switch(..) | Piece::Close(_),
            )
            | None => {
                unreachable!("the last piece is a text buffer")
            }
        }
    }

    /// Moves `text` to the end of the queue and leaves it empty. Short texts are coalesced to reduce writes.
    pub(super) fn append(&mut self, text: &mut BytesMut) {
        if text.len() < COPIED_MAX {
            self.text().extend_from_slice(text);
            text.clear();
        } else {
            self.pieces.push_back(Piece::Octets(text.split().freeze()));
        }
    }

    pub(super) fn lazy(&mut self, lazy: Lazy) {
        self.pieces.push_back(Piece::Lazy(lazy));
    }

    /// Queues one lazily written line for each item.
    pub(super) fn lines<T: Send + 'static>(
        &mut self,
        items: Vec<T>,
        mut write: impl FnMut(&mut BytesMut, T) + Send + 'static,
    ) {
        let mut items = items.into_iter();
        self.lazy(Box::new(move |out| {
            while out.len() < STEP {
                match items.next() {
                    Some(item) => write(out, item),
                    None => return false,
                }
            }
            true
        }));
    }

    pub(super) fn start_tls(&mut self) {
        self.pieces.push_back(Piece::StartTls);
    }

    pub(super) fn switch(&mut self, switch: Switch, unread: Bytes) {
        self.pieces.push_back(Piece::Switch(switch, unread));
    }

    pub(super) fn close(&mut self, why: CloseReason) {
        self.pieces.push_back(Piece::Close(why));
    }

    /// Drops all queued output except the close. No more output may follow.
    pub(super) fn discard(&mut self) {
        self.pieces.retain(|piece| matches!(piece, Piece::Close(_)));
        self.in_flight = 0;
    }

    /// Queues a backend request with a new ticket.
    pub(super) fn request(&mut self, request: BackendRequest) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.requests.push_back((ticket, request));
        ticket
    }

    /// Queues a backend request with an existing ticket.
    pub(super) fn request_on(&mut self, ticket: Ticket, request: BackendRequest) {
        self.requests.push_back((ticket, request));
    }

    /// Call when `poll` returns `None`. If the queue is empty, records whether output ended at a response
    /// boundary.
    pub(super) fn mark_boundary(&mut self, may_begin: bool) {
        if self.pieces.is_empty() {
            self.amid = !may_begin;
        }
    }

    /// Whether a response can be inserted ahead of the queued output.
    pub(super) fn can_prepend(&self) -> bool {
        !self.amid
    }

    /// Inserts `text` ahead of all queued output.
    pub(super) fn prepend(&mut self, text: BytesMut) {
        self.pieces.push_front(Piece::Text(text));
    }

    pub(super) fn drained(&mut self) {
        self.in_flight = 0;
    }

    /// Whether the driver has collected all output and requests.
    pub(super) fn is_empty(&self) -> bool {
        let empty = |piece: &Piece| matches!(piece, Piece::Text(text) if text.is_empty());
        self.requests.is_empty() && self.pieces.iter().all(empty)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.in_flight > 0 || !self.pieces.is_empty()
    }

    /// Whether another `octets` bytes of output may be produced now.
    pub(super) fn has_capacity(&self, octets: usize) -> bool {
        let mut held = self.in_flight;
        for piece in &self.pieces {
            held += match piece {
                Piece::Text(text) => text.len(),
                Piece::Octets(octets) => octets.len(),
                Piece::Lazy(_) => return false,
                Piece::StartTls | Piece::Switch(..) | Piece::Close(_) => 0,
            };
        }
        held + octets <= OUTPUT_HIGH
    }

    pub(super) fn poll(&mut self) -> Option<Output> {
        if let Some((ticket, request)) = self.requests.pop_front() {
            return Some(Output::Request(ticket, request));
        }

        loop {
            let space = OUTPUT_HIGH.saturating_sub(self.in_flight);
            match self.pieces.pop_front()? {
                Piece::Text(text) if text.is_empty() => {}
                Piece::Text(text) => return self.send(text.freeze(), space),
                Piece::Octets(octets) => return self.send(octets, space),
                Piece::Lazy(mut lazy) => {
                    if space < STEP {
                        self.pieces.push_front(Piece::Lazy(lazy));
                        return None;
                    }

                    let mut text = BytesMut::new();
                    if lazy(&mut text) {
                        self.pieces.push_front(Piece::Lazy(lazy));
                    }
                    self.pieces.push_front(Piece::Text(text));
                }
                Piece::StartTls => return Some(Output::StartTls),
                Piece::Switch(switch, unread) => return Some(Output::Switch(switch, unread)),
                Piece::Close(why) => return Some(Output::Close(why)),
            }
        }
    }

    fn send(&mut self, mut octets: Bytes, space: usize) -> Option<Output> {
        if space == 0 {
            self.pieces.push_front(Piece::Octets(octets));
            return None;
        }
        let now = octets.split_to(octets.len().min(space));
        if !octets.is_empty() {
            self.pieces.push_front(Piece::Octets(octets));
        }
        self.in_flight += now.len();
        self.amid = true;
        Some(Output::Send(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(out: &mut OutputQueue) -> usize {
        let mut sent = 0;
        while let Some(Output::Send(octets)) = out.poll() {
            sent += octets.len();
        }
        sent
    }

    #[test]
    fn a_long_answer_waits_for_a_slow_reader() {
        let mut out = OutputQueue::default();
        out.lines((0..100_000).collect(), |line, number: u32| {
            line.extend_from_slice(format!("{number:09}\n").as_bytes())
        });
        out.text().extend_from_slice(b"done\n");
        let mut total = 0;
        loop {
            let sent = drain(&mut out);
            assert!(sent <= OUTPUT_HIGH);
            if sent == 0 {
                break;
            }
            total += sent;
            out.drained();
        }
        assert_eq!(total, 1_000_005);
    }

    #[test]
    fn a_huge_text_is_sent_in_bounded_chunks() {
        let mut out = OutputQueue::default();
        out.text().extend_from_slice(&vec![b'x'; OUTPUT_HIGH * 2 + 1]);
        assert_eq!(drain(&mut out), OUTPUT_HIGH);
        out.drained();
        assert_eq!(drain(&mut out), OUTPUT_HIGH);
        out.drained();
        assert_eq!(drain(&mut out), 1);
    }
}
