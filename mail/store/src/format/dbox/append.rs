//! Turns a new message into a dbox record, for a file or for an object.

use std::sync::Arc;

use model::MailboxId;
use model::utf7::encode_utf7;
use nfs_compat::Result;

use super::writer::{AppendSource, WriterState};
use super::{Dbox, reference};
use crate::body::Body;
use crate::dovecot::dbox::metadata::DboxMetadata;
use crate::format::{BodyStore, NewBody, Source};

impl Dbox {
    /// Stages a new body in the current file, or as an object, and returns its base.
    pub fn append(
        &self,
        mailbox: MailboxId,
        new: NewBody,
        source: Source<'_>,
        as_object: bool,
    ) -> Result<Arc<str>> {
        let now_unix_s = u32::try_from(new.unix_us / 1_000_000).unwrap_or(u32::MAX);
        let opened: Body;
        let (octets, received) = match source {
            Source::Spooled { message, date } => {
                (message.stored_octets()?.map_or(AppendSource::Spooled(message), AppendSource::Held), date)
            }
            Source::Body { body, date } => (AppendSource::Stored(body), Some(date)),
            Source::File(path) => {
                opened = Body::new(self.fs.open(path)?, true);
                (AppendSource::Stored(&opened), None)
            }
            Source::Message { mailbox, base } => {
                opened = self.open(mailbox, base)?;
                (AppendSource::Stored(&opened), Some(self.stored_date(mailbox, base)?))
            }
        };

        let (octets, stored) = octets.encoded(&self.encoding, new.size)?;
        let metadata = self.metadata(mailbox, &new, stored, received.unwrap_or(now_unix_s.into()));
        let (file, offset) = if as_object {
            self.upload(&new, (&octets, stored), &metadata, now_unix_s)?
        } else {
            let (number, offset) = self.writer.lock().append(&octets, stored, &metadata, now_unix_s)?;
            (format!("{}{}{number}", self.storage, self.prefix), offset)
        };
        Ok(reference(file, (offset, stored), &new).base(new.entry))
    }

    pub fn writer_state(&self) -> WriterState {
        self.writer.lock().state()
    }

    /// Continues where the previous owner's writer ended. No move to the alternative storage may still use that
    /// owner's store.
    pub fn resume_writer(&self, state: WriterState) {
        self.writer.lock().resume(state);
    }

    fn metadata(&self, mailbox: MailboxId, new: &NewBody, stored: u64, received: i64) -> Vec<u8> {
        let name = self.names.lock().get(&mailbox).map(|name| {
            let levels: Vec<String> = name.levels().map(encode_utf7).collect();
            levels.join("/").into()
        });
        let metadata = DboxMetadata {
            guid: Some(new.entry.to_string().into()),
            received: Some(received),
            wire_size: Some(new.wire_size),
            plain_size: (stored != new.size).then_some(new.size),
            mailbox: name,
            mailbox_id: Some(mailbox),
            ..DboxMetadata::default()
        };
        metadata.write()
    }
}
