//! The file that an owner writes beside the journal when it closes or rests without a checkpoint. It records
//! that the write-back since the last checkpoint is done.
//!
//! Without it, the next owner would repeat that work, and would mistake external changes for its own renames
//! undone by a crash.
//!
//! Invariants:
//! - The file applies up to the journal mark that it names, including the hash. Later records still need
//!   write-back.
//! - It is written after all renames are durable. It is not synced itself: if it is missing, corrupt or
//!   outdated, everything is checked again.

use std::collections::BTreeMap;

use bincode::Options;
use journal::{Entry, Mark, verify_mark};
use model::{Epoch, MailboxId};
use nfs_compat::replace_unsynced;
use serde::{Deserialize, Serialize};

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::setup::Setup;
use crate::owner::state::AccountImage;
use crate::owner::state::writeback_queue::SavedWriteback;

const VERSION: u8 = 1;
const FILE: &str = "parting";
const BYTES_MAX: u64 = 64 << 20;
const HASH_BYTES: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) struct CleanClose {
    version: u8,
    mark: StoredMark,
    writeback: SavedWriteback,
    /// The highest UID reported as `\Recent` in each mailbox.
    recent: BTreeMap<MailboxId, u32>,
}

/// A journal mark as stored: epoch, segment, length, hash and LSN.
pub(crate) type StoredMark = (u64, u16, u32, u64, u64);

pub(crate) fn stored_mark(mark: &Mark) -> StoredMark {
    (mark.epoch.get(), mark.segment, mark.length, mark.hash, mark.lsn)
}

fn hash_of(text: &[u8]) -> [u8; HASH_BYTES] {
    journal::content_hash(text).to_le_bytes()
}

fn options() -> impl Options {
    bincode::DefaultOptions::new()
}

/// Reads the clean-close file, if its mark is `end`, or is among `records`, which end there.
pub(crate) fn read(setup: &Setup, records: &[Entry], end: &Mark) -> Option<CleanClose> {
    let first = records.first().map_or(end.lsn, |record| record.lsn);
    let journal = setup.home.journal();
    let bytes = setup.fs.read(&journal.with_file_name(FILE), BYTES_MAX).ok()?;
    let parts = bytes.split_first_chunk::<HASH_BYTES>().filter(|(hash, text)| **hash == hash_of(text));
    let clean_close = decode(parts?.1)?;
    let (epoch, segment, length, hash, lsn) = clean_close.mark;
    let mark = Mark { epoch: Epoch::from_u64(epoch), segment, length, hash, lsn };
    let is_in = (first..=end.lsn).contains(&lsn);
    let holds = || verify_mark(&*setup.fs, &journal, setup.account, &mark).is_ok();
    (is_in && (mark == *end || (end.lsn > lsn && holds()))).then_some(clean_close)
}

/// Decodes the bytes that follow the hash.
pub(crate) fn decode(text: &[u8]) -> Option<CleanClose> {
    options().deserialize::<CleanClose>(text).ok().filter(|left| left.version == VERSION)
}

impl CleanClose {
    /// The LSN up to which the write-back is done.
    pub(crate) fn lsn(&self) -> u64 {
        self.mark.4
    }

    pub(crate) fn hash(&self) -> Option<u64> {
        Some(journal::content_hash(&options().serialize(self).ok()?))
    }

    /// Restores the saved queue and `\Recent` marks. The image must be replayed exactly up to this file's
    /// LSN.
    pub(crate) fn apply_to(self, image: &mut AccountImage) {
        image.writeback.reset_to(self.writeback);
        for (mailbox, uid) in self.recent {
            image.view_builder.raise_recent(mailbox, uid);
        }
    }
}

impl Owner {
    /// Syncs all renames and writes the file, including any deferred write-back. Does nothing while file
    /// moves are pending.
    pub(crate) fn write_clean_close(&mut self, now: Now) {
        let Some(mark) = self.log.mark() else { return };
        if !self.image.writeback.is_placed() {
            return;
        }
        if let Err(error) = self.sync_placed(now) {
            tracing::debug!(account = %self.setup.account, %error, "cannot sync renames; the next owner will repeat the write-back");
            return;
        }

        let writeback = self.image.writeback.save();
        let recent = self.image.view_builder.recents();
        let clean_close = CleanClose { version: VERSION, mark: stored_mark(&mark), writeback, recent };
        let Ok(text) = options().serialize(&clean_close) else { return };
        let hash = journal::content_hash(&text);
        if self.rest.clean_close_hash == Some(hash) {
            return;
        }

        let path = self.setup.home.journal().with_file_name(FILE);
        match replace_unsynced(&*self.setup.fs, &path, &[&hash_of(&text)[..], &text].concat()) {
            Ok(()) => {
                self.rest.clean_close_hash = Some(hash);
                self.image.writeback.note_saved();
            }
            Err(error) => {
                tracing::debug!(account = %self.setup.account, %error, "cannot record a clean close; the next owner will repeat the write-back");
            }
        }
    }
}
