//! Packs: blocks of bodies, followed by an index. Each block also lists its own parts, so the index can be rebuilt.

use std::collections::BTreeMap;

use bincode::Options;
use crypt::KeyId;
use model::ContentId;
use model::op::EntryHeader;
use serde::{Deserialize, Serialize};

use crate::block::{BLOCK_BYTES, BlockReader, BlockWriter, Kind, encode};
use crate::error::if_readable;
use crate::names::{PACK, StoredFile};
use crate::{AccountKey, Error, FileId, Repository, Result};

/// A pack ends with the block that reaches this size.
pub(crate) const PACK_BYTES: usize = if cfg!(test) { 512 << 10 } else { 8 << 20 };
const BLOCK_PARTS_MAX: usize = 1024;

/// Identifies the stored octets of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BodyId {
    pub content: ContentId,
    pub size: u64,
}

impl BodyId {
    pub fn of(header: &EntryHeader) -> Self {
        Self { content: header.content, size: header.size }
    }

    pub(crate) fn is_one_part(self) -> bool {
        self.size <= BLOCK_BYTES as u64
    }

    pub(crate) fn parts(self) -> impl Iterator<Item = Part> {
        (0..self.size.max(1)).step_by(BLOCK_BYTES).map(move |offset| Part { body: self, offset })
    }
}

/// A body, or as much of it as fits into a block. The parts of a body can be in different packs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Part {
    pub body: BodyId,
    pub offset: u64,
}

impl Part {
    pub(crate) fn length(self) -> usize {
        self.body.size.saturating_sub(self.offset).min(BLOCK_BYTES as u64) as usize
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct IndexRow {
    pub block_at: u32,
    pub parts: Vec<Part>,
}

#[derive(Default)]
pub(crate) struct BodyBlock {
    parts: Vec<Part>,
    data: Vec<u8>,
}

impl BodyBlock {
    pub(crate) fn read(reader: &mut BlockReader) -> Result<Self> {
        let (Kind::Bodies, bytes) = reader.block()? else { return Err(reader.damaged()) };
        let mut rest = &bytes[..];
        let parts = bincode::options().deserialize_from(&mut rest).map_err(|_| reader.damaged())?;
        Ok(Self { parts, data: rest.to_vec() })
    }

    pub(crate) fn get(&self, wanted: Part) -> Option<&[u8]> {
        let position = self.parts.iter().position(|part| *part == wanted)?;
        let start: usize = self.parts[..position].iter().map(|part| part.length()).sum();
        self.data.get(start..start + wanted.length())
    }
}

pub(crate) struct Pack {
    pub file: StoredFile,
    pub key: Option<KeyId>,
    /// Why some of it cannot be read, as far as that is known.
    pub fault: Option<Error>,
}

impl Pack {
    /// Reads the index, or else the sound blocks.
    pub(crate) fn open(repository: &Repository, file: &StoredFile) -> Result<(Self, Vec<IndexRow>)> {
        let mut reader = BlockReader::new(repository, file);
        let (index, fault) = match reader.last_value() {
            Ok(index) => (index, None),
            Err(error @ Error::Damaged(_)) => (rebuild_index(&mut reader)?, Some(error)),
            Err(error) if error.is_unreadable() => (Vec::new(), Some(error)),
            Err(error) => return Err(error),
        };
        Ok((Self { file: reader.file, key: reader.key, fault }, index))
    }
}

fn rebuild_index(reader: &mut BlockReader) -> Result<Vec<IndexRow>> {
    let mut index = Vec::new();
    reader.offset = 0;
    while reader.offset < reader.file.size
        && let Ok(block_at) = u32::try_from(reader.offset)
    {
        match if_readable(BodyBlock::read(reader))? {
            Some(block) => index.push(IndexRow { block_at, parts: block.parts }),
            None => reader.skip_damage()?,
        }
    }
    Ok(index)
}

/// Writes parts into as many packs as they need.
pub(crate) struct PackWriter<'a> {
    repository: &'a Repository,
    directory: String,
    id: FileId,
    file: Option<BlockWriter<'a>>,
    index: Vec<IndexRow>,
    block: BodyBlock,
    pub written: Vec<FileId>,
    /// The pack of each part that was added.
    pub places: BTreeMap<Part, FileId>,
    pub written_bytes: u64,
}

impl<'a> PackWriter<'a> {
    /// The new packs sort after the `existing` ones of the same sequence number.
    pub(crate) fn new(
        repository: &'a Repository,
        account: AccountKey,
        sequence: u32,
        now_us: u64,
        existing: &[Pack],
    ) -> Self {
        let last = existing.iter().rfind(|pack| pack.file.id.sequence == sequence);
        let time_us = last.map_or(0, |pack| pack.file.id.time_us.saturating_add(1)).max(now_us);
        Self {
            repository,
            directory: account.directory(),
            id: FileId { sequence, time_us, tag: rand::random() },
            file: None,
            index: Vec::new(),
            block: BodyBlock::default(),
            written: Vec::new(),
            places: BTreeMap::new(),
            written_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, part: Part, data: &[u8]) -> Result<()> {
        debug_assert_eq!(part.length(), data.len());
        if self.block.data.len() + data.len() > BLOCK_BYTES || self.block.parts.len() == BLOCK_PARTS_MAX {
            self.end_block()?;
        }
        if self.file.as_ref().is_some_and(|file| file.offset() >= PACK_BYTES) {
            self.end_pack()?;
        }

        self.places.insert(part, self.id);
        self.block.parts.push(part);
        self.block.data.extend_from_slice(data);
        Ok(())
    }

    fn end_block(&mut self) -> Result<()> {
        if self.block.parts.is_empty() {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                self.file.insert(BlockWriter::new(self.repository, &self.directory, &self.id.name(PACK))?)
            }
        };

        let parts = std::mem::take(&mut self.block.parts);
        let mut bytes = encode(&parts)?;
        bytes.append(&mut self.block.data);
        self.index.push(IndexRow { block_at: file.offset() as u32, parts });
        file.block(Kind::Bodies, &bytes)
    }

    /// Makes all parts durable.
    pub(crate) fn end_pack(&mut self) -> Result<()> {
        self.end_block()?;
        let Some(mut file) = self.file.take() else { return Ok(()) };
        file.last_value(&std::mem::take(&mut self.index))?;
        self.written_bytes += file.finish()?;

        self.written.push(self.id);
        self.id.tag = self.id.tag.wrapping_add(1);
        Ok(())
    }
}
