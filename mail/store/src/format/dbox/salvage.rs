//! Detects and salvages messages that are no longer at their original offset, because the file was truncated
//! or had garbage inserted.
//!
//! Invariants:
//! - Bytes are accepted as a message's body only if they match its content id.
//! - The damaged file is not modified. A salvaged body is copied to a standalone file, which readers try next
//!   ([`Dbox::open_standalone`]).

use std::io;
use std::path::Path;
use std::sync::Arc;

use model::ContentId;
use nfs_compat::{Error, ErrorKind, File, Result};

use super::{BaseTarget, Dbox};

use crate::dovecot::BodyExtent;
use crate::dovecot::dbox::scan::message_header;
use crate::dovecot::dbox::{HEADER_BYTES, messages, read_at};
use crate::format::{examine, found};

/// A body up to this size is read together with its header, which proves it complete and saves a call.
const AT_ONCE_BYTES: u64 = 32 << 10;

/// A cached scan of the last damaged file. Inserted garbage shifts all later messages, so the scan is likely
/// to be reused.
pub(super) struct Scanned {
    file: Arc<str>,
    length: u64,
    /// Offset and length of each body.
    messages: Vec<(u64, u64)>,
}

/// Returns how many bytes to read, starting at the message's header, for [`check_complete`].
pub(super) fn first_read_len(extent: &BodyExtent) -> usize {
    (HEADER_BYTES + if extent.stored <= AT_ONCE_BYTES { extent.stored } else { 0 }) as usize
}

/// Checks that the message's header is valid and its body is complete. Returns the body if `read` contains
/// all of it.
pub(super) fn check_complete(
    file: &dyn File,
    extent: &BodyExtent,
    mut read: Vec<u8>,
) -> Result<Option<Vec<u8>>> {
    let cut = || {
        message_not_found(file.path(), io::ErrorKind::UnexpectedEof, "the file ends before the message does")
    };
    let header = read.get(..HEADER_BYTES as usize).ok_or_else(cut)?;
    if message_header(header) != Some(extent.stored) {
        return Err(message_not_found(
            file.path(),
            io::ErrorKind::InvalidData,
            "no message begins where it was written",
        ));
    }

    if extent.stored > AT_ONCE_BYTES {
        let last = read_at(file, extent.offset.saturating_add(extent.stored - 1), 1)?;
        return if last.is_empty() { Err(cut()) } else { Ok(None) };
    }
    read.drain(..HEADER_BYTES as usize);
    if read.len() as u64 == extent.stored { Ok(Some(read)) } else { Err(cut()) }
}

/// Builds a not-found error for a message that is missing from an existing file.
fn message_not_found(path: &Path, kind: io::ErrorKind, why: &'static str) -> Error {
    Error { kind: ErrorKind::NotFound, ..Error::new("find message in", path, io::Error::new(kind, why)) }
}

impl Dbox {
    pub(super) fn salvage_from_file(&self, base: &str, content: ContentId) -> Result<bool> {
        let BaseTarget::Written(_, reference) = self.resolve(base) else { return Ok(false) };
        // A new copy is useless if the original opens or a standalone file already exists.
        if found(self.open_record(&reference))? || self.fs.exists(&self.standalone_path(base))? {
            return Ok(false);
        }

        let extent = &reference.extent;
        let path = self.path_of(extent);
        let file = match self.file(&path) {
            Err(error) if error.is_not_found() => return Ok(false),
            file => file?,
        };
        let length = file.metadata()?.length;

        let mut scanned = self.scanned.lock();
        let scan = match scanned.take().filter(|scan| scan.file == extent.file && scan.length == length) {
            Some(scan) => scan,
            None => {
                let messages =
                    messages(&*file, &extent.file)?.iter().map(|stored| (stored.body, stored.size)).collect();
                Scanned { file: Arc::clone(&extent.file), length, messages }
            }
        };

        let as_long = scanned.insert(scan).messages.iter().filter(|(_, size)| *size == extent.stored);
        let offsets = [extent.offset].into_iter().chain(as_long.map(|(offset, _)| *offset));
        for offset in offsets.filter(|offset| offset.saturating_add(extent.stored) <= length) {
            if let Ok(body) = self.decode(Arc::clone(&file), offset, extent, reference.is_wire)
                && examine(&body, 0).is_ok_and(|found| found.content == content)
            {
                self.copy_standalone(&body, base)?;
                self.writer.lock().sync()?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
