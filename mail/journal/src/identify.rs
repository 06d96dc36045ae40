//! Identifies the account that a journal directory belongs to, for example after all cluster state was lost.

use std::path::Path;

use model::AccountId;
use nfs_compat::Fs;

use crate::name::SegmentName;
use crate::reader::{ReadError, segment_names};
use crate::segment::Header;

/// An upper bound on the size of a segment header.
const HEAD_BYTES: usize = 2048;

/// The account in the newest readable segment header, or `None` if there is no such header.
pub fn account_of(fs: &dyn Fs, directory: &Path) -> Result<Option<AccountId>, ReadError> {
    for name in segment_names(fs, directory)?.into_iter().rev() {
        if let Some(header) = read_header(fs, directory, name)? {
            return Ok(Some(header.account));
        }
    }
    Ok(None)
}

/// Reads only a segment's header. Returns `None` if it is unreadable, or if the segment has been trimmed.
pub(crate) fn read_header(
    fs: &dyn Fs,
    directory: &Path,
    name: SegmentName,
) -> nfs_compat::Result<Option<Header>> {
    let mut head = [0; HEAD_BYTES];
    let length = match fs.open(&directory.join(name.to_string())) {
        Err(error) if error.is_not_found() => return Ok(None),
        file => file?.read_at(&mut head, 0)?,
    };
    Ok(Header::decode(&head[..length]).ok().map(|(header, _)| header).filter(|header| header.name == name))
}
