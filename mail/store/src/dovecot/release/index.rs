//! Encodes a Dovecot index as a snapshot and an empty log that continues from it.
//!
//! Invariants:
//! - The encoded index round-trips through `index::read`.
//! - The log names a predecessor. Otherwise Dovecot would treat it as a reset and discard the snapshot.

use super::cache;
use crate::dovecot::fields::padded;

/// Index 7.3 and log 1.3, as all of Dovecot 2.0 to 2.4 write them.
const INDEX_VERSION: [u8; 2] = [7, 3];
const LOG_VERSION: [u8; 2] = [1, 3];
const LITTLE_ENDIAN: u8 = 1;
const BASE_BYTES: u16 = 120;
const LOG_BYTES: u16 = 40;
/// Sequence number of the first log. Its predecessor never existed.
pub(super) const LOG_SEQUENCE: u32 = 2;
const NO_PREVIOUS_LOG: u32 = u32::MAX;
/// A record begins with its UID and its flags.
const RECORD_HEAD_BYTES: usize = 5;

const SEEN: u8 = 8;
const DELETED: u8 = 4;

/// An index extension: header bytes and a fixed-size record for each message.
pub(super) struct Extension {
    pub(super) name: &'static str,
    pub(super) header: Vec<u8>,
    pub(super) record_size: u16,
    /// 1, 2, 4 or 8.
    pub(super) alignment: u16,
}

/// The mailbox-wide values of an index.
pub(super) struct IndexHeader {
    /// The index id, which ties the log to the snapshot. It is the creation time in UNIX seconds.
    pub(super) id: u32,
    pub(super) uid_validity: u32,
    pub(super) uid_next: u32,
    pub(super) first_recent: u32,
    pub(super) highest_modseq: u64,
}

/// The two files of an index.
pub(super) struct Encoded {
    pub(super) snapshot: Vec<u8>,
    pub(super) log: Vec<u8>,
}

/// Builds an index one message at a time.
pub(super) struct Encoder {
    extensions: Vec<Extension>,
    /// Each extension's offset within a record.
    offsets: Vec<usize>,
    record_size: usize,
    records: Vec<u8>,
    messages: u32,
    seen: u32,
    deleted: u32,
}

impl Encoder {
    pub(super) fn new(extensions: Vec<Extension>) -> Self {
        let mut offsets = vec![0; extensions.len()];
        let mut end = RECORD_HEAD_BYTES;
        // Place the most strictly aligned extensions first to minimize padding.
        for alignment in [8, 4, 2, 1] {
            let aligned = extensions.iter().enumerate().filter(|(_, extension)| {
                extension.record_size > 0 && usize::from(extension.alignment) == alignment
            });
            for (number, extension) in aligned {
                offsets[number] = padded(end, alignment);
                end = offsets[number] + usize::from(extension.record_size);
            }
        }

        let widest = extensions.iter().map(|extension| usize::from(extension.alignment)).max();
        let record_size = padded(end, widest.unwrap_or(4).max(4));
        Self { extensions, offsets, record_size, records: Vec::new(), messages: 0, seen: 0, deleted: 0 }
    }

    /// Adds a message. UIDs must ascend. `fields` holds the record of each extension, in order.
    pub(super) fn push(&mut self, uid: u32, flags: u8, fields: &[&[u8]]) {
        let start = self.records.len();
        self.records.resize(start + self.record_size, 0);
        let record = &mut self.records[start..];
        record[..4].copy_from_slice(&uid.to_le_bytes());
        record[4] = flags;
        for (offset, field) in self.offsets.iter().zip(fields) {
            record[*offset..offset + field.len()].copy_from_slice(field);
        }
        self.messages += 1;
        self.seen += u32::from(flags & SEEN != 0);
        self.deleted += u32::from(flags & DELETED != 0);
    }

    pub(super) fn finish(self, head: &IndexHeader) -> Encoded {
        let mut snapshot = self.base_header(head);
        for (extension, offset) in self.extensions.iter().zip(&self.offsets) {
            snapshot.extend((extension.header.len() as u32).to_le_bytes());
            let reset_id = if extension.name == cache::NAME { cache::SEQUENCE } else { 0 };
            snapshot.extend(reset_id.to_le_bytes());
            let name = extension.name.as_bytes();
            for value in [*offset as u16, extension.record_size, extension.alignment, name.len() as u16] {
                snapshot.extend(value.to_le_bytes());
            }
            for part in [name, &extension.header] {
                snapshot.extend(part);
                snapshot.resize(padded(snapshot.len(), 8), 0);
            }
        }

        let header_size = (snapshot.len() as u32).to_le_bytes();
        snapshot[4..8].copy_from_slice(&header_size);
        snapshot.extend(self.records);
        Encoded { snapshot, log: log(head) }
    }

    fn base_header(&self, head: &IndexHeader) -> Vec<u8> {
        let mut header = vec![0; BASE_BYTES.into()];
        header[..2].copy_from_slice(&INDEX_VERSION);
        header[2..4].copy_from_slice(&BASE_BYTES.to_le_bytes());
        header[12] = LITTLE_ENDIAN;

        let log_end = u32::from(LOG_BYTES);
        for (offset, value) in [
            (8, self.record_size as u32),
            (16, head.id),
            (24, head.uid_validity),
            (28, head.uid_next),
            (32, self.messages),
            (40, self.seen),
            (44, self.deleted),
            (48, head.first_recent.clamp(1, head.uid_next)),
            (60, LOG_SEQUENCE),
            (64, log_end),
            (68, log_end),
            (76, NO_PREVIOUS_LOG),
        ] {
            header[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
        }
        header
    }
}

fn log(head: &IndexHeader) -> Vec<u8> {
    let mut log = vec![0; LOG_BYTES.into()];
    log[..2].copy_from_slice(&LOG_VERSION);
    log[2..4].copy_from_slice(&LOG_BYTES.to_le_bytes());
    for (offset, value) in
        [(4, head.id), (8, LOG_SEQUENCE), (12, LOG_SEQUENCE - 1), (16, LOG_BYTES.into()), (20, head.id)]
    {
        log[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
    }
    log[24..32].copy_from_slice(&head.highest_modseq.to_le_bytes());
    log[32] = LITTLE_ENDIAN;
    log
}

/// Returns the modseq extension. Its header records the log position up to which the modseqs are current.
pub(super) fn modseq(highest: u64) -> Extension {
    let mut header = highest.to_le_bytes().to_vec();
    header.extend(LOG_SEQUENCE.to_le_bytes());
    header.extend(u32::from(LOG_BYTES).to_le_bytes());
    Extension { name: "modseq", header, record_size: 8, alignment: 8 }
}
