//! Reads the bodies of a [`Capture`], wherever they have gone since.

use model::op::EntryHeader;
use model::{EntryId, MailboxId, ModSeq, Uid};
use store::body::Body;

use super::{ReadError, Reader};
use crate::api::capture::Capture;
use crate::snapshot::MessageView;

impl Reader {
    /// Opens a body. One that is missing or truncated is an error, and is reported to the owner.
    pub fn open_captured(
        &self,
        capture: &Capture,
        entry: EntryId,
        header: &EntryHeader,
    ) -> Result<Body, ReadError> {
        let message = MessageView::from_header(entry, header, Uid::FIRST, ModSeq(0));
        // For a mailbox that does not exist, a store goes straight to the hold.
        let no_mailbox = MailboxId::from_bytes([0; MailboxId::BYTES]);

        let moved = capture.pin.moved.lock().get(&header.base).copied();
        if let Some(mailbox) = moved
            && let Ok(body) = self.bodies.open(mailbox.unwrap_or(no_mailbox), &message)
        {
            return Ok(body);
        }
        self.open(capture.state.place_of(entry).map_or(no_mailbox, |place| place.mailbox), &message)
    }
}
