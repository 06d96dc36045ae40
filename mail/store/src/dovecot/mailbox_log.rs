//! Reads `dovecot.mailbox.log`, in which Dovecot records what was done to mailboxes, but not to which.
//!
//! A record has 24 bytes: its type, 19 bytes that do not matter here, and the time in UNIX seconds, big-endian.

use std::path::Path;

use nfs_compat::{Fs, Result};

/// It lies in the root of the indexes.
pub const FILE: &str = "dovecot.mailbox.log";
const RECORD_BYTES: usize = 24;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// A mailbox was deleted, renamed or unsubscribed. No delivery does that.
const USERS_CHANGES: [u8; 3] = [1, 3, 5];

/// When a user last deleted, renamed or unsubscribed a mailbox, in UNIX seconds.
pub fn last_change_by_user(fs: &dyn Fs, file: &Path) -> Result<Option<u32>> {
    let bytes = fs.read(file, FILE_BYTES_MAX)?;
    let changes = bytes.chunks_exact(RECORD_BYTES).filter(|record| USERS_CHANGES.contains(&record[0]));
    Ok(changes.filter_map(|record| record.last_chunk().copied().map(u32::from_be_bytes)).max())
}
