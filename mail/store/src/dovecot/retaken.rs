//! Remembers up to which UIDs an adopted dbox was copied again, after Dovecot had added mail to it.
//!
//! The file has a line for each mailbox, with its UIDVALIDITY and UIDNEXT.

use std::collections::BTreeMap;

use nfs_compat::{Fs, Result, publish};

use super::LegacyStore;
use crate::paths::Home;

const FILE: &str = "retaken";
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The first UID that was not copied, by UIDVALIDITY.
pub fn read(fs: &dyn Fs, home: &Home) -> BTreeMap<u32, u32> {
    let bytes = fs.read(&home.roost_dir().join(FILE), FILE_BYTES_MAX).unwrap_or_default();
    let numbers = |line: &str| {
        let (validity, next) = line.split_once(' ')?;
        Some((validity.parse().ok()?, next.parse().ok()?))
    };
    String::from_utf8_lossy(&bytes).lines().filter_map(numbers).collect()
}

pub fn write(fs: &dyn Fs, home: &Home, store: &LegacyStore) -> Result<()> {
    let line =
        |mailbox: &super::LegacyMailbox| Some(format!("{} {}\n", mailbox.uid_validity?, mailbox.uid_next));
    let text: String = store.mailboxes.iter().filter_map(line).collect();
    publish(fs, &home.roost_dir(), FILE, text.as_bytes())
}
