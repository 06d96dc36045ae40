//! Reads and writes message files that may be compressed or encrypted. `S=` in a name is the decoded size.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use model::MailboxId;
use nfs_compat::{File, Metadata, Result};

use super::{Maildir, filename, unix_seconds};
use crate::body::Body;
use crate::dovecot::dbox::read_at;
use crate::format::dbox::is_unmounted;
use crate::format::{Examined, examine};
use crate::transform::{DecodedBody, Magic};

/// A file up to this size is read whole by the call that detects its encoding.
const FIRST_READ_BYTES: u64 = 16 << 10;

impl Maildir {
    /// Wraps a message file. `measured` is the size and wire size from the journal. Sizes in a foreign name can be wrong.
    pub(super) fn body(&self, file: Box<dyn File>, base: &str, measured: Option<(u64, u64)>) -> Result<Body> {
        let metadata = file.metadata()?;
        self.body_of(file, &metadata, base, measured)
    }

    pub(crate) fn examine_file(&self, file: Box<dyn File>, base: &str) -> Result<Examined> {
        let metadata = file.metadata()?;
        examine(&self.body_of(file, &metadata, base, None)?, unix_seconds(metadata.modified))
    }

    /// The attributes of a listed message's file, unless it has moved since the listing.
    pub fn file_metadata(&self, mailbox: MailboxId, base: &str) -> Result<Metadata> {
        let (path, _) = self.expected_path(&mut self.mailbox(mailbox)?.lock(), base)?;
        self.fs.metadata(&path)
    }

    fn body_of(
        &self,
        file: Box<dyn File>,
        metadata: &Metadata,
        base: &str,
        measured: Option<(u64, u64)>,
    ) -> Result<Body> {
        let named = filename::sizes(base);
        let own = filename::read_own(base);
        let length = metadata.length;
        let measured = measured.or(own.and(named.0.zip(named.1)));
        let size = measured.map(|(size, _)| size);
        let has_plain_length = size.or(named.0) == Some(length);

        let mut stored = None;
        let mut is_encoded = false;
        if own.is_none() || !has_plain_length {
            let start = read_at(&*file, 0, length.min(FIRST_READ_BYTES) as usize)?;
            is_encoded = match Magic::sniff_start(&start) {
                Magic::Plain => false,
                Magic::Compressed => !has_plain_length,
                Magic::Encrypted => true,
            };
            if start.len() as u64 == length {
                stored = Some(start);
            }
        }
        if !is_encoded {
            return Ok(Body::new(file, measured == Some((length, length)))
                .with_size(length)
                .with_stored(stored));
        }

        let file: Arc<dyn File> = file.into();
        let open = |size| DecodedBody::of_encoded(Arc::clone(&file), (0, length), size, &self.encoding);
        let mut message = open(size)?;
        // A damaged stream must fail when it is read, instead of being taken for the message.
        if message.form() == Default::default() {
            message = open(named.0)?;
        }
        Ok(message.into_body(measured.is_some_and(|(size, wire_size)| size == wire_size), metadata.modified))
    }

    /// Writes and syncs a new file.
    pub(super) fn write_body(&self, path: &Path, body: &Body, modified: SystemTime) -> Result<()> {
        let file = self.fs.create_unique(path)?;
        self.encoding.write(body, &*file, 0)?;
        file.set_modified(modified)?;
        file.sync()
    }

    /// Whether a staged file holds its whole message.
    pub(super) fn is_complete(&self, path: &Path, base: &str) -> Result<bool> {
        let size = filename::named_size(base);
        if size == Some(self.fs.metadata(path)?.length) {
            return Ok(true);
        }
        match self.body(self.fs.open(path)?, base, None).and_then(|body| examine(&body, 0)) {
            Err(error) if is_unmounted(&error) => Err(error),
            examined => Ok(examined.is_ok_and(|examined| Some(examined.size) == size)),
        }
    }
}
