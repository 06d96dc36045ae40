//! Messages that are not where they were written: their file was cut off, or garbage has come between two of them.
//!
//! Invariants
//! - Octets count as a message's only if they have its content id.
//! - The damaged file stays as it is: what is found in it is copied, to where readers look next ([`Dbox::open_alone`]).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use model::ContentId;
use nfs_compat::{Error, ErrorKind, File, Result};

use super::{At, Dbox};
use crate::body::Body;
use crate::dovecot::dbox::scan::message_header;
use crate::dovecot::dbox::{HEADER_BYTES, messages, read_at};
use crate::dovecot::{Place, Plain, PlainFile};
use crate::format::{examine, found, lock};

/// A message up to this size is read together with its header: that shows that it is whole, and saves a call.
const AT_ONCE_BYTES: u64 = 32 << 10;

/// The damaged file that was gone through last: garbage moves all messages behind it.
pub(super) struct Scanned {
    file: Arc<str>,
    length: u64,
    /// Offset and length of each.
    messages: Vec<(u64, u64)>,
}

/// So many octets are read from where the header of this message begins, for [`whole`].
pub(super) fn beginning(place: &Place) -> usize {
    (HEADER_BYTES + if place.stored <= AT_ONCE_BYTES { place.stored } else { 0 }) as usize
}

/// Makes sure that the message stands in its file, from its header to its last octet. Returns its octets, if they were all `read`.
pub(super) fn whole(file: &dyn File, place: &Place, mut read: Vec<u8>) -> Result<Option<Vec<u8>>> {
    let cut = || gone(file.path(), io::ErrorKind::UnexpectedEof, "the file ends before the message does");
    let header = read.get(..HEADER_BYTES as usize).ok_or_else(cut)?;
    if message_header(header) != Some(place.stored) {
        return Err(gone(file.path(), io::ErrorKind::InvalidData, "no message begins where it was written"));
    }
    if place.stored > AT_ONCE_BYTES {
        let last = read_at(file, place.offset.saturating_add(place.stored - 1), 1)?;
        return if last.is_empty() { Err(cut()) } else { Ok(None) };
    }
    read.drain(..HEADER_BYTES as usize);
    if read.len() as u64 == place.stored { Ok(Some(read)) } else { Err(cut()) }
}

/// The file is there, and the message is not.
fn gone(path: &Path, kind: io::ErrorKind, why: &'static str) -> Error {
    Error { kind: ErrorKind::NotFound, ..Error::new("find message in", path, io::Error::new(kind, why)) }
}

impl Dbox {
    pub(super) fn look_in_file(&self, base: &str, content: ContentId) -> Result<bool> {
        let At::Written(_, reference) = self.at(base) else { return Ok(false) };
        // Readers would not come to a copy.
        if found(self.written(&reference))? || self.fs.exists(&self.path_alone(base))? {
            return Ok(false);
        }
        let place = &reference.place;
        let path = self.path_of(place);
        let file = match self.file(&path) {
            Err(error) if error.is_not_found() => return Ok(false),
            file => file?,
        };
        let length = file.metadata()?.length;
        let mut scanned = lock(&self.scanned);
        let scan = match scanned.take().filter(|scan| scan.file == place.file && scan.length == length) {
            Some(scan) => scan,
            None => {
                let messages =
                    messages(&*file, &place.file)?.iter().map(|stored| (stored.body, stored.size)).collect();
                Scanned { file: Arc::clone(&place.file), length, messages }
            }
        };
        let as_long = scanned.insert(scan).messages.iter().filter(|(_, size)| *size == place.stored);
        let offsets = [place.offset].into_iter().chain(as_long.map(|(offset, _)| *offset));
        for offset in offsets.filter(|offset| offset.saturating_add(place.stored) <= length) {
            let plain = Plain::of_range(Arc::clone(&file), offset, place.stored);
            let octets = PlainFile::new(plain, path.clone(), SystemTime::UNIX_EPOCH);
            let body = Body::new(Box::new(octets), reference.is_wire);
            if examine(&body, 0)?.content == content {
                self.copy_alone(&body, base)?;
                lock(&self.writer).sync()?;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
