//! Code shared by the mdbox and sdbox readers. In both formats, a message body has a header before it and
//! metadata after it, and flags and UIDs come from the mailbox index.

use std::path::Path;
use std::sync::Arc;

use model::{SystemFlags, Uid};
use nfs_compat::{Error, File, Fs, Result};

use super::damage::DamageLog;
use super::extent::BodyExtent;
use super::fields::{array_at, u32_at};
use super::index::{IndexRow, KnownExtension, LoadedIndex};
use super::index_flags::{self, Keywords, Pop3};
use super::legacy::{DamagedMessage, LegacyMailbox, LegacyMessage};
use super::list_index::ListIndexEntry;
use super::tree::Directory;

pub(crate) mod metadata;
pub(crate) mod scan;
pub(super) mod window;

use scan::DboxRecord;

/// Size of the header that Roost writes before each message.
pub(crate) const HEADER_BYTES: u64 = 30;
/// Maximum number of UIDs listed in one damage report.
const NAMED_MAX: usize = 20;

/// Identifies a dbox file by its relative path and its storage (primary or alternative).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceFile {
    pub(super) file: Arc<str>,
    pub(super) is_alternative: bool,
}

/// Formats the header for a message of `size` bytes.
pub(crate) fn header(size: u64) -> String {
    format!("\x01\x02N {:8} {size:016X}\n", "")
}

/// Reads `length` bytes at `offset`. Returns fewer only at the end of the file.
pub(crate) fn read_at(file: &dyn File, offset: u64, length: usize) -> Result<Vec<u8>> {
    let mut octets = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut octets[filled..], offset + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    octets.truncate(filled);
    Ok(octets)
}

/// Returns all readable messages in a file.
pub(crate) fn messages(file: &dyn File, name: &str) -> Result<Vec<DboxRecord>> {
    scan::scan(&mut window::Window::new(file)?, name, &mut DamageLog::default())
}

/// Mailbox-wide index data needed to interpret a message's record.
pub(super) struct IndexContext {
    keywords: Keywords,
    pop3: Pop3,
}

impl IndexContext {
    pub(super) fn of(
        read: Option<&LoadedIndex>,
        directory: &Directory,
        damage: &mut DamageLog,
    ) -> Option<Self> {
        let index = &read?.index;
        Some(Self { keywords: Keywords::of(index, &directory.below, damage), pop3: Pop3::of(index) })
    }
}

/// True if the mailbox's index has its complete history. A log truncated between two records looks complete,
/// so this also checks the mailbox list index.
pub(super) fn is_whole(directory: &Directory, read: &LoadedIndex) -> bool {
    let is_ahead = |listed: &ListIndexEntry| {
        listed.uid_validity == read.index.uid_validity() && listed.uid_next > read.index.uid_next()
    };
    !read.has_gap && !read.is_cut && !directory.listed.as_ref().is_some_and(is_ahead)
}

/// Builds a mailbox without its messages. Values missing from its own index come from the mailbox list index.
pub(super) fn mailbox(
    fs: &dyn Fs,
    root: &Path,
    directory: &Directory,
    read: Option<&LoadedIndex>,
) -> Result<LegacyMailbox> {
    let listed = directory.listed.as_ref();
    let is_cut = read.is_some_and(|read| read.is_cut);
    let was_marked = match listed {
        Some(listed) => listed.is_current(fs, &root.join(&directory.below), is_cut)?,
        None => false,
    };

    let index = read.map(|read| &read.index);
    let has_gap = read.is_none_or(|read| read.has_gap);
    let listed_uid_validity = listed.map_or(0, |listed| listed.uid_validity);
    let uid_validity = index.map_or(0, |index| index.uid_validity());
    let uid_validity = if uid_validity == 0 { listed_uid_validity } else { uid_validity };
    let is_whole = read.is_some_and(|read| is_whole(directory, read));

    // The list may be older than the index. Use it only if the UIDVALIDITY matches, and only to raise values.
    let listed = listed.filter(|listed| listed.uid_validity == uid_validity);
    let guid = index.and_then(|index| array_at(index.header(KnownExtension::DboxHeader), 4));
    let uid_next = index.map_or(1, |index| index.uid_next()).max(listed.map_or(1, |listed| listed.uid_next));
    let indexed_modseq = index.map_or(1, |index| index.highest_modseq());
    let listed_modseq = listed.map_or(1, |listed| listed.highest_modseq);

    Ok(LegacyMailbox {
        was_marked,
        uid_validity: Some(uid_validity).filter(|uid_validity| *uid_validity != 0),
        uid_next,
        is_whole,
        is_vouched_for: listed.is_some_and(|listed| listed.uid_next == uid_next),
        has_last_modseqs: is_whole && listed_modseq <= indexed_modseq,
        highest_modseq: indexed_modseq.max(listed_modseq),
        guid: guid.or(directory.listed.as_ref().map(|listed| listed.guid)).filter(|guid| *guid != [0; 16]),
        first_recent: match index {
            Some(index) if !has_gap => index.first_recent(),
            Some(_) | None => uid_next,
        },
        ..LegacyMailbox::empty(directory.name.clone())
    })
}

/// Builds a message from its dbox record and its UID.
pub(super) fn message(uid: Uid, stored: &DboxRecord, source: &SourceFile) -> LegacyMessage {
    let metadata = &stored.metadata;
    let size = metadata.plain_size.unwrap_or(stored.size);
    LegacyMessage {
        uid,
        flags: SystemFlags::NONE,
        keywords: Vec::new(),
        modseq: 1,
        guid: metadata.guid.clone(),
        internal_date: metadata.received.unwrap_or(0),
        save_date: None,
        pop3_uidl: metadata.pop3_uidl.clone(),
        pop3_order: metadata.pop3_order,
        size,
        wire_size: metadata.wire_size,
        extent: BodyExtent {
            file: Arc::clone(&source.file),
            is_alternative: source.is_alternative,
            offset: stored.body,
            stored: stored.size,
            plain: size,
            attachments: metadata.attachments.clone(),
        },
    }
}

/// Returns a damage entry if the file ends inside this message's body.
pub(super) fn truncated_message(message: &LegacyMessage, stored: &DboxRecord) -> Option<DamagedMessage> {
    let file = Arc::clone(&message.extent.file);
    stored.is_cut.then_some(DamagedMessage { uid: message.uid, file, is_cut: true, indexed: None })
}

/// Returns a damage entry for a message that is absent from its file, or whose file is missing.
pub(super) fn missing_message(
    uid: Uid,
    file: &str,
    indexed: Option<(IndexRow<'_>, &IndexContext)>,
) -> DamagedMessage {
    let known = |(indexed, marks): (IndexRow<'_>, &IndexContext)| {
        let size = indexed.wire_size();
        let save_date = u32_at(indexed.field(KnownExtension::Mdbox), 4).map(i64::from);
        let guid = indexed.guid().filter(is_generated_guid);
        let mut message = LegacyMessage {
            uid,
            flags: SystemFlags::NONE,
            keywords: Vec::new(),
            modseq: 1,
            guid: guid.map(|guid| model::MailboxId::from_bytes(guid).to_string().into()),
            internal_date: save_date.unwrap_or(0),
            save_date,
            pop3_uidl: None,
            pop3_order: None,
            // With a size of zero, the missing body would go unnoticed.
            size: size.unwrap_or(0).max(1),
            wire_size: None,
            extent: BodyExtent::missing_in(file),
        };
        apply_index(&mut message, indexed, marks);
        message
    };

    DamagedMessage { uid, file: file.into(), is_cut: false, indexed: indexed.map(known) }
}

/// True if 16 bytes from an index look like a GUID that Dovecot generated, as opposed to the hash of a
/// textual GUID. Dovecot builds GUIDs from nanoseconds, seconds, process id and host.
fn is_generated_guid(guid: &[u8; 16]) -> bool {
    u32_at(guid, 0) < Some(1_000_000_000) && u32_at(guid, 8) <= Some(1 << 22)
}

/// Applies the flags, keywords, modseq and POP3 settings from the mailbox index to `message`.
pub(super) fn apply_index(message: &mut LegacyMessage, indexed: IndexRow<'_>, marks: &IndexContext) {
    message.flags = index_flags::flags(indexed.flags());
    message.keywords = marks.keywords.of_message(indexed);
    message.modseq = indexed.modseq();
    if !marks.pop3.has_uidl(indexed.uid()) {
        message.pop3_uidl = None;
    }
    if !marks.pop3.has_order() {
        message.pop3_order = None;
    }
}

/// Fails if the alternative storage is absent or empty. Missing files may then just be on an unmounted
/// volume.
pub(crate) fn check_mounted(fs: &dyn Fs, alternative: Option<&Path>) -> Result<()> {
    let Some(alternative) = alternative else { return Ok(()) };
    match fs.read_dir(alternative) {
        Ok(entries) if !entries.is_empty() => Ok(()),
        Err(error) if !error.is_not_found() => Err(error),
        Ok(_) | Err(_) => {
            let what = "the directory is missing or empty, and may hold messages that were not found: mount \
             it; if it was never used, remove the link dbox-alt-root";
            Err(Error::new(
                "read the alternative storage",
                alternative,
                std::io::Error::new(std::io::ErrorKind::NotConnected, what),
            ))
        }
    }
}

/// Formats a list of UIDs for a damage report.
pub(super) fn format_uids(uids: &[u32]) -> String {
    let names: Vec<String> = uids.iter().take(NAMED_MAX).map(u32::to_string).collect();
    match (uids.len() - names.len(), uids) {
        (0, [_]) => format!("UID {}", names.join(", ")),
        (0, _) => format!("UIDs {}", names.join(", ")),
        (more, _) => format!("UIDs {} and {more} more", names.join(", ")),
    }
}
