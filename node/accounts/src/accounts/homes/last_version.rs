//! Remembers, outside its home, which changes a replicated account had when it was closed or came to rest.
//!
//! A witness shows that a home has lost changes, but not which. With this note, a peer's version vector shows whether
//! that peer has them all. Sites also compare their notes, so that they need not open equal accounts.
//!
//! Invariant: a note counts only if it is as new as the witness. It is not synced, because a missing, torn or outdated
//! one merely has the account opened, or leaves the decision to the operator.

use std::path::{Path, PathBuf};

use account::Owner;
use account::api::fencing::Witnessed;
use catalog::Entry;
use journal::SegmentName;
use model::{AccountId, VersionVector};
use nfs_compat::{Fs, replace_unsynced};
use replication::host::{ClosedVersion, Replica as _};
use serde::{Deserialize, Serialize};
use store::paths::Home;

use super::directory::AccountDirectory;
use crate::accounts::Account;
use crate::accounts::error::AccountError;
use crate::volume;

const DIRECTORY: &str = "versions";
const NOTE_BYTES_MAX: u64 = 1 << 20;

/// The contents of the JSON file `ROOT/.roost/versions/ID`.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct VersionNote {
    lsn: u64,
    modseq: u64,
    seen: VersionVector,
    /// Release 0.3.0 does not write this.
    #[serde(default)]
    had_unsent: bool,
}

impl Account {
    pub(super) fn version_file(&self) -> PathBuf {
        self.shared.directory.version_file(self.id)
    }

    /// Records the owner's committed version. Blocking.
    pub(in crate::accounts) fn note_last_version(&self, owner: &Owner) {
        let snapshot = owner.snapshot();
        let Some(shown) = &snapshot.shown else { return };
        if !self.is_replicated() || !owner.is_healthy() || !self.may_serve() {
            return;
        }

        let fs = &*self.shared.fs;
        let file = self.version_file();
        let had_unsent = self.shared.replicator.has_unsent(self.generation_id(), &self.names(), snapshot.lsn);
        let note =
            VersionNote { lsn: snapshot.lsn, modseq: shown.modseq.0, seen: shown.seen.clone(), had_unsent };
        if read(fs, &file).as_ref() != Some(&note)
            && let Ok(bytes) = serde_json::to_vec(&note)
            && let Err(error) = replace(fs, &file, &bytes)
        {
            tracing::debug!(user = self.user, %error, "cannot note the version of a closed account");
        }
    }

    /// All changes that the account has committed at this site, if they are known. Blocking.
    pub fn last_version(&self) -> Result<Option<VersionVector>, AccountError> {
        let Some(witness) = self.shared.witness.read(self.id)? else { return Ok(None) };
        let file = self.version_file();
        self.shared.fs.revalidate(&file)?;

        let is_current =
            |note: &VersionNote| note.lsn >= witness.lsn && note.modseq >= witness.high_water.modseq;
        Ok(read(&*self.shared.fs, &file).filter(is_current).map(|note| note.seen))
    }
}

impl AccountDirectory {
    fn version_file(&self, account: AccountId) -> PathBuf {
        volume::directory(self.root()).join(DIRECTORY).join(account.to_string())
    }

    /// The account's version, if its note and its journal both end exactly at the witness. Blocking.
    pub fn closed_version(&self, entry: &Entry, witness: &Witnessed) -> Option<ClosedVersion> {
        let id = entry.record.id();
        let note = read(&*self.fs, &self.version_file(id)).filter(|note| note.lsn == witness.lsn)?;

        // The home may be gone or older than the witness. On a private volume it may also be newer.
        let journal = Home::journal_in(&self.absolute(&entry.stored()?.home));
        let fs = self.owners.fs_of(id);
        let files = fs.read_dir(&journal).ok()?;
        let last = files.iter().filter_map(|file| SegmentName::parse(file.name.to_str()?)).max()?;
        let length = fs.metadata(&journal.join(last.to_string())).ok()?.length;

        let is_last = last == SegmentName { epoch: witness.epoch, segment: witness.segment };
        (is_last && length == u64::from(witness.length)).then_some(ClosedVersion {
            lsn: note.lsn,
            seen: note.seen,
            had_unsent: note.had_unsent,
        })
    }
}

fn read(fs: &dyn Fs, file: &Path) -> Option<VersionNote> {
    serde_json::from_slice(&fs.read(file, NOTE_BYTES_MAX).ok()?).ok()
}

fn replace(fs: &dyn Fs, file: &Path, bytes: &[u8]) -> nfs_compat::Result<()> {
    match replace_unsynced(fs, file, bytes) {
        Err(error) if error.is_not_found() => {
            // Another account can close at the same time, and create the directory first.
            match fs.create_dir(file.parent().unwrap_or(file)) {
                Err(error) if !error.is_exists() => Err(error),
                Ok(()) | Err(_) => replace_unsynced(fs, file, bytes),
            }
        }
        replaced => replaced,
    }
}
