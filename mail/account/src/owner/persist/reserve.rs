//! A few blocks in each home that let its user delete mail when a filesystem quota is used up.
//!
//! No call tells every kind of quota, so the owner goes by the writes that fail.
//!
//! Invariants:
//! - Only a deletion gets the blocks. What it leaves is taken back at once, so that new mail cannot use it.
//! - An ordinary open or commit makes no call for the file. It is written with the journal, and checked at each
//!   checkpoint.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{AccountId, Flag, Op, Record, SystemFlag};
use nfs_compat::{Fs, IfPresent as _, Result};

/// Enough for a few journal segments, and for the directories of the hold.
const RESERVE_BYTES: u64 = 64 << 10;
const BLOCK_BYTES: u64 = 4 << 10;

pub(crate) struct HomeReserve {
    fs: Arc<dyn Fs>,
    account: AccountId,
    path: PathBuf,
    is_short: bool,
    /// True if the last new message has found no space.
    has_refused: bool,
}

impl HomeReserve {
    pub(crate) fn new(fs: Arc<dyn Fs>, journal: &Path, account: AccountId) -> Self {
        Self { fs, account, path: journal.with_file_name("reserve"), is_short: false, has_refused: false }
    }

    /// Whether the home has run out of space. The rules for a full volume then apply to the account.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    pub(crate) fn release(&mut self) {
        self.is_short = true;
        self.remove(&self.path);
    }

    /// Writes as much of the file as fits.
    pub(crate) fn fill(&mut self) {
        let mut piece = RESERVE_BYTES;
        loop {
            match self.extend(&self.path, piece) {
                Ok(length) if length >= RESERVE_BYTES => break self.is_short = false,
                Ok(_) => {}
                Err(error) if error.is_full() && piece > BLOCK_BYTES => {
                    self.is_short = true;
                    piece /= 2;
                }
                Err(error) => {
                    tracing::debug!(account = %self.account, %error, "cannot write the home's reserve");
                    break self.is_short = error.is_full();
                }
            }
        }
    }

    pub(crate) fn note_refusal(&mut self) {
        self.has_refused = true;
    }

    pub(crate) fn note_commit(&mut self, records: &[Record]) {
        self.has_refused = self.has_refused && !adds_mail(records);
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused
    }

    /// Whether the home can take a second file of the reserve's size.
    pub(crate) fn has_room(&self) -> bool {
        let path = self.path.with_extension("test");
        let written = self.extend(&path, RESERVE_BYTES).and_then(|_| self.fs.open_write(&path)?.sync());
        self.remove(&path);
        !written.is_err_and(|error| error.is_full())
    }

    /// Appends up to `piece` bytes, and returns the length. They look random, because a file server may compress.
    fn extend(&self, path: &Path, piece: u64) -> Result<u64> {
        let (file, length) = match self.fs.metadata(path).if_present()? {
            Some(found) if found.length >= RESERVE_BYTES => return Ok(found.length),
            Some(found) => (self.fs.open_write(path)?, found.length),
            None => (self.fs.create(path)?, 0),
        };

        let mut bytes = vec![0; piece.min(RESERVE_BYTES - length) as usize];
        let mut random = blake3::Hasher::new().update(self.account.as_bytes()).finalize_xof();
        random.set_position(length);
        random.fill(&mut bytes);
        file.write_at(&bytes, length)?;

        // NFS reports a quota only now.
        if self.is_short {
            file.sync()?;
        }
        Ok(length + bytes.len() as u64)
    }

    fn remove(&self, path: &Path) {
        if let Err(error) = self.fs.unlink_auxiliary(path).if_present() {
            tracing::debug!(account = %self.account, %error, "cannot release the home's reserve");
        }
    }
}

/// Whether the records are a step in deleting mail, and add none. Many clients begin with a move to the trash.
pub(crate) fn is_deletion(records: &[Record]) -> bool {
    let deletes = |op: &Op| {
        matches!(op, Op::Expunge { .. } | Op::MailboxDelete { .. } | Op::Move { .. })
            || matches!(op, Op::Flags { set, .. } if set.contains(&Flag::System(SystemFlag::Deleted)))
    };
    records.iter().any(|record| deletes(&record.op)) && !adds_mail(records)
}

fn adds_mail(records: &[Record]) -> bool {
    records.iter().any(|record| matches!(record.op, Op::Append(_) | Op::Copy { .. }))
}
