//! The files of an mdbox store, and the messages in them.

use std::collections::HashMap;
use std::path::Path;

use nfs_compat::{Fs, Result};

use crate::dovecot::damage::DamageLog;
use crate::dovecot::dbox::SourceFile;
use crate::dovecot::dbox::scan::{DboxRecord, scan};
use crate::dovecot::dbox::window::Window;
use crate::dovecot::legacy::{Location, names};

/// Identifies a message by the index of its file in `files` and its index within that file.
pub(super) type StorageSlot = (usize, usize);

struct StoredFile {
    number: u32,
    source: SourceFile,
    messages: Vec<DboxRecord>,
    /// The number of mailbox references found for each message.
    uses: Vec<u16>,
}

pub(super) struct Storage {
    /// Sorted by number. If a number occurs twice, the file in the primary storage comes first.
    files: Vec<StoredFile>,
    /// Built on first use.
    by_guid: Option<HashMap<[u8; 16], StorageSlot>>,
}

impl Storage {
    /// Scans all storage files.
    pub(super) fn read(fs: &dyn Fs, at: &Location, damage: &mut DamageLog) -> Result<Self> {
        let mut found = list(fs, &at.root, false)?;
        if let Some(alternative) = &at.alternative {
            found.extend(list(fs, alternative, true)?);
        }
        found.sort_unstable();

        let mut files = Vec::with_capacity(found.len());
        for (number, is_alternative) in found {
            let below = format!("storage/m.{number}");
            let root = if is_alternative && let Some(alternative) = &at.alternative {
                alternative
            } else {
                &at.root
            };
            let file = match fs.open(&root.join(&below)) {
                // The file was purged after the listing, so its messages are in a newer file.
                Err(error) if error.is_not_found() => continue,
                file => file?,
            };

            let messages = scan(&mut Window::new(&*file)?, &below, damage)?;
            let uses = vec![0; messages.len()];
            let source = SourceFile { file: below.into(), is_alternative };
            files.push(StoredFile { number, source, messages, uses });
        }
        Ok(Self { files, by_guid: None })
    }

    pub(super) fn has(&self, number: u32) -> bool {
        self.files.binary_search_by_key(&number, |file| file.number).is_ok()
    }

    /// Finds the message that starts at `offset` in file `number`.
    pub(super) fn at(&self, number: u32, offset: u64) -> Option<StorageSlot> {
        let first = self.files.partition_point(|file| file.number < number);
        let files = self.files.iter().enumerate().skip(first).take_while(|(_, file)| file.number == number);
        files.into_iter().find_map(|(at, file)| {
            Some((at, file.messages.binary_search_by_key(&offset, |message| message.at).ok()?))
        })
    }

    pub(super) fn of_guid(&mut self, guid: [u8; 16]) -> Option<StorageSlot> {
        let files = &self.files;
        let by_guid = self.by_guid.get_or_insert_with(|| {
            let mut by_guid = HashMap::new();
            for (at, file) in files.iter().enumerate() {
                for (number, message) in file.messages.iter().enumerate() {
                    if let Some(guid) = message.metadata.short_guid() {
                        // Prefer the newest copy, which is the one that a purge keeps.
                        by_guid.insert(guid, (at, number));
                    }
                }
            }
            by_guid
        });
        by_guid.get(&guid).copied()
    }

    pub(super) fn stored(&self, (file, message): StorageSlot) -> &DboxRecord {
        &self.files[file].messages[message]
    }

    pub(super) fn source(&self, (file, _): StorageSlot) -> &SourceFile {
        &self.files[file].source
    }

    pub(super) fn add_reference(&mut self, (file, message): StorageSlot) {
        let uses = &mut self.files[file].uses[message];
        *uses = uses.saturating_add(1);
    }

    /// Iterates over all messages, each with its file number and its count of mailbox references.
    pub(super) fn messages(&self) -> impl Iterator<Item = (StorageSlot, u32, u16)> {
        self.files.iter().enumerate().flat_map(|(at, file)| {
            let uses = file.uses.iter().enumerate();
            uses.map(move |(message, uses)| ((at, message), file.number, *uses))
        })
    }
}

/// Numbers of the files `m.N` below a root.
fn list(fs: &dyn Fs, root: &Path, is_alternative: bool) -> Result<Vec<(u32, bool)>> {
    let names = names(fs, &root.join("storage"))?;
    let number = |name: &String| {
        let number: u32 = name.strip_prefix("m.")?.parse().ok()?;
        (format!("m.{number}") == *name).then_some((number, is_alternative))
    };
    Ok(names.iter().filter_map(number).collect())
}
