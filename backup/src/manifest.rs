//! Manifests. Each is one backup of one account, and needs bodies but no particular packs.
//!
//! Its values are the history, the summary, the bodies, the adopted GUIDs, the state, a [`PackList`] (since release
//! 0.4.0) and the [`IdRules`] (since 0.5.0). They are stored with bincode, so their fields must keep their order.

use std::time::Duration;

use catalog::Entry;
use crypt::KeyId;
use model::op::EntryHeader;
use model::{AccountState, Stamp, VersionVector};
use serde::{Deserialize, Serialize};

use crate::block::{BlockReader, BlockWriter};
use crate::error::{if_readable, or_note};
use crate::names::{MANIFEST, StoredFile};
use crate::pack_list::PackList;
use crate::{AccountKey, BodyId, Error, FileId, Repository, Result, SaveRequest};

/// The account metadata key that a finished restore sets to its time, in decimal UNIX microseconds. The account may
/// then be saved although it lacks changes that its last backup has.
pub const RESTORED_AT: &str = "/private/vendor/roost/restored-at";

/// What decides whether one backup continues another. It is not encrypted, so that it also binds a site without the key.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    version: VersionVector,
    newest: Stamp,
    restored_at_us: u64,
}

impl History {
    pub(crate) fn of(state: &AccountState) -> Self {
        let note = state.metadata_value(RESTORED_AT).and_then(|note| str::from_utf8(note).ok()?.parse().ok());
        Self {
            version: state.version().clone(),
            newest: state.newest_stamp(),
            restored_at_us: note.unwrap_or(0),
        }
    }

    pub(crate) fn is_continued_by(&self, state: &AccountState) -> bool {
        let was_restored = Self::of(state).restored_at_us > self.restored_at_us;
        was_restored || state.version().covers_all(&self.version) && !self.is_rewritten_by(state)
    }

    /// A site without peers does not notice that it has lost operations, and uses their numbers again. Its version
    /// then overtakes this one, but it has messages with old numbers and new stamps. Peers merge such forks.
    fn is_rewritten_by(&self, state: &AccountState) -> bool {
        let is_alone = state.version().iter().all(|(replica, _)| replica.site() == state.clock().site());
        let mut creations = state.entries().map(|(_, entry)| entry.creation());
        is_alone && creations.any(|(stamp, dot)| stamp > self.newest && self.version.covers(dot))
    }
}

/// What forbids destroying an account's mail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    pub is_held: bool,
    /// Counts from a message's save date. Zero if no rule applies.
    pub retention: Duration,
}

/// The settings on which the ids of the saved messages depend. The default is how release 0.3.0 made them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRules {
    /// The internal date from which the reply markers of all languages count for thread ids.
    pub all_markers_from_s: Option<i64>,
}

/// What the caller says about the account that it saves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub entry: Entry,
    pub protection: Protection,
    pub mailboxes: u64,
    pub messages: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub id: FileId,
    pub description: Description,
    /// The number of bodies that the site could not supply.
    pub unsaved: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBody {
    pub id: BodyId,
    /// UNIX seconds.
    pub save_date: i64,
}

impl ListedBody {
    pub fn of(header: &EntryHeader) -> Self {
        Self { id: BodyId::of(header), save_date: header.save_date }
    }
}

/// The bodies of a backup. Both lists are sorted by id, and no id occurs twice.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BodyList {
    pub saved: Vec<ListedBody>,
    pub unsaved: Vec<ListedBody>,
}

impl BodyList {
    pub(crate) fn has_saved(&self, id: BodyId) -> bool {
        self.saved.binary_search_by_key(&id, |body| body.id).is_ok()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &ListedBody> {
        self.saved.iter().chain(&self.unsaved)
    }
}

/// One backup of one account. [`Repository::bodies`] reads its messages.
pub struct Backup {
    pub summary: Summary,
    pub state: AccountState,
    /// [`SaveRequest::guids`].
    pub guids: Vec<u8>,
    /// `None` if release 0.4.0 made the backup. It has them only in [its settings](Repository::find_settings).
    pub id_rules: Option<IdRules>,
    /// The bodies that were saved, sorted by id.
    pub saved: Vec<ListedBody>,
    /// The bodies that the site could not supply, sorted by id. Another backup may have saved them.
    pub unsaved: Vec<ListedBody>,
}

pub struct Chosen {
    pub backup: Option<Backup>,
    /// The damaged backups that would have been chosen instead.
    pub damaged: Vec<Error>,
}

/// A manifest that has been read up to its list of bodies.
pub(crate) struct Manifest {
    pub history: History,
    pub summary: Summary,
    pub bodies: BodyList,
    reader: BlockReader,
}

pub(crate) struct ManifestRest {
    pub guids: Vec<u8>,
    pub packs: PackList,
    pub id_rules: Option<IdRules>,
}

impl Manifest {
    pub(crate) fn open(repository: &Repository, file: &StoredFile) -> Result<Self> {
        let mut reader = BlockReader::new(repository, file);
        Ok(Self { history: reader.value()?, summary: reader.value()?, bodies: reader.value()?, reader })
    }

    pub(crate) fn open_verified(repository: &Repository, file: &StoredFile) -> Result<Self> {
        let mut manifest = Self::open(repository, file)?;
        manifest.verify_rest()?;
        Ok(manifest)
    }

    pub(crate) fn key(&self) -> Option<KeyId> {
        self.reader.key
    }

    pub(crate) fn verify_rest(&mut self) -> Result<ManifestRest> {
        let guids = self.reader.value()?;
        self.reader.skip_value()?;

        let packs = if self.has_more() { self.reader.value()? } else { PackList::default() };
        let id_rules = self.has_more().then(|| self.reader.value()).transpose()?;
        self.reader.skip_rest()?;
        Ok(ManifestRest { guids, packs, id_rules })
    }

    fn has_more(&self) -> bool {
        self.reader.offset < self.reader.file.size
    }

    /// Reads on from the end of the state.
    fn id_rules(&mut self) -> Result<Option<IdRules>> {
        if !self.has_more() {
            return Ok(Some(IdRules::default()));
        }
        self.reader.skip_value()?;
        self.has_more().then(|| self.reader.value()).transpose()
    }

    fn into_backup(mut self) -> Result<Backup> {
        let guids = self.reader.value()?;
        let state = self.reader.value()?;
        // Damage after the state must not cost the backup.
        let id_rules = if_readable(self.id_rules())?.flatten();
        Ok(Backup {
            summary: self.summary,
            state,
            guids,
            id_rules,
            saved: self.bodies.saved,
            unsaved: self.bodies.unsaved,
        })
    }

    /// Returns the size of the file.
    pub(crate) fn write(
        repository: &Repository,
        request: &SaveRequest<'_>,
        summary: &Summary,
        bodies: BodyList,
        packs: &PackList,
    ) -> Result<u64> {
        let directory = AccountKey::of(&summary.description.entry).directory();
        let mut file = BlockWriter::new(repository, &directory, &summary.id.name(MANIFEST))?;
        file.clear_value(&History::of(request.state))?;
        file.value(summary)?;
        file.value(&bodies)?;
        drop(bodies);

        file.value(&request.guids)?;
        file.value(request.state)?;
        file.value(packs)?;
        file.value(&request.id_rules)?;
        file.finish()
    }
}

impl Repository {
    /// The account's backups, oldest first. It reads no file.
    pub fn backups(&self, account: AccountKey) -> Result<Vec<FileId>> {
        Ok(self.files(&account.directory())?.manifests.iter().map(|file| file.id).collect())
    }

    /// Reads only the start of a manifest.
    pub fn summary(&self, account: AccountKey, backup: FileId) -> Result<Summary> {
        let read = |file: &StoredFile| {
            let mut reader = BlockReader::new(self, file);
            reader.skip_value()?;
            reader.value()
        };

        let path = format!("{}/{}", account.directory(), backup.name(MANIFEST));
        match read(&StoredFile { id: backup, path, size: u64::MAX }) {
            // S3 refuses a range beyond the end, so only the real size shows that the file was cut short.
            Err(error @ Error::Destination(_)) => {
                let manifests = self.files(&account.directory())?.manifests;
                read(manifests.iter().find(|file| file.id == backup).ok_or(error)?)
            }
            summary => summary,
        }
    }

    /// Reads the newest sound backup that is not later than `at_us`. A missing key is an error.
    pub fn choose(&self, account: AccountKey, at_us: Option<u64>) -> Result<Chosen> {
        let mut damaged = Vec::new();
        let manifests = self.files(&account.directory())?.manifests;
        for file in manifests.iter().rev().filter(|file| file.id.time_us <= at_us.unwrap_or(u64::MAX)) {
            match Manifest::open(self, file).and_then(Manifest::into_backup) {
                Err(error) if error.is_damage() => damaged.push(error),
                backup => return Ok(Chosen { backup: Some(backup?), damaged }),
            }
        }
        Ok(Chosen { backup: None, damaged })
    }

    pub(crate) fn last_entry(
        &self,
        account: AccountKey,
        at_us: u64,
        problems: &mut Vec<Error>,
    ) -> Result<Option<Entry>> {
        for backup in self.backups(account)?.into_iter().rev().filter(|backup| backup.time_us <= at_us) {
            if let Some(summary) = or_note(self.summary(account, backup), problems)? {
                return Ok(Some(summary.description.entry));
            }
        }
        Ok(None)
    }

    pub(crate) fn last_history(&self, manifests: &[StoredFile]) -> Result<Option<History>> {
        for file in manifests.iter().rev() {
            if let Some(history) = if_readable(BlockReader::new(self, file).value())? {
                return Ok(Some(history));
            }
        }
        Ok(None)
    }
}
