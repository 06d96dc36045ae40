//! The multi-line responses to LIST, UIDL, RETR and TOP, generated as fast as the client reads them.
//!
//! A message is read one chunk at a time, whenever there is output capacity. `+OK` is sent only after the
//! first chunk has been read.

use codec::pop3::{Code, DotStuffer, Top};

use super::read_ahead::Supply;
use super::{Pop3, State};
use crate::{BackendRequest, CloseReason, Read, ReadFailed, Ticket};

/// Bytes per read for RETR.
const CHUNK: u32 = 64 * 1024;
/// Bytes per read for TOP. Most headers fit.
const TOP_CHUNK: u32 = 16 * 1024;
/// Maximum size of a dot-stuffed chunk. In the worst case, every three-byte line gains one dot.
const CHUNK_RESERVE: usize = CHUNK as usize * 4 / 3 + 1024;
/// Approximate bytes of a listing to write per step. The last line may exceed this.
const LISTING_STEP: usize = 16 * 1024;
const LISTING_RESERVE: usize = LISTING_STEP + 512;

/// LIST or UIDL of all messages.
pub(super) struct Listing {
    next: u32,
    unique_ids: bool,
}

impl Listing {
    pub(super) fn command(&self) -> &'static str {
        if self.unique_ids { "UIDL" } else { "LIST" }
    }
}

/// RETR or TOP of one message.
pub(super) struct Retrieval {
    number: u32,
    offset: u64,
    /// The message size that LIST reports.
    size: u64,
    supply: Supply,
    pending_read: Option<Ticket>,
    top: Option<Top>,
    stuffer: DotStuffer,
    /// Finds the end of the header.
    header: Top,
    started: bool,
}

impl Retrieval {
    pub(super) fn pending_ticket(&self) -> Option<Ticket> {
        self.pending_read
    }

    pub(super) fn command(&self) -> &'static str {
        if self.top.is_some() { "TOP" } else { "RETR" }
    }

    /// The length of the next read. One extra byte reveals a longer message than expected without another
    /// read.
    fn read_len(&self) -> u32 {
        let chunk = if self.top.is_some() { TOP_CHUNK } else { CHUNK };
        match self.size.checked_sub(self.offset) {
            Some(left) => u32::try_from(left.saturating_add(1)).map_or(chunk, |left| left.min(chunk)),
            None => chunk,
        }
    }
}

impl Pop3 {
    pub(super) fn list(&mut self, number: Option<u32>) {
        let Some(number) = number else {
            let (count, octets) = self.maildrop.remaining();
            self.ok(format!("{count} messages ({octets} octets)"));
            self.state = State::Listing(Listing { next: 1, unique_ids: false });
            return;
        };
        match self.maildrop.message(number).map(|message| message.wire_size) {
            Ok(size) => self.ok(format!("{number} {size}")),
            Err(missing) => self.err(None, missing),
        }
    }

    pub(super) fn uidl(&mut self, number: Option<u32>) {
        let Some(number) = number else {
            self.ok("Unique ids follow");
            self.state = State::Listing(Listing { next: 1, unique_ids: true });
            return;
        };
        match self.maildrop.message(number).map(|_| ()) {
            Ok(()) => {
                let line = self.scan_line(number, true);
                self.ok(line);
            }
            Err(missing) => self.err(None, missing),
        }
    }

    /// The message's line in LIST or UIDL. Empty if the message is deleted.
    fn scan_line(&self, number: u32, unique_ids: bool) -> String {
        let (Some(view), Ok(message)) = (self.maildrop.view(), self.maildrop.message(number)) else {
            return String::new();
        };
        if unique_ids {
            format!("{number} {}", self.uidl.uidl(view, &self.maildrop.first_uids, &message))
        } else {
            format!("{number} {}", message.wire_size)
        }
    }

    /// Writes the next lines of a listing, if there is output capacity.
    pub(super) fn list_step(&mut self) -> bool {
        if !self.out.has_capacity(LISTING_RESERVE) {
            return false;
        }
        let State::Listing(mut listing) = std::mem::replace(&mut self.state, State::Commands) else {
            return false;
        };

        let start = self.out.text.len();
        while listing.next <= self.maildrop.len() {
            if self.out.text.len() - start >= LISTING_STEP {
                self.state = State::Listing(listing);
                return true;
            }
            let line = self.scan_line(listing.next, listing.unique_ids);
            if !line.is_empty() {
                self.text_line(&line);
            }
            listing.next += 1;
        }

        self.text_line(".");
        true
    }

    pub(super) fn retrieve(&mut self, number: u32, lines: Option<u64>) {
        let size = match self.maildrop.message(number) {
            Ok(message) => message.wire_size,
            Err(missing) => return self.err(None, missing),
        };
        if self.options.sets_seen && lines.is_none() {
            self.maildrop.note_retrieved(number);
        }

        self.state = State::Sending(Box::new(Retrieval {
            number,
            offset: 0,
            size,
            supply: self.ahead.supply(&self.maildrop, number, CHUNK.into()),
            pending_read: None,
            top: lines.map(Top::new),
            stuffer: DotStuffer::new(),
            header: Top::new(0),
            started: false,
        }));
    }

    /// Requests the next chunk, if there is output capacity.
    pub(super) fn retrieve_step(&mut self) -> bool {
        let State::Sending(sending) = &mut self.state else { return false };
        if sending.pending_read.is_some() || !self.out.has_capacity(CHUNK_RESERVE) {
            return false;
        }

        let number = sending.number;
        let (Some(mailbox), Ok(message)) = (self.maildrop.mailbox(), self.maildrop.message(number)) else {
            self.close(CloseReason::Failed(format!("message {number} is not in its maildrop")));
            return false;
        };

        let read = match &sending.supply {
            Supply::Held(octets) => {
                let octets = octets.clone();
                if let State::Sending(sending) = std::mem::replace(&mut self.state, State::Commands) {
                    self.send_octets(sending, &octets, u64::MAX);
                }
                return true;
            }
            Supply::Together(messages) => Read::Whole { mailbox, messages: messages.clone() },
            Supply::Alone => {
                Read::Octets { mailbox, message, offset: sending.offset, length: sending.read_len() }
            }
        };
        sending.pending_read = Some(self.out.request(BackendRequest::Read(read)));
        false
    }

    pub(super) fn on_octets(
        &mut self,
        mut sending: Box<Retrieval>,
        octets: Result<bytes::Bytes, ReadFailed>,
    ) {
        sending.pending_read = None;
        if let Supply::Together(messages) = &sending.supply {
            sending.supply = self.ahead.hold(messages, octets.unwrap_or_default());
            self.state = State::Sending(sending);
            return;
        }

        let asked = sending.read_len().into();
        match octets {
            Ok(octets) => self.send_octets(sending, &octets, asked),
            Err(failed) => self.unreadable(&sending, &failed),
        }
    }

    /// `asked` is the length of the read.
    fn send_octets(&mut self, mut sending: Box<Retrieval>, octets: &[u8], asked: u64) {
        let received = octets.len() as u64;
        sending.offset += received;
        if received == 0 && sending.offset < sending.size {
            let failed = ReadFailed::Failed("the message is shorter than its recorded size".to_owned());
            return self.unreadable(&sending, &failed);
        }

        if !std::mem::replace(&mut sending.started, true) {
            match sending.top {
                Some(_) => self.ok_marked(String::new()),
                None => self.ok_marked(format!("{} octets", sending.size)),
            }
        }

        let part = match &mut sending.top {
            Some(top) => top.cut(octets),
            None => octets,
        };
        let start = self.out.text.len();
        sending.stuffer.push(part, &mut self.out.text);
        sending.header.cut(part);
        if self.options.replaces_nuls {
            for byte in self.out.text.iter_mut().skip(start).filter(|byte| **byte == 0) {
                *byte = 0x80;
            }
        }

        let complete = received == 0 || sending.offset == sending.size && received < asked;
        if complete || sending.top.is_some_and(|top| top.is_done()) {
            while self.options.ends_headers && !sending.header.is_done() {
                sending.stuffer.push(sending.header.cut(b"\r\n"), &mut self.out.text);
            }
            sending.stuffer.finish(&mut self.out.text);
        } else {
            self.state = State::Sending(sending);
        }
    }

    /// Handles a read failure. If part of the message was sent, closes the connection. Otherwise the client
    /// could keep the truncated copy and delete the original.
    fn unreadable(&mut self, sending: &Retrieval, failed: &ReadFailed) {
        let number = sending.number;
        match failed {
            ReadFailed::Gone if sending.started => {
                self.close(CloseReason::Failed(format!("message {number} was removed while being sent")));
            }
            ReadFailed::Failed(why) | ReadFailed::Unavailable(why) if sending.started => {
                self.close(CloseReason::Failed(format!("cannot read the rest of message {number}: {why}")));
            }
            ReadFailed::Gone => self.err(None, "Message was removed meanwhile"),
            ReadFailed::Failed(why) => {
                tracing::warn!(
                    user = self.user,
                    number,
                    why,
                    "cannot read a message for POP3; returning a temporary error"
                );
                self.err(Some(Code::SysTemp), "Message cannot be read now");
            }
            ReadFailed::Unavailable(_) => self.err(Some(Code::SysTemp), "Message cannot be read now"),
        }
    }
}
