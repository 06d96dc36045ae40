//! sdbox: a file `u.UID` for each message, in the directory of its mailbox, or in the same directory below the alternative root.
//!
//! Invariants
//! - The index says which messages there are. Files of which it says nothing count only if a part of it is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{MailboxId, Uid};
use nfs_compat::{Fs, Result};

use super::access;
use super::cache::take_save_dates;
use super::damage::Damage;
use super::dbox::scan::scan;
use super::dbox::window::Window;
use super::dbox::{self, Marks, Source};
use super::former::{FormerMailbox, FormerMessage, Location, names};
use super::index::{self, Read};
use super::marks::Expunged;
use super::tree::{self, Directory};
use crate::format::maildir::unix_seconds;

pub(super) fn read(fs: &dyn Fs, at: &Location, damage: &mut Damage) -> Result<Vec<FormerMailbox>> {
    let directories = tree::mailboxes(fs, at, damage)?;
    directories.iter().map(|directory| mailbox(fs, at, directory, damage)).collect()
}

fn mailbox(fs: &dyn Fs, at: &Location, directory: &Directory, damage: &mut Damage) -> Result<FormerMailbox> {
    let path = at.root.join(&directory.below);
    let read = index::read(fs, &path, "dovecot.index", &directory.below, damage)?;
    if read.is_none() {
        damage.tell(&directory.below, "it has no index any more; flags of its messages are lost");
    }
    let files = files(fs, at, directory)?;
    let mut mailbox = dbox::mailbox(directory, read.as_ref());
    mailbox.access = access::of_mailbox(fs, at, directory, damage)?;
    let marks = Marks::of(read.as_ref(), directory, damage);
    let expunged = Expunged::of(read.as_ref().map_or(&[], |read| &read.pending));
    let mut lost = Vec::new();
    for uid in uids(read.as_ref(), &files).into_iter().filter(|uid| !expunged.has(uid.get())) {
        let message = match files.get(&uid.get()) {
            Some(is_alternative) => message(fs, at, &mailbox, (directory, uid, *is_alternative), damage)?,
            None => None,
        };
        let Some(mut message) = message else {
            lost.push(uid.get());
            continue;
        };
        let indexed = read.as_ref().and_then(|read| read.index.message(uid.get()));
        match (indexed, &marks) {
            (Some(indexed), Some(marks)) => dbox::mark(&mut message, indexed, marks),
            (None | Some(_), None | Some(_)) => message.modseq = mailbox.highest_modseq,
        }
        mailbox.uid_next = mailbox.uid_next.max(uid.get().saturating_add(1));
        mailbox.messages.push(message);
    }
    expunged.raise(&mut mailbox);
    if let Some(read) = &read {
        take_save_dates(fs, &path, &read.index, &mut mailbox.messages)?;
    }
    if lost.iter().any(|uid| !files.contains_key(uid)) {
        dbox::is_mounted(fs, at.alternative.as_deref())?;
    }
    if !lost.is_empty() {
        damage.tell(&directory.below, format!("lost with their files: {}", dbox::named(&lost)));
    }
    Ok(mailbox)
}

/// Messages that the mailbox has.
fn uids(read: Option<&Read>, files: &BTreeMap<u32, bool>) -> Vec<Uid> {
    let indexed = read.into_iter().flat_map(|read| read.index.messages()).map(|message| message.uid());
    let unknown_from = match read {
        None => Some(1),
        Some(read) => read.has_gap.then(|| read.index.uid_next()),
    };
    let unknown = unknown_from.into_iter().flat_map(|from| files.range(from..)).map(|(uid, _)| *uid);
    indexed.chain(unknown).filter_map(Uid::new).collect()
}

/// UIDs that have a file, and whether that is in the alternative storage.
fn files(fs: &dyn Fs, at: &Location, directory: &Directory) -> Result<BTreeMap<u32, bool>> {
    let mut files = BTreeMap::new();
    let alternative = at.alternative.as_ref().map(|root| (root, true));
    for (root, is_alternative) in alternative.into_iter().chain([(&at.root, false)]) {
        for name in names(fs, &root.join(&directory.below))? {
            let uid = name.strip_prefix("u.").and_then(|uid| uid.parse::<u32>().ok());
            if let Some(uid) = uid.filter(|uid| format!("u.{uid}") == name) {
                files.insert(uid, is_alternative);
            }
        }
    }
    Ok(files)
}

/// `None`: the file has no message that can be read.
fn message(
    fs: &dyn Fs,
    at: &Location,
    mailbox: &FormerMailbox,
    (directory, uid, is_alternative): (&Directory, Uid, bool),
    damage: &mut Damage,
) -> Result<Option<FormerMessage>> {
    let file: Arc<str> = format!("{}/u.{uid}", directory.below).into();
    let root = at.alternative.as_ref().filter(|_| is_alternative).unwrap_or(&at.root);
    let open = match fs.open(&root.join(&*file)) {
        Err(error) if error.is_not_found() => return Ok(None),
        open => open?,
    };
    let stored = scan(&mut Window::new(&*open)?, &file, damage)?;
    let Some(stored) = stored.first() else { return Ok(None) };
    let mut message = dbox::message(uid, stored, &Source { file, is_alternative });
    let times = open.metadata()?;
    message.save_date = Some(unix_seconds(times.changed));
    if stored.metadata.received.is_none() {
        message.internal_date = unix_seconds(times.modified);
    }
    // A copy is a link to the same file, but has links of its own to the attachments.
    if let Some(guid) = mailbox.guid.map(MailboxId::from_bytes) {
        for attachment in &mut message.place.attachments {
            attachment.file = format!("{}-{guid}-{uid}", attachment.file).into();
        }
    }
    Ok(Some(message))
}
