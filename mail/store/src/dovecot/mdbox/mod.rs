//! Reads a Dovecot mdbox store. The messages of all mailboxes share the files `storage/m.N`. A mailbox index
//! refers to a message by its map UID, and the map gives its file and offset.
//!
//! Invariants:
//! - Mailboxes are read first, then the map, then the files, so that messages saved concurrently are found.
//! - Each file is scanned once, however many mailboxes reference its messages.
//! - An expunged message does not reappear unless every record of the expunge is lost.

use std::collections::BTreeMap;

use model::Uid;
use nfs_compat::{Fs, Result};

use super::acl;
use super::cache::describe_missing;
use super::damage::DamageLog;
use super::dbox::{self, IndexContext};
use super::fields::u32_at;
use super::index::{self, IndexRow, KnownExtension, LoadedIndex};
use super::index_flags::PendingExpunges;
use super::legacy::{LegacyMailbox, Location};
use super::tree::{self, Directory};

mod map;
mod orphans;
mod storage;

use map::Map;
use storage::{Storage, StorageSlot};

/// A mailbox whose index has been read but whose messages have not been located yet.
struct IndexedMailbox {
    directory: Directory,
    read: Option<LoadedIndex>,
}

/// Describes a mailbox whose index may be missing messages.
struct IncompleteIndex {
    /// The first UID that the index does not cover.
    unknown_from: u32,
    /// The highest map UID in the index.
    last_known: u32,
}

impl IncompleteIndex {
    fn of(opened: &IndexedMailbox) -> Option<Self> {
        let read = opened.read.as_ref();
        if read.is_some_and(|read| dbox::is_whole(&opened.directory, read)) {
            return None;
        }
        let known = read.into_iter().flat_map(|read| read.index.messages()).map(map_uid);
        let last_known = known.max().unwrap_or(0);
        let unknown_from = read.map_or(1, |read| read.index.uid_next());
        Some(Self { unknown_from, last_known })
    }
}

pub(super) fn read(fs: &dyn Fs, at: &Location, damage: &mut DamageLog) -> Result<Vec<LegacyMailbox>> {
    let mut opened = Vec::new();
    for directory in tree::mailboxes(fs, at, damage)? {
        let path = at.root.join(&directory.below);
        let read = index::read(fs, &path, "dovecot.index", &directory.below, damage)?;
        if read.is_none() {
            damage.report(
                &directory.below,
                "it has no index any more; flags and UIDs of its messages are lost",
            );
        }
        opened.push(IndexedMailbox { directory, read });
    }

    let map = Map::read(fs, &at.root, damage)?;
    let mut storage = Storage::read(fs, at, damage)?;
    let mut mailboxes = Vec::with_capacity(opened.len());
    for opened in &opened {
        mailboxes.push(mailbox(fs, at, opened, &map, &mut storage, damage)?);
    }

    let lost = opened
        .iter()
        .filter_map(|opened| Some((opened.directory.name.clone(), IncompleteIndex::of(opened)?)));
    orphans::recover(&mut mailboxes, &map, &storage, &lost.collect(), damage);
    Ok(mailboxes)
}

fn mailbox(
    fs: &dyn Fs,
    at: &Location,
    opened: &IndexedMailbox,
    map: &Map,
    storage: &mut Storage,
    damage: &mut DamageLog,
) -> Result<LegacyMailbox> {
    let IndexedMailbox { directory, read } = opened;
    let mut mailbox = dbox::mailbox(fs, &at.root, directory, read.as_ref())?;
    mailbox.access = acl::of_mailbox(fs, at, directory, damage)?;
    let (Some(read), Some(marks)) = (read, IndexContext::of(read.as_ref(), directory, damage)) else {
        return Ok(mailbox);
    };

    let expunged = PendingExpunges::of(&read.pending);
    let mut lost: BTreeMap<Option<u32>, Vec<u32>> = BTreeMap::new();
    for indexed in read.index.messages() {
        let Some(uid) = Uid::new(indexed.uid()) else { continue };
        if !mailbox.is_whole && map.is_expunged(map_uid(indexed)) {
            continue;
        }

        let found = find(indexed, map, storage);
        if let Some(slot) = found {
            storage.add_reference(slot);
        }
        if expunged.has(uid.get()) {
            continue;
        }

        let Some(slot) = found else {
            let number = map.place(map_uid(indexed)).map(|(file, _)| file);
            lost.entry(number).or_default().push(uid.get());
            let file = number.map_or_else(|| "storage".to_owned(), |number| format!("storage/m.{number}"));
            mailbox.damaged.push(dbox::missing_message(uid, &file, Some((indexed, &marks))));
            continue;
        };

        let mut message = dbox::message(uid, storage.stored(slot), storage.source(slot));
        dbox::apply_index(&mut message, indexed, &marks);
        message.save_date = u32_at(indexed.field(KnownExtension::Mdbox), 4).map(i64::from);
        if message.guid.is_none() {
            message.guid = indexed.guid().map(|guid| model::MailboxId::from_bytes(guid).to_string().into());
        }
        if storage.stored(slot).metadata.received.is_none() {
            message.internal_date = message.save_date.unwrap_or(0);
        }

        mailbox.damaged.extend(dbox::truncated_message(&message, storage.stored(slot)));
        mailbox.messages.push(message);
    }

    describe_missing(fs, &at.root.join(&directory.below), &read.index, &mut mailbox.damaged)?;
    expunged.raise_modseq(&mut mailbox);

    if lost.keys().any(|file| file.is_none_or(|file| !storage.has(file))) {
        dbox::check_mounted(fs, at.alternative.as_deref())?;
    }
    for (file, uids) in lost {
        let from = file.map_or_else(|| "the storage".to_owned(), |file| format!("storage/m.{file}"));
        damage.report(&directory.below, format!("lost with a part of {from}: {}", dbox::format_uids(&uids)));
    }
    Ok(mailbox)
}

fn map_uid(indexed: IndexRow<'_>) -> u32 {
    u32_at(indexed.field(KnownExtension::Mdbox), 0).unwrap_or(0)
}

/// Locates a message through the map, or by GUID if the map entry is missing or wrong.
fn find(indexed: IndexRow<'_>, map: &Map, storage: &mut Storage) -> Option<StorageSlot> {
    let mapped = map.place(map_uid(indexed)).and_then(|(file, offset)| storage.at(file, offset));
    let Some(guid) = indexed.guid() else { return mapped };
    let is_it =
        |slot: &StorageSlot| storage.stored(*slot).metadata.short_guid().is_none_or(|found| found == guid);
    match mapped.filter(is_it) {
        Some(slot) => Some(slot),
        None => storage.of_guid(guid).or(mapped),
    }
}
