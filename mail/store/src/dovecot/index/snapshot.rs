//! Parses `dovecot.index`, a periodically rewritten snapshot of the index state. Later changes are in the
//! log.

use super::state::{BASE_BYTES, INDEX_ID, Index, KEYWORDS_MAX, KnownExtension, NEXT_UID, UID_VALIDITY};
use crate::dovecot::fields::{padded, u16_at, u32_at, u64_at};

const MAJOR: u8 = 7;
const LITTLE_ENDIAN: u8 = 1;
const HEADER_BYTES_MIN: usize = 72;
const RECORD_BYTES_MIN: usize = 8;
/// Bounds memory use, because keyword names can overlap in a corrupt header.
const KEYWORD_BYTES_MAX: usize = 1024;

/// A fully or partly readable snapshot.
pub(super) struct Snapshot {
    pub(super) index: Index,
    /// The reason, if some messages are missing.
    pub(super) damage: Option<&'static str>,
}

/// The position of an extension's data within a message record.
struct ExtensionSlot {
    number: usize,
    offset: usize,
    size: usize,
}

pub(super) fn parse(bytes: &[u8]) -> Result<Snapshot, &'static str> {
    let base_size = check(bytes)?;
    let field = |at| u32_at(bytes, at).ok_or("its header is truncated");
    let header_size = field(4)? as usize;
    let record_size = field(8)? as usize;
    let count = field(32)? as usize;
    let header = bytes.get(..header_size).ok_or("its header is truncated")?;
    if record_size < RECORD_BYTES_MIN {
        return Err("invalid record size");
    }

    let mut index = Index::empty(0);
    let known = base_size.min(BASE_BYTES);
    index.base[..known].copy_from_slice(&bytes[..known]);
    let uid_next = index.get(NEXT_UID);
    if index.get(INDEX_ID) == 0 || uid_next == 0 || (index.get(UID_VALIDITY) == 0 && uid_next != 1) {
        return Err("invalid values in the header");
    }

    let parts = extensions(header, base_size, record_size, &mut index)?;
    let mut damage = None;
    let mut there = 0;
    for record in bytes[header_size..].chunks_exact(record_size).take(count) {
        there += 1;
        let (Some(uid), Some(flags)) = (u32_at(record, 0), record.get(4)) else { continue };
        if !index.append(uid, *flags) {
            damage = Some("it has messages that are out of order");
            continue;
        }
        if let Some(row) = index.row_of(uid) {
            for part in &parts {
                let data = record.get(part.offset..part.offset + part.size).unwrap_or_default();
                index.extensions[part.number].records.write(row, data);
            }
        }
    }
    if there < count {
        damage = Some("it is truncated in the middle of its message records");
    }

    let modseq = index.header(KnownExtension::Modseq);
    index.highest_modseq = u64_at(modseq, 0).unwrap_or(0);
    Ok(Snapshot { index, damage })
}

/// Validates the base header and returns its size.
fn check(bytes: &[u8]) -> Result<usize, &'static str> {
    match (bytes.first(), u16_at(bytes, 2), bytes.get(12)) {
        (Some(&MAJOR), Some(base_size), Some(flags)) => {
            let base_size = usize::from(base_size);
            if flags & LITTLE_ENDIAN == 0 {
                Err("it was written by a big-endian machine")
            } else if base_size < HEADER_BYTES_MIN || base_size > bytes.len() {
                Err("invalid header size")
            } else {
                Ok(base_size)
            }
        }
        (None | Some(_), None | Some(_), None | Some(_)) => Err("unrecognized index format"),
    }
}

/// Parses the extension headers. Returns the record position of each known extension.
fn extensions(
    header: &[u8],
    base_size: usize,
    record_size: usize,
    index: &mut Index,
) -> Result<Vec<ExtensionSlot>, &'static str> {
    const BROKEN: &str = "its extensions cannot be read";

    let mut parts = Vec::new();
    let mut at = padded(base_size, 8);
    while at.saturating_add(16) <= header.len() {
        let size = u32_at(header, at).ok_or(BROKEN)? as usize;
        let reset_id = u32_at(header, at + 4).ok_or(BROKEN)?;
        let field = |offset: usize| u16_at(header, at + offset).map(usize::from).ok_or(BROKEN);
        let offset = field(8)?;
        let extension_size = field(10)?;
        let name_length = field(14)?;

        let name = header.get(at + 16..at + 16 + name_length).ok_or(BROKEN)?;
        let data_at = padded(at + 16 + name_length, 8);
        let data_end = data_at.checked_add(size).ok_or(BROKEN)?;
        let data = header.get(data_at..data_end).ok_or(BROKEN)?;
        if name.is_empty() || (extension_size > 0 && offset + extension_size > record_size) {
            return Err(BROKEN);
        }

        let count = index.extensions.len();
        if index.extension_named(name) != Some(count) {
            return Err("duplicate extension name");
        }

        let extension = &mut index.extensions[count];
        extension.reset_id = reset_id;
        extension.record_size = extension_size;
        extension.write_header(0, data);
        if extension.known == Some(KnownExtension::Keywords) {
            index.keywords = keywords(data).ok_or("its keywords cannot be read")?;
            index.widen_keywords(extension_size);
        }

        if index.extensions[count].known.is_some() && extension_size > 0 {
            parts.push(ExtensionSlot { number: count, offset, size: extension_size });
        }
        at = padded(data_end, 8);
    }
    Ok(parts)
}

/// Parses keyword names: a count, an offset per name, then the NUL-terminated names.
fn keywords(data: &[u8]) -> Option<Vec<Box<str>>> {
    if data.is_empty() {
        return Some(Vec::new());
    }
    let count = (u32_at(data, 0)? as usize).min(KEYWORDS_MAX);
    let names = data.get(4 + count * 8..)?;
    let name = |number: usize| {
        let start = u32_at(data, 4 + number * 8 + 4)? as usize;
        let name = names.get(start..)?.split(|byte| *byte == 0).next()?;
        std::str::from_utf8(name).ok().filter(|name| name.len() <= KEYWORD_BYTES_MAX).map(Box::from)
    };
    (0..count).map(name).collect()
}
