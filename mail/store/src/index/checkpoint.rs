//! Checkpoint files, which hold an account's state at a journal position. A large account uses incremental
//! checkpoints, which hold only the changes since the earlier checkpoints that they depend on.
//!
//! Invariants:
//! - A checkpoint is written once, under a name that no other owner uses (L-FN1), and never modified.
//! - A checkpoint is valid only if a segment header references it by length and hash (L-FN2), or a valid
//!   incremental checkpoint does. A file that does not match its reference is not decoded.
//! - A checkpoint that others may depend on is stored twice, as `NAME` and the mirror `NAME.twin`. Falling
//!   back to the previous checkpoint would not help if both depend on the damaged file.
//!
//! Layout, little-endian: magic, version, payload length, CRC32 of the payload, payload. An incremental
//! checkpoint has version 2. Its payload starts with the number of dependencies (1 byte), then the epoch,
//! position, length and hash of each (8 bytes each), oldest first.

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use model::Epoch;
use nfs_compat::{Fs, Result};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"RoostCkp";
const VERSION_FULL: u32 = 1;
const VERSION_INCREMENTAL: u32 = 2;
const MIRROR_SUFFIX: &str = ".twin";
const REFERENCE_BYTES: usize = 32;
const HEADER_BYTES: usize = 8 + 4 + 8 + 4;
/// Far larger than any account. Bounds the read size for a corrupt length.
const BYTES_MAX: u64 = 16 << 30;

/// A reference to a checkpoint, as stored in a segment header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRef {
    pub name: String,
    pub length: u64,
    pub hash: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error("checkpoint {} is missing", .0.display())]
    Missing(PathBuf),
    #[error("checkpoint {} is corrupt: {}", .0.display(), .1)]
    Corrupt(PathBuf, &'static str),
    #[error("checkpoint {} was written by a newer version ({})", .0.display(), .1)]
    Newer(PathBuf, u32),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
}

/// The file name of a checkpoint: `<epoch16>-<lsn12>.ckp`.
pub fn name(epoch: Epoch, lsn: u64) -> String {
    format!("{epoch}-{lsn:012x}.ckp")
}

/// Parses a file name produced by [`name`].
pub fn parse_name(text: &str) -> Option<(Epoch, u64)> {
    let (epoch, lsn) = text.strip_suffix(".ckp")?.split_once('-')?;
    Some((Epoch::parse_hex(epoch)?, u64::from_str_radix(lsn, 16).ok()?))
}

/// A checkpoint to be written.
#[derive(Clone, Copy, Debug)]
pub struct NewCheckpoint<'a> {
    pub payload: &'a [u8],
    /// The checkpoints that this one depends on, oldest first. Empty for a full checkpoint.
    pub depends_on: &'a [CheckpointRef],
    /// True if incremental checkpoints may later depend on this one, so it needs a mirror.
    pub bears: bool,
}

/// A loaded checkpoint with all its dependencies.
#[derive(Debug, Default)]
pub struct Chain {
    /// The checkpoints and their payloads, oldest first.
    pub links: Vec<(CheckpointRef, Bytes)>,
    /// Unusable files whose mirrors were read instead.
    pub twinned: Vec<PathBuf>,
}

/// Writes a checkpoint, durably. The name must be free, and an existing directory must be durable.
pub fn write(
    fs: &dyn Fs,
    directory: &Path,
    epoch: Epoch,
    lsn: u64,
    new: NewCheckpoint<'_>,
) -> Result<CheckpointRef> {
    if !fs.exists(directory)? {
        fs.create_dir_all(directory)?;
    }

    let name = name(epoch, lsn);
    let bytes = encode(new);
    let paths = [Some(directory.join(&name)), new.bears.then(|| mirror_path(directory, &name))];

    let mut made = Vec::new();
    let mut write_all = || -> Result<()> {
        for path in paths.iter().flatten() {
            let file = fs.create_unique(path)?;
            made.push(path);
            file.write_at(&bytes, 0)?;
            fs.sync_new(&*file)?;
        }
        Ok(())
    };

    if let Err(error) = write_all() {
        // A partial checkpoint is useless, and the volume may be full.
        for path in made.into_iter().rev() {
            if let Err(error) = fs.unlink_auxiliary(path) {
                tracing::debug!(%error, "cannot remove a partial checkpoint");
                break;
            }
        }
        return Err(error);
    }
    Ok(CheckpointRef { name, length: bytes.len() as u64, hash: hash(&bytes) })
}

/// Removes a checkpoint's mirror, if it has one.
pub fn remove_mirror(fs: &dyn Fs, directory: &Path, name: &str) -> Result<()> {
    fs.unlink_auxiliary(&mirror_path(directory, name))
        .or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

/// Returns the paths of a checkpoint and its optional mirror.
pub fn files(directory: &Path, name: &str) -> [PathBuf; 2] {
    [directory.join(name), mirror_path(directory, name)]
}

/// True if both the checkpoint and its mirror exist with the expected length.
pub fn is_mirrored(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> bool {
    files(directory, &wanted.name)
        .iter()
        .all(|path| fs.metadata(path).is_ok_and(|found| found.length == wanted.length))
}

/// Reads a checkpoint's dependencies without verifying them. Use the result only to decide which files to
/// keep.
pub fn dependencies(fs: &dyn Fs, directory: &Path, name: &str) -> Result<Vec<CheckpointRef>> {
    let limit = HEADER_BYTES + 1 + usize::from(u8::MAX) * REFERENCE_BYTES;
    let read = |path: PathBuf| fs.read(&path, limit as u64);
    let mut bytes = Bytes::from(read(directory.join(name)).or_else(|_| read(mirror_path(directory, name)))?);
    let is_run = bytes.len() >= HEADER_BYTES
        && bytes.split_to(HEADER_BYTES).get(8..12) == Some(&VERSION_INCREMENTAL.to_le_bytes());
    Ok(if is_run { references(&mut bytes).unwrap_or_default() } else { Vec::new() })
}

/// Reads and verifies a checkpoint and its dependencies.
pub fn read(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> Result<Chain, CheckpointError> {
    let mut chain = Chain::default();
    let (depends_on, payload) = chain.read(fs, directory, wanted)?;
    chain.with_dependencies(fs, directory, depends_on, (wanted.clone(), payload))
}

/// Reads a checkpoint's own payload, without its dependencies.
pub fn read_payload(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> Result<Bytes, CheckpointError> {
    Ok(Chain::default().read(fs, directory, wanted)?.1)
}

/// Reads a checkpoint verified only by its own checksum, for use after journal loss.
pub fn read_unpinned(fs: &dyn Fs, directory: &Path, name: &str) -> Result<Chain, CheckpointError> {
    let read = |path: &Path| {
        // Check the length before allocating memory for the whole file.
        let header = read_file(fs, path, HEADER_BYTES as u64)?;
        let length =
            header.get(12..20).and_then(|length| length.try_into().ok()).map_or(0, u64::from_le_bytes);
        if fs.metadata(path)?.length != length.saturating_add(HEADER_BYTES as u64) {
            return Err(CheckpointError::Corrupt(path.to_owned(), "its length does not match its header"));
        }

        let bytes = read_file(fs, path, BYTES_MAX)?;
        let found = CheckpointRef { name: name.to_owned(), length: bytes.len() as u64, hash: hash(&bytes) };
        decode(path, bytes).map(|(depends_on, payload)| (depends_on, (found, payload)))
    };

    let mut chain = Chain::default();
    let (depends_on, last) = chain.read_or_mirror(directory, name, read)?;
    chain.with_dependencies(fs, directory, depends_on, last)
}

/// A checkpoint's dependencies and its own payload.
type Decoded = (Vec<CheckpointRef>, Bytes);

impl Chain {
    fn with_dependencies(
        mut self,
        fs: &dyn Fs,
        directory: &Path,
        depends_on: Vec<CheckpointRef>,
        last: (CheckpointRef, Bytes),
    ) -> Result<Self, CheckpointError> {
        for wanted in depends_on {
            let (_, payload) = self.read(fs, directory, &wanted)?;
            self.links.push((wanted, payload));
        }
        self.links.push(last);
        Ok(self)
    }

    fn read(
        &mut self,
        fs: &dyn Fs,
        directory: &Path,
        wanted: &CheckpointRef,
    ) -> Result<Decoded, CheckpointError> {
        self.read_or_mirror(directory, &wanted.name, |path| {
            let bytes = read_file(fs, path, wanted.length.saturating_add(1))?;
            // Check the hash before parsing, so that a stale cached page is not mistaken for a different
            // version.
            if bytes.len() as u64 != wanted.length || hash(&bytes) != wanted.hash {
                return Err(CheckpointError::Corrupt(
                    path.to_owned(),
                    "it is not the one that the journal names",
                ));
            }
            decode(path, bytes)
        })
    }

    /// Reads the named file, falling back to its mirror.
    fn read_or_mirror<T>(
        &mut self,
        directory: &Path,
        name: &str,
        read: impl Fn(&Path) -> Result<T, CheckpointError>,
    ) -> Result<T, CheckpointError> {
        read(&directory.join(name)).or_else(|damage| match (&damage, read(&mirror_path(directory, name))) {
            (_, Ok(twin)) => {
                self.twinned.push(directory.join(name));
                Ok(twin)
            }
            // An I/O error on the mirror does not prove that the checkpoint is lost, so return that error.
            (
                CheckpointError::Missing(_) | CheckpointError::Corrupt(..),
                Err(error @ CheckpointError::Fs(_)),
            ) => Err(error),
            (_, Err(_)) => Err(damage),
        })
    }
}

fn mirror_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}{MIRROR_SUFFIX}"))
}

/// Reads up to `most` bytes of a file.
fn read_file(fs: &dyn Fs, path: &Path, most: u64) -> Result<Vec<u8>, CheckpointError> {
    match fs.read(path, most.min(BYTES_MAX)) {
        Err(error) if error.is_not_found() => Err(CheckpointError::Missing(path.to_owned())),
        bytes => Ok(bytes?),
    }
}

fn encode(NewCheckpoint { payload, depends_on, .. }: NewCheckpoint<'_>) -> Vec<u8> {
    let mut references = Vec::new();
    for CheckpointRef { name, length, hash } in depends_on {
        let (epoch, lsn) = parse_name(name).map_or((0, 0), |(epoch, lsn)| (epoch.get(), lsn));
        for number in [epoch, lsn, *length, *hash] {
            references.put_u64_le(number);
        }
    }
    if !depends_on.is_empty() {
        // The count fits in a byte, because each increment is at most half the size of the previous one.
        references.insert(0, u8::try_from(depends_on.len()).unwrap_or(u8::MAX));
    }

    let mut crc = crc32fast::Hasher::new();
    crc.update(&references);
    crc.update(payload);

    let length = references.len() + payload.len();
    let mut bytes = Vec::with_capacity(HEADER_BYTES + length);
    bytes.put_slice(MAGIC);
    bytes.put_u32_le(if depends_on.is_empty() { VERSION_FULL } else { VERSION_INCREMENTAL });
    bytes.put_u64_le(length as u64);
    bytes.put_u32_le(crc.finalize());
    bytes.put_slice(&references);
    bytes.put_slice(payload);
    bytes
}

fn decode(path: &Path, bytes: Vec<u8>) -> Result<Decoded, CheckpointError> {
    let corrupt = |what| CheckpointError::Corrupt(path.to_owned(), what);
    let mut bytes = Bytes::from(bytes);
    if bytes.len() < HEADER_BYTES {
        return Err(corrupt("it is truncated"));
    }
    if bytes.split_to(MAGIC.len()) != MAGIC[..] {
        return Err(corrupt("its magic number is wrong"));
    }

    let version = bytes.get_u32_le();
    let length = bytes.get_u64_le();
    let crc = bytes.get_u32_le();
    match version {
        VERSION_FULL | VERSION_INCREMENTAL => {}
        0 => return Err(corrupt("it has no version")),
        newer => return Err(CheckpointError::Newer(path.to_owned(), newer)),
    }
    if length != bytes.len() as u64 {
        return Err(corrupt("its length does not match its header"));
    }
    if crc32fast::hash(&bytes) != crc {
        return Err(corrupt("its checksum is wrong"));
    }

    let depends_on = if version == VERSION_INCREMENTAL { references(&mut bytes) } else { Some(Vec::new()) };
    Ok((depends_on.ok_or_else(|| corrupt("its dependency list is invalid"))?, bytes))
}

/// Consumes the dependency list at the start of an incremental checkpoint's payload.
fn references(payload: &mut Bytes) -> Option<Vec<CheckpointRef>> {
    let count = payload.try_get_u8().ok().filter(|count| *count > 0)?;
    let one = |_| {
        let mut number = || payload.try_get_u64_le().ok();
        Some(CheckpointRef {
            name: name(Epoch::from_u64(number()?), number()?),
            length: number()?,
            hash: number()?,
        })
    };
    (0..count).map(one).collect()
}

fn hash(file: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&blake3::hash(file).as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}
