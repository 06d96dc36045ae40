//! Scans the store for changes made by other programs, and turns them into operations.
//!
//! Invariants:
//! - An externally delivered file becomes a message exactly once. It keeps its UID from `dovecot-uidlist` if
//!   that is above all known UIDs, and otherwise gets the next one.
//! - A rename that a power failure undid is not an external change ([`crate::owner::state::writeback_queue`]). A retired file that is
//!   present at the first scan after opening is retired again. A file that appears later is a new message,
//!   whatever its name.
//! - A flag suffix is an external change only if the journal has not recently held the same flags for the
//!   message (L-OB1).

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::{Arc, LazyLock};

use foldhash::HashMap;
use foldhash::fast::FixedState;
use model::op::{Append, EntryHeader};
use model::{ContentId, Dot, EntryId, Flag, MailboxId, MessageId, ModSeq, Stamp, Uid, UidValidity};
use store::format::maildir::arrival_order;
use store::format::{Examined, LegacyMessageState, ObservedFile};

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::migrate::at_once::FoundMessage;
use crate::owner::ops::append::{new_message_id, refused_by_disk};
use crate::owner::persist::stale_renames::STALE_WRITE_US;
use crate::owner::replica::first_use::CreationTiming;
use crate::owner::state::writeback_queue::{FileInMailbox, FlagState};
use crate::snapshot::{MailboxView, MessageView};

/// Maximum files ingested in one commit.
const BATCH_RECORDS: usize = 2000;
/// Deriving these keys costs as much as an id.
static IMPORTED_ENTRY: LazyLock<blake3::Hasher> =
    LazyLock::new(|| blake3::Hasher::new_derive_key("roost 2026 imported entry"));
static IMPORTED_MESSAGE: LazyLock<blake3::Hasher> =
    LazyLock::new(|| blake3::Hasher::new_derive_key("roost 2026 imported message"));

/// A file that is not a message yet.
struct DiscoveredFile {
    file: ObservedFile,
    examined: Examined,
    entry: Option<EntryId>,
    listed: Option<ExternalListEntry>,
}

impl DiscoveredFile {
    /// The legacy server's data for the file, during adoption.
    fn legacy_data(&self) -> Option<&LegacyMessageState> {
        self.listed.as_ref()?.marks.as_ref()
    }

    fn listed_uid(&self) -> Option<Uid> {
        Some(self.listed.as_ref()?.uid)
    }

    fn is_recent(&self) -> bool {
        self.legacy_data().map_or(self.file.fresh, |marks| marks.is_recent)
    }

    /// The message id derived from the legacy GUID, and that GUID.
    fn legacy_guid(&self) -> Option<(MessageId, &str)> {
        let guid = self.legacy_data()?.guid.as_deref()?;
        Some((imported_message(guid, self.examined.content), guid))
    }

    /// The message's GUID. If the UID list has none, the base name is the GUID.
    fn guid(&self) -> &str {
        self.legacy_data().and_then(|marks| marks.guid.as_ref()).unwrap_or(&self.file.base)
    }
}

/// A file's entry in the UID list on disk.
struct ExternalListEntry {
    uid: Uid,
    uidl: Option<Arc<str>>,
    /// Legacy data beyond what the file name shows, such as flags from the index.
    marks: Option<LegacyMessageState>,
}

/// A mailbox's UID list on disk, which another program may have written.
#[derive(Default)]
struct ExternalUidList {
    uid_next: u32,
    listed: HashMap<Arc<str>, ExternalListEntry>,
}

impl Owner {
    /// Whether a [`Scan`](crate::Scan) request can change
    /// anything. If it cannot, the current snapshot is its reply.
    pub fn needs_rescans(&self) -> bool {
        self.setup.format.can_change()
            || self.setup.home.storage.mbox.is_some()
            || !self.scan.has_all_mailboxes
            || !self.scan.missed.is_empty()
            || self.adoption.subscriptions_unreadable
            || self.conversion.is_some()
            || self.replication.creation == (CreationTiming::Deferred { is_pending: true })
            || self.snapshot.pending_uids > 0
            || !self.is_healthy()
    }

    pub(crate) fn rescan(&mut self, now: Now, mailbox: Option<MailboxId>) -> Result<Reply, Refused> {
        match mailbox {
            Some(id) if self.image.view_builder.name_of(&self.image.state, id).is_none() => {
                return Err(Refused::MailboxGone);
            }
            Some(id) => {
                self.follow_acl_file(now, id)?;
                self.rescan_mailbox(now, id, false)?;
                if std::mem::take(&mut self.scan.removed_externally) {
                    // Find where another program moved the files now, before a power failure can make their
                    // removal look like Roost's own.
                    self.rescan_all(now, false)?;
                }
            }
            None => {
                self.repair_directories(now)?;
                self.follow_acl_files(now)?;
                self.rescan_all(now, false)?;
            }
        }

        self.scan.removed_externally = false;
        Ok(Reply::Done)
    }

    /// Scans for mailboxes that other programs created.
    pub(crate) fn scan_for_mailboxes(&mut self, now: Now) -> Result<Reply, Refused> {
        // Files that a power failure restored are found only by scanning all mailboxes.
        if !self.image.writeback.departed.is_empty() {
            return self.rescan(now, None);
        }

        let listing = self.setup.format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error))?;
        if self
            .image
            .view_builder
            .checked_listing
            .as_ref()
            .is_some_and(|checked| Arc::ptr_eq(checked, &listing))
        {
            return Ok(Reply::Done);
        }

        // Directories are not repaired while changes are uncommitted.
        let is_committed = !self.has_pending();
        self.repair_directories(now)?;
        if self.discover(now)? && is_committed && !self.image.writeback.reconcile_all {
            self.image.view_builder.checked_listing = Some(listing);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn rescan_all(&mut self, now: Now, thorough: bool) -> Result<(), Refused> {
        self.adopt_all_waiting(now);
        self.discover(now)?;
        if self.adoption.subscriptions_unreadable {
            self.try_adopt_subscriptions(now);
        }
        for (id, _) in self.existing_mailboxes() {
            if thorough || !self.lacks_directory(id) {
                self.rescan_mailbox(now, id, thorough)?;
            }
        }
        Ok(())
    }

    pub(crate) fn rescan_mailbox(&mut self, now: Now, id: MailboxId, thorough: bool) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let observed = match format.observe(id, now.unix_us, thorough) {
            Err(error) if error.is_not_found() && self.recreate_directory(now, id)? => {
                format.observe(id, now.unix_us, true)
            }
            observed => observed,
        };
        let observed = observed.map_err(|error| {
            self.note_io_error(&error);
            refused_by_disk(&error)
        })?;

        let Some(observed) = observed else {
            // The directory is unchanged, possibly since the previous owner closed it.
            if format.maildir().is_some()
                && !self.scan.unmatched.contains(&id)
                && self.image.writeback.scanned.insert(id)
            {
                self.forget_retired(now);
            }
            return self.recheck_missing(now, id);
        };

        self.scan.unmatched.insert(id);
        for healed in observed.healed {
            self.report_damage(healed);
        }
        let Some(view) = self.image.view_builder.view(&self.image.state, id) else { return Ok(()) };

        let FileMatch { files, unknown, mut missing } = FileMatch::of(&view, &observed.files);
        let known = || files.iter().zip(view.iter()).filter_map(|(file, message)| Some(((*file)?, message)));
        self.ingest_flags(now, id, known());
        self.recover_listed_bodies(now, id, known().map(|(_, message)| message));
        missing.retain(|message| self.expects_file(message));
        if !unknown.is_empty() {
            self.ingest_unknown(now, id, unknown).inspect_err(|_| format.observe_again(id))?;
        }

        self.image.writeback.scanned.insert(id);
        self.forget_retired(now);
        if missing.is_empty() {
            self.scan.missed.retain(|_, (mailbox, _)| *mailbox != id);
            self.finish_recreated(id);
            if !self.scan.has_unreadable {
                self.scan.unmatched.remove(&id);
            }
            return Ok(());
        }
        self.handle_missing_files(now, id, missing)
    }

    /// Forgets retired files once every mailbox has been scanned and the renames are durable. No crash can
    /// restore them after that.
    fn forget_retired(&mut self, now: Now) {
        if self.image.writeback.departed.is_empty() {
            return;
        }
        let since = now.unix_us.saturating_sub(self.image.writeback.departed_unix_us);
        if self.is_shared() && since < STALE_WRITE_US {
            return;
        }

        let names = self.image.view_builder.names(&self.image.state);
        let looked = &self.image.writeback.scanned;
        if looked.len() < names.existing()
            || names.iter().any(|(_, named)| named.exists && !looked.contains(&named.id))
        {
            return;
        }

        match self.sync_placed(now) {
            Ok(()) => self.image.writeback.departed.clear(),
            Err(error) => {
                tracing::warn!(account = %self.setup.account, %error, "cannot sync mailbox directories; renames are not durable yet");
            }
        }
    }

    /// Adopts mailbox directories that other programs created. Returns whether all of them were adopted.
    pub(crate) fn discover(&mut self, now: Now) -> Result<bool, Refused> {
        let mut all = true;
        let listing = self.list_directories(now)?;
        let mut found: Vec<_> =
            listing.iter().filter(|found| !found.id.is_some_and(|id| self.is_known(id))).collect();
        // Parents first.
        found.sort_by(|a, b| a.name.cmp(&b.name));

        for found in found {
            // A copy of a directory carries the same id, which may have become known since.
            if found.id.is_some_and(|id| self.is_known(id)) {
                continue;
            }
            if let Err(refused) = self.adopt_mailbox(now, found) {
                self.check_healthy()?;
                all = false;
                self.log_failure(
                    "a mailbox directory cannot be adopted",
                    &format!("{}: {refused}", found.name),
                );
            }
        }
        Ok(all)
    }

    /// Whether the journal has this mailbox with all its messages, or they wait until they are needed.
    fn is_known(&self, id: MailboxId) -> bool {
        self.image.state.mailbox(id).is_some()
            && (!self.is_adopting(id) || self.adoption.waiting.contains(id))
    }

    /// Whether the message's file should be in its mailbox directory now.
    pub(crate) fn expects_file(&self, message: &MessageView) -> bool {
        !self.image.writeback.place.contains_key(&message.entry) && self.has_file(message)
    }

    /// Whether the message has a file of its own, placed or not.
    pub(crate) fn has_file(&self, message: &MessageView) -> bool {
        self.image.view_builder.pending.has_body(message.entry) && self.setup.format.is_listed(&message.base)
    }
}

/// The result of matching a mailbox's messages with its files.
struct FileMatch<'a> {
    /// Each message's file, by rank.
    files: Vec<Option<&'a ObservedFile>>,
    /// Files without a message.
    unknown: Vec<ObservedFile>,
    /// Messages without a file.
    missing: Vec<MessageView>,
}

impl<'a> FileMatch<'a> {
    fn of(view: &MailboxView, all: &'a [ObservedFile]) -> Self {
        let places: HashMap<&str, usize> = all.iter().map(|file| &*file.base).zip(0..).collect();
        let mut is_known = vec![false; all.len()];
        let mut files = Vec::new();
        let mut missing = Vec::new();
        for message in view.iter() {
            let place = places.get(&*message.base).copied();
            files.push(place.map(|at| &all[at]));
            match place {
                Some(at) => is_known[at] = true,
                None => missing.push(message),
            }
        }

        let unknown = all.iter().zip(is_known).filter(|(_, is_known)| !is_known);
        Self { files, unknown: unknown.map(|(file, _)| file.clone()).collect(), missing }
    }
}

/// Flags.
impl Owner {
    fn ingest_flags<'a>(
        &mut self,
        now: Now,
        id: MailboxId,
        known: impl Iterator<Item = (&'a ObservedFile, MessageView)>,
    ) {
        let mut changes: BTreeMap<(Vec<Flag>, Vec<Flag>), Vec<EntryId>> = BTreeMap::new();
        for (file, message) in known {
            let seen = FlagState { system: file.flags, keywords: file.keywords.clone() };
            let have = FlagState::of(&message);
            let told = file.changed_from.clone().map(|(system, keywords)| FlagState { system, keywords });
            let guessed = || self.image.writeback.changed_from(message.entry, &seen, &have);
            let (set, clear) = match &told {
                Some(before) => external_flag_changes(&have, &seen, before, true),
                None => external_flag_changes(&have, &seen, guessed().as_ref().unwrap_or(&have), false),
            };

            if set.is_empty() && clear.is_empty() {
                continue;
            }
            if self.image.writeback.had_flags(message.entry, &seen) {
                self.image.writeback.queue_rename(message.entry);
            } else if self.check_keywords(&set).is_ok() {
                changes.entry((set, clear)).or_default().push(message.entry);
            }
        }

        if changes.is_empty() {
            return;
        }
        tracing::debug!(account = %self.setup.account, mailbox = %id, "other programs changed flags");
        let stamp = self.stamp(now);
        for ((set, clear), entries) in changes {
            self.issue_flags(stamp, &entries, &set, &clear);
        }
    }
}

/// The flags that another program set and cleared to turn `before` into `seen`, excluding changes that the
/// journal's flags (`have`) already include.
///
/// Some keywords have no Maildir letter. A keyword is therefore cleared only if the file name is known to
/// have shown `before`.
fn external_flag_changes(
    have: &FlagState,
    seen: &FlagState,
    before: &FlagState,
    known: bool,
) -> (Vec<Flag>, Vec<Flag>) {
    let in_state = |flags: &FlagState, flag: &Flag| match flag {
        Flag::System(flag) => flags.system.contains(*flag),
        Flag::Keyword(keyword) => flags.keywords.contains(keyword),
    };
    let all = |flags: &FlagState| {
        let keywords = flags.keywords.iter().cloned().map(Flag::Keyword);
        flags.system.iter().map(Flag::System).chain(keywords).collect::<Vec<_>>()
    };

    let set = all(seen).into_iter().filter(|flag| !in_state(have, flag) && !in_state(before, flag));
    let clear = all(before).into_iter().filter(|flag| {
        let provable = known || matches!(flag, Flag::System(_));
        provable && !in_state(seen, flag) && in_state(have, flag)
    });
    (set.collect(), clear.collect())
}

/// Files that the mailbox has no message for.
impl Owner {
    fn ingest_unknown(
        &mut self,
        now: Now,
        id: MailboxId,
        mut unknown: Vec<ObservedFile>,
    ) -> Result<(), Refused> {
        let retiring = self.image.writeback.retire.iter().filter(|departed| departed.mailbox == id);
        let retiring: HashSet<&str> = retiring.map(|departed| &*departed.base).collect();
        unknown.retain(|file| !retiring.contains(&*file.base));

        // A scan lists files in hash order. A fixed order lets a seeded simulation repeat its I/O.
        unknown.sort_by_cached_key(|file| FixedState::default().hash_one(&file.base));

        let mut new = Vec::new();
        let homes = self.find_foreign_bases(id, &unknown);
        let on_their_way = self.bases_in_transit(id);
        for file in unknown {
            let own = entry_in(&file.base);
            if !self.repair_if_misplaced(now, id, &file.base, own, &homes)?
                && !on_their_way.contains(&file.base)
                && !self.is_accounted_for(now, id, &file, own)
            {
                new.push((file, own));
            }
        }

        // An adoption reads each file's attributes with the list, and they are all that a prepared file needs.
        let is_prepared = !new.is_empty() && self.is_adopting(id) && !self.prepared_messages().is_empty();
        let mut neighbour = is_prepared.then(|| self.read_external_uids(id)).transpose()?;
        let attributes = |base: &str| Some(neighbour.as_ref()?.listed.get(base)?.marks.as_ref()?.file);
        let bases: Vec<_> = new.iter().map(|(file, _)| Arc::clone(&file.base)).collect();
        let examined = self.examine_files(id, &bases, attributes);

        let mut listed = Vec::new();
        let mut unlisted = Vec::new();
        for ((file, own), examined) in new.into_iter().zip(examined) {
            let examined = match examined {
                // The file disappeared during the scan.
                Err(error) if error.is_not_found() => continue,
                // Skipping the file would cost the message its UID.
                Err(error) if store::format::dbox::is_unmounted(&error) && self.is_adopting(id) => {
                    self.scan.missing_key = Some(error.to_string());
                    return Err(refused_by_disk(&error));
                }
                Err(error) if self.must_defer_adoption(id, &error) => return Err(refused_by_disk(&error)),
                Err(error) => {
                    self.scan.has_unreadable = true;
                    let wrong = format!("a message file cannot be read: {}", error.source);
                    self.report_skipped(&error.path, wrong, "this message, until the file can be read");
                    continue;
                }
                Ok(examined) => examined,
            };

            let neighbour = match &mut neighbour {
                Some(neighbour) => neighbour,
                None => neighbour.insert(self.read_external_uids(id)?),
            };
            match neighbour.listed.remove(&file.base) {
                Some(entry) => {
                    listed.push(DiscoveredFile { file, examined, entry: own, listed: Some(entry) })
                }
                None => unlisted.push(DiscoveredFile { file, examined, entry: own, listed: None }),
            }
        }

        self.report_wrong_sizes(
            id,
            listed.iter().chain(&unlisted).map(|new| (&*new.file.base, &new.examined)),
        );

        listed.sort_by_cached_key(DiscoveredFile::listed_uid);
        let order =
            |arrival: &DiscoveredFile| (arrival_order(&arrival.file.base), Arc::clone(&arrival.file.base));
        unlisted.sort_by_cached_key(order);

        self.save_guids(listed.iter().filter_map(DiscoveredFile::legacy_guid))?;
        let pop3_order = |arrival: &DiscoveredFile| {
            Some((arrival.listed.as_ref()?.uid, arrival.legacy_data()?.pop3_order?))
        };
        self.record_pop3_orders(now, id, &listed.iter().filter_map(pop3_order).collect::<Vec<_>>())?;

        self.ingest_listed(now, id, &listed)?;
        // Unlisted files get UIDs above any that the other program may have shown to clients.
        self.raise_uid_next(now, id, neighbour.map_or(0, |neighbour| neighbour.uid_next));
        if self.recovery.lost_state && !unlisted.is_empty() {
            self.skip_uids(now, id);
        }
        self.ingest_in_batches(now, id, &unlisted)
    }

    /// Marks messages up to `uid` as not recent, because they were outside `new` or the legacy index says so.
    pub(crate) fn clear_recent_up_to(&mut self, id: MailboxId, uid: u32) {
        if self.image.view_builder.raise_recent(id, uid) {
            self.timers.shown_to.insert(id, uid);
        }
    }

    fn ingest_listed(&mut self, now: Now, id: MailboxId, arrivals: &[DiscoveredFile]) -> Result<(), Refused> {
        if !self.may_adopt_at_once(id, arrivals.len()) {
            return self.ingest_in_batches(now, id, arrivals);
        }

        let first = self.assign_uids(id, 1)?.known().first().copied();
        let is_plain = |arrival: &DiscoveredFile| {
            arrival.entry.is_none()
                && arrival.listed_uid().zip(first).is_some_and(|(uid, first)| uid >= first)
                && arrival.legacy_data().is_some_and(|marks| !marks.is_expunged)
        };
        if !arrivals.iter().all(is_plain) {
            return self.ingest_in_batches(now, id, arrivals);
        }

        let times = (self.stamp(now), self.stamp(now).into());
        let found =
            arrivals.iter().map(|arrival| self.found_message(now, id, arrival, arrival.listed_uid(), times));
        let found = found.collect::<Result<_, _>>()?;

        if let Some(seen) = arrivals.iter().rev().find(|arrival| !arrival.is_recent()) {
            self.clear_recent_up_to(id, seen.listed_uid().map_or(0, Uid::get));
        }
        self.adopt_at_once(now, id, found)
    }

    /// Ingests files in batches, so that a failure does not lose the earlier ones.
    fn ingest_in_batches(
        &mut self,
        now: Now,
        id: MailboxId,
        arrivals: &[DiscoveredFile],
    ) -> Result<(), Refused> {
        for some in arrivals.chunks(BATCH_RECORDS) {
            self.ingest_files(now, id, some)?;
            if arrivals.len() > BATCH_RECORDS {
                self.finish_batch(now, Vec::new());
                self.check_healthy()?;
            }
        }
        Ok(())
    }

    /// Whether a file without a visible message is nevertheless known. A retired file that a crash restored
    /// is retired again.
    fn is_accounted_for(
        &mut self,
        now: Now,
        id: MailboxId,
        file: &ObservedFile,
        own: Option<EntryId>,
    ) -> bool {
        let departed = FileInMailbox { mailbox: id, base: Arc::clone(&file.base) };
        if self.image.writeback.was_retired(id, &file.base, own.is_some(), self.is_shared()) {
            self.retire_again(now, departed);
            return true;
        }
        own.and_then(|entry| self.image.state.place_of(entry)).is_some_and(|placement| {
            // The message is in this mailbox but hidden, for example as a duplicate delivery (V7).
            placement.mailbox == id
        })
    }

    /// Base names whose files may be in this mailbox because a move is still pending.
    fn bases_in_transit(&self, id: MailboxId) -> HashSet<Arc<str>> {
        let image = &self.image;
        // A moved message's file stays where it was until the message is visible at its destination.
        let moving = image.view_builder.pending.withheld().filter_map(|entry| image.state.entry(entry));
        let moving = moving.map(|known| Arc::clone(&known.header().base));
        let placing = image.writeback.place.values();
        let placing = placing.filter(|placing| placing.mailbox == id || placing.from.contains(&id));
        moving.chain(placing.map(|placing| Arc::clone(&placing.base))).collect()
    }

    /// Reads the mailbox's UID list. It is ignored unless its UIDVALIDITY matches.
    fn read_external_uids(&mut self, id: MailboxId) -> Result<ExternalUidList, Refused> {
        let Some(name) = self.image.view_builder.name_of(&self.image.state, id) else {
            return Ok(ExternalUidList::default());
        };

        let format = &self.setup.format;
        // After a journal loss, the lists are Roost's own and may omit newer files.
        let is_old = self.is_adopting(id) && !self.recovery.lost_state;
        let lists = if is_old { format.legacy_metadata(&name) } else { format.legacy_lists(&name) };
        let lists = match lists {
            Ok(lists) => lists,
            Err(error) if self.must_defer_adoption(id, &error) => return Err(refused_by_disk(&error)),
            Err(error) => {
                self.log_failure("cannot read the mailbox's UID list; new files get new UIDs", &error);
                return Ok(ExternalUidList::default());
            }
        };

        if self.is_adopting(id) {
            let root = self.setup.home.maildir().to_owned();
            self.report_legacy_damage(&root, &lists.damage);
        }
        if lists.uid_validity.is_none() || lists.uid_validity != self.uid_validity(id).ok().map(|v| v.get()) {
            return Ok(ExternalUidList::default());
        }

        let mut marks: HashMap<Arc<str>, LegacyMessageState> = lists.marks.into_iter().collect();
        let listed = |(uid, base, uidl): (u32, Arc<str>, _)| {
            let marks = marks.remove(&base);
            Some((base, ExternalListEntry { uid: Uid::new(uid)?, uidl, marks }))
        };
        Ok(ExternalUidList {
            uid_next: lists.uid_next.unwrap_or(0),
            listed: lists.uids.into_iter().filter_map(listed).collect(),
        })
    }

    /// The UIDL under which POP3 clients of another server may know the file.
    fn legacy_uidl(&self, arrival: &DiscoveredFile, number: Option<(UidValidity, Uid)>) -> Option<Arc<str>> {
        let stored = arrival.listed.as_ref().and_then(|listed| listed.uidl.clone());
        // After a journal loss, Roost has already served the message, and any stored UIDL is in its own list.
        if stored.is_some() || arrival.entry.is_some() || self.recovery.lost_state {
            return stored;
        }
        self.setup.limits.uidl_format.expand_legacy(number?, Some(&arrival.file.base), Some(arrival.guid()))
    }

    fn ingest_files(&mut self, now: Now, id: MailboxId, arrivals: &[DiscoveredFile]) -> Result<(), Refused> {
        let times = (self.stamp(now), self.stamp(now).into());
        let is_adopting = self.is_adopting(id);

        for arrival in arrivals {
            let uid_validity = self.uid_validity(id)?;
            let next = self.assign_uids(id, 1)?.known().first().copied();
            let is_free = |uid: &Uid| match next {
                Some(next) => *uid >= next,
                // The mailbox gets a home only when adoption completes. Until then, the UIDs that clients
                // know are kept.
                None => is_adopting && uid.get() > self.greatest_uid(id, uid_validity),
            };
            let uid = arrival.listed_uid().filter(is_free).or(next);

            let found = self.found_message(now, id, arrival, uid, times)?;
            let expunged = arrival.legacy_data().filter(|marks| marks.is_expunged);
            let expunged = expunged.map(|_| (found.stamp, found.append.entry));
            self.issue_found(found);

            if let Some((stamp, entry)) = expunged {
                self.issue_expunge(stamp, &[entry]);
            }
            if is_adopting && !arrival.is_recent() {
                self.clear_recent_up_to(id, uid.map_or(0, Uid::get));
            }
        }
        Ok(())
    }

    fn found_message(
        &mut self,
        now: Now,
        id: MailboxId,
        arrival: &DiscoveredFile,
        uid: Option<Uid>,
        (stamp, modseq): (Stamp, ModSeq),
    ) -> Result<FoundMessage, Refused> {
        let uid_validity = self.uid_validity(id)?;
        let (entry, message, is_new) = self.identity(id, arrival, uid_validity.get(), uid)?;
        let uid = uid.map(|uid| (uid_validity, uid));
        let marks = arrival.legacy_data();

        // The sender may have had no reply, and delivered the message again at another site (V7).
        let has_outlived = self.recovery.lost_state && arrival.entry == Some(entry);
        let header = EntryHeader {
            message,
            content: arrival.examined.content,
            size: arrival.examined.size,
            wire_size: arrival.examined.wire_size,
            internal_date: arrival.examined.internal_date,
            save_date: marks.and_then(|marks| marks.save_date).unwrap_or(now.unix_s()),
            base: Arc::clone(&arrival.file.base),
            delivery: has_outlived.then(|| entry.delivery()),
            uidl: self.legacy_uidl(arrival, uid),
        };

        let file = &arrival.file;
        let (system, keywords) = marks.map_or((file.flags, &file.keywords), |m| (m.system, &m.keywords));
        let flags =
            system.iter().map(Flag::System).chain(keywords.iter().cloned().map(Flag::Keyword)).collect();
        let is_outdated = system != file.flags || *keywords != file.keywords;

        Ok(FoundMessage {
            // Use stamp zero for a recovered message, because a peer may know that it was since removed,
            // moved or read.
            stamp: if self.recovery.lost_state && !is_new { Stamp::ZERO } else { stamp },
            modseq: self.adopted_modseq(marks.and_then(|marks| marks.modseq), modseq),
            append: Append { entry, mailbox: id, header, flags, uid },
            named_flags: is_outdated
                .then(|| FlagState { system: file.flags, keywords: file.keywords.clone() }),
        })
    }

    /// Returns a file's entry id and message id, and whether they are newly allocated. An id in the file name
    /// is reused. A listed file from another server gets an id that every site derives alike (R-ID5).
    fn identity(
        &mut self,
        id: MailboxId,
        arrival: &DiscoveredFile,
        uid_validity: u32,
        uid: Option<Uid>,
    ) -> Result<(EntryId, MessageId, bool), Refused> {
        // An entry that the state has seen stays removed. A restored file becomes a new entry.
        let is_new = |entry: &EntryId| {
            !self.image.state.has_entry(*entry) && !self.image.state.version().covers(entry.creation())
        };
        if let Some(entry) = arrival.entry.filter(is_new) {
            return Ok((entry, arrival.legacy_guid().map_or(new_message_id(entry), |(id, _)| id), false));
        }

        let (Some(uid), Some(_)) = (uid, &arrival.listed) else {
            let entry = self.new_entry(0)?;
            return Ok((entry, new_message_id(entry), true));
        };

        let guid = arrival.guid();
        let entry = self.imported_entry(id, (uid_validity, uid), guid.as_bytes())?;
        Ok((entry, imported_message(guid, arrival.examined.content), false))
    }

    /// Derives an entry id that is the same at every site that imports the same store.
    pub(crate) fn imported_entry(
        &mut self,
        id: MailboxId,
        (uid_validity, uid): (u32, Uid),
        guid: &[u8],
    ) -> Result<EntryId, Refused> {
        let mut hasher = IMPORTED_ENTRY.clone();
        hasher.update(id.as_bytes()).update(&uid_validity.to_le_bytes()).update(&uid.get().to_le_bytes());
        hasher.update(guid);
        let mut random = [0; 8];
        random.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        // This dot precedes every site's first incarnation, so no version vector ever covers it.
        let nobodys = Dot::unpack(1);
        Ok(EntryId::new(nobodys, u64::from_le_bytes(random)))
    }
}

/// The id of a message with this legacy GUID. A 128-bit hex GUID is used unchanged, because clients may know
/// it.
pub(crate) fn imported_message(guid: &str, content: ContentId) -> MessageId {
    if let Some(id) = MessageId::parse_hex(guid) {
        return id;
    }
    let mut hasher = IMPORTED_MESSAGE.clone();
    hasher.update(guid.as_bytes()).update(content.as_bytes());
    let mut message = [0; 16];
    message.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    MessageId::from_bytes(message)
}

/// The entry id in a base name that Roost generated: a run of exactly 32 hex digits.
pub(crate) fn entry_in(base: &str) -> Option<EntryId> {
    const DIGITS: usize = 2 * EntryId::BYTES;
    let is_hex = |byte: &u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte);

    let mut rest = base.as_bytes();
    let mut before = 0;
    while let Some(skip) = rest.iter().position(is_hex) {
        let run = rest.get(skip..)?;
        let length = run.iter().take_while(|byte| is_hex(byte)).count();
        before += skip;
        if length == DIGITS {
            return EntryId::parse_hex(base.get(before..before + DIGITS)?);
        }
        rest = run.get(length..)?;
        before += length;
    }
    None
}
