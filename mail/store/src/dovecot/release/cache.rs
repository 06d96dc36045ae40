//! `dovecot.index.cache` with one field, `date.save`: the only place that a Maildir or sdbox has for when a message was saved. Without it
//! Dovecot takes the time at which the file changed last, which nobody can set.
//!
//! Invariants
//! - It is a cache: a Dovecot that drops it, or the field, loses these dates and nothing else.
//!
//! Layout, little-endian: a header of 32 octets, the list of fields, a record for each message. The index says where that begins.

use std::path::Path;

use nfs_compat::{Fs, Result};

use super::index::Extension;
use super::put;
use crate::dovecot::fields::padded;

/// Of the index's extension.
pub(super) const NAME: &str = "cache";
/// Of the file. The extension has it, too, or its offsets mean nothing.
pub(super) const SEQUENCE: u32 = 1;
/// Version 1.1, with file offsets of 8 octets.
const VERSION: [u8; 4] = [1, 8, 1, 0];
/// The list of fields begins behind the header: a quarter of 32, in four groups of seven bits that each have the eighth set.
const FIELDS_AT: [u8; 4] = [0x80, 0x80, 0x80, 0x88];
const FIELD: &[u8] = b"date.save\0";
const OF_FIXED_SIZE: u8 = 0;
/// And not only for recent messages.
const KEPT_FOR_ALL: u8 = 2;
const DATE_BYTES: u32 = 4;
const FIELDS_BYTES: usize = 22 + FIELD.len();
const RECORD_BYTES: usize = 16;

/// The save dates of a mailbox's messages, in their order.
#[derive(Default)]
pub(super) struct SaveDates(Vec<u32>);

impl SaveDates {
    pub(super) fn extension() -> Extension {
        Extension { name: NAME, header: Vec::new(), record_size: 4, alignment: 4 }
    }

    /// Returns the message's bytes of the extension.
    pub(super) fn push(&mut self, save_date: i64) -> [u8; 4] {
        let offset = padded(32 + FIELDS_BYTES, 4) + self.0.len() * RECORD_BYTES;
        self.0.push(u32::try_from(save_date).unwrap_or(0));
        // At 0 there is no record.
        u32::try_from(offset).unwrap_or(0).to_le_bytes()
    }

    /// `now_unix_s` is the id of the index.
    pub(super) fn write(&self, fs: &dyn Fs, directory: &Path, now_unix_s: u32) -> Result<()> {
        let numbers = |all: &[u32]| all.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
        // No record goes on in another, and none is of a message that is gone.
        let header = numbers(&[now_unix_s, SEQUENCE, 0, self.0.len() as u32, 0, 0]);
        // No later list; its length; one field, when that was asked for last, and its size.
        let fields = numbers(&[0, FIELDS_BYTES as u32, 1, now_unix_s, DATE_BYTES]);
        let mut file =
            [&VERSION[..], &header, &FIELDS_AT, &fields, &[OF_FIXED_SIZE, KEPT_FOR_ALL], FIELD].concat();
        file.resize(padded(file.len(), 4), 0);
        for date in &self.0 {
            // No earlier record; its length; the first field.
            file.extend(numbers(&[0, RECORD_BYTES as u32, 0, *date]));
        }
        put(fs, directory, "dovecot.index.cache", &file)
    }
}
