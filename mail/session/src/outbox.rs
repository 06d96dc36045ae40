//! The queue of responses and backend requests for POP3, LMTP and ManageSieve sessions.
//!
//! Invariants:
//! - Output written before a request is emitted before that request.
//! - The driver holds at most [`OUTPUT_HIGH`] bytes at a time. Longer output is emitted in chunks.

use std::collections::VecDeque;

use bytes::BytesMut;

use crate::{BackendRequest, OUTPUT_HIGH, Output, Ticket};

#[derive(Default)]
pub(crate) struct Outbox {
    /// Output that has not been moved to `queue` yet.
    pub(crate) text: BytesMut,
    queue: VecDeque<Output>,
    /// Bytes of output in `queue`.
    queued: usize,
    /// Bytes given to the driver since the last `Drained`.
    in_flight: usize,
    last_ticket: u64,
}

impl Outbox {
    pub(crate) fn request(&mut self, request: BackendRequest) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.push(Output::Request(ticket, request));
        ticket
    }

    /// Queues an action after all output written so far.
    pub(crate) fn push(&mut self, output: Output) {
        self.flush();
        self.queue.push_back(output);
    }

    fn flush(&mut self) {
        if !self.text.is_empty() {
            self.queued += self.text.len();
            self.queue.push_back(Output::Send(self.text.split().freeze()));
        }
    }

    /// Whether another `octets` bytes of output may be produced now.
    pub(crate) fn has_capacity(&self, octets: usize) -> bool {
        self.in_flight + self.queued + self.text.len() + octets <= OUTPUT_HIGH
    }

    /// Whether the driver has collected all output and requests.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.text.is_empty()
    }

    /// Records that the driver has sent all output that it collected.
    pub(crate) fn drained(&mut self) {
        self.in_flight = 0;
    }

    /// If there is unsent output, clears the whole queue and returns `true`.
    pub(crate) fn discard_unsent(&mut self) -> bool {
        let unsent = self.queued > 0 || !self.text.is_empty();
        if unsent {
            self.queue.clear();
            self.text.clear();
            self.queued = 0;
        }
        unsent
    }

    /// Returns the driver's next action.
    pub(crate) fn next(&mut self) -> Option<Output> {
        self.flush();
        let space = OUTPUT_HIGH.saturating_sub(self.in_flight);
        if let Some(Output::Send(bytes)) = self.queue.front_mut() {
            if space == 0 {
                return None;
            }

            let now = bytes.split_to(bytes.len().min(space));
            if bytes.is_empty() {
                self.queue.pop_front();
            }
            self.queued -= now.len();
            self.in_flight += now.len();
            return Some(Output::Send(now));
        }

        self.queue.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_output_is_chunked_and_later_items_wait_for_it() {
        let mut out = Outbox::default();
        out.text.resize(OUTPUT_HIGH + 7, b'x');
        let ticket = out.request(BackendRequest::Spool(crate::SpoolRequest::Begin));
        out.text.extend_from_slice(b"later");
        assert!(!out.has_capacity(0));
        assert!(matches!(out.next(), Some(Output::Send(first)) if first.len() == OUTPUT_HIGH));
        assert!(out.next().is_none(), "the driver has all that it may have");
        out.drained();
        assert!(matches!(out.next(), Some(Output::Send(rest)) if rest.len() == 7));
        assert!(matches!(out.next(), Some(Output::Request(pending, _)) if pending == ticket));
        assert!(matches!(out.next(), Some(Output::Send(later)) if later == "later"));
        assert!(out.is_empty() && out.next().is_none());
    }

    #[test]
    fn unsent_output_can_be_discarded() {
        let mut out = Outbox::default();
        assert!(!out.discard_unsent());
        out.text.extend_from_slice(b"old news");
        out.push(Output::StartTls);
        assert!(out.discard_unsent() && out.is_empty() && out.has_capacity(OUTPUT_HIGH));
    }
}
