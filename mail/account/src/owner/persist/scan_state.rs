//! The file in which an owner leaves what it knows about the store: the times of a Maildir's directories, the ends of
//! its UID lists or of an mdbox's current file, and when to sweep and purge. With it, opening an account does not depend on
//! the number of its mailboxes.
//!
//! Invariants:
//! - The file applies only at the journal mark that it names. If it is missing, torn or outdated, as after an unclean
//!   end, the next owner checks and sweeps everything.
//! - A stale owner's file is harmless, because later changes alter the journal or the directory times. So the file is
//!   overwritten in place, and never synced.
//!
//! Layout: a block with the [`ScanState`], and for a dbox another with the [`SavedPurge`].
//! A block has the payload's length (4 bytes, little-endian) and hash (8), then the payload in bincode.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bincode::Options;
use model::MailboxId;
use serde::{Deserialize, Serialize};
use store::format::dbox::{PurgeState, WriterState};
use store::format::maildir::{DirectoryTimes, RootTime};

use crate::owner::Owner;
use crate::owner::persist::clean_close::{StoredMark, stored_mark};
use crate::owner::persist::sweep::SweepTimes;
use crate::owner::state::options;
use crate::owner::state::paging::EVICTED_NAMES_MIN;
use crate::owner::state::writeback_queue::ListEnd;

const VERSION: u8 = 2;
const FILE: &str = "scanned";
const BYTES_MAX: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct ScanState {
    version: u8,
    mark: StoredMark,
    sweep: SweepTimes,
    list_ends: BTreeMap<MailboxId, ListEnd>,
    /// The last UID in each mailbox that a session has seen. A poll commits no record of it.
    recent: BTreeMap<MailboxId, u32>,
    root: Option<RootTime>,
    directories: DirectoryTimes,
    writer: WriterState,
}

#[derive(Serialize, Deserialize)]
struct SavedPurge {
    mark: StoredMark,
    state: PurgeState,
}

/// The times of the mailboxes, which apply once their directories are known.
pub(crate) struct PendingTimes {
    mark: StoredMark,
    directories: DirectoryTimes,
}

pub(crate) fn decode(payload: &[u8]) -> Option<ScanState> {
    let state: ScanState = options().with_limit(payload.len() as u64).deserialize(payload).ok()?;
    (state.version == VERSION).then_some(state)
}

fn block(value: &impl Serialize) -> Option<Vec<u8>> {
    let payload = options().serialize(value).ok()?;
    let hash = journal::content_hash(&payload);
    Some([&(payload.len() as u32).to_le_bytes()[..], &hash.to_le_bytes(), &payload].concat())
}

/// Takes a block from the start of `bytes`, and returns its payload. Bytes after the last are left from a longer file.
fn take_block<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (hash, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if journal::content_hash(payload) != u64::from_le_bytes(*hash) {
        return None;
    }
    *bytes = rest;
    Some(payload)
}

impl Owner {
    /// Writes the file, unless it would not change.
    pub(crate) fn save_scan_state(&mut self) {
        let Some(state) = self.scan_state() else { return };
        let Some(mut bytes) = block(&state) else { return };
        bytes.extend(self.saved_purge(state.mark).and_then(|purge| block(&purge)).unwrap_or_default());
        let hash = journal::content_hash(&bytes);
        if self.rest.scan_state_hash == Some(hash) {
            return;
        }

        let fs = &*self.setup.fs;
        let path = self.scan_state_path();
        let file = match fs.open_write(&path) {
            Err(error) if error.is_not_found() => fs.create(&path),
            opened => opened,
        };
        match file.and_then(|file| file.write_at(&bytes, 0)) {
            Ok(()) => self.rest.scan_state_hash = Some(hash),
            Err(error) => {
                tracing::debug!(account = %self.setup.account, %error, "cannot save the scan state; the next owner will list all directories");
            }
        }
    }

    fn scan_state(&mut self) -> Option<ScanState> {
        let dbox = Arc::clone(&self.setup.format).into_dbox();
        let mut state = ScanState {
            version: VERSION,
            mark: stored_mark(&self.log.mark()?),
            sweep: self.timers.sweep.times,
            list_ends: BTreeMap::new(),
            recent: self.image.view_builder.recents(),
            root: None,
            directories: DirectoryTimes::default(),
            writer: dbox.map(|dbox| dbox.writer_state()).unwrap_or_default(),
        };
        if !self.image.writeback.is_placed() || self.has_pending() || self.scan.vanished.has_recreated() {
            return Some(state);
        }

        let mailboxes = self.existing_mailboxes();
        if let Some(maildir) = self.setup.format.maildir() {
            let large = self.setup.paging.as_ref().map_or(EVICTED_NAMES_MIN, |paging| paging.names_min);
            state.directories = maildir.directory_times(large, &|id| !self.scan.unmatched.contains(&id));
            state.root = maildir.root_time(&mailboxes).filter(|_| self.scan.has_all_mailboxes);

            let ends = &self.image.writeback.list_ends;
            state.list_ends = mailboxes.iter().filter_map(|(id, _)| Some((*id, *ends.get(id)?))).collect();
        }
        Some(state)
    }

    fn saved_purge(&self, mark: StoredMark) -> Option<SavedPurge> {
        let dbox = Arc::clone(&self.setup.format).into_dbox()?;
        let has_all_removals = self.image.writeback.is_placed() && !self.has_pending();
        has_all_removals.then(|| SavedPurge { mark, state: dbox.purge_state() })
    }

    fn resume_purge(&self, payload: &[u8], mark: StoredMark) {
        let saved = options().with_limit(payload.len() as u64).deserialize::<SavedPurge>(payload);
        if let Some(saved) = saved.ok().filter(|saved| saved.mark == mark)
            && let Some(dbox) = Arc::clone(&self.setup.format).into_dbox()
        {
            dbox.resume_purge(saved.state);
        }
    }

    /// Call this before the owner changes anything.
    pub(crate) fn load_scan_state(&mut self) {
        let Some(mark) = self.log.mark().as_ref().map(stored_mark) else { return };
        let Ok(bytes) = self.setup.fs.read(&self.scan_state_path(), BYTES_MAX) else { return };
        let mut rest = bytes.as_slice();
        let Some(state) = take_block(&mut rest).and_then(decode).filter(|state| state.mark == mark) else {
            return;
        };
        if let Some(payload) = take_block(&mut rest) {
            self.resume_purge(payload, mark);
        }

        self.rest.scan_state_hash = Some(journal::content_hash(&bytes[..bytes.len() - rest.len()]));
        self.timers.sweep.times = state.sweep;
        self.scan.saved_writer = state.writer;
        self.log.allow_resume();
        self.image.writeback.list_ends = state.list_ends;
        self.scan.saved_times = Some(PendingTimes { mark, directories: state.directories });
        for (mailbox, uid) in state.recent {
            self.image.view_builder.raise_recent(mailbox, uid);
        }

        if let Some(root) = state.root {
            let mailboxes = self.existing_mailboxes();
            if let Some(maildir) = self.setup.format.maildir() {
                maildir.resume_root(root, mailboxes);
            }
        }
    }

    /// Applies the saved times of the mailboxes, unless opening the account has changed it.
    pub(crate) fn resume_directory_times(&mut self) {
        if let Some(PendingTimes { mark, directories }) = self.scan.saved_times.take()
            && self.log.mark().as_ref().map(stored_mark) == Some(mark)
            && let Some(maildir) = self.setup.format.maildir()
        {
            maildir.resume(directories);
        }
    }

    /// Appends new mail to the previous owner's mdbox file, if that had the same epoch. Call it before the first
    /// request, and only if nothing can still use that owner's [`Reader`](crate::Reader).
    pub fn continue_files(&mut self) {
        let saved = std::mem::take(&mut self.scan.saved_writer);
        if let Some(dbox) = Arc::clone(&self.setup.format).into_dbox() {
            dbox.resume_writer(saved);
        }
    }

    fn scan_state_path(&self) -> PathBuf {
        self.setup.home.journal().with_file_name(FILE)
    }
}
