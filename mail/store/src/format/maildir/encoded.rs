//! Reads and writes message files that may be compressed or encrypted. `S=` in a name is the decoded size.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{File, Result};

use super::{Maildir, filename};
use crate::body::Body;
use crate::dovecot::DecodedMessage;
use crate::format::dbox::is_unmounted;
use crate::format::examine;

impl Maildir {
    /// Wraps a message file. `measured` is the size and wire size from the journal. Sizes in a foreign name can be wrong.
    pub(super) fn body(&self, file: Box<dyn File>, base: &str, measured: Option<(u64, u64)>) -> Result<Body> {
        let (metadata, named, own) = (file.metadata()?, filename::sizes(base), filename::read_own(base));
        let (length, measured) = (metadata.length, measured.or(own.and(named.0.zip(named.1))));
        let size = measured.map(|(size, _)| size);
        let has_plain_length = size.or(named.0) == Some(length);
        let is_encoded = !(own.is_some() && has_plain_length) && {
            let (is_encrypted, is_compressed) = DecodedMessage::sniff(&*file)?;
            is_encrypted || is_compressed && !has_plain_length
        };
        if !is_encoded {
            return Ok(Body::new(file, measured == Some((length, length))).with_size(length));
        }
        let file: Arc<dyn File> = file.into();
        let open = |size| DecodedMessage::of_encoded(Arc::clone(&file), (0, length), size, &self.encoding);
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
