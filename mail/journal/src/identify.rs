//! Identifies the account that a journal directory belongs to, for example after all cluster state was lost.

use std::path::Path;

use model::AccountId;
use nfs_compat::Fs;

use crate::reader::{ReadError, segment_names};
use crate::segment::Header;

/// An upper bound on the size of a segment header.
const HEAD_BYTES: usize = 2048;

/// The account in the newest readable segment header, or `None` if there is no such header.
pub fn account_of(fs: &dyn Fs, directory: &Path) -> Result<Option<AccountId>, ReadError> {
    for name in segment_names(fs, directory)?.iter().rev() {
        let mut head = [0; HEAD_BYTES];
        let length = match fs.open(&directory.join(name.to_string())) {
            // The owner has trimmed it since the listing.
            Err(error) if error.is_not_found() => continue,
            file => file?.read_at(&mut head, 0)?,
        };
        if let Ok((header, _)) = Header::decode(&head[..length])
            && header.name == *name
        {
            return Ok(Some(header.account));
        }
    }
    Ok(None)
}
