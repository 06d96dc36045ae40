//! Scans a dbox file (`m.N` or `u.N`) for messages.
//!
//! The scan parses headers and metadata and skips bodies. After an unreadable message it searches for the
//! next header. The bytes in between are recovered as a message if their metadata is intact.
//!
//! Invariants:
//! - Every returned message has its whole body in the file, unless the file ends inside the body. In that
//!   case the partial body is kept.

use nfs_compat::Result;

use super::metadata::{self, DboxMetadata};
use super::window::Window;
use crate::dovecot::damage::DamageLog;

const HEADER_LINE_MAX: usize = 256;
const HEADER_BYTES_MIN: usize = 30;
const HEADER_BYTES_MAX: usize = 1024;
/// Enough for a message with ten thousand attachments.
const METADATA_BYTES_MAX: usize = 2 << 20;
const METADATA_BYTES: usize = 1024;
const SEARCH_BYTES: usize = 256 * 1024;
/// The start of a message header. These bytes do not occur in text.
const HEADER_MAGIC: &[u8] = b"\x01\x02N ";

/// The position and metadata of one message in a dbox file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DboxRecord {
    /// Offset of the message header. The mdbox map stores this offset.
    pub(crate) at: u64,
    pub(crate) body: u64,
    pub(crate) size: u64,
    end: u64,
    pub(crate) metadata: DboxMetadata,
    /// True if the metadata block is complete.
    is_whole: bool,
    /// True if the file ends inside the body.
    pub(crate) is_cut: bool,
}

/// The parsed first line of a dbox file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileHeader {
    length: usize,
    /// Bytes of each message's header.
    message_header: usize,
}

/// Parses a line such as `2 M1e C6b0267f4`: the version, then one-letter keys with values.
fn file_header(bytes: &[u8]) -> Option<FileHeader> {
    let line = &bytes[..memchr::memchr(b'\n', bytes).filter(|length| *length < HEADER_LINE_MAX)?];
    let mut fields = std::str::from_utf8(line).ok()?.split(' ');
    fields.next().filter(|version| matches!(*version, "1" | "2"))?;
    let size = fields.find_map(|field| usize::from_str_radix(field.strip_prefix('M')?, 16).ok())?;
    let message_header = Some(size).filter(|size| (HEADER_BYTES_MIN..=HEADER_BYTES_MAX).contains(size))?;
    Some(FileHeader { length: line.len() + 1, message_header })
}

/// Parses a message header and returns the body size.
pub(crate) fn message_header(bytes: &[u8]) -> Option<u64> {
    let size = bytes.get(13..29)?;
    let last = bytes.last()?;
    if !bytes.starts_with(HEADER_MAGIC) || *last != b'\n' || !size.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u64::from_str_radix(std::str::from_utf8(size).ok()?, 16).ok()
}

/// Returns all messages in file order.
pub(in crate::dovecot) fn scan(
    file: &mut Window<'_>,
    name: &str,
    damage: &mut DamageLog,
) -> Result<Vec<DboxRecord>> {
    let header = match file_header(file.at(0, HEADER_LINE_MAX)?) {
        Some(header) => header,
        None if file.length == 0 => {
            damage.report(name, "is empty");
            return Ok(Vec::new());
        }
        None => {
            damage.report(name, "the file header is unreadable; scanning for messages");
            FileHeader { length: 0, message_header: HEADER_BYTES_MIN }
        }
    };

    let mut found = Vec::new();
    let mut at = header.length as u64;
    while at < file.length {
        if let Some(message) = message(file, at, header.message_header)? {
            if !message.is_whole {
                damage.report(
                    name,
                    format!("the metadata of the message at {at} is truncated; dates or sizes may be lost"),
                );
            }
            at = message.end;
            found.push(message);
            continue;
        }

        let next = search(file, at + 1)?;
        let repaired = recover_message(file, at, next.unwrap_or(file.length), header.message_header)?;
        let (message, what) = match (repaired, next) {
            (Some(repaired), _) => (Some(repaired), "is damaged; it was recovered using its metadata"),
            (None, Some(_)) => (None, "is damaged; it is lost"),
            (None, None) => match partial_message(file, at, header.message_header)? {
                Some(cut) => (Some(cut), "is cut off by the end of the file; the partial message is kept"),
                None => (None, "was not completely written; it is skipped"),
            },
        };
        damage.report(name, format!("the message at {at} {what}"));
        found.extend(message);

        let Some(next) = next else { break };
        at = next;
    }
    Ok(found)
}

/// Reads the message whose header starts at `at`, if its body and metadata are present. Truncated metadata is
/// accepted at the end of the file, because the body matters more than its dates.
fn message(file: &mut Window<'_>, at: u64, header: usize) -> Result<Option<DboxRecord>> {
    let bytes = file.at(at, header)?;
    let Some(size) = bytes.get(..header).and_then(message_header) else { return Ok(None) };
    let body = at + header as u64;
    let Some(end) = body.checked_add(size).filter(|end| *end <= file.length) else { return Ok(None) };
    let Some((metadata, length, is_whole)) = metadata_at(file, end)? else { return Ok(None) };
    Ok(Some(DboxRecord { at, body, size, end: end + length, metadata, is_whole, is_cut: false }))
}

/// Returns the partial message at `at` when the file ends inside it.
fn partial_message(file: &mut Window<'_>, at: u64, header: usize) -> Result<Option<DboxRecord>> {
    let whole = file.at(at, header)?.get(..header).and_then(message_header);
    let body = at + header as u64;
    let size = whole.and_then(|_| file.length.checked_sub(body)).filter(|size| *size > 0);
    let message = |size| DboxRecord {
        at,
        body,
        size,
        end: file.length,
        metadata: DboxMetadata::default(),
        is_whole: false,
        is_cut: Some(size) < whole,
    };
    Ok(size.map(message))
}

/// Returns the metadata at `at`, its length including the magic, and whether it is complete. Returns `None`
/// if there is no metadata.
fn metadata_at(file: &mut Window<'_>, at: u64) -> Result<Option<(DboxMetadata, u64, bool)>> {
    let mut wanted = METADATA_BYTES;
    loop {
        let bytes = file.at(at, wanted)?;
        let magic = &bytes[..bytes.len().min(metadata::MAGIC.len())];
        let is_at_end = bytes.len() < wanted;
        if !metadata::MAGIC.starts_with(magic) || (magic.len() < metadata::MAGIC.len() && !is_at_end) {
            return Ok(None);
        }

        let (found, length) = metadata::parse(&bytes[magic.len()..]);
        match length {
            Some(length) => return Ok(Some((found, (magic.len() + length) as u64, true))),
            None if is_at_end => return Ok(Some((found, bytes.len() as u64, false))),
            None if wanted >= METADATA_BYTES_MAX => return Ok(None),
            None => wanted *= 4,
        }
    }
}

/// Finds the next message header at or after `from`.
fn search(file: &mut Window<'_>, from: u64) -> Result<Option<u64>> {
    let finder = memchr::memmem::Finder::new(HEADER_MAGIC);
    let mut at = from;
    while at < file.length {
        let bytes = file.at(at, SEARCH_BYTES)?;
        let is_header =
            |found: &usize| bytes.get(*found..found + HEADER_BYTES_MIN).and_then(message_header).is_some();
        if let Some(found) = finder.find_iter(bytes).find(is_header) {
            return Ok(Some(at + found as u64));
        }

        // Overlap the chunks, so that a header on a chunk boundary is found.
        let length = bytes.len() as u64;
        if at + length >= file.length || length <= HEADER_BYTES_MIN as u64 {
            return Ok(None);
        }
        at += length - HEADER_BYTES_MIN as u64;
    }
    Ok(None)
}

/// Recovers a message with a damaged header, if its metadata ends exactly where the next message starts.
fn recover_message(file: &mut Window<'_>, at: u64, next: u64, header: usize) -> Result<Option<DboxRecord>> {
    let body = at + header as u64;
    let finder = memchr::memmem::Finder::new(metadata::MAGIC);
    let mut from = body;
    while from < next {
        let bytes = file.at(from, SEARCH_BYTES)?;
        let length = bytes.len() as u64;
        let Some(found) = finder.find(bytes).map(|found| from + found as u64) else {
            if length <= metadata::MAGIC.len() as u64 {
                break;
            }
            from += length - metadata::MAGIC.len() as u64 + 1;
            continue;
        };
        if found >= next {
            break;
        }

        if let Some((metadata, length, is_whole)) = metadata_at(file, found)?
            && found + length == next
            && metadata.guid.is_some()
        {
            return Ok(Some(DboxRecord {
                at,
                body,
                size: found - body,
                end: next,
                metadata,
                is_whole,
                is_cut: false,
            }));
        }
        from = found + 1;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_from_headers() {
        let line = file_header(b"2 M1e C6b0267f4\n\x01\x02N").unwrap();
        assert_eq!(line, FileHeader { length: 16, message_header: 30 });
        assert_eq!(file_header(b"3 M1e\n"), None);
        assert_eq!(file_header(b"2 M1\n"), None);
        assert_eq!(file_header(b"2 M1e"), None);
        assert_eq!(message_header(b"\x01\x02N          0000000000000261\n"), Some(0x261));
        assert_eq!(message_header(&[0; 30]), None);
    }

    /// Scans a file of three messages after `change` has damaged it.
    fn scanned(change: impl Fn(&mut Vec<u8>)) -> (Vec<(u64, u64, bool)>, usize) {
        let mut bytes = b"2 M1e C6b0267f4\n".to_vec();
        for (text, guid) in [("one\n", 'a'), ("two two\n", 'b'), ("three\n", 'c')] {
            bytes.extend(
                format!("\x01\x02N          {:016X}\n{text}\n\x01\x03\nG{guid}\n\n", text.len()).bytes(),
            );
        }
        change(&mut bytes);
        let fs = nfs_compat::SimFs::new(1);
        let file = nfs_compat::Fs::create(&fs, "/m.1".as_ref()).unwrap();
        file.write_at(&bytes, 0).unwrap();
        let mut damage = DamageLog::default();
        let found = scan(&mut Window::new(&*file).unwrap(), "m.1", &mut damage).unwrap();
        let found = found.iter().map(|one| (one.at, one.size, one.metadata.guid.is_some()));
        (found.collect(), damage.into_reports().len())
    }

    #[test]
    fn damage_affects_only_the_damaged_message() {
        let (one, two, three) = ((16, 4, true), (58, 8, true), (104, 6, true));
        assert_eq!(scanned(|_| {}), (vec![one, two, three], 0));
        let header_lost = scanned(|bytes| bytes[58..70].fill(0));
        assert_eq!(header_lost, (vec![one, two, three], 1), "recovered using its metadata");
        let size_wrong = scanned(|bytes| bytes[86] = b'1');
        assert_eq!(size_wrong, (vec![one, two, three], 1));
        let metadata_lost = scanned(|bytes| bytes[96..104].fill(b'x'));
        assert_eq!(metadata_lost, (vec![one, three], 1));
        assert_eq!(scanned(|bytes| bytes.truncate(138)), (vec![one, two, (104, 4, false)], 1), "in its text");
        assert_eq!(scanned(|bytes| bytes.truncate(141)), (vec![one, two, (104, 6, false)], 1), "after it");
        assert_eq!(scanned(|bytes| bytes.truncate(120)), (vec![one, two], 1), "in its header");
    }
}
