//! The stored UIDs of a virtual mailbox, in a directory of immutable, numbered files.
//!
//! A file holds either the whole map or the changes since the previous file. It is bincode, followed by its
//! BLAKE3 hash. A number can be created only once. So if a stale owner writes, either its write fails, or the
//! owner's next write fails and the owner reloads the map.
//!
//! The map is not in the journal, because it is not replicated and a standby site needs one too. If it is lost
//! or damaged, the mailbox starts again with another UIDVALIDITY.

use std::path::{Path, PathBuf};

use bincode::Options as _;
use model::{MailboxId, ModSeq, Uid, UidValidity};
use nfs_compat::{Fs, IfPresent as _};
use serde::{Deserialize, Serialize};

use super::{RefreshContext, VirtualError};

/// The whole map is written again after this many files.
const FILES_MAX: u64 = 64;
const FILE_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MapHead {
    /// A hash of the format version, the site and the definition.
    identity: [u8; 32],
    pub(super) uid_validity: UidValidity,
    pub(super) uid_next: Uid,
    /// UNIX seconds at which the map was created, less the UIDs assigned then.
    pub(super) clock_base: i64,
    pub(super) highest_modseq: ModSeq,
    pub(super) sources: Vec<MapSource>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MapSource {
    pub(super) id: MailboxId,
    pub(super) uid_validity: UidValidity,
    /// The source's highest mod-sequence at the last refresh. `None` if it is no longer a source.
    pub(super) seen: Option<ModSeq>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct MapRow {
    pub(super) uid: Uid,
    /// An index into the sources.
    pub(super) source: u32,
    pub(super) source_uid: Uid,
    /// The message shows this mod-sequence if its own is lower.
    pub(super) modseq_floor: ModSeq,
    pub(super) is_removed: bool,
}

#[derive(Serialize, Deserialize)]
struct MapFile {
    is_whole: bool,
    head: MapHead,
    rows: Vec<MapRow>,
}

pub(super) struct UidMap {
    pub(super) head: MapHead,
    /// Ascending by UID.
    pub(super) rows: Vec<MapRow>,
    directory: PathBuf,
    last_file: u64,
    /// The number of the last file with the whole map. `None` until a new map is saved.
    last_whole: Option<u64>,
}

impl UidMap {
    /// Reads the map, or starts a new one.
    pub(super) fn load(
        context: &RefreshContext<'_>,
        directory: PathBuf,
        identity: [u8; 32],
    ) -> Result<Self, VirtualError> {
        context.fs.create_dir_all(&directory)?;
        let last_file = last_file(context.fs, &directory)?;

        let mut newest = None;
        let mut rows = Vec::new();
        for number in (1..=last_file).rev() {
            let Some(file) = read_file(context.fs, &directory.join(number.to_string()))? else {
                tracing::warn!(directory = %directory.display(), "the UID map of a virtual mailbox is damaged; it gets a new UIDVALIDITY");
                break;
            };
            let head: &mut MapHead = newest.get_or_insert(file.head);
            if head.identity != identity {
                break;
            }

            rows.extend(file.rows);
            if file.is_whole {
                // The sort is stable, so the row from the newest file stays.
                rows.sort_by_key(|row| row.uid);
                rows.dedup_by_key(|row| row.uid);
                rows.retain(|row| !row.is_removed);
                return Ok(Self { head: head.clone(), rows, directory, last_file, last_whole: Some(number) });
            }
        }

        // The low bits name the site. The rest is the time in half seconds, within 31 bits for old clients.
        let ticks = (context.now.unix_ms() / 500 + last_file) % ((1 << 27) - 1) + 1;
        let uid_validity = UidValidity::new((ticks as u32) << 4 | u32::from(context.site.slot()))
            .ok_or(VirtualError::NoUids)?;
        let head = MapHead {
            identity,
            uid_validity,
            uid_next: Uid::FIRST,
            clock_base: context.now.unix_s(),
            highest_modseq: ModSeq(0),
            sources: Vec::new(),
        };
        Ok(Self { head, rows: Vec::new(), directory, last_file, last_whole: None })
    }

    pub(super) fn is_new(&self) -> bool {
        self.last_whole.is_none()
    }

    /// Makes the head and the rows at these indexes durable.
    pub(super) fn save(&mut self, fs: &dyn Fs, changed: &[usize]) -> Result<(), VirtualError> {
        let number = self.last_file + 1;
        let is_whole = self.last_whole.is_none_or(|last| number - last >= FILES_MAX);
        let rows = if is_whole {
            self.rows.iter().filter(|row| !row.is_removed).copied().collect()
        } else {
            changed.iter().map(|at| self.rows[*at]).collect()
        };

        let mut bytes =
            bincode::DefaultOptions::new().serialize(&MapFile { is_whole, head: self.head.clone(), rows })?;
        bytes.extend(blake3::hash(&bytes).as_bytes());
        nfs_compat::publish::publish_new(fs, &self.directory, &number.to_string(), &bytes)?;
        self.last_file = number;

        if is_whole {
            self.last_whole = Some(number);
            for entry in fs.read_dir(&self.directory)? {
                if entry.name.to_string_lossy().parse().unwrap_or(0) < number {
                    // A file that stays is never read again.
                    let _ = fs.unlink_auxiliary(&self.directory.join(&entry.name));
                }
            }
        }
        Ok(())
    }
}

/// Ends a map with a file that matches no definition, so that its mailbox gets another UIDVALIDITY.
pub fn discard_map(fs: &dyn Fs, directory: &Path) -> Result<(), VirtualError> {
    let last_file = last_file(fs, directory)?;
    let Some(file) = read_file(fs, &directory.join(last_file.to_string()))? else { return Ok(()) };

    let head = MapHead { identity: [0; 32], ..file.head };
    UidMap { head, rows: Vec::new(), directory: directory.to_owned(), last_file, last_whole: None }
        .save(fs, &[])
}

fn last_file(fs: &dyn Fs, directory: &Path) -> nfs_compat::Result<u64> {
    fs.revalidate(directory)?;
    let entries = fs.read_dir(directory)?;
    Ok(entries.iter().filter_map(|entry| entry.name.to_string_lossy().parse().ok()).max().unwrap_or(0))
}

/// Returns `None` if the file is missing or damaged.
fn read_file(fs: &dyn Fs, path: &Path) -> nfs_compat::Result<Option<MapFile>> {
    let Some(bytes) = fs.read(path, FILE_BYTES_MAX).if_present()? else { return Ok(None) };
    let data = bytes.split_last_chunk::<32>().filter(|(data, hash)| blake3::hash(data) == **hash);
    Ok(data.and_then(|(data, _)| bincode::DefaultOptions::new().deserialize(data).ok()))
}
