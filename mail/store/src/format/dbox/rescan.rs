//! Recovers messages from dbox files after full or partial journal loss. Each message's metadata names the
//! mailbox that it was saved to.
//!
//! Invariants:
//! - The files are scanned only after a loss, and the results are dropped once the account is open.
//! - A marker file exists from before the first recovery commit until all results are journaled. While it
//!   exists, every open repeats the search and nothing is purged.
//! - A mailbox scan reports each recovered message only once.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use model::{EntryId, Epoch, MailboxId, MailboxName, SystemFlags};
use nfs_compat::{File, Result, publish};

use super::commit_marker::CommitMarker;
use super::writer::FileHeader;
use super::{Dbox, DboxKind, NewBody, STANDALONE_PREFIX, STORAGE, objects, reference, unix_seconds};
use crate::dovecot::dbox;
use crate::dovecot::dbox::scan::DboxRecord;
use crate::format::{FoundMailbox, Observed, ObservedFile};
use crate::transform::DecodedBody;

/// The search marker's file name in the store's root.
const SEARCH: &str = "search";

/// A message found in a file, with its original mailbox if known.
#[derive(Clone, Debug)]
struct RescannedMessage {
    entry: EntryId,
    base: Arc<str>,
    mailbox: Option<MailboxId>,
    name: MailboxName,
}

#[derive(Default)]
pub(super) struct RescanState {
    /// The messages found, or `None` if no scan result is loaded.
    left: Option<Arc<[RescannedMessage]>>,
    /// The bases that the next scan of each mailbox will report.
    shown: HashMap<MailboxId, BTreeSet<Arc<str>>>,
    /// True while a search is pending, so unjournaled messages may exist.
    pub(super) is_searched: bool,
    /// True if some files were unreadable, so the search is incomplete.
    has_unread: bool,
}

impl RescanState {
    pub(super) fn show(&mut self, mailbox: MailboxId, base: Arc<str>) {
        self.shown.entry(mailbox).or_default().insert(base);
    }

    /// Whether a scan may still report a mailbox or a message.
    pub(super) fn has_results(&self) -> bool {
        self.left.as_ref().is_some_and(|left| !left.is_empty()) || !self.shown.is_empty()
    }

    pub(super) fn forget(&mut self) {
        self.left = None;
    }

    pub(super) fn retain(&mut self, is_lost: &dyn Fn(&str) -> bool) {
        let left = self.left.iter().flat_map(|left| left.iter()).filter(|left| is_lost(&left.base));
        self.left = Some(left.cloned().collect());
    }

    /// Returns each mailbox's name at the time of its newest message.
    fn names(&self) -> BTreeMap<MailboxId, &MailboxName> {
        let all = self.left.iter().flat_map(|left| left.iter());
        all.filter_map(|left| Some((left.mailbox?, &left.name))).collect()
    }

    pub(super) fn mailboxes(&self) -> Vec<FoundMailbox> {
        let all = || self.left.iter().flat_map(|left| left.iter());
        let known = self.names();
        let unknown: BTreeSet<_> =
            all().filter(|left| left.mailbox.is_none()).map(|left| &left.name).collect();
        let named: BTreeSet<_> = known.values().copied().collect();
        let known = known.iter().map(|(id, name)| FoundMailbox { name: (*name).clone(), id: Some(*id) });
        let unknown = unknown.difference(&named).map(|name| FoundMailbox { name: (*name).clone(), id: None });
        known.chain(unknown).collect()
    }

    /// Queues the messages of a recovered mailbox for its next scan. If two mailboxes had this name in
    /// succession, the recovered one gets the messages of both.
    pub(super) fn adopt(
        &mut self,
        name: &MailboxName,
        id: MailboxId,
        known: &BTreeMap<MailboxId, MailboxName>,
    ) {
        let Some(left) = self.left.clone() else { return };
        let names = self.names();
        let is_named_so = |mailbox: MailboxId| {
            !known.contains_key(&mailbox) && names.get(&mailbox).is_some_and(|named| **named == *name)
        };
        let is_in = |left: &&RescannedMessage| match left.mailbox {
            Some(mailbox) => mailbox == id || is_named_so(mailbox),
            None => left.name == *name,
        };

        let bases: Vec<_> = left.iter().filter(is_in).map(|left| Arc::clone(&left.base)).collect();
        for base in bases {
            self.show(id, base);
        }
    }

    pub(super) fn observed(&mut self, mailbox: MailboxId) -> Option<Observed> {
        let bases = self.shown.remove(&mailbox)?;
        let file = |base| ObservedFile {
            base,
            flags: SystemFlags::NONE,
            keywords: Vec::new(),
            changed_from: None,
            fresh: true,
        };
        Some(Observed { files: bases.into_iter().map(file).collect(), healed: Vec::new() })
    }
}

/// The search marker.
impl Dbox {
    pub(super) fn write_search_marker(&self) -> Result<()> {
        self.rescan_state.lock().is_searched = true;
        self.fs.create_dir_all(&self.root)?;
        // Replace any existing marker, so that its mtime is the time of this loss.
        publish(&*self.fs, &self.root, SEARCH, b"")
    }

    pub(super) fn has_search_marker(&self) -> Result<bool> {
        let note = self.root.join(SEARCH);
        self.fs.revalidate(&note)?;
        let is_there = self.fs.exists(&note)?;
        self.rescan_state.lock().is_searched = is_there;
        Ok(is_there)
    }

    pub(super) fn clear_search_marker(&self, is_whole: bool, now_unix_s: i64) -> Result<()> {
        /// Files unreadable for this long are assumed lost, so that purging can resume.
        const SEARCH_MAX_S: i64 = 7 * 24 * 60 * 60;

        let note = self.root.join(SEARCH);
        if !is_whole || self.rescan_state.lock().has_unread {
            let begun = unix_seconds(self.fs.metadata(&note)?.modified);
            if now_unix_s.saturating_sub(begun) < SEARCH_MAX_S {
                return Ok(());
            }
        }

        match self.fs.unlink_auxiliary(&note) {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(()) | Err(_) => {}
        }

        let mut found = self.rescan_state.lock();
        found.is_searched = false;
        found.forget();
        Ok(())
    }
}

impl Dbox {
    /// Scans all files. Returns true if it found a message or could not read a file.
    pub(super) fn rescan(&self) -> Result<bool> {
        let left: Arc<[RescannedMessage]> = deduplicate(self.scan_all_files()?).into();
        let is_any = !left.is_empty();
        let mut found = self.rescan_state.lock();
        found.left = Some(left);
        Ok(is_any || found.has_unread)
    }

    /// Returns the bases of recovered messages that were saved to `mailbox`.
    pub(super) fn recovered_in(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        if self.rescan_state.lock().left.is_none() {
            self.rescan()?;
        }
        let left = self.rescan_state.lock().left.clone();
        let here = left.iter().flat_map(|left| left.iter()).filter(|left| left.mailbox == Some(mailbox));
        Ok(here.map(|left| Arc::clone(&left.base)).collect())
    }

    fn scan_all_files(&self) -> Result<Vec<RescannedMessage>> {
        let directory = self.root.join(STORAGE);
        let mut names = BTreeSet::new();
        // Recovery must fail if the alternative storage is unreachable. Otherwise its messages would later be
        // purged as unreferenced.
        for tier in self.tiers.all()? {
            names.extend(self.tiers.names(&tier)?);
        }

        let mut left = Vec::new();
        let note = self.read_marker();
        for name in &names {
            if let Some(entry) = name.strip_prefix(STANDALONE_PREFIX).and_then(EntryId::parse_hex) {
                let file = self.fs.open(&directory.join(name))?;
                let length = file.metadata()?.length;
                let size = match DecodedBody::of_encoded(file.into(), (0, length), None, &self.encoding) {
                    Err(error) if super::is_unmounted(&error) => return Err(error),
                    message => message.map_or(length, |message| message.size()),
                };
                let new = NewBody { entry, epoch: Epoch::from_u64(0), unix_us: 0, size, wire_size: 0 };
                let base = reference(format!("{}{name}", self.storage), (0, size), &new).base(entry);
                left.push(RescannedMessage { entry, base, mailbox: None, name: MailboxName::inbox() });
            } else if self.number_of(name).is_some() {
                match self
                    .tiers
                    .open(&directory.join(name))
                    .and_then(|file| scan_file(&*file, &format!("{}{name}", self.storage), note.as_ref()))
                {
                    Ok(found) => left.extend(found),
                    // The file was never written, or is an empty placeholder.
                    Err(error) if error.is_not_found() => {}
                    // Continue with the other files.
                    Err(error) => {
                        tracing::error!(%error, "cannot scan a file for lost messages; the search will be repeated");
                        self.rescan_state.lock().has_unread = true;
                    }
                }
            }
        }

        if let Some(bucket) = &self.bucket
            && (self.files == DboxKind::Objects || self.fs.exists(&self.root)?)
        {
            let is_own = |name: &str| {
                objects::parse_name(name).is_some() && !objects::is_deleted_object(name, self.generation)
            };
            for (name, _) in bucket.list()?.iter().filter(|(name, _)| is_own(name)) {
                left.extend(scan_file(
                    &*bucket.open(name, true)?,
                    &format!("{}{name}", objects::PREFIX),
                    note.as_ref(),
                )?);
            }
        }
        Ok(left)
    }
}

/// Keeps one result per entry, since a restored or re-received body is stored twice. Uses the standalone file
/// if there is one, otherwise the latest body, and the last mailbox named. `all` must be in file order.
fn deduplicate(all: Vec<RescannedMessage>) -> Vec<RescannedMessage> {
    let mut each: BTreeMap<EntryId, RescannedMessage> = BTreeMap::new();
    for mut left in all {
        if let Some(before) =
            each.remove(&left.entry).filter(|before| before.base.contains(STANDALONE_PREFIX))
        {
            left.base = before.base;
        }
        each.insert(left.entry, left);
    }
    each.into_values().collect()
}

/// Returns the messages in a file, except those known to be uncommitted. `name` is the file's path as it
/// appears in bases.
fn scan_file(file: &dyn File, name: &str, note: Option<&CommitMarker>) -> Result<Vec<RescannedMessage>> {
    let known = note.zip(FileHeader::read(file)?);
    let may_count = |left: &RescannedMessage| {
        known.is_none_or(|(note, header)| !note.is_uncommitted(header.epoch, left.entry))
    };
    Ok(dbox::messages(file, name)?
        .iter()
        .filter_map(|stored| recover_record(name, stored))
        .filter(may_count)
        .collect())
}

/// Returns `None` if Roost did not write this message.
fn recover_record(name: &str, stored: &DboxRecord) -> Option<RescannedMessage> {
    let metadata = &stored.metadata;
    let entry = EntryId::parse_hex(metadata.guid.as_deref()?)?;
    let wire_size = metadata.wire_size.unwrap_or(0);
    let new = NewBody {
        entry,
        epoch: Epoch::from_u64(0),
        unix_us: 0,
        size: metadata.plain_size.unwrap_or(stored.size),
        wire_size,
    };
    let base = reference(name.to_owned(), (stored.body, stored.size), &new).base(entry);
    let name = metadata.mailbox_name().unwrap_or_else(MailboxName::inbox);
    Some(RescannedMessage { entry, base, mailbox: metadata.mailbox_id, name })
}
