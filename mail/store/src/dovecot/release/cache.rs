//! Writes a `dovecot.index.cache` with the single field `date.save`. Maildir and sdbox have no other place
//! for save dates. Without the cache, Dovecot uses the file's ctime, which cannot be set.
//!
//! Invariants:
//! - If Dovecot drops the cache or the field, only the save dates are lost.
//!
//! Layout, little-endian: a 32-byte header, the field list, then one record per message. The index holds each
//! record's offset.

use std::path::Path;

use nfs_compat::{Fs, Result};

use super::index::Extension;
use super::put;
use crate::dovecot::fields::padded;

/// Name of the index extension.
pub(super) const NAME: &str = "cache";
/// The cache file's sequence number. The extension's offsets are valid only if its reset id matches.
pub(super) const SEQUENCE: u32 = 1;
/// Version 1.1, with file offsets of 8 octets.
const VERSION: [u8; 4] = [1, 8, 1, 0];
/// Offset of the field list, just after the header: 32 / 4, encoded as four 7-bit groups with the high bit
/// set.
const FIELDS_AT: [u8; 4] = [0x80, 0x80, 0x80, 0x88];
const FIELD: &[u8] = b"date.save\0";
const OF_FIXED_SIZE: u8 = 0;
/// Caching decision: keep the field for all messages, including old ones.
const KEPT_FOR_ALL: u8 = 2;
const DATE_BYTES: u32 = 4;
const FIELDS_BYTES: usize = 22 + FIELD.len();
const RECORD_BYTES: usize = 16;

/// The save dates of a mailbox's messages, in UID order.
#[derive(Default)]
pub(super) struct SaveDates(Vec<u32>);

impl SaveDates {
    pub(super) fn extension() -> Extension {
        Extension { name: NAME, header: Vec::new(), record_size: 4, alignment: 4 }
    }

    /// Adds a date and returns the message's record for the index extension.
    pub(super) fn push(&mut self, save_date: i64) -> [u8; 4] {
        let offset = padded(32 + FIELDS_BYTES, 4) + self.0.len() * RECORD_BYTES;
        self.0.push(u32::try_from(save_date).unwrap_or(0));
        // Offset 0 means that there is no record.
        u32::try_from(offset).unwrap_or(0).to_le_bytes()
    }

    /// `now_unix_s` is the id of the index.
    pub(super) fn write(&self, fs: &dyn Fs, directory: &Path, now_unix_s: u32) -> Result<()> {
        let numbers = |all: &[u32]| all.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
        // There are no continued records and no records of expunged messages.
        let header = numbers(&[now_unix_s, SEQUENCE, 0, self.0.len() as u32, 0, 0]);
        // Next list (none), list length, field count, the field's last use, the field's size.
        let fields = numbers(&[0, FIELDS_BYTES as u32, 1, now_unix_s, DATE_BYTES]);
        let mut file =
            [&VERSION[..], &header, &FIELDS_AT, &fields, &[OF_FIXED_SIZE, KEPT_FOR_ALL], FIELD].concat();
        file.resize(padded(file.len(), 4), 0);
        for date in &self.0 {
            // Previous record (none), record length, field number, value.
            file.extend(numbers(&[0, RECORD_BYTES as u32, 0, *date]));
        }
        put(fs, directory, "dovecot.index.cache", &file)
    }
}
