//! Reads a Dovecot sdbox store. Each message is a file `u.UID` in its mailbox's directory, under the primary
//! or the alternative root.
//!
//! Invariants:
//! - The index determines which messages exist. As in Dovecot's own repair, a file at or above the index's
//!   next UID is also a message, because the end of the index was lost or never written.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{MailboxId, Uid};
use nfs_compat::{Fs, IfPresent as _, Result};

use super::acl;
use super::cache::{apply_save_dates, describe_missing};
use super::damage::DamageLog;
use super::dbox::scan::scan;
use super::dbox::window::Window;
use super::dbox::{self, IndexContext, SourceFile};
use super::index::{self, LoadedIndex};
use super::index_flags::PendingExpunges;
use super::legacy::{LegacyMailbox, LegacyMessage, Location, names};
use super::tree::{self, Directory};
use crate::format::maildir::unix_seconds;

pub(super) fn read(fs: &dyn Fs, at: &Location, damage: &mut DamageLog) -> Result<Vec<LegacyMailbox>> {
    let directories = tree::mailboxes(fs, at, damage)?;
    directories.iter().map(|directory| mailbox(fs, at, directory, damage)).collect()
}

fn mailbox(
    fs: &dyn Fs,
    at: &Location,
    directory: &Directory,
    damage: &mut DamageLog,
) -> Result<LegacyMailbox> {
    let path = at.root.join(&directory.below);
    let read = index::read(fs, &path, "dovecot.index", &directory.below, damage)?;
    if read.is_none() {
        damage.report(&directory.below, "it has no index any more; flags of its messages are lost");
    }

    let files = files(fs, at, directory)?;
    let mut mailbox = dbox::mailbox(fs, &at.root, directory, read.as_ref())?;
    mailbox.access = acl::of_mailbox(fs, at, directory, damage)?;
    let marks = IndexContext::of(read.as_ref(), directory, damage);
    let expunged = PendingExpunges::of(read.as_ref().map_or(&[], |read| &read.pending));
    let mut lost = Vec::new();
    if let Some(read) = &read {
        report_unindexed(&mut mailbox, read, &files, directory, damage);
    }

    for uid in uids(read.as_ref(), &files).into_iter().filter(|uid| !expunged.has(uid.get())) {
        let message = match files.get(&uid.get()) {
            Some(is_alternative) => message(fs, at, &mut mailbox, (directory, uid, *is_alternative), damage)?,
            None => None,
        };
        let indexed = read.as_ref().and_then(|read| read.index.message(uid.get()));
        let Some(mut message) = message else {
            lost.push(uid.get());
            let file = format!("{}/u.{uid}", directory.below);
            mailbox.damaged.push(dbox::missing_message(uid, &file, indexed.zip(marks.as_ref())));
            continue;
        };

        match (indexed, &marks) {
            (Some(indexed), Some(marks)) => dbox::apply_index(&mut message, indexed, marks),
            (None | Some(_), None | Some(_)) => message.modseq = mailbox.highest_modseq,
        }
        mailbox.messages.push(message);
    }

    // Even an unreadable file has used up its UID.
    if let Some((last, _)) = files.last_key_value().filter(|(last, _)| **last >= mailbox.uid_next) {
        mailbox.uid_next = last.saturating_add(1);
        mailbox.is_vouched_for = false;
    }

    expunged.raise_modseq(&mut mailbox);
    if let Some(read) = &read {
        apply_save_dates(fs, &path, &read.index, &mut mailbox.messages)?;
        describe_missing(fs, &path, &read.index, &mut mailbox.damaged)?;
    }

    if lost.iter().any(|uid| !files.contains_key(uid)) {
        dbox::check_mounted(fs, at.alternative.as_deref())?;
    }
    if !lost.is_empty() {
        damage.report(&directory.below, format!("lost with their files: {}", dbox::format_uids(&lost)));
    }
    Ok(mailbox)
}

/// Reports files beyond the end of the index, and marks the mailbox as incomplete if there are any.
fn report_unindexed(
    mailbox: &mut LegacyMailbox,
    read: &LoadedIndex,
    files: &BTreeMap<u32, bool>,
    directory: &Directory,
    damage: &mut DamageLog,
) {
    let unknown: Vec<u32> = files.range(read.index.uid_next()..).map(|(uid, _)| *uid).collect();
    if !unknown.is_empty() {
        mailbox.is_whole = false;
        damage.report(
            &directory.below,
            format!(
                "adopted without flags, since the index ends before them: {}",
                dbox::format_uids(&unknown)
            ),
        );
    }
}

/// Returns the UIDs in the index, followed by those of files beyond its end.
fn uids(read: Option<&LoadedIndex>, files: &BTreeMap<u32, bool>) -> Vec<Uid> {
    let indexed = read.into_iter().flat_map(|read| read.index.messages()).map(|message| message.uid());
    let unknown = files.range(read.map_or(1, |read| read.index.uid_next())..).map(|(uid, _)| *uid);
    indexed.chain(unknown).filter_map(Uid::new).collect()
}

/// Maps the UID of each file to whether the file is in the alternative storage.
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

/// Returns `None` if the file contains no readable message.
fn message(
    fs: &dyn Fs,
    at: &Location,
    mailbox: &mut LegacyMailbox,
    (directory, uid, is_alternative): (&Directory, Uid, bool),
    damage: &mut DamageLog,
) -> Result<Option<LegacyMessage>> {
    let file: Arc<str> = format!("{}/u.{uid}", directory.below).into();
    let root = if is_alternative && let Some(alternative) = &at.alternative { alternative } else { &at.root };
    let Some(open) = fs.open(&root.join(&*file)).if_present()? else { return Ok(None) };
    let stored = scan(&mut Window::new(&*open)?, &file, damage)?;
    let Some(stored) = stored.first() else { return Ok(None) };

    let mut message = dbox::message(uid, stored, &SourceFile { file, is_alternative });
    mailbox.damaged.extend(dbox::truncated_message(&message, stored));
    let times = open.metadata()?;
    message.save_date = Some(unix_seconds(times.changed));
    if stored.metadata.received.is_none() {
        message.internal_date = unix_seconds(times.modified);
    }

    // A copy is a hard link to the same message file, but has its own links to the attachments.
    if let Some(guid) = mailbox.guid.map(MailboxId::from_bytes) {
        for attachment in &mut message.extent.attachments {
            attachment.file = format!("{}-{guid}-{uid}", attachment.file).into();
        }
    }
    Ok(Some(message))
}
