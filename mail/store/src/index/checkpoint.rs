//! Checkpoints: an account's state at a position of its journal. That of a large account is a *run*: what has changed since an earlier one,
//! on which it rests.
//!
//! Invariants
//! - A checkpoint is written once, under a name that no other owner uses (L-FN1), and never changed.
//! - It counts only when a segment's header names it, with this length and hash (L-FN2), or a run that counts does. What does not match its
//!   reference is not read at all.
//! - One that runs may rest on is there twice, as `NAME` and `NAME.twin`: the checkpoint before the newest is no spare for what both rest on.
//!
//! Layout, little-endian: magic, version, payload length, CRC32 of the payload, payload. The version of a run is 2, and its payload begins
//! with what it rests on, the oldest first: their number (1), and of each epoch, position, length and hash (8 each).

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use model::Epoch;
use nfs_compat::{Fs, Result};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"RoostCkp";
const WHOLE: u32 = 1;
const RUN: u32 = 2;
const TWIN: &str = ".twin";
const REFERENCE_BYTES: usize = 32;
const HEADER_BYTES: usize = 8 + 4 + 8 + 4;
/// Far above any account; bounds what a garbled length can make us read.
const BYTES_MAX: u64 = 16 << 30;

/// Names a checkpoint from a segment's header.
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
    #[error("checkpoint {} is garbled: {}", .0.display(), .1)]
    Garbled(PathBuf, &'static str),
    #[error("checkpoint {} was written by a newer version ({})", .0.display(), .1)]
    Newer(PathBuf, u32),
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
}

/// The file name of a checkpoint: `<epoch16>-<lsn12>.ckp`.
pub fn name(epoch: Epoch, lsn: u64) -> String {
    format!("{epoch}-{lsn:012x}.ckp")
}

/// Reads a name that [`name`] wrote.
pub fn parse_name(text: &str) -> Option<(Epoch, u64)> {
    let (epoch, lsn) = text.strip_suffix(".ckp")?.split_once('-')?;
    Some((Epoch::parse_hex(epoch)?, u64::from_str_radix(lsn, 16).ok()?))
}

/// What is to be a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct New<'a> {
    pub payload: &'a [u8],
    /// The oldest first; none: it has the whole state.
    pub rests_on: &'a [CheckpointRef],
    /// Whether runs may come to rest on it.
    pub bears: bool,
}

/// A checkpoint that was read, with all that it rests on.
#[derive(Debug, Default)]
pub struct Chain {
    /// Each with its payload, the oldest first.
    pub links: Vec<(CheckpointRef, Bytes)>,
    /// Files that cannot be used, and whose twins were read instead.
    pub twinned: Vec<PathBuf>,
}

/// Writes a checkpoint, durably. The name must be free.
pub fn write(fs: &dyn Fs, directory: &Path, epoch: Epoch, lsn: u64, new: New<'_>) -> Result<CheckpointRef> {
    fs.create_dir_all(directory)?;
    let (name, bytes) = (name(epoch, lsn), encode(new));
    let paths = [Some(directory.join(&name)), new.bears.then(|| twin_of(directory, &name))];
    let mut made = Vec::new();
    let written = paths.iter().flatten().try_for_each(|path| {
        let file = fs.create_own(path)?;
        made.push(path);
        file.write_at(&bytes, 0).and_then(|()| file.sync())
    });
    if let Err(error) = written.and_then(|()| fs.sync_dir(directory)) {
        // Half a checkpoint helps nobody and takes space where there may be none left.
        if let Err(error) = made.into_iter().rev().try_for_each(|path| fs.unlink(path)) {
            tracing::debug!(%error, "unfinished checkpoint stays");
        }
        return Err(error);
    }
    Ok(CheckpointRef { name, length: bytes.len() as u64, hash: hash(&bytes) })
}

/// Of a checkpoint that is to go, if it has one.
pub fn remove_twin(fs: &dyn Fs, directory: &Path, name: &str) -> Result<()> {
    fs.unlink(&twin_of(directory, name))
        .or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

/// Its file, and the twin that it may have.
pub fn files(directory: &Path, name: &str) -> [PathBuf; 2] {
    [directory.join(name), twin_of(directory, name)]
}

/// Whether it is there twice, as far as the lengths of the files tell.
pub fn bears(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> bool {
    files(directory, &wanted.name)
        .iter()
        .all(|path| fs.metadata(path).is_ok_and(|found| found.length == wanted.length))
}

/// What a checkpoint says that it rests on. Nothing else of it is read, so this may be garbage: it is for keeping files.
pub fn rests_on(fs: &dyn Fs, directory: &Path, name: &str) -> Result<Vec<CheckpointRef>> {
    let most = HEADER_BYTES + 1 + usize::from(u8::MAX) * REFERENCE_BYTES;
    let read = |path: PathBuf| fs.read(&path, most as u64);
    let mut bytes = Bytes::from(read(directory.join(name)).or_else(|_| read(twin_of(directory, name)))?);
    let is_run =
        bytes.len() >= HEADER_BYTES && bytes.split_to(HEADER_BYTES).get(8..12) == Some(&RUN.to_le_bytes());
    Ok(is_run.then(|| references(&mut bytes)).flatten().unwrap_or_default())
}

/// Reads exactly this checkpoint.
pub fn read(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> Result<Chain, CheckpointError> {
    let mut chain = Chain::default();
    let (rests_on, payload) = chain.read(fs, directory, wanted)?;
    chain.completed(fs, directory, rests_on, (wanted.clone(), payload))
}

/// Its own payload, without what it rests on.
pub fn read_alone(fs: &dyn Fs, directory: &Path, wanted: &CheckpointRef) -> Result<Bytes, CheckpointError> {
    Ok(Chain::default().read(fs, directory, wanted)?.1)
}

/// Reads a checkpoint that nobody vouches for but its own checksum, for when the journal is lost.
pub fn read_unpinned(fs: &dyn Fs, directory: &Path, name: &str) -> Result<Chain, CheckpointError> {
    let read = |path: &Path| {
        // Before room is made for all of it.
        let header = read_file(fs, path, HEADER_BYTES as u64)?;
        let length =
            header.get(12..20).and_then(|length| length.try_into().ok()).map_or(0, u64::from_le_bytes);
        if fs.metadata(path)?.length != length.saturating_add(HEADER_BYTES as u64) {
            return Err(CheckpointError::Garbled(path.to_owned(), "its length is not what it says"));
        }
        let bytes = read_file(fs, path, BYTES_MAX)?;
        let found = CheckpointRef { name: name.to_owned(), length: bytes.len() as u64, hash: hash(&bytes) };
        decode(path, bytes).map(|(rests_on, payload)| (rests_on, (found, payload)))
    };
    let mut chain = Chain::default();
    let (rests_on, last) = chain.either(directory, name, read)?;
    chain.completed(fs, directory, rests_on, last)
}

/// What it rests on, and its own payload.
type Decoded = (Vec<CheckpointRef>, Bytes);

impl Chain {
    fn completed(
        mut self,
        fs: &dyn Fs,
        directory: &Path,
        rests_on: Vec<CheckpointRef>,
        last: (CheckpointRef, Bytes),
    ) -> Result<Self, CheckpointError> {
        for wanted in rests_on {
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
        self.either(directory, &wanted.name, |path| {
            let bytes = read_file(fs, path, wanted.length.saturating_add(1))?;
            // Before anything is believed that stands in it: a host that sees an old page of it sees no version.
            if bytes.len() as u64 != wanted.length || hash(&bytes) != wanted.hash {
                return Err(CheckpointError::Garbled(
                    path.to_owned(),
                    "it is not the one that the journal names",
                ));
            }
            decode(path, bytes)
        })
    }

    /// Reads the file of this name, or else its twin.
    fn either<T>(
        &mut self,
        directory: &Path,
        name: &str,
        read: impl Fn(&Path) -> Result<T, CheckpointError>,
    ) -> Result<T, CheckpointError> {
        read(&directory.join(name)).or_else(|damage| match (&damage, read(&twin_of(directory, name))) {
            (_, Ok(twin)) => {
                self.twinned.push(directory.join(name));
                Ok(twin)
            }
            // Nothing is given up for lost as long as the volume does not say that it is.
            (
                CheckpointError::Missing(_) | CheckpointError::Garbled(..),
                Err(error @ CheckpointError::Fs(_)),
            ) => Err(error),
            (_, Err(_)) => Err(damage),
        })
    }
}

fn twin_of(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}{TWIN}"))
}

/// So many bytes of it at most.
fn read_file(fs: &dyn Fs, path: &Path, most: u64) -> Result<Vec<u8>, CheckpointError> {
    match fs.read(path, most.min(BYTES_MAX)) {
        Err(error) if error.is_not_found() => Err(CheckpointError::Missing(path.to_owned())),
        bytes => Ok(bytes?),
    }
}

fn encode(New { payload, rests_on, .. }: New<'_>) -> Vec<u8> {
    let mut references = Vec::new();
    for CheckpointRef { name, length, hash } in rests_on {
        let (epoch, lsn) = parse_name(name).map_or((0, 0), |(epoch, lsn)| (epoch.get(), lsn));
        [epoch, lsn, *length, *hash].into_iter().for_each(|number| references.put_u64_le(number));
    }
    if !rests_on.is_empty() {
        // Each run is at most half as long as the one before it.
        references.insert(0, u8::try_from(rests_on.len()).unwrap_or(u8::MAX));
    }
    let mut crc = crc32fast::Hasher::new();
    crc.update(&references);
    crc.update(payload);
    let length = references.len() + payload.len();
    let mut bytes = Vec::with_capacity(HEADER_BYTES + length);
    bytes.put_slice(MAGIC);
    bytes.put_u32_le(if rests_on.is_empty() { WHOLE } else { RUN });
    bytes.put_u64_le(length as u64);
    bytes.put_u32_le(crc.finalize());
    bytes.put_slice(&references);
    bytes.put_slice(payload);
    bytes
}

fn decode(path: &Path, bytes: Vec<u8>) -> Result<Decoded, CheckpointError> {
    let garbled = |what| CheckpointError::Garbled(path.to_owned(), what);
    let mut bytes = Bytes::from(bytes);
    if bytes.len() < HEADER_BYTES {
        return Err(garbled("it is cut short"));
    }
    if bytes.split_to(MAGIC.len()) != MAGIC[..] {
        return Err(garbled("it does not begin like one"));
    }
    let (version, length, crc) = (bytes.get_u32_le(), bytes.get_u64_le(), bytes.get_u32_le());
    match version {
        WHOLE | RUN => {}
        0 => return Err(garbled("it has no version")),
        newer => return Err(CheckpointError::Newer(path.to_owned(), newer)),
    }
    if length != bytes.len() as u64 {
        return Err(garbled("its length is not what it says"));
    }
    if crc32fast::hash(&bytes) != crc {
        return Err(garbled("its checksum is wrong"));
    }
    let rests_on = if version == RUN { references(&mut bytes) } else { Some(Vec::new()) };
    Ok((rests_on.ok_or_else(|| garbled("it does not say what it rests on"))?, bytes))
}

/// Takes what a run rests on off the front of its payload.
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
