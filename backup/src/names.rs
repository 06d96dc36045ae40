//! The names of directories and files. A file with any other name is neither read nor removed.

use std::fmt;

use catalog::{Entry, Generation};
use model::AccountId;
use serde::{Deserialize, Serialize};
use store::bucket::Listing;

pub(crate) const ACCOUNTS: &str = "accounts";
pub(crate) const RUNS: &str = "runs";

/// Packs sort before manifests, so a program that copies in order has a backup's bodies first.
pub(crate) const PACK: &str = "bodies";
pub(crate) const MANIFEST: &str = "manifest";
pub(crate) const RUN: &str = "run";

/// One generation of one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountKey {
    pub id: AccountId,
    pub generation: Generation,
}

impl AccountKey {
    /// The entry's current generation.
    pub fn of(entry: &Entry) -> Self {
        Self { id: entry.record.id(), generation: entry.record.generation() }
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (id, generation) = name.split_once('-')?;
        Some(Self { id: AccountId::parse_hex(id)?, generation: generation.parse().ok()? })
    }

    pub(crate) fn directory(self) -> String {
        format!("{ACCOUNTS}/{:02x}/{self}", self.id.as_bytes()[0])
    }
}

impl fmt::Display for AccountKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.id, self.generation)
    }
}

/// Identifies a backup of an account, a pack or a run. A later one is greater, even if the clock has gone back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileId {
    pub(crate) sequence: u32,
    pub time_us: u64,
    /// Random, except that a run has a hash of its node's name.
    pub(crate) tag: u64,
}

impl FileId {
    pub(crate) fn name(self, kind: &str) -> String {
        format!("{kind}-{self}")
    }

    pub(crate) fn parse(kind: &str, name: &str) -> Option<Self> {
        let mut fields = name.strip_prefix(kind)?.split('-').skip(1);
        let id = Self {
            sequence: fields.next()?.parse().ok()?,
            time_us: fields.next()?.parse().ok()?,
            tag: u64::from_str_radix(fields.next()?, 16).ok()?,
        };
        (id.name(kind) == name).then_some(id)
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08}-{}-{:016x}", self.sequence, self.time_us, self.tag)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StoredFile {
    pub id: FileId,
    pub path: String,
    pub size: u64,
}

impl StoredFile {
    pub(crate) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// The files of a directory by kind, oldest first.
#[derive(Default)]
pub(crate) struct Files {
    pub packs: Vec<StoredFile>,
    pub manifests: Vec<StoredFile>,
    pub runs: Vec<StoredFile>,
    /// Files that are being written, or whose writer was killed.
    pub temporary: Vec<StoredFile>,
}

impl Files {
    pub(crate) fn of(directory: &str, listing: &Listing) -> Self {
        let mut files = Self::default();
        for (kind, found) in
            [(PACK, &mut files.packs), (MANIFEST, &mut files.manifests), (RUN, &mut files.runs)]
        {
            for (name, size) in &listing.files {
                let file = |id| StoredFile { id, path: format!("{directory}/{name}"), size: *size };
                if nfs_compat::publish::is_temporary(name) {
                    let target = name.split('.').nth(1).unwrap_or_default();
                    files.temporary.extend(FileId::parse(kind, target).map(file));
                } else {
                    found.extend(FileId::parse(kind, name).map(file));
                }
            }
            found.sort_by_key(|file| file.id);
        }
        files
    }
}
